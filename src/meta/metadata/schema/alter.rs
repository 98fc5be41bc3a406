//! ALTER TABLE: its encoding in the metadata log, and its effect on a table.
//!
//! ```text
//! body     keyspace text | name text | expected version varint (0: any) | renames varint | (old text | new text) ...
//!          | drops varint | text ... | columns varint | column ... | set u8 | [default ttl] [durability] [comment]
//!          [compaction] [lateness] [timestamps] [purge by] [dropped at] | if exists u8
//! set      01 default ttl varint (s)   02 durability u8 (1 commit, 2 periodic)   04 comment text   08 compaction
//!          level 3:  10 lateness varint (s)   20 timestamps u8 (1: any)   40 purge by u8 (1: deletion time)
//!                    80 dropped at zigzag (µs)
//! ```

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;

use trefoil_model::codec::varint::{Reader, put_varint, put_zigzag};
use trefoil_model::{
    AlterTable, Column, ColumnDefinition, ColumnId, ColumnKind, Durability, InertOptions, OptionChanges, PurgeBy,
    Result, Table, Timestamps, Type, UserTypes,
};

use super::tables::with_types;
use super::{KnownTable, SchemaEditor, views};
use crate::metadata::apply::{Applied, Verdict, absent};
use crate::metadata::encoding::parts;
use crate::metadata::refusal::{Reason, Refusal};
use crate::metadata::{entry, validate};

const DEFAULT_TTL: u8 = 0x01;
const DURABILITY: u8 = 0x02;
const COMMENT: u8 = 0x04;
const COMPACTION: u8 = 0x08;
const LATENESS: u8 = 0x10;
const TIMESTAMPS: u8 = 0x20;
const PURGE_BY: u8 = 0x40;
const DROPPED_AT: u8 = 0x80;

/// Appends the body of the entry.
pub(in crate::metadata) fn put(out: &mut Vec<u8>, ask: &AlterTable) {
    let AlterTable { keyspace, name, expected_version, rename, drop, add, set, if_exists } = ask;
    parts::put_text(out, keyspace);
    parts::put_text(out, name);
    put_varint(out, expected_version.map_or(0, NonZeroU64::get));

    put_varint(out, rename.len() as u64);
    for (old, new) in rename {
        parts::put_text(out, old);
        parts::put_text(out, new);
    }

    put_varint(out, drop.len() as u64);
    for name in drop {
        parts::put_text(out, name);
    }

    entry::put_columns(out, add);
    put_option_changes(out, set);
    out.push(u8::from(*if_exists));
}

/// Reads what [`put`] wrote.
pub(in crate::metadata) fn read(reader: &mut Reader) -> Result<AlterTable> {
    Ok(AlterTable {
        keyspace: reader.text()?,
        name: reader.text()?,
        expected_version: NonZeroU64::new(reader.varint()?),
        rename: parts::list(reader, |reader| Ok((reader.text()?, reader.text()?)))?,
        drop: parts::list(reader, Reader::text)?,
        add: entry::columns(reader)?,
        set: option_changes(reader)?,
        if_exists: parts::flag(reader)?,
    })
}

fn put_option_changes(out: &mut Vec<u8>, set: &OptionChanges) {
    let OptionChanges {
        default_ttl_s,
        durability,
        comment,
        compaction,
        lateness_s,
        timestamps,
        purge_by,
        dropped_at_us,
        changes_kept_s: _,
    } = set;

    let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
    out.push(
        flag(default_ttl_s.is_some(), DEFAULT_TTL)
            | flag(durability.is_some(), DURABILITY)
            | flag(comment.is_some(), COMMENT)
            | flag(compaction.is_some(), COMPACTION)
            | flag(lateness_s.is_some(), LATENESS)
            | flag(timestamps.is_some(), TIMESTAMPS)
            | flag(purge_by.is_some(), PURGE_BY)
            | flag(dropped_at_us.is_some(), DROPPED_AT),
    );

    if let Some(ttl_s) = default_ttl_s {
        put_varint(out, u64::from(*ttl_s));
    }
    if let Some(durability) = durability {
        out.push(match durability {
            Durability::Commit => 1,
            Durability::Periodic => 2,
        });
    }
    if let Some(comment) = comment {
        parts::put_text(out, comment);
    }
    if let Some(compaction) = compaction {
        parts::put_compaction(out, compaction);
    }
    if let Some(lateness_s) = lateness_s {
        put_varint(out, u64::from(*lateness_s));
    }
    out.extend(timestamps.map(|timestamps| u8::from(timestamps == Timestamps::Any)));
    out.extend(purge_by.map(|rule| u8::from(rule == PurgeBy::DeletionTime)));
    if let Some(at_us) = dropped_at_us {
        put_zigzag(out, *at_us);
    }
}

