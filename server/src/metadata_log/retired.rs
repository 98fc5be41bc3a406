//! The types of columns that no longer exist. A client may still encode values by them, so the ID of a prepared
//! statement must change if a column comes back with another type. The cluster state keeps no such history.
//!
//! A type is recorded as *facts*: its kind at each path into it, and the position of each field name. Adding or
//! renaming a field contradicts no fact. Each node records the facts that leave its state, and merges those of its
//! peers.
//!
//! ```text
//!  version u8 (1) | (subject u64 | value u64 | log index u64) ...
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::codec::varint::Reader;
use trefoil_model::cold::CollectMap;
use trefoil_model::{Column, Result, Table, Type, fingerprint};

const VERSION: u8 = 1;

/// Beyond this many facts, the oldest that no present column contradicts are forgotten.
const FACTS_MAX: usize = 50_000;

/// The hashes of a subject, such as a column, and of its value, such as `int`.
type Fact = (u64, u64);

/// Facts, each with the log index at which it left the schema.
pub(super) type Facts = BTreeMap<Fact, u64>;

/// The facts about former columns that a node knows.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct RetiredTypes {
    facts: Facts,
    digest: u64,
}

impl RetiredTypes {
    pub(super) fn new(facts: Facts) -> RetiredTypes {
        RetiredTypes { digest: if facts.is_empty() { 0 } else { hash(0, &encode(&facts)) }, facts }
    }

    pub(super) fn facts(&self) -> &Facts {
        &self.facts
    }

    /// Changes whenever the facts do.
    pub(crate) fn digest(&self) -> u64 {
        self.digest
    }

    /// If a column of this name once had an incompatible type: a hash of what distinguishes the present one.
    pub(crate) fn change_of(&self, keyspace: &str, table: &Table, column: &Column) -> Option<u64> {
        let changed = of_column(keyspace, table, column).into_iter().filter(|fact| is_contradicted(&self.facts, *fact));
        changed.map(|(subject, value)| hash(subject, &value.to_le_bytes())).reduce(u64::wrapping_add)
    }

    /// Whether a column of this name was ever dropped, alone or with its table.
    pub(crate) fn knows(&self, keyspace: &str, table: &Table, column: &Column) -> bool {
        values(&self.facts, subject(keyspace, table, column)).next().is_some()
    }

    /// Returns these facts merged with `more`, or `None` if that changes nothing.
    pub(super) fn merged(&self, more: Facts, state: &ClusterState) -> Option<RetiredTypes> {
        let mut news = more.into_iter().filter(|(fact, index)| self.facts.get(fact) < Some(index)).peekable();
        news.peek()?;

        let mut facts = self.facts.clone();
        facts.extend(news);
        if facts.len() > FACTS_MAX {
            let present = state.schema().tables().flat_map(|table| of_table(keyspace_of(state, table), table));
            let in_use: BTreeMap<u64, u64> = present.filter(|fact| is_contradicted(&facts, *fact)).collect_map();
            let mut ranked: Vec<(Fact, u64)> = facts.into_iter().collect();
            ranked.sort_by_cached_key(|((subject, _), index)| (in_use.contains_key(subject), *index));
            facts = ranked.into_iter().rev().take(FACTS_MAX).collect_map();
        }

        (facts != self.facts).then(|| RetiredTypes::new(facts))
    }
}

/// The facts of `before` that `after` lacks.
pub(super) fn between(before: &ClusterState, after: &ClusterState) -> Facts {
    let mut retired = Facts::new();
    for table in
        before.schema().tables().filter(|old| after.schema().table(old.id).is_none_or(|new| !Arc::ptr_eq(old, new)))
    {
        let keyspace = keyspace_of(before, table);
        let kept =
            after.schema().table_named(keyspace, &table.name).map(|new| of_table(keyspace, new)).unwrap_or_default();
        let room = FACTS_MAX - retired.len();
        retired.extend(of_table(keyspace, table).difference(&kept).take(room).map(|fact| (*fact, after.epoch().index)));
    }
    retired
}

pub(super) fn encode(facts: &Facts) -> Bytes {
    let numbers = facts.iter().flat_map(|((subject, value), index)| [*subject, *value, *index]);
    std::iter::once(VERSION).chain(numbers.flat_map(u64::to_le_bytes)).collect()
}

pub(super) fn decode(bytes: Bytes) -> Result<Facts> {
    let mut reader = Reader::new("retired column types", bytes);
    let mut facts = Facts::new();
    if reader.u8()? != VERSION {
        return Err(reader.corrupt(format!("unsupported format version; this build reads {VERSION}")).into());
    }

    while reader.remaining() > 0 {
        let fact = (reader.u64()?, reader.u64()?);
        if facts.len() == FACTS_MAX || facts.keys().next_back() >= Some(&fact) {
            return Err(reader.corrupt(format!("expected at most {FACTS_MAX} entries in ascending order")).into());
        }
        facts.insert(fact, reader.u64()?);
    }
    Ok(facts)
}

fn values(facts: &Facts, subject: u64) -> impl Iterator<Item = u64> {
    facts.range((subject, 0)..=(subject, u64::MAX)).map(|((_, value), _)| *value)
}

fn is_contradicted(facts: &Facts, (subject, value): Fact) -> bool {
    values(facts, subject).any(|former| former != value)
}

fn keyspace_of<'a>(state: &'a ClusterState, table: &Table) -> &'a str {
    state.schema().keyspace(table.keyspace).map_or("", |keyspace| keyspace.name.as_str())
}

fn of_table(keyspace: &str, table: &Table) -> BTreeSet<Fact> {
    let views = table.options.views.iter().flat_map(|view| of_table(keyspace, &view.as_table(table)));
    table.columns.iter().flat_map(|column| of_column(keyspace, table, column)).chain(views).collect()
}

fn of_column(keyspace: &str, table: &Table, column: &Column) -> Vec<Fact> {
    let mut facts = Vec::new();
    let mut pending = vec![(subject(keyspace, table, column), &column.ty)];
    while let Some((path, ty)) = pending.pop() {
        let kind = match ty {
            Type::List { .. } => "list".to_owned(),
            Type::Set { .. } => "set".to_owned(),
            Type::Map { .. } => "map".to_owned(),
            Type::Vector { .. } => "vector".to_owned(),
            Type::Tuple(_) => "tuple".to_owned(),
            Type::User { definition, .. } => {
                let names = definition.fields.iter().map(|field| hash(path, format!(".{}", field.name).as_bytes()));
                facts.extend(names.zip(0_u64..));
                "type".to_owned()
            }
            scalar => scalar.to_string(),
        };

        facts.push((path, hash(0, kind.as_bytes())));
        pending.extend((0_u32..).map(|at| hash(path, at.to_string().as_bytes())).zip(ty.parts()));
    }
    facts
}

fn subject(keyspace: &str, table: &Table, column: &Column) -> u64 {
    hash(0, format!("{keyspace}.{}.{}", table.name, column.name).as_bytes())
}

fn hash(seed: u64, bytes: &[u8]) -> u64 {
    fingerprint(&[&seed.to_le_bytes()[..], bytes].concat()) as u64
}
