//! Merges differing pages, and computes what each replica lacks of the result.
//!
//! The pages for one command may end at different positions, because limits count what each replica sees. All are cut
//! where the shortest one ends. Up to there every page is complete, so whatever it does not contain is really missing
//! on its replica.
//!
//! A page that lies outside the requested range, or ends no later than the previous page, is rejected as malformed,
//! because it would make the read loop forever.

use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::entry::{Trust, read_entry};
use trefoil_model::codec::varint::Reader;
use trefoil_model::{
    Bound, ClusteringKey, Deletion, Direction, Fragment, Merge, Mutation, Page, PageEnd, PagePosition, PartitionHeader,
    PartitionKey, RangeDeletion, ReadCommand, Result, Row, RowPosition, Stream, TableId, Target, reconcile,
};

use super::consistency::{ReplicaMask, bit};
use super::digest::Unseen;
use super::split::{PIECE_BYTES_MAX, split};

/// The typical size of an entry, for estimating how many a page has.
const ROW_USUAL_BYTES: usize = 128;

/// The result of merging several pages.
#[derive(Debug)]
pub struct Merged {
    /// The merged fragments up to `end`.
    pub fragments: Vec<Fragment<EncodedRow>>,
    /// Where the shortest page ended.
    pub end: PageEnd,
    /// The missing data of each replica that lacks any.
    pub differences: Vec<Difference>,
}

impl Merged {
    /// The replicas that lack something.
    pub fn lacking(&self) -> ReplicaMask {
        self.differences.iter().fold(0, |mask, difference| mask | bit(difference.replica))
    }
}

/// The repair data for one replica.
#[derive(Debug)]
pub struct Difference {
    /// The index of the replica.
    pub replica: usize,
    /// The mutations that make the replica equal to the merged result, up to its end.
    pub mutations: Vec<Mutation>,
}

/// Merges the pages that answer `command`. The error is a replica whose page is malformed.
///
/// A replica is sent a `purgeable` tombstone only if it has data under it. Otherwise replicas that purge at different
/// times would pass the tombstones of a busy partition back and forth forever.
pub fn merge(command: &ReadCommand, pages: &[(usize, Page)], purgeable: Option<Unseen>) -> Result<Merged, usize> {
    let direction = command.direction;
    let end = shortest(pages, direction);
    let mut answers = Vec::with_capacity(pages.len());
    for (replica, page) in pages {
        let fragments = decode(page, command).map_err(|_| *replica)?;
        answers.push((*replica, clip(fragments, &end, direction)));
    }

    let mut merge = Merge::new(answers.iter().map(|(_, all)| Fragments(all.clone().into_iter())).collect(), direction);
    let mut fragments = Vec::new();
    // Every answer was decoded and its order checked, so a failure here has no single culprit; blame the first.
    while let Some(fragment) = merge.next().map_err(|_| pages[0].0)? {
        fragments.push(fragment);
    }

    let whole = partitions(&fragments, direction);
    let mut differences = Vec::new();
    for (replica, answer) in &answers {
        let mutations =
            lacking(command.table, &whole, &partitions(answer, direction), purgeable).map_err(|_| *replica)?;
        if !mutations.is_empty() {
            differences.push(Difference { replica: *replica, mutations });
        }
    }

    Ok(Merged { fragments, end, differences })
}

/// Decodes a page from a peer. Checks that it has the order that [`trefoil_model::fragment`] specifies, and that it
/// answers `command`.
pub fn decode(page: &Page, command: &ReadCommand) -> Result<Vec<Fragment<EncodedRow>>> {
    let mut reader = Reader::new("page", page.entries.clone());
    let mut fragments = Vec::with_capacity((command.limit_rows as usize).min(page.entries.len() / ROW_USUAL_BYTES) + 2);
    while reader.remaining() > 0 {
        fragments.push(read_entry(&mut reader, Trust::Checked)?);
    }

    let mut order = Order::new(command.direction);
    let mut partition = None;
    for fragment in &fragments {
        let checked = match fragment {
            Fragment::Partition(header) if !is_asked(command, &header.key) => Err("a partition that was not asked for"),
            Fragment::Partition(header) => order.partition(partition.replace(&header.key), &header.key),
            _ if partition.is_none() => Err("a row before any partition"),
            Fragment::Row(key, _) => order.step(key.bytes()),
            Fragment::Change(bound, deletion) => order.change(bound.bytes(), *deletion),
        };
        checked.map_err(|reason| reader.corrupt(reason))?;
    }

    order.finish().map_err(|reason| reader.corrupt(reason))?;
    if !is_progress(command, &page.end) {
        return Err(reader.corrupt("the page does not end after the previous page").into());
    }
    Ok(fragments)
}

