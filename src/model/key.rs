//! Keys and their byte order.
//!
//! ```text
//! partition key    one component: its CQL bytes; several: for each  u16 length (big-endian) | bytes | 00
//!                  only in a view, for a component above 65,534 bytes:  ffff | u32 length | bytes | 00
//! clustering key   for each component  40 | enc ;  then 38        enc is memcmp-able, inverted for descending columns
//! bound            for each component  40 | enc ;  then 20 (before everything with this prefix) or 60 (after it)
//! ```
//!
//! `ordered` describes the `enc` of each type, and the two markers that replace `40` for an empty value.
//!
//! Code above this file compares only bytes. Descending columns are inverted here and nowhere else (tests `b034_*`),
//! and a bound never equals a key, so rows and range bounds have one total order (tests `b103_*`).

use std::borrow::Borrow;
use std::cmp::Ordering;

use bytes::Bytes;

use super::decimal::{has_decimal, normal_form};
use super::ordered;
use super::schema::Order;
use super::token::Token;
use super::types::Type;
use super::value;
use crate::{Corrupt, Error, Result};

/// The longest component, serialised partition key, and sum of a clustering key's components. The ordered bytes of a
/// clustering key can be twice as long, where its values are full of zeros.
pub const KEY_MAX_BYTES: usize = 65_535;

pub(super) const KEY_END: u8 = 0x38;
const BEFORE: u8 = 0x20;
const AFTER: u8 = 0x60;

/// A partition key with its token. Ordered by (token, bytes), the order of the ring and of every file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PartitionKey {
    token: Token,
    bytes: Bytes,
}

/// A row's position within its partition, ordered by its bytes. A table without clustering columns has only the key
/// `38`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusteringKey(Bytes);

/// A position between rows. It is ordered by its bytes, and comparable with [`ClusteringKey`]s by theirs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Bound(Bytes);

/// The rows between two bounds; empty unless `start < end`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Slice {
    /// The lower bound in ascending order, whatever the direction of the read.
    pub start: Bound,
    /// The upper bound.
    pub end: Bound,
}

/// Whether the rows at the end of a range belong to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Edge {
    /// The rows at the end belong to the range.
    Inclusive,
    /// The rows at the end do not belong to the range.
    Exclusive,
}

impl PartitionKey {
    /// The text that precedes a key in a message. The slow log and support bundles truncate messages there, including
    /// messages of earlier releases.
    pub const MESSAGE_PREFIX: &str = "partition (";

    /// Builds a key from its components (CQL bytes, in key order), checked against their types and limits. A key with a
    /// single component shares that component's memory.
    pub fn encode<'a, T>(components: &[Bytes], types: T) -> Result<PartitionKey>
    where
        T: IntoIterator<Item = &'a Type, IntoIter: Clone>,
    {
        const SUBJECT: &str = "partition key";
        let types = types.into_iter();
        check_count(SUBJECT, components.len(), types.clone().count())?;

        for (at, (component, ty)) in components.iter().zip(types).enumerate() {
            check_component(SUBJECT, at, component, ty)?;
        }

        if let [component] = components {
            if component.is_empty() {
                return Err(Error::invalid(
                    SUBJECT,
                    "Key may not be empty; its only component needs at least one byte",
                ));
            }
            return Ok(PartitionKey::from_bytes(component.clone()));
        }

        let len = components.iter().map(|component| component.len() + FRAME_BYTES).sum();
        check_len(SUBJECT, len)?;
        Ok(PartitionKey::of_view(components))
    }

    /// Builds a key without checking its components. Unlike that of a table, the key of a materialized view may be
    /// empty, and has no limit.
    pub fn of_view(components: &[Bytes]) -> PartitionKey {
        if let [component] = components {
            return PartitionKey::from_view_bytes(component.clone());
        }

        let mut out = Vec::with_capacity(components.iter().map(|component| component.len() + FRAME_BYTES).sum());
        for component in components {
            let len = u16::try_from(component.len()).unwrap_or(LONG_FRAME);
            out.extend_from_slice(&len.to_be_bytes());
            if len == LONG_FRAME {
                out.extend_from_slice(&(component.len() as u32).to_be_bytes());
            }
            out.extend_from_slice(component);
            out.push(0);
        }
        PartitionKey::from_bytes(out.into())
    }

    /// Like `from_bytes`, for a key that may be a view's. As in Cassandra, the empty key has the smallest token.
    pub fn from_view_bytes(bytes: Bytes) -> PartitionKey {
        if bytes.is_empty() { PartitionKey { token: Token(i64::MIN), bytes } } else { PartitionKey::from_bytes(bytes) }
    }