fn option_changes(reader: &mut Reader) -> Result<OptionChanges> {
    let flags = reader.u8()?;

    let default_ttl_s = if flags & DEFAULT_TTL != 0 { Some(reader.varint_u32()?) } else { None };
    let durability = if flags & DURABILITY != 0 { Some(durability(reader)?) } else { None };
    let comment = if flags & COMMENT != 0 { Some(reader.text()?) } else { None };
    let compaction = if flags & COMPACTION != 0 { Some(parts::compaction(reader)?) } else { None };
    let lateness_s = if flags & LATENESS != 0 { Some(reader.varint_u32()?) } else { None };
    let timestamps =
        if flags & TIMESTAMPS != 0 { Some(either(reader, Timestamps::Bounded, Timestamps::Any)?) } else { None };
    let purge_by =
        if flags & PURGE_BY != 0 { Some(either(reader, PurgeBy::Timestamp, PurgeBy::DeletionTime)?) } else { None };
    let dropped_at_us = if flags & DROPPED_AT != 0 { Some(reader.zigzag()?) } else { None };

    Ok(OptionChanges {
        default_ttl_s,
        durability,
        comment,
        compaction,
        lateness_s,
        timestamps,
        purge_by,
        dropped_at_us,
        changes_kept_s: None,
    })
}

/// Reads 0 or 1 as one of two values.
fn either<T>(reader: &mut Reader, zero: T, one: T) -> Result<T> {
    Ok(if parts::flag(reader)? { one } else { zero })
}

fn durability(reader: &mut Reader) -> Result<Durability> {
    match reader.u8()? {
        1 => Ok(Durability::Commit),
        2 => Ok(Durability::Periodic),
        other => Err(reader.corrupt(format!("unknown durability {other}")).into()),
    }
}

impl SchemaEditor<'_> {
    /// Applies ALTER TABLE. Changes nothing unless it returns [`Applied::Changed`].
    pub(in crate::metadata) fn alter_table(&mut self, ask: &AlterTable, inert: &InertOptions) -> Verdict {
        self.schema.not_a_view(&ask.keyspace, &ask.name)?;
        let id = match self.schema.find_table(&ask.keyspace, &ask.name) {
            Ok(id) => id,
            Err(refusal) => return absent(ask.if_exists, refusal),
        };
        self.loads.not_under_restore(self.schema, self.rewinds, id)?;

        let Some(known) = self.schema.tables.get_mut(&id) else { return Ok(Applied::AlreadySo) };
        let subject = format!("table {}.{}", ask.keyspace, ask.name);
        let altered = altered(known, ask, inert, &self.schema.types, &subject)?;
        if altered.table.columns == known.table.columns && altered.table.options == known.table.options {
            return Ok(Applied::AlreadySo);
        }

        let after = altered.table.clone();
        let before = std::mem::replace(known, altered).table;
        self.purge_rules.begin_change(self.epoch, self.ring, id, &before.options, &after.options);
        self.schema.record_dropped_columns(&before, ask);
        Ok(Applied::Changed)
    }
}

/// Validates the change and returns the table's next version.
fn altered(
    known: &KnownTable,
    ask: &AlterTable,
    inert: &InertOptions,
    types: &UserTypes,
    subject: &str,
) -> std::result::Result<KnownTable, Refusal> {
    let table = &known.table;
    if let Some(expected) = ask.expected_version
        && expected.get() != table.version
    {
        let explanation =
            format!("the table is at version {}, but the change expects version {expected}", table.version);
        return Err(Refusal::new(Reason::OtherVersion, subject, explanation));
    }

    let mut change = Change { subject, columns: table.columns.clone(), next_column: known.next_column };
    change.rename(&ask.rename)?;
    ask.drop.iter().try_for_each(|name| change.drop(name))?;
    if !ask.drop.is_empty() {
        views::has_none(subject, table, "drop a column")?;
    }
    let add = with_types(subject, &ask.keyspace, &ask.add, types)?;
    add.iter().try_for_each(|column| change.add(column))?;

    let definition = |column: &Column| {
        let Column { name, ty, kind, .. } = column.clone();
        ColumnDefinition { name, ty, kind }
    };
    let definitions: Vec<_> = change.columns.iter().map(definition).collect();
    validate::columns(subject, &definitions)?;
    refuse_first_counter(subject, table, &add)?;
    keeps_indexed_columns(subject, table, &change.columns)?;

    let mut options = ask.set.apply_to(&table.options);
    options.inert.extend(inert.clone());
    views::rename_columns(&mut options.views, &ask.rename);
    validate::options_of(subject, &definitions, &options)?;

    let Change { columns, next_column, .. } = change;
    let table = Table { version: table.version.saturating_add(1), columns, options, ..Table::clone(table) };
    Ok(KnownTable { table: Arc::new(table), next_column })
}

