//! Encodings shared by metadata entries and state snapshots. `docs/formats.md` has the layouts.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use trefoil_model::codec::types::{UserTypes, put_type, take_type};
use trefoil_model::codec::varint::{Reader, put_bytes, put_varint};
use trefoil_model::codec::wire::Wire;
use trefoil_model::cold::CollectMap;
use trefoil_model::{
    ColumnKind, CompactionOptions, Durability, Error, Order, PurgeBy, Result, Scaling, TableOptions, Timestamps, Type,
    VnodeBits,
};
use uuid::Uuid;

use crate::metadata::schema::{indexes, inert, views};
use crate::ring::Zone;

/// Flag in a table's durability byte: compaction options follow.
const HAS_COMPACTION: u8 = 0x80;
/// Flag in a table's durability byte: the table accepts any timestamp. Level 2.
const ANY_TIMESTAMPS: u8 = 0x40;
/// Flag in a table's durability byte: inert options follow. Level 2.
const HAS_INERT: u8 = 0x20;
/// Flag in a table's durability byte: indexes follow. Level 2.
const HAS_INDEXES: u8 = 0x10;
/// Flag in a table's durability byte: the table purges by deletion time. Level 3.
const BY_DELETION_TIME: u8 = 0x08;
/// Flag in a table's durability byte: views follow. Level 3.
const HAS_VIEWS: u8 = 0x04;
/// The scaling byte of a compaction level with neutral scaling (N).
const NEUTRAL: u8 = 0;
/// Flag beside the fan factor in a scaling byte: leveled (L) rather than tiered (T).
const LEVELED: u8 = 0x80;

/// Appends text, prefixed with its length in bytes.
pub(in crate::metadata) fn put_text(out: &mut Vec<u8>, text: &str) {
    put_bytes(out, text.as_bytes());
}

/// Reads 16 bytes as a UUID.
pub(in crate::metadata) fn uuid(reader: &mut Reader) -> Result<Uuid> {
    let bytes = reader.take(16)?;
    Uuid::from_slice(&bytes).map_err(|_| reader.corrupt("truncated UUID").into())
}

/// Reads 0 or 1.
pub(in crate::metadata) fn flag(reader: &mut Reader) -> Result<bool> {
    match reader.u8()? {
        0 => Ok(false),
        1 => Ok(true),
        other => Err(reader.corrupt(format!("expected 0 or 1, found {other}")).into()),
    }
}

/// Reads a count and that many items, each at least one byte long. A count that exceeds the remaining bytes is rejected
/// before anything is allocated.
pub(in crate::metadata) fn list<T>(
    reader: &mut Reader,
    mut read: impl FnMut(&mut Reader) -> Result<T>,
) -> Result<Vec<T>> {
    let count = reader.varint()?;
    if count > reader.remaining() as u64 {
        return Err(reader
            .corrupt(format!("item count {count} is too large for the remaining length {}", reader.remaining()))
            .into());
    }
    (0..count).map(|_| read(reader)).collect()
}

/// Reads a [`list`] whose items strictly ascend by key.
pub(in crate::metadata) fn ascending<K: Ord + Clone, V>(
    reader: &mut Reader,
    mut read: impl FnMut(&mut Reader) -> Result<(K, V)>,
) -> Result<BTreeMap<K, V>> {
    let mut last: Option<K> = None;
    let pairs = list(reader, |reader| {
        let (key, value) = read(reader)?;
        if last.as_ref().is_some_and(|last| *last >= key) {
            return Err(Error::Corrupt(reader.corrupt("a list is not in ascending order")));
        }
        last = Some(key.clone());
        Ok((key, value))
    })?;
    Ok(pairs.into_iter().collect_map())
}

pub(in crate::metadata) fn vnode_bits(reader: &mut Reader) -> Result<VnodeBits> {
    let bits = reader.u8()?;
    VnodeBits::new(bits).ok_or_else(|| reader.corrupt(format!("too many vnodes: 2^{bits}")).into())
}

pub(super) fn put_zone(out: &mut Vec<u8>, zone: &Zone) {
    put_text(out, &zone.region);
    put_text(out, &zone.name);
}

pub(in crate::metadata) fn zone(reader: &mut Reader) -> Result<Zone> {
    Ok(Zone { region: reader.text()?, name: reader.text()? })
}

pub(in crate::metadata) fn put_replication(out: &mut Vec<u8>, replication: &BTreeMap<String, u32>) {
    put_varint(out, replication.len() as u64);
    for (region, copies) in replication {
        put_text(out, region);
        put_varint(out, u64::from(*copies));
    }
}

pub(in crate::metadata) fn replication(reader: &mut Reader) -> Result<BTreeMap<String, u32>> {
    ascending(reader, |reader| Ok((reader.text()?, reader.varint_u32()?)))
}

/// Appends a column's `type | kind u8`. User-defined types are written by name only.
pub(in crate::metadata) fn put_type_and_kind(out: &mut Vec<u8>, ty: &Type, kind: ColumnKind) {
    put_type(out, ty, UserTypes::Named);
    out.push(match kind {
        ColumnKind::PartitionKey => 1,
        ColumnKind::Clustering(Order::Ascending) => 2,
        ColumnKind::Clustering(Order::Descending) => 3,
        ColumnKind::Static => 4,
        ColumnKind::Regular => 5,
    });
}