    /// Builds a key from its serialised bytes, as files and messages hold them, and computes the token.
    pub fn from_bytes(bytes: Bytes) -> PartitionKey {
        PartitionKey { token: Token::of(&bytes), bytes }
    }

    /// Builds a key from serialised bytes whose token is known: a copy of a key, or the starting position of a scan.
    pub fn with_token(token: Token, bytes: Bytes) -> PartitionKey {
        PartitionKey { token, bytes }
    }

    /// The components, as CQL bytes in key order; an error if the bytes are not a key of these types.
    pub fn decode<'a>(&self, types: impl IntoIterator<Item = &'a Type>) -> Result<Vec<Bytes>> {
        let count = types.into_iter().count();
        if count == 1 {
            return match self.bytes.is_empty() {
                true => Err(corrupt("partition key", "the key is empty", 0)),
                false => Ok(vec![self.bytes.clone()]),
            };
        }

        let mut at = 0;
        let components = (0..count).map(|_| take_framed(&self.bytes, &mut at)).collect::<Result<_>>()?;
        if at != self.bytes.len() {
            return Err(corrupt("partition key", "trailing bytes after the last component", at));
        }
        Ok(components)
    }

    /// The key's position on the ring.
    pub fn token(&self) -> Token {
        self.token
    }

    /// The serialised components, which are hashed, stored and compared.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }
}

/// The bytes of length and terminator around each component of a composite partition key.
const FRAME_BYTES: usize = 3;

/// Stands for a length that follows as a u32. The limit on a table's key leaves no room for a component this long.
const LONG_FRAME: u16 = u16::MAX;

/// Reads one `length | bytes | 00` at `at`, and advances `at`.
fn take_framed(bytes: &Bytes, at: &mut usize) -> Result<Bytes> {
    let cut_short = || corrupt("partition key", "a component is truncated", bytes.len());
    let (len, rest) = bytes[*at..].split_first_chunk().ok_or_else(cut_short)?;
    let (start, len) = match u16::from_be_bytes(*len) {
        LONG_FRAME => (*at + 6, u32::from_be_bytes(*rest.first_chunk().ok_or_else(cut_short)?) as usize),
        len => (*at + 2, usize::from(len)),
    };
    let end = start.saturating_add(len);
    match bytes.get(end) {
        None => Err(cut_short()),
        Some(0) => {
            *at = end + 1;
            Ok(bytes.slice(start..end))
        }
        Some(_) => Err(corrupt("partition key", "a component does not end in 00", end)),
    }
}

impl ClusteringKey {
    /// Builds a key from its components (CQL bytes, in key order), checked against their types and limits.
    pub fn encode(components: &[Bytes], types: &[(Type, Order)]) -> Result<ClusteringKey> {
        const SUBJECT: &str = "clustering key";
        check_count(SUBJECT, components.len(), types.len())?;
        Ok(ClusteringKey(encode_ordered(SUBJECT, components, types, KEY_END)?))
    }

    /// Like `encode`, for a materialized view, where only numbers have a limit: that of their ordered form.
    pub fn of_view(components: &[Bytes], types: &[(Type, Order)]) -> Result<ClusteringKey> {
        let mut out = Vec::new();
        for (component, (ty, order)) in components.iter().zip(types) {
            if ty.any(&mut |part: &Type| matches!(part, Type::VarInt | Type::Decimal)) {
                check_len("clustering key", component.len())?;
            }
            value::validate(ty, component)?;
            ordered::put(&mut out, &normal_form(ty, component.clone())?, ty, *order);
        }
        out.push(KEY_END);
        Ok(ClusteringKey(out.into()))
    }

    /// Builds a key from its encoded bytes. The framing of the components is checked only when they are decoded.
    pub fn from_bytes(bytes: Bytes) -> Result<ClusteringKey> {
        ClusteringKey::check(&bytes)?;
        Ok(ClusteringKey(bytes))
    }

    /// Checks that [`ClusteringKey::from_bytes`] would accept these bytes.
    #[inline]
    pub fn check(bytes: &[u8]) -> Result<()> {
        match *bytes {
            [KEY_END] => Ok(()),
            [first, .., KEY_END] if ordered::is_marker(first) => Ok(()),
            _ => Err(corrupt("clustering key", "the key does not begin with a component and end in 38", 0)),
        }
    }

    /// The components, as CQL bytes in key order. Columns of text and bytes in ascending order share the key's memory.
    pub fn decode(&self, types: &[(Type, Order)]) -> Result<Vec<Bytes>> {
        let mut components = Vec::with_capacity(types.len());
        self.decode_into(types, &mut components)?;
        Ok(components)
    }