fn keeps_indexed_columns(subject: &str, table: &Table, kept: &[Column]) -> std::result::Result<(), Refusal> {
    let mut indexes = table.options.indexes.iter();
    let Some(index) = indexes.find(|index| kept.iter().all(|column| column.id != index.column)) else { return Ok(()) };
    let column = table.column_by_id(index.column).map_or("", |column| &column.name);
    Err(Refusal::new(Reason::InUse, subject, format!("column {column} has the index {}; drop that first", index.name)))
}

/// Refuses to add a counter to a table that has none. Such a table's tombstones are purged, by some replicas sooner
/// than by others. A remaining tombstone would cover the shards without a birth, so the replicas would never agree on
/// the count.
fn refuse_first_counter(subject: &str, table: &Table, add: &[ColumnDefinition]) -> std::result::Result<(), Refusal> {
    let counts = table.columns.iter().any(|column| column.ty == Type::Counter);
    match add.iter().find(|column| column.ty == Type::Counter) {
        Some(counter) if !counts => {
            let explanation = format!(
                "cannot add counter column {} to a table without counters: previously deleted rows might ignore \
                 increments; create a separate table for counters",
                counter.name
            );
            Err(Refusal::new(Reason::BadType, subject, explanation))
        }
        _ => Ok(()),
    }
}

/// The columns of a table while an ALTER TABLE is applied to them.
struct Change<'a> {
    subject: &'a str,
    columns: Vec<Column>,
    next_column: u32,
}

impl Change<'_> {
    fn refuse<T>(&self, reason: Reason, explanation: String) -> std::result::Result<T, Refusal> {
        Err(Refusal::new(reason, self.subject, explanation))
    }

    fn position(&self, name: &str) -> std::result::Result<usize, Refusal> {
        match self.columns.iter().position(|column| column.name == name) {
            Some(at) => Ok(at),
            // Cassandra's migration tools ignore errors that say "not found" or "already exists".
            None => self.refuse(Reason::UnknownColumn, format!("column {name} was not found")),
        }
    }

    /// Applies all renames at once, so that two columns may swap their names.
    fn rename(&mut self, renames: &[(String, String)]) -> std::result::Result<(), Refusal> {
        let mut new_names = BTreeMap::new();
        for (old, new) in renames {
            let at = self.position(old)?;
            if !is_key(self.columns[at].kind) {
                let explanation =
                    format!("column {old} is not part of the primary key; only key columns can be renamed");
                return self.refuse(Reason::BadKey, explanation);
            }
            if new_names.insert(at, new).is_some() {
                return self.refuse(Reason::DuplicateColumn, format!("column {old} is renamed twice"));
            }
        }

        for (at, new) in new_names {
            self.columns[at].name.clone_from(new);
        }
        Ok(())
    }

    fn drop(&mut self, name: &str) -> std::result::Result<(), Refusal> {
        let at = self.position(name)?;
        if is_key(self.columns[at].kind) {
            return self
                .refuse(Reason::BadKey, format!("column {name} is part of the primary key and cannot be dropped"));
        }
        self.columns.remove(at);
        Ok(())
    }

    fn add(&mut self, column: &ColumnDefinition) -> std::result::Result<(), Refusal> {
        let ColumnDefinition { name, ty, kind } = column.clone();
        if is_key(kind) {
            return self.refuse(Reason::BadKey, format!("column {name} cannot be added to the primary key"));
        }
        if self.columns.iter().any(|column| column.name == name) {
            return self.refuse(Reason::DuplicateColumn, format!("column {name} already exists"));
        }
        let Some(next) = self.next_column.checked_add(1) else {
            return self.refuse(Reason::TooMany, "the table has run out of column IDs".into());
        };

        self.columns.push(Column { id: ColumnId(self.next_column), name, ty, kind });
        self.next_column = next;
        Ok(())
    }
}

fn is_key(kind: ColumnKind) -> bool {
    match kind {
        ColumnKind::PartitionKey | ColumnKind::Clustering(_) => true,
        ColumnKind::Static | ColumnKind::Regular => false,
    }
}