pub(in crate::metadata) fn type_and_kind(reader: &mut Reader) -> Result<(Type, ColumnKind)> {
    let ty = take_type(reader, UserTypes::Named)?;
    let kind = match reader.u8()? {
        1 => ColumnKind::PartitionKey,
        2 => ColumnKind::Clustering(Order::Ascending),
        3 => ColumnKind::Clustering(Order::Descending),
        4 => ColumnKind::Static,
        5 => ColumnKind::Regular,
        other => return Err(reader.corrupt(format!("unknown column kind {other}")).into()),
    };
    Ok((ty, kind))
}

pub(in crate::metadata) fn put_options(out: &mut Vec<u8>, options: &TableOptions) {
    let TableOptions {
        default_ttl_s,
        lateness_s,
        durability,
        comment,
        compaction,
        timestamps,
        inert,
        indexes,
        purge_by,
        views,
    } = options;

    put_varint(out, u64::from(*default_ttl_s));
    put_varint(out, u64::from(*lateness_s));

    let own_compaction = *compaction != CompactionOptions::default();
    out.push(
        if own_compaction { HAS_COMPACTION } else { 0 }
            | if *timestamps == Timestamps::Any { ANY_TIMESTAMPS } else { 0 }
            | if inert.is_empty() { 0 } else { HAS_INERT }
            | if indexes.is_empty() { 0 } else { HAS_INDEXES }
            | if *purge_by == PurgeBy::DeletionTime { BY_DELETION_TIME } else { 0 }
            | if views.is_empty() { 0 } else { HAS_VIEWS }
            | match durability {
                Durability::Commit => 1,
                Durability::Periodic => 2,
            },
    );

    put_text(out, comment);
    if own_compaction {
        put_compaction(out, compaction);
    }
    if !inert.is_empty() {
        inert::put(out, inert);
    }
    if !indexes.is_empty() {
        indexes::put(out, indexes);
    }
    if !views.is_empty() {
        Wire::put(views, out);
    }
}

pub(in crate::metadata) fn put_compaction(out: &mut Vec<u8>, compaction: &CompactionOptions) {
    let levels = compaction.scaling_by_level();
    put_varint(out, levels.len() as u64);
    for scaling in levels {
        out.push(match scaling {
            Scaling::Neutral => NEUTRAL,
            Scaling::Tiered(fan) => *fan,
            Scaling::Leveled(fan) => LEVELED | fan,
        });
    }

    put_varint(out, u64::from(compaction.target_size_mib()));
    put_varint(out, compaction.window_s().map_or(0, |window| u64::from(window.get())));
}

pub(in crate::metadata) fn compaction(reader: &mut Reader) -> Result<CompactionOptions> {
    let scaling = list(reader, |reader| {
        Ok(match reader.u8()? {
            NEUTRAL => Scaling::Neutral,
            code if code & LEVELED != 0 => Scaling::Leveled(code & !LEVELED),
            fan => Scaling::Tiered(fan),
        })
    })?;

    let target_size_mib = reader.varint_u32()?;
    let window_s = NonZeroU32::new(reader.varint_u32()?);
    CompactionOptions::new(scaling, target_size_mib, window_s)
        .map_err(|error| Error::Corrupt(reader.corrupt(error.to_string())))
}

pub(in crate::metadata) fn options(reader: &mut Reader) -> Result<TableOptions> {
    let default_ttl_s = reader.varint_u32()?;
    let lateness_s = reader.varint_u32()?;

    let code = reader.u8()?;
    let flags = HAS_COMPACTION | ANY_TIMESTAMPS | HAS_INERT | HAS_INDEXES | BY_DELETION_TIME | HAS_VIEWS;
    let durability = match code & !flags {
        1 => Durability::Commit,
        2 => Durability::Periodic,
        other => return Err(reader.corrupt(format!("unknown durability {other}")).into()),
    };

    let comment = reader.text()?;
    let compaction = if code & HAS_COMPACTION != 0 { compaction(reader)? } else { CompactionOptions::default() };
    if code & HAS_COMPACTION != 0 && compaction == CompactionOptions::default() {
        return Err(reader.corrupt("default compaction options are encoded explicitly").into());
    }

    let timestamps = if code & ANY_TIMESTAMPS != 0 { Timestamps::Any } else { Timestamps::Bounded };
    let inert = if code & HAS_INERT != 0 { inert::read(reader)? } else { BTreeMap::new() };
    let indexes = if code & HAS_INDEXES != 0 { indexes::read(reader)? } else { Vec::new() };
    if (code & HAS_INERT != 0 && inert.is_empty()) || (code & HAS_INDEXES != 0 && indexes.is_empty()) {
        return Err(reader.corrupt("an empty list of options or indexes is encoded explicitly").into());
    }

    let purge_by = if code & BY_DELETION_TIME != 0 { PurgeBy::DeletionTime } else { PurgeBy::Timestamp };
    Ok(TableOptions {
        default_ttl_s,
        lateness_s,
        durability,
        comment,
        compaction,
        timestamps,
        inert,
        indexes,
        purge_by,
        views: if code & HAS_VIEWS != 0 { views::read(reader)? } else { Vec::new() },
    })
}