    /// Like `decode`, but the components replace the contents of `components`.
    pub fn decode_into(&self, types: &[(Type, Order)], components: &mut Vec<Bytes>) -> Result<()> {
        components.clear();
        let mut at = 0;

        for (ty, order) in types {
            let start = at;
            let component = ordered::take(&self.0, &mut at, ty, *order);
            components.push(component.map_err(|reason| corrupt("clustering key", reason, start))?);
        }

        if self.0[at..] != [KEY_END] {
            return Err(corrupt("clustering key", "trailing bytes after the last component", at));
        }
        Ok(())
    }

    /// The ordered bytes.
    pub fn bytes(&self) -> &Bytes {
        &self.0
    }

    /// The bound just before this row.
    pub fn before(&self) -> Bound {
        self.ending_in(BEFORE)
    }

    /// Whether the bound just after this row lies before `bound`: `self.after() < *bound`, without allocating.
    pub fn is_after_before(&self, bound: &Bound) -> bool {
        let components = &self.0[..self.0.len() - 1];
        let order = match bound.0.split_at_checked(components.len()) {
            None => components.cmp(&bound.0[..]),
            Some((head, tail)) => components.cmp(head).then_with(|| [AFTER][..].cmp(tail)),
        };
        order == Ordering::Less
    }

    /// The bound just after this row.
    pub fn after(&self) -> Bound {
        self.ending_in(AFTER)
    }

    fn ending_in(&self, end: u8) -> Bound {
        let mut out = Vec::with_capacity(self.0.len());
        out.extend_from_slice(&self.0[..self.0.len() - 1]);
        out.push(end);
        Bound(out.into())
    }
}

/// Keys are ordered by their bytes, so they can be looked up by the bytes of a bound.
impl Borrow<[u8]> for ClusteringKey {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

impl Bound {
    /// The bound before every row whose first components are `prefix`; before all rows if it is empty.
    pub fn before(prefix: &[Bytes], types: &[(Type, Order)]) -> Result<Bound> {
        Bound::encode(prefix, types, BEFORE)
    }

    /// The bound after every row whose first components are `prefix`; after all rows if it is empty.
    pub fn after(prefix: &[Bytes], types: &[(Type, Order)]) -> Result<Bound> {
        Bound::encode(prefix, types, AFTER)
    }

    fn encode(prefix: &[Bytes], types: &[(Type, Order)], end: u8) -> Result<Bound> {
        const SUBJECT: &str = "clustering prefix";
        if prefix.len() > types.len() {
            check_count(SUBJECT, prefix.len(), types.len())?;
        }
        Ok(Bound(encode_ordered(SUBJECT, prefix, types, end)?))
    }

    /// The prefix, as CQL bytes in key order, and whether the bound lies after its rows.
    pub fn decode(&self, types: &[(Type, Order)]) -> Result<(Vec<Bytes>, bool)> {
        let components = self.0.slice(..self.0.len() - 1);
        let mut prefix = Vec::new();
        let mut at = 0;

        while at < components.len() {
            let start = at;
            let (ty, order) = types.get(prefix.len()).ok_or_else(|| corrupt("bound", "too many components", start))?;
            let component = ordered::take(&components, &mut at, ty, *order);
            prefix.push(component.map_err(|reason| corrupt("bound", reason, start))?);
        }
        Ok((prefix, self.0.last() == Some(&AFTER)))
    }

    /// The bound before all rows.
    pub fn bottom() -> Bound {
        Bound(Bytes::from_static(&[BEFORE]))
    }

    /// The bound after all rows.
    pub fn top() -> Bound {
        Bound(Bytes::from_static(&[AFTER]))
    }

    /// Builds a bound from its encoded bytes. Fails if they do not begin and end like a bound.
    pub fn from_bytes(bytes: Bytes) -> Result<Bound> {
        match *bytes {
            [BEFORE | AFTER] => Ok(Bound(bytes)),
            [first, .., BEFORE | AFTER] if ordered::is_marker(first) => Ok(Bound(bytes)),
            _ => Err(corrupt("bound", "the bound does not begin with a component and end in 20 or 60", 0)),
        }
    }

    /// The ordered bytes.
    pub fn bytes(&self) -> &Bytes {
        &self.0
    }
}

impl Slice {
    /// Removes empty slices from an ascending list, and joins slices that touch or overlap. The end of one and the
    /// start of the next would be the same position, at which a stream can hold only one fragment.
    pub fn joined(slices: &[Slice]) -> Vec<Slice> {
        let mut joined: Vec<Slice> = Vec::with_capacity(slices.len());
        for slice in slices.iter().filter(|slice| slice.start < slice.end) {
            match joined.last_mut() {
                Some(last) if last.end >= slice.start => last.end = slice.end.clone().max(last.end.clone()),
                _ => joined.push(slice.clone()),
            }
        }
        joined
    }

    /// All rows.
    pub fn all() -> Slice {
        Slice { start: Bound::bottom(), end: Bound::top() }
    }