pub(super) fn is_asked(command: &ReadCommand, key: &PartitionKey) -> bool {
    let targeted = match &command.target {
        Target::Partition(only) => only == key,
        Target::Scan(tokens) => tokens.contains(key.token()),
    };
    targeted && command.after.as_ref().is_none_or(|after| after.partition <= *key)
}

pub(super) fn is_progress(command: &ReadCommand, end: &PageEnd) -> bool {
    let PageEnd::At(position) = end else { return true };
    let is_behind = |after: &PagePosition| PageEnd::At(after.clone()).compare(end, command.direction).is_lt();
    is_asked(command, &position.partition) && command.after.as_ref().is_none_or(is_behind)
}

/// Validates the order of a stream, one fragment at a time.
pub(super) struct Order<'a> {
    direction: Direction,
    place: Option<&'a [u8]>,
    in_force: Option<Deletion>,
}

impl<'a> Order<'a> {
    pub(super) fn new(direction: Direction) -> Order<'a> {
        Order { direction, place: None, in_force: None }
    }

    pub(super) fn partition(&mut self, before: Option<&PartitionKey>, key: &PartitionKey) -> Result<(), &'static str> {
        self.finish()?;
        self.place = None;
        if before.is_some_and(|before| before >= key) { Err("partitions are not in ascending order") } else { Ok(()) }
    }

    pub(super) fn change(&mut self, bound: &'a [u8], deletion: Option<Deletion>) -> Result<(), &'static str> {
        if std::mem::replace(&mut self.in_force, deletion) == deletion {
            return Err("a redundant range tombstone bound");
        }
        self.step(bound)
    }

    #[inline]
    pub(super) fn step(&mut self, place: &'a [u8]) -> Result<(), &'static str> {
        if self.place.replace(place).is_some_and(|before| self.direction.order(before.cmp(place)).is_ge()) {
            return Err("rows are out of order");
        }
        Ok(())
    }

    pub(super) fn finish(&self) -> Result<(), &'static str> {
        if self.in_force.is_some() { Err("an unclosed range tombstone") } else { Ok(()) }
    }
}

struct Fragments(std::vec::IntoIter<Fragment<EncodedRow>>);

impl Stream<EncodedRow> for Fragments {
    fn next(&mut self) -> Result<Option<Fragment<EncodedRow>>> {
        Ok(self.0.next())
    }
}

fn shortest(pages: &[(usize, Page)], direction: Direction) -> PageEnd {
    let mut ends = pages.iter().map(|(_, page)| &page.end);
    let first = ends.next().cloned().unwrap_or(PageEnd::Complete);
    ends.fold(first, |end, other| if other.compare(&end, direction).is_lt() { other.clone() } else { end })
}

/// Truncates the fragments at `end`, and closes a range tombstone that is open there.
fn clip(fragments: Vec<Fragment<EncodedRow>>, end: &PageEnd, direction: Direction) -> Vec<Fragment<EncodedRow>> {
    let PageEnd::At(position) = end else { return fragments };
    let mut kept = Vec::with_capacity(fragments.len());
    let mut bound: Option<Bound> = None;
    let mut inside = false;
    let mut in_force = None;

    for fragment in fragments {
        match &fragment {
            Fragment::Partition(header) if header.key > position.partition => break,
            Fragment::Partition(header) => {
                inside = header.key == position.partition;
                bound = position.row.bound(direction);
            }
            Fragment::Row(key, _) if inside && !is_before(key.bytes(), position, bound.as_ref(), direction) => break,
            Fragment::Change(at, _) if inside && !is_before(at.bytes(), position, bound.as_ref(), direction) => break,
            Fragment::Change(_, deletion) => in_force = *deletion,
            Fragment::Row(..) => {}
        }
        kept.push(fragment);
    }

    if let (Some(bound), Some(_)) = (bound, in_force) {
        kept.push(Fragment::Change(bound, None));
    }
    kept
}

fn is_before(place: &bytes::Bytes, position: &PagePosition, bound: Option<&Bound>, direction: Direction) -> bool {
    match (&position.row, bound) {
        (RowPosition::End, _) => true,
        (_, Some(bound)) => direction.order(place.cmp(bound.bytes())).is_lt(),
        (_, None) => false,
    }
}

/// One partition of a decoded answer.
struct Partition<'a> {
    header: &'a PartitionHeader<EncodedRow>,
    rows: Vec<(&'a ClusteringKey, &'a EncodedRow)>,
    ranges: Vec<RangeDeletion>,
}

impl Partition<'_> {
    /// Whether the merge `whole` has all its rows unchanged, so that no partition or range tombstone covers any of them.
    fn survives_in(&self, whole: &Partition<'_>) -> bool {
        let mut merged = whole.rows.iter();
        let has_rows = self.rows.iter().all(|row| merged.find(|other| other.0 == row.0) == Some(row));
        has_rows && (self.header.static_row.is_none() || self.header.static_row == whole.header.static_row)
    }
}

