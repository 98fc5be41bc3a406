//! What clients asked, what they were told, and what they may therefore see: the checker of every read.
//!
//! Each write has a number of its own, which its value carries. Timestamps decide between writes, so all that there is to
//! know of a place (one row of one partition of one table) is the greatest timestamp that surely is on so many replicas:
//! its *floor* (`floors.rs`). A read must see the floor of the replicas that it overlaps, or something later.
//!
//! What it shows must have been sent, must not have been declared "not applied", and must not have expired. Where it shows
//! nothing, a deletion or an expiry at the floor or later must explain that. So an acknowledged write is seen by every later
//! read that overlaps it, no read goes back behind an earlier one, and what was deleted stays deleted.
//!
//! A *backdated* write may show below the floor if a deletion or expiry that may have been purged before it explains the
//! floor. It has a rule of its own: once a read that overlaps its acknowledgement has not shown it, no read that overlaps
//! that one does.

use std::collections::BTreeMap;
use std::ops::Range;

use trefoil_cluster::coordinator::{Consistency, ReadAnswer};
use trefoil_model::codec::EncodedRow;
use trefoil_model::{
    Bound, Deletion, Direction, Durability, Fragment, PageEnd, PagePosition, PartitionKey, ReadCommand, RowPosition,
    Stamp, Target,
};

use super::copies::{Copies, Demand};
use super::faults::AHEAD_US;
use super::floors::{Floors, Step, left};
use super::scheduler::EPOCH_US;
use super::schema::{PARTITIONS, ROWS, Schema};

/// What one write asks for.
#[derive(Debug, Clone)]
pub struct Change {
    pub table: usize,
    pub partition: u8,
    pub rows: Range<u8>,
    pub kind: Kind,
    /// Its timestamp, if the client chose one.
    pub timestamp_us: Option<i64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Put { ttl_s: u32 },
    Update { ttl_s: u32 },
    DeleteRow,
    DeleteRange,
    DeletePartition,
}

impl Change {
    fn expiry_s(&self, stamp: Stamp) -> Option<i64> {
        match self.kind {
            Kind::Put { ttl_s } | Kind::Update { ttl_s } if ttl_s > 0 => Some(stamp.seconds() + i64::from(ttl_s)),
            _ => None,
        }
    }

    fn is_deletion(&self) -> bool {
        !matches!(self.kind, Kind::Put { .. } | Kind::Update { .. })
    }
}

/// What is known of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// Under way, or nobody knows.
    Unknown,
    Acknowledged,
    NotApplied,
}

#[derive(Debug)]
struct Write {
    change: Change,
    outcome: Outcome,
    /// Its timestamp and its earliest and latest expiry, once a node has stamped it.
    stamped: Option<(i64, Option<(i64, i64)>)>,
    /// The first HLC timestamp that it got.
    first_stamp: Stamp,
    /// The last under which it was backdated, and the oldest timestamp that would not have been.
    backdated_at: Option<(Stamp, i64)>,
}

/// On how many replicas a backdated value is known to have arrived, and to be hidden.
#[derive(Debug, Clone, Copy, Default)]
struct Spread {
    arrived: usize,
    hidden: usize,
}

#[derive(Debug, Clone)]
struct Place {
    /// The writes that concern it.
    writes: Vec<u32>,
    floors: Floors,
    /// Its acknowledged backdated values that never expire.
    backdated: BTreeMap<u64, Spread>,
}

/// What a read must see, taken when it begins.
#[derive(Debug, Clone)]
pub struct Expected {
    table: usize,
    began_us: u64,
    demand: Demand,
    /// Per place that the read covers.
    floors: Vec<(usize, Option<i64>)>,
    /// The backdated writes that have arrived on a replica that it asks: place, write, and whether it must be hidden.
    backdated: Vec<(usize, u64, bool)>,
}

pub struct History {
    writes: Vec<Write>,
    places: Vec<Place>,
    durabilities: Vec<Durability>,
    /// Backdated writes that a read has seen hidden.
    pub seen_hidden: u64,
    /// When a node lost power last: what a periodic table had acknowledged before may be gone from it.
    power_lost_us: u64,
    /// When disks lost something.
    losses_us: Vec<u64>,
}

impl History {
    /// `copies` has an entry for each table.
    pub fn new(schema: &Schema, copies: Vec<Copies>) -> History {
        let places = |copies| {
            let empty = Place { writes: Vec::new(), floors: Floors::new(copies), backdated: BTreeMap::new() };
            std::iter::repeat_n(empty, place(1, 0, 0))
        };
        History {
            writes: Vec::new(),
            places: copies.into_iter().flat_map(places).collect(),
            durabilities: schema.tables.iter().map(|table| table.durability).collect(),
            seen_hidden: 0,
            power_lost_us: 0,
            losses_us: Vec::new(),
        }
    }