    /// Just this row.
    pub fn one(key: &ClusteringKey) -> Slice {
        Slice { start: key.before(), end: key.after() }
    }

    /// The rows from the prefix `from` to the prefix `to`, in the table's order: where a column descends, `from` holds
    /// the larger value. An empty prefix leaves its side open. The slice is empty if `from` lies after `to`.
    pub fn between(
        from: &[Bytes],
        from_edge: Edge,
        to: &[Bytes],
        to_edge: Edge,
        types: &[(Type, Order)],
    ) -> Result<Slice> {
        let start = match from_edge {
            Edge::Exclusive if !from.is_empty() => Bound::after(from, types)?,
            _ => Bound::before(from, types)?,
        };
        let end = match to_edge {
            Edge::Exclusive if !to.is_empty() => Bound::before(to, types)?,
            _ => Bound::after(to, types)?,
        };
        Ok(Slice { start, end })
    }

    /// Whether it holds exactly the rows that begin with one key or key prefix, as [`Slice::one`] and [`Slice::all`]
    /// do.
    pub fn surrounds_one_prefix(&self) -> bool {
        match (self.start.0.split_last(), self.end.0.split_last()) {
            (Some((&BEFORE, start)), Some((&AFTER, end))) => start == end,
            _ => false,
        }
    }

    /// If exactly one row can lie in the slice, that row's encoded key without its last byte. `None` if there can be
    /// more rows, or none. In a table without clustering columns the result is empty.
    pub fn only_row(&self, types: &[(Type, Order)]) -> Option<&[u8]> {
        if !self.surrounds_one_prefix() {
            return None;
        }

        let (_, components) = self.start.0.split_last()?;
        let is_whole = match types {
            [] => components.is_empty(),
            [_] => !components.is_empty(),
            types => count_components(&self.start.0.slice(..components.len()), types) == Some(types.len()),
        };
        is_whole.then_some(components)
    }

    /// Whether no row can lie in it.
    pub fn is_empty(&self) -> bool {
        self.start >= self.end
    }
}

/// The ordered bytes of `components` and the byte that ends them.
fn encode_ordered(subject: &str, components: &[Bytes], types: &[(Type, Order)], end: u8) -> Result<Bytes> {
    let mut len: usize = components.iter().map(Bytes::len).sum();
    // Exact for most keys: a marker each, and the terminator of escaped types.
    let mut out = Vec::with_capacity(len + 2 * components.len() + 1);

    for (at, (component, (ty, order))) in components.iter().zip(types).enumerate() {
        check_component(subject, at, component, ty)?;
        if has_decimal(ty) {
            // The limit applies to the key as it is read, so that every key can be written again.
            let normal = normal_form(ty, component.clone())?;
            len = len - component.len() + normal.len();
            ordered::put(&mut out, &normal, ty, *order);
        } else {
            ordered::put(&mut out, component, ty, *order);
        }
    }

    check_len(subject, len)?;
    out.push(end);
    Ok(out.into())
}

/// The number of encoded components; `None` if they do not match `types`.
fn count_components(components: &Bytes, types: &[(Type, Order)]) -> Option<usize> {
    let mut at = 0;
    let mut count = 0;
    while at < components.len() {
        let (ty, order) = types.get(count)?;
        ordered::take(components, &mut at, ty, *order).ok()?;
        count += 1;
    }
    Some(count)
}

fn check_count(subject: &str, given: usize, expected: usize) -> Result<()> {
    if given != expected {
        return Err(Error::invalid(
            subject,
            format!("wrong number of components: {given} given, the table has {expected}"),
        ));
    }
    Ok(())
}

fn check_component(subject: &str, at: usize, component: &[u8], ty: &Type) -> Result<()> {
    let name = || format!("{subject} component {}", at + 1);
    if let Some(reason) = ty.refused_in_key() {
        return Err(Error::invalid(name(), reason));
    }
    if component.len() > KEY_MAX_BYTES {
        return Err(too_long(name(), component.len()));
    }
    value::validate(ty, component).map_err(|error| Error::invalid(name(), error.to_string()))
}

fn check_len(subject: &str, len: usize) -> Result<()> {
    if len > KEY_MAX_BYTES {
        return Err(too_long(subject.to_owned(), len));
    }
    Ok(())
}

fn too_long(subject: String, len: usize) -> Error {
    Error::invalid(subject, format!("Key length {len} exceeds the limit of {KEY_MAX_BYTES} bytes"))
}

fn corrupt(what: &'static str, reason: &'static str, at: usize) -> Error {
    Corrupt { offset: Some(at as u64), ..Corrupt::new(what, reason) }.into()
}

#[cfg(test)]
mod tests;