fn partitions(fragments: &[Fragment<EncodedRow>], direction: Direction) -> Vec<Partition<'_>> {
    let mut all: Vec<Partition<'_>> = Vec::new();
    let mut open: Option<(&Bound, Deletion)> = None;
    for fragment in fragments {
        match (fragment, all.last_mut()) {
            (Fragment::Partition(header), _) => all.push(Partition { header, rows: Vec::new(), ranges: Vec::new() }),
            (Fragment::Row(key, row), Some(partition)) => partition.rows.push((key, row)),
            (Fragment::Change(at, next), Some(partition)) => {
                if let Some((from, deletion)) = open.take() {
                    let (start, end) = match direction {
                        Direction::Forward => (from, at),
                        Direction::Reverse => (at, from),
                    };
                    partition.ranges.push(RangeDeletion { start: start.clone(), end: end.clone(), deletion });
                }
                open = next.map(|deletion| (at, deletion));
            }
            (Fragment::Row(..) | Fragment::Change(..), None) => {}
        }
    }

    if direction == Direction::Reverse {
        for partition in &mut all {
            partition.rows.reverse();
            partition.ranges.reverse();
        }
    }
    all
}

/// The data of `whole` that `answer` lacks, as mutations that each fit into one log record.
fn lacking(
    table: TableId,
    whole: &[Partition<'_>],
    answer: &[Partition<'_>],
    purgeable: Option<Unseen>,
) -> Result<Vec<Mutation>> {
    let mut mutations = Vec::new();
    let mut answer = answer.iter().peekable();
    for partition in whole {
        while answer.next_if(|other| other.header.key < partition.header.key).is_some() {}
        let own = answer.next_if(|other| other.header.key == partition.header.key);
        let mutation = lacking_in_partition(table, partition, own, purgeable)?;
        if !mutation.is_empty() {
            mutations.extend(pieces(mutation));
        }
    }
    Ok(mutations)
}

/// Splits a mutation into pieces that each fit into one log record.
pub(crate) fn pieces(mutation: Mutation) -> Vec<Mutation> {
    split(mutation, PIECE_BYTES_MAX)
}

fn lacking_in_partition(
    table: TableId,
    whole: &Partition<'_>,
    own: Option<&Partition<'_>>,
    purgeable: Option<Unseen>,
) -> Result<Mutation> {
    let mut mutation = Mutation::new(table, whole.header.key.clone());
    let own_header = own.map(|own| own.header);
    let spared = purgeable.filter(|_| own.is_none_or(|own| own.survives_in(whole)));
    let counts = |deletion: Deletion| spared.is_none_or(|spared| spared.deletion(Some(deletion)).is_some());

    if whole.header.deletion != own_header.and_then(|header| header.deletion) {
        mutation.deletion = whole.header.deletion.filter(|deletion| counts(*deletion));
    }

    let own_static = own_header.and_then(|header| header.static_row.as_ref());
    if let Some(row) = &whole.header.static_row {
        mutation.static_row = lacking_in_row(row, own_static, purgeable)?;
    }

    let no_rows = Vec::new();
    let mut own_rows = own.map_or(&no_rows, |own| &own.rows).iter().peekable();
    for (key, row) in &whole.rows {
        while own_rows.next_if(|(other, _)| other < key).is_some() {}
        let own = own_rows.next_if(|(other, _)| other == key).map(|(_, own)| *own);
        mutation.rows.extend(lacking_in_row(row, own, purgeable)?.map(|row| ((*key).clone(), row)));
    }

    let ranges = whole.ranges.iter().filter(|range| counts(range.deletion));
    let own_ranges = own.into_iter().flat_map(|own| &own.ranges).filter(|range| counts(range.deletion));
    if !ranges.clone().eq(own_ranges) {
        mutation.ranges = ranges.cloned().collect();
    }

    Ok(mutation)
}

/// The part of a row that a replica lacks. Only differing cells and elements are included, so a replica that lacks one
/// element of a large collection is sent just that one.
fn lacking_in_row(whole: &EncodedRow, own: Option<&EncodedRow>, purgeable: Option<Unseen>) -> Result<Option<Row>> {
    if let Some(purgeable) = purgeable.filter(|_| own != Some(whole)) {
        let own = own.map(|own| purgeable.row(own.clone())).transpose()?.flatten();
        if own == purgeable.row(whole.clone())? {
            return Ok(None);
        }
    }

    match own {
        None => whole.decode().map(Some),
        Some(own) if own == whole => Ok(None),
        Some(own) => Ok(Some(reconcile::lacking(&whole.decode()?, &own.decode()?)).filter(|row| !row.is_empty())),
    }
}