    /// A client is about to send a write; its number.
    pub fn begin_write(&mut self, change: Change) -> u64 {
        let id = self.writes.len() as u64;
        for row in change.rows.clone() {
            self.places[place(change.table, change.partition, row)].writes.push(id as u32);
        }
        let first_stamp = Stamp(i64::MAX);
        self.writes.push(Write { change, outcome: Outcome::Unknown, stamped: None, first_stamp, backdated_at: None });
        id
    }

    pub fn change(&self, write: u64) -> &Change {
        &self.writes[write as usize].change
    }

    /// A node has stamped the write. A forwarded write may be stamped by two nodes, but must keep its timestamp.
    pub fn stamped(&mut self, id: u64, stamp: Stamp, timestamp: i64, lateness_s: u32) -> Result<(), String> {
        let write = &mut self.writes[id as usize];
        write.first_stamp = write.first_stamp.min(stamp);
        let limit = stamp.0 - i64::from(lateness_s) * 1_000_000;
        if timestamp < limit {
            let before = write.backdated_at.unwrap_or((stamp, limit));
            write.backdated_at = Some((before.0.max(stamp), before.1.max(limit)));
        }
        let expiry = write.change.expiry_s(stamp).map(|expiry| (expiry, expiry));
        let (first, expiries) = write.stamped.get_or_insert((write.change.timestamp_us.unwrap_or(timestamp), expiry));
        *expiries = expiries.zip(expiry).map(|(known, new)| (known.0.min(new.0), known.1.max(new.1)));
        if *first == timestamp { Ok(()) } else { Err(format!("write {id} has timestamps {first} and {timestamp}")) }
    }

    /// Whether a write is backdated, and has a value that never expires.
    pub fn is_lasting_backdated(&self, write: u64) -> bool {
        let Write { change, backdated_at, .. } = &self.writes[write as usize];
        backdated_at.is_some() && matches!(change.kind, Kind::Put { ttl_s: 0 } | Kind::Update { ttl_s: 0 })
    }

    pub fn not_applied(&mut self, write: u64) {
        self.writes[write as usize].outcome = Outcome::NotApplied;
    }

    /// A client was told that what it sent at `began_us` has met its level.
    pub fn acknowledged(&mut self, write: u64, demand: Demand, began_us: u64) {
        let Write { change, outcome, stamped, .. } = &mut self.writes[write as usize];
        *outcome = Outcome::Acknowledged;
        let (change, Some((timestamp, _))) = (change.clone(), *stamped) else { return };
        if self.is_forgotten(change.table, began_us) {
            return;
        }
        let losses = self.losses_since(began_us);
        if self.is_lasting_backdated(write) {
            let place = &mut self.places[place(change.table, change.partition, change.rows.start)];
            place.backdated.insert(write, Spread { arrived: place.floors.kept(demand, losses), hidden: 0 });
        }
        for row in change.rows {
            self.places[place(change.table, change.partition, row)].floors.raise(demand, losses, timestamp);
        }
    }

    /// A node has lost what was on its disk, or some of it, and will be rebuilt from others. It may acknowledge requests
    /// until `until_us`.
    pub fn disk_lost(&mut self, until_us: u64) {
        self.losses_us.push(until_us);
        for place in &mut self.places {
            let copies = place.floors.copies();
            place.floors.disk_lost();
            for Spread { arrived, hidden } in place.backdated.values_mut() {
                (*arrived, *hidden) = (left(*arrived, copies), left(*hidden, copies));
            }
        }
    }

    /// How many disks were lost since a request began.
    pub fn losses_since(&self, began_us: u64) -> usize {
        self.losses_us.iter().filter(|lost_us| **lost_us >= began_us).count()
    }

    /// On how many replicas of a partition a request that began then has left its data for certain.
    pub fn still_on(&self, demand: Demand, table: usize, partition: u8, began_us: u64) -> usize {
        let kept = self.places[place(table, partition, 0)].floors.kept(demand, self.losses_since(began_us));
        if self.is_forgotten(table, began_us) { 0 } else { kept }
    }

    /// The replicas of a partition change.
    pub fn moved(&mut self, table: usize, partition: u8, step: Step) {
        (0..ROWS).for_each(|row| self.places[place(table, partition, row)].floors.step(step));
    }

