//! The encoding of counter shards; see [`super`] for the layout.

use super::super::varint::{Cursor, put_varint, put_zigzag};
use super::view::read_seconds;
use crate::{Counter, Deletion, NodeId, Result, Shard, Timestamp};

/// The bytes that an encoder reserves for a shard: a small node ID, an incarnation, an age and a clock of some days,
/// and a small value.
pub(super) const SHARD_USUAL_BYTES: usize = 26;
/// The fewest bytes of a shard.
const SHARD_LEAST_BYTES: usize = 4;

/// The body of a counter cell, which has been validated. Its times count back from the cell's timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shards<'a> {
    pub(super) bytes: &'a [u8],
    /// Whether any shard has a birth.
    pub(super) is_dated: bool,
}

/// The parts of a counter besides its shards.
struct Summary {
    deletion: Option<Deletion>,
    /// The lowest of the deletion's timestamp and the births; `None` if a shard has no birth.
    oldest: Option<Timestamp>,
}

impl<'a> Shards<'a> {
    /// Validates and skips the body of a counter with this `timestamp`, in a row that was deleted at `floor`.
    pub(super) fn skim(
        cursor: &mut Cursor<'a>,
        is_dated: bool,
        timestamp: Timestamp,
        floor: Option<Timestamp>,
    ) -> Result<Shards<'a>> {
        let mut from = cursor.clone();
        let summary = read(cursor, is_dated, timestamp, |_| ())?;
        if floor.is_some() && summary.oldest <= floor {
            return Err(cursor.corrupt("the row contains data shadowed by its own deletion").into());
        }
        Ok(Shards { bytes: from.take(cursor.offset() - from.offset())?, is_dated })
    }

    pub(super) fn decode(self, timestamp: Timestamp) -> Result<Counter> {
        let mut cursor = self.cursor();
        let mut shards = Vec::new();
        let counter = match read(&mut cursor, self.is_dated, timestamp, |shard| shards.push(shard))?.deletion {
            Some(deletion) => Counter::of(shards).and_then(|counter| counter.after(deletion)),
            None => Counter::of(shards),
        };
        counter.ok_or_else(|| cursor.corrupt("a counter has no shards").into())
    }

    /// As [`Counter::value`].
    pub(super) fn sum(self, timestamp: Timestamp) -> Result<i64> {
        let mut sum = 0i64;
        read(&mut self.cursor(), self.is_dated, timestamp, |shard| sum = sum.wrapping_add(shard.value))?;
        Ok(sum)
    }

    /// As [`Counter::deletion`].
    pub(super) fn deletion(self, timestamp: Timestamp) -> Option<Deletion> {
        self.is_dated.then(|| read_deletion(&mut self.cursor(), timestamp).ok()?)?
    }

    /// Whether an enclosing deletion removes a shard, or the counter's own deletion.
    pub(super) fn is_touched_by(self, timestamp: Timestamp, deletion: Deletion) -> Result<bool> {
        Ok(read(&mut self.cursor(), self.is_dated, timestamp, |_| ())?.oldest <= Some(deletion.timestamp))
    }

    fn cursor(self) -> Cursor<'a> {
        Cursor::new("counter", self.bytes)
    }
}

/// Whether a counter needs the layout with births.
pub(super) fn is_dated(counter: &Counter) -> bool {
    counter.shards().iter().any(|shard| shard.born.is_some())
}

pub(super) fn put(out: &mut Vec<u8>, counter: &Counter, timestamp: Timestamp) {
    let is_dated = is_dated(counter);
    if is_dated {
        put_age(out, timestamp, counter.deletion().map(|deletion| deletion.timestamp));
    }
    if let Some(deletion) = counter.deletion() {
        put_varint(out, deletion.ldt_s as u64);
    }

    put_varint(out, counter.shards().len() as u64);
    for shard in counter.shards() {
        put_varint(out, u64::from(shard.node.0));
        put_varint(out, shard.incarnation);
        if is_dated {
            put_age(out, timestamp, shard.born);
        }
        put_varint(out, shard.clock);
        put_zigzag(out, shard.value);
    }
}

fn put_age(out: &mut Vec<u8>, timestamp: Timestamp, earlier: Option<Timestamp>) {
    put_varint(out, earlier.map_or(0, |earlier| timestamp.0.abs_diff(earlier.0) + 1));
}

fn read_age(cursor: &mut Cursor<'_>, timestamp: Timestamp) -> Result<Option<Timestamp>> {
    let Some(back) = cursor.varint()?.checked_sub(1) else { return Ok(None) };
    match timestamp.0.checked_sub_unsigned(back).map(Timestamp) {
        Some(earlier) if earlier >= Timestamp::MIN => Ok(Some(earlier)),
        _ => Err(cursor.corrupt("timestamp underflow").into()),
    }
}

fn read_deletion(cursor: &mut Cursor<'_>, timestamp: Timestamp) -> Result<Option<Deletion>> {
    let Some(timestamp) = read_age(cursor, timestamp)? else { return Ok(None) };
    Ok(Some(Deletion { timestamp, ldt_s: read_seconds(cursor)? }))
}

fn read(cursor: &mut Cursor<'_>, is_dated: bool, timestamp: Timestamp, mut each: impl FnMut(Shard)) -> Result<Summary> {
    let deletion = if is_dated { read_deletion(cursor, timestamp)? } else { None };
    let count = cursor.count(SHARD_LEAST_BYTES)?;
    if count == 0 {
        return Err(cursor.corrupt("a counter has no shards").into());
    }

    let mut before = None;
    let mut first_bootstrap = Some(timestamp);
    let mut last_change = None;
    for _ in 0..count {
        let shard = Shard {
            node: NodeId(cursor.varint_u32()?),
            incarnation: cursor.varint()?,
            born: if is_dated { read_age(cursor, timestamp)? } else { None },
            clock: cursor.varint()?,
            value: cursor.zigzag()?,
        };
        if shard.node == NodeId(0) {
            return Err(cursor.corrupt("a counter shard has node ID 0").into());
        }
        if before >= Some(shard.identity()) {
            return Err(cursor.corrupt("counter shards are not in ascending order").into());
        }
        if shard.born.is_some_and(|born| shard.clock > timestamp.0.abs_diff(born.0)) {
            return Err(cursor.corrupt("a counter shard is newer than its cell").into());
        }

        before = Some(shard.identity());
        first_bootstrap = first_bootstrap.min(shard.born);
        last_change = last_change.max(shard.changed_at());
        each(shard);
    }

    if is_dated && last_change.is_none() {
        return Err(cursor.corrupt("a counter with births has none").into());
    }
    if first_bootstrap.is_some() && last_change != Some(timestamp) {
        return Err(cursor.corrupt("no shard of a counter has the cell's timestamp").into());
    }
    let deleted_at = deletion.map(|deletion| deletion.timestamp);
    if deleted_at.is_some() && first_bootstrap <= deleted_at {
        return Err(cursor.corrupt("a counter contains a shard shadowed by its own deletion").into());
    }
    Ok(Summary { deletion, oldest: deleted_at.or(first_bootstrap) })
}
