//! Turns events into lines, for people, as JSON, or with the key of a Kafka message.

use std::collections::BTreeSet;

use trefoil_client::changes::{Change, ChangeBatch, ChangeEvent, ChangeSchema, ResetReason};

use super::envelope::{Envelope, columns};
use crate::cli::args::table_name::TableName;
use crate::cli::terminal::error::{Error, Result};

/// What a line consists of.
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

/// The resets that row keys have dropped.
#[derive(Default)]
pub struct FirstSnapshot {
    started: BTreeSet<u32>,
    /// Whether any vnode had two.
    pub has_started_over: bool,
}

/// Formats the events of one stream.
pub struct Lines {
    table: TableName,
    form: Form,
    has_timestamps: bool,
    /// While this is set, row keys drop the resets with which a stream starts.
    pub first_snapshot: Option<FirstSnapshot>,
}

impl Lines {
    /// Deletions have timestamps only in the view of mutations.
    pub fn new(table: &TableName, form: Form, has_timestamps: bool) -> Lines {
        Lines { table: table.clone(), form, has_timestamps, first_snapshot: None }
    }

    /// The lines of a batch that has arrived at `now_ms`.
    pub fn of(&mut self, batch: &ChangeBatch, now_ms: i64) -> Result<String> {
        let mut text = String::new();
        for event in &batch.events {
            let envelope = Envelope::new(event, &batch.schema, self.has_timestamps)?;
            match self.form {
                Form::Readable => text += &envelope.readable(),
                Form::Json => text += &envelope.json(&self.table, now_ms),
                Form::VnodeKeys => text += &format!("{}\t{}", event.vnode, envelope.json(&self.table, now_ms)),
                Form::RowKeys => {
                    let Some(key) = self.row_key(event, &batch.schema, &envelope)? else { continue };
                    text += &key;
                    text.push('\t');
                    if !matches!(event.change, Change::DeleteRow { .. }) {
                        text += &envelope.json(&self.table, now_ms);
                    }
                }
            }
            text.push('\n');
        }
        Ok(text)
    }

    /// `None` if the event is dropped.
    fn row_key(&mut self, event: &ChangeEvent, schema: &ChangeSchema, envelope: &Envelope) -> Result<Option<String>> {
        match (&event.change, &mut self.first_snapshot) {
            (Change::Row { row, .. } | Change::DeleteRow { key: row, .. }, _) => {
                columns(row, &|at| at < schema.partition_columns + schema.clustering_columns).map(Some)
            }
            (Change::StaticRow { row, .. }, _) => columns(row, &|at| at < schema.partition_columns).map(Some),
            (Change::Reset { reason: ResetReason::Start, .. }, Some(snapshot)) => {
                snapshot.has_started_over |= !snapshot.started.insert(event.vnode);
                Ok(None)
            }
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