    /// A node has lost power.
    pub fn power_lost(&mut self, now_us: u64) {
        self.power_lost_us = now_us;
        for (table, durability) in self.durabilities.iter().enumerate() {
            if *durability == Durability::Periodic {
                for place in &mut self.places[place(table, 0, 0)..place(table + 1, 0, 0)] {
                    place.floors.forget();
                    place.backdated.clear();
                }
            }
        }
    }

    /// Whether what began then may have been lost by one node's power.
    fn is_forgotten(&self, table: usize, began_us: u64) -> bool {
        self.durabilities[table] == Durability::Periodic && began_us <= self.power_lost_us
    }

    /// Checks one partition of a restore to `at`. `durable` has the writes that a quorum has acknowledged, with their
    /// HLC timestamps. They must be restored unless a disk has lost data since. No later write may be.
    pub fn check_restored(
        &self,
        (table, partition): (usize, u8),
        at: Stamp,
        durable: &[(u64, Stamp)],
        shown: &[(u8, u8, u64)],
    ) -> Result<(), String> {
        let is_due = |(id, stamp): &&(u64, Stamp)| {
            let Write { change, first_stamp, .. } = &self.writes[*id as usize];
            let began_us = (first_stamp.0 - EPOCH_US - AHEAD_US).max(0) as u64;
            (change.table, change.partition) == (table, partition)
                && *stamp <= at
                && self.losses_since(began_us) == 0
                && !self.is_forgotten(table, began_us)
        };
        let due: Vec<&Write> = durable.iter().filter(is_due).map(|(id, _)| &self.writes[*id as usize]).collect();
        let timestamp = |write: &Write| write.stamped.map(|(timestamp, _)| timestamp);
        // Compaction in the source may have removed what had expired by its clock.
        let hides = |write: &Write| {
            let expiry = write.stamped.and_then(|(_, expiry)| expiry);
            write.change.is_deletion() || expiry.is_some_and(|(earliest, _)| earliest <= at.seconds() + 1)
        };
        for row in 0..ROWS {
            let floor =
                due.iter().filter(|write| write.change.rows.contains(&row)).filter_map(|write| timestamp(write)).max();
            let may_decide = |write: &Write| {
                write.first_stamp <= at && write.outcome != Outcome::NotApplied && timestamp(write) >= floor
            };
            let value =
                shown.iter().find(|(of, number, _)| (*of, *number) == (partition, row)).map(|(.., id)| *id as u32);
            let writes = self.places[place(table, partition, row)].writes.iter();
            let mut candidates =
                writes.map(|id| (*id, &self.writes[*id as usize])).filter(|(_, write)| may_decide(write));
            let is_explained = match value {
                Some(value) => candidates.any(|(id, _)| id == value),
                None => floor.is_none() || candidates.any(|(_, write)| hides(write)),
            };
            if !is_explained {
                let value = value.map(|id| (id, &self.writes[id as usize]));
                return Err(format!(
                    "table {table} ({partition}, {row}) shows {value:?}; a quorum had timestamp {floor:?}"
                ));
            }
        }
        Ok(())
    }

    /// What a read of these rows must see.
    pub fn expect(
        &self,
        table: usize,
        partitions: Range<u8>,
        rows: Range<u8>,
        demand: Demand,
        now_us: u64,
    ) -> Expected {
        let all = partitions.flat_map(|partition| rows.clone().map(move |row| place(table, partition, row)));
        let floors: Vec<_> = all.map(|place| (place, self.places[place].floors.expected(demand))).collect();
        let backdated = floors.iter().flat_map(|(place, _)| {
            let shared = self.places[*place].floors.shared(demand);
            let arrived = self.places[*place].backdated.iter().filter(move |(_, spread)| spread.arrived >= shared);
            arrived.map(move |(write, spread)| (*place, *write, spread.hidden >= shared))
        });
        Expected { table, began_us: now_us, demand, backdated: backdated.collect(), floors }
    }

