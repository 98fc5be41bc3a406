//! Turns events into lines: human-readable, as JSON, or with the key of a Kafka message.

use std::collections::BTreeSet;

use trefoil_driver::changes::{Change, ChangeBatch, ChangeEvent, ChangeSchema, ResetReason};

use super::envelope::{Envelope, columns};
use super::first_snapshot::FirstSnapshot;
use crate::args::table_name::TableName;
use crate::terminal::error::{Error, Result};

/// The format of a line.
#[derive(Clone, Copy)]
pub enum Form {
    /// Words and values.
    Readable,
    /// The envelope.
    Json,
    /// The vnode, a tab and the envelope.
    VnodeKeys,
    /// The primary key, a tab and, unless the row is deleted, the envelope.
    RowKeys,
}

/// Formats the events of one stream.
pub struct Lines {
    table: TableName,
    form: Form,
    has_timestamps: bool,
    /// The vnodes that have had a readable line.
    shown: BTreeSet<u32>,
    /// Used only with row keys.
    pub first_snapshot: FirstSnapshot,
}

impl Lines {
    /// Creates a formatter. `has_timestamps` is set for the view of mutations, the only one whose deletions have
    /// timestamps.
    pub fn new(table: &TableName, form: Form, has_timestamps: bool) -> Lines {
        Lines {
            table: table.clone(),
            form,
            has_timestamps,
            shown: BTreeSet::new(),
            first_snapshot: FirstSnapshot::default(),
        }
    }

    /// The lines of a batch that has arrived at `now_ms`.
    pub fn of(&mut self, batch: &ChangeBatch, now_ms: i64) -> Result<String> {
        self.first_snapshot.on_batch(batch.started_at_us);

        let mut text = String::new();
        for event in &batch.events {
            let envelope = Envelope::new(event, &batch.schema, self.has_timestamps)?;
            let is_start = matches!(event.change, Change::Reset { reason: ResetReason::Start, .. });
            match self.form {
                // The reader has nothing to discard yet.
                Form::Readable if is_start && !self.shown.contains(&event.vnode) => continue,
                Form::Readable => {
                    self.shown.insert(event.vnode);
                    text += &envelope.readable();
                }
                Form::Json => text += &envelope.json(&self.table, now_ms),
                Form::VnodeKeys => text += &format!("{}\t{}", event.vnode, envelope.json(&self.table, now_ms)),
                Form::RowKeys if is_start => {
                    text += &self.first_snapshot.on_reset(event.vnode);
                    continue;
                }
                Form::RowKeys => {
                    let key = self.row_key(event, &batch.schema, &envelope)?;
                    self.first_snapshot.on_row(event.vnode, &key);
                    text += &key;
                    text.push('\t');
                    if !matches!(event.change, Change::DeleteRow { .. }) {
                        text += &envelope.json(&self.table, now_ms);
                    }
                }
            }
            text.push('\n');
        }

        for gap in &batch.gaps {
            let envelope = Envelope::of_gap(*gap);
            text += &match self.form {
                Form::Readable => envelope.readable(),
                Form::Json => envelope.json(&self.table, now_ms),
                Form::VnodeKeys | Form::RowKeys => format!("{}\t{}", gap.vnode, envelope.json(&self.table, now_ms)),
            };
            text.push('\n');
        }

        if batch.cursor.is_some() {
            self.first_snapshot.on_cursor();
        }
        Ok(text)
    }

    fn row_key(&self, event: &ChangeEvent, schema: &ChangeSchema, envelope: &Envelope) -> Result<String> {
        match &event.change {
            Change::Row { row, .. } | Change::DeleteRow { key: row, .. } => {
                columns(row, &|at| at < schema.partition_columns + schema.clustering_columns)
            }
            Change::StaticRow { row, .. } => columns(row, &|at| at < schema.partition_columns),
            _ => Err(Error::Changes(format!(
                "--key row cannot express this event of {}, which removes rows without naming them: {}. To go on, \
                 export into an empty topic with a new cursor file; if such events recur, use --key vnode and a topic \
                 without compaction",
                self.table,
                envelope.readable()
            ))),
        }
    }
}