    /// Checks what a read showed: the write that each place's value is of. `now_s`: the second it was read as of, least
    /// and greatest.
    pub fn check(&mut self, expected: &Expected, shown: &[(u8, u8, u64)], now_s: (i64, i64)) -> Result<(), String> {
        let losses = self.losses_since(expected.began_us);
        let is_forgotten = self.is_forgotten(expected.table, expected.began_us) || losses > 0;
        let mut shown: Vec<(usize, u64)> =
            shown.iter().map(|(partition, row, id)| (place(expected.table, *partition, *row), *id)).collect();
        shown.sort_unstable();
        if let Some(twice) = shown.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            return Err(format!("{} came twice in one read", self.describe(twice[0].0)));
        }
        for (place, _) in &shown {
            if !expected.floors.iter().any(|(covered, _)| covered == place) {
                return Err(format!("{} was not asked for", self.describe(*place)));
            }
        }
        for (place, floor) in &expected.floors {
            let value = shown.binary_search_by_key(place, |(place, _)| *place).ok().map(|at| shown[at].1);
            let floor = floor.filter(|_| !is_forgotten);
            let explained = self
                .check_place(*place, value, floor, now_s)
                .map_err(|fault| format!("{}: {fault}", self.describe(*place)))?;
            if let Some(explained) = explained {
                self.places[*place].floors.raise(expected.demand, losses, explained);
            }
        }
        for (place, write, is_hidden) in expected.backdated.iter().filter(|_| !is_forgotten) {
            let is_shown = shown.contains(&(*place, *write));
            if is_shown && *is_hidden {
                return Err(format!("{}: backdated write {write} was seen hidden, and is back", self.describe(*place)));
            }
            let replicas = self.places[*place].floors.kept(expected.demand, losses);
            if let Some(spread) = self.places[*place].backdated.get_mut(write).filter(|_| !is_shown) {
                self.seen_hidden += u64::from(spread.hidden == 0);
                spread.hidden = spread.hidden.max(replicas);
            }
        }
        Ok(())
    }

    /// Whether `write` is backdated, and a deletion or expiry at `floor` or later may have been purged before it came.
    fn may_outlive(&self, write: &Write, at: usize, floor: i64) -> bool {
        let Some((stamp, limit)) = write.backdated_at else { return false };
        let purgeable = floor..limit;
        self.places[at].writes.iter().map(|id| &self.writes[*id as usize]).any(|other| {
            let Some((timestamp, expiry)) = other.stamped else { return false };
            (other.change.is_deletion() || expiry.is_some())
                && purgeable.contains(&timestamp)
                && other.first_stamp < stamp
        })
    }

    /// Where nothing is seen and something was, the least timestamp of what can be the reason: whatever it was, it is on as many
    /// replicas as were asked from now on, or what it hides would come back.
    fn check_place(
        &self,
        at: usize,
        value: Option<u64>,
        floor: Option<i64>,
        now_s: (i64, i64),
    ) -> Result<Option<i64>, String> {
        let Some(id) = value else {
            let Some(floor) = floor else { return Ok(None) };
            return match self.explanation(at, floor, now_s.1) {
                None => Err(format!("nothing is seen where {} was acknowledged or seen", self.of(at, floor))),
                explained => Ok(explained),
            };
        };
        let Some(write) = self.writes.get(id as usize).filter(|_| self.places[at].writes.contains(&(id as u32))) else {
            return Err(format!("the value of write {id}, which was never sent there"));
        };
        let floor = floor.filter(|floor| !self.may_outlive(write, at, *floor));
        match (write.outcome, write.stamped) {
            (Outcome::NotApplied, _) => Err(format!("write {id} was declared not applied")),
            (_, None) => Err(format!("write {id} was never stamped")),
            (_, Some((_, Some((_, expiry))))) if expiry <= now_s.0 => Err(format!("write {id} has expired")),
            (_, Some((timestamp, _))) if floor.is_some_and(|floor| timestamp < floor) => Err(format!(
                "write {id} at {timestamp} is seen where {} was acknowledged or seen",
                self.of(at, floor.unwrap_or_default())
            )),
            _ => Ok(None),
        }
    }

    /// The least timestamp, this one or later, of something that shows nothing.
    fn explanation(&self, at: usize, floor: i64, now_s: i64) -> Option<i64> {
        let writes = self.places[at].writes.iter().map(|id| &self.writes[*id as usize]);
        let stamped = writes.filter(|write| write.outcome != Outcome::NotApplied).filter_map(|write| {
            let (timestamp, expiry) = write.stamped?;
            (write.change.is_deletion() || expiry.is_some_and(|(expiry, _)| expiry <= now_s)).then_some(timestamp)
        });
        stamped.filter(|timestamp| *timestamp >= floor).min()
    }

    /// The writes of a place at this timestamp.
    fn of(&self, at: usize, timestamp: i64) -> String {
        let is_it = |id: &&u32| self.writes[**id as usize].stamped.is_some_and(|(own, _)| own == timestamp);
        let all = self.places[at].writes.iter().filter(is_it);
        let all: Vec<String> = all.map(|id| format!("{id} ({:?})", self.writes[*id as usize].change.kind)).collect();
        format!("write {} at {timestamp}", all.join(", "))
    }

    fn describe(&self, at: usize) -> String {
        let (rows, partitions) = (usize::from(ROWS), usize::from(PARTITIONS));
        let (table, partition, row) = (at / rows / partitions, at / rows % partitions, at % rows);
        format!("table {table} partition {partition} row {row}")
    }

    /// The replicas have answered a command: what its answer says is on as many as its level takes.
    pub fn answered(
        &mut self,
        schema: &Schema,
        command: &ReadCommand,
        answer: &ReadAnswer,
        demand: Demand,
        began_us: u64,
    ) {
        let Some(table) = schema.table_of(command.table) else { return };
        if self.is_forgotten(table, began_us) {
            return;
        }
        let losses = self.losses_since(began_us);
        for (key, versions) in versions(&answer.fragments) {
            let Some(partition) = key.bytes().first().copied() else { continue };
            for row in 0..ROWS {
                if !covers(schema, command, &answer.end, &key, row) {
                    continue;
                }
                if let Some(version) = versions.of(schema, row, command.direction) {
                    self.places[place(table, partition, row)].floors.raise(demand, losses, version);
                }
            }
        }
    }

    /// What is there in the end must be everything that any replica has acknowledged.
    pub fn expect_everything(&self, table: usize, now_us: u64) -> Expected {
        self.expect(table, 0..PARTITIONS, 0..ROWS, Demand { level: Consistency::All, region: None }, now_us)
    }
}

fn place(table: usize, partition: u8, row: u8) -> usize {
    (table * usize::from(PARTITIONS) + usize::from(partition)) * usize::from(ROWS) + usize::from(row)
}

/// The greatest timestamp of each partition and row in a forward page.
pub fn newest_by_row(schema: &Schema, fragments: &[Fragment<EncodedRow>]) -> Vec<((u8, u8), i64)> {
    let mut newest = Vec::new();
    for (key, versions) in versions(fragments) {
        let of = |row| Some(((key.bytes()[0], row), versions.of(schema, row, Direction::Forward)?));
        newest.extend((0..ROWS).filter_map(of));
    }
    newest
}

/// What an answer says of one partition.
#[derive(Default)]
struct Versions<'a> {
    deletion: Option<i64>,
    rows: Vec<(&'a [u8], i64)>,
    changes: Vec<(&'a Bound, Option<Deletion>)>,
}

fn versions(fragments: &[Fragment<EncodedRow>]) -> Vec<(PartitionKey, Versions<'_>)> {
    let mut all: Vec<(PartitionKey, Versions<'_>)> = Vec::new();
    for fragment in fragments {
        match (fragment, all.last_mut()) {
            (Fragment::Partition(header), _) => {
                let deletion = header.deletion.map(|deletion| deletion.timestamp.0);
                all.push((header.key.clone(), Versions { deletion, ..Versions::default() }));
            }
            (Fragment::Row(key, row), Some((_, versions))) => {
                let newest = row.decode().ok().and_then(|row| row.newest_timestamp());
                versions.rows.extend(newest.map(|newest| (&key.bytes()[..], newest.0)));
            }
            (Fragment::Change(bound, deletion), Some((_, versions))) => versions.changes.push((bound, *deletion)),
            (_, None) => {}
        }
    }
    all
}

impl Versions<'_> {
    /// The greatest timestamp that is said of a row.
    fn of(&self, schema: &Schema, row: u8, direction: Direction) -> Option<i64> {
        let key = schema.row(row).bytes();
        let own = self.rows.iter().find(|(other, _)| *other == key).map(|(_, newest)| *newest);
        let is_before = |bound: &Bound| direction.order(bound.bytes().cmp(key)).is_lt();
        let range = self.changes.iter().rfind(|(bound, _)| is_before(bound)).and_then(|(_, deletion)| *deletion);
        own.max(self.deletion).max(range.map(|deletion| deletion.timestamp.0))
    }
}

/// Whether an answer that reaches to `end` says everything of a row.
fn covers(schema: &Schema, command: &ReadCommand, end: &PageEnd, key: &PartitionKey, row: u8) -> bool {
    let is_target = match &command.target {
        Target::Partition(only) => only == key,
        Target::Scan(tokens) => tokens.contains(key.token()),
    };
    let row_key = schema.row(row);
    let (before, after) = (row_key.before(), row_key.after());
    let is_in =
        command.slices.is_empty() || command.slices.iter().any(|slice| slice.start <= before && after <= slice.end);
    let at = |position| PageEnd::At(PagePosition { partition: key.clone(), row: position });
    let own = at(RowPosition::After(row_key.clone()));
    let is_behind =
        command.after.as_ref().is_none_or(|from| PageEnd::At(from.clone()).compare(&own, command.direction).is_lt());
    is_target && is_in && is_behind && own.compare(end, command.direction).is_le()
}
