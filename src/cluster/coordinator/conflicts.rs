//! Keeps a read from returning or copying a value that may be in [conflict](trefoil_model::tie) with other replicas.
//!
//! The odd replica's page gets the majority's value before the merge, so that neither value is written back. That is
//! right even for a real tie if the majority meets the consistency level: the read could have asked only those replicas.
//! Any other tie is left to [`TieWatch`].

use std::collections::BTreeMap;

use trefoil_model::codec::EncodedRow;
use trefoil_model::codec::entry::put_entry;
use trefoil_model::tie::{CellId, HeldValues, RowKey, Tie};
use trefoil_model::{Fragment, Page, ReadCommand, Row, Timestamp};

use super::consistency::{ReplicaMask, Requirement, bit};
use super::read_repair::{Difference, decode};

/// The facts by which a read decides whether a tie is a conflict.
#[derive(Debug)]
pub(crate) struct ConflictGuard {
    /// The cells that an audit has found in conflict.
    pub(crate) known: Vec<CellId>,
    /// False after a loss of data, when one replica may have the only copy of an acknowledged write.
    pub(crate) has_all_ids: bool,
    /// If `has_all_ids` is true, every replica has received all writes with a timestamp below this.
    pub(crate) settled_below: Option<Timestamp>,
}

/// The ties that [`ConflictGuard::correct`] leaves in the pages.
#[derive(Debug, Default)]
pub(super) struct Unresolved {
    /// The replicas that are in a conflict without a majority.
    pub(super) undecided: ReplicaMask,
    /// The ties that may be real, each with its odd replicas.
    pub(super) doubtful: Vec<(TieVersion, ReplicaMask)>,
}

/// A tied cell, and the hash of its greatest value.
type TieVersion = (CellId, u64);

/// Distinguishes real ties from conflicts by reading again. A real tie ends when the missing write arrives, and a tie
/// that appears or changes during the read is being written. A conflict does not change.
#[derive(Debug)]
pub(super) struct TieWatch {
    /// The doubtful ties of the first read, sorted.
    first: Vec<TieVersion>,
    rereads: u32,
    /// Whether the read is waiting before its next attempt.
    pub(super) is_paused: bool,
}

impl TieWatch {
    /// The pause before the second read, in microseconds. Each further pause is four times as long.
    const FIRST_PAUSE_US: u64 = 2_000;
    const REREADS_MAX: u32 = 8;

    pub(super) fn new(ties: &Unresolved) -> TieWatch {
        let mut first: Vec<TieVersion> = ties.doubtful.iter().map(|(version, _)| *version).collect();
        first.sort_unstable();
        TieWatch { first, rereads: 0, is_paused: false }
    }

    /// The odd replicas of the ties that have not changed since the first read.
    pub(super) fn unchanged(&self, ties: &Unresolved) -> ReplicaMask {
        let unchanged = ties.doubtful.iter().filter(|(version, _)| self.first.binary_search(version).is_ok());
        unchanged.fold(0, |mask, (_, odd)| mask | odd)
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.rereads == Self::REREADS_MAX
    }

    pub(super) fn pause_us(&self) -> Option<u64> {
        self.is_paused.then_some(Self::FIRST_PAUSE_US << (2 * self.rereads))
    }

    /// Ends the pause. Returns whether there was one.
    pub(super) fn resume(&mut self) -> bool {
        self.rereads += u32::from(self.is_paused);
        std::mem::take(&mut self.is_paused)
    }
}

/// The location of one version of a row: a page, and a fragment in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Source {
    page: usize,
    fragment: usize,
}

impl ConflictGuard {
    /// Corrects the odd values in the pages. Malformed pages are left to the merge.
    pub(super) fn correct(
        &self,
        command: &ReadCommand,
        level: &Requirement,
        pages: &mut [(usize, Page)],
    ) -> Unresolved {
        let mut decoded: Vec<_> = pages.iter().map(|(_, page)| decode(page, command).unwrap_or_default()).collect();
        let mask =
            |sources: &[Source]| -> ReplicaMask { sources.iter().fold(0, |mask, it| mask | bit(pages[it.page].0)) };

        let mut unresolved = Unresolved::default();
        let mut corrected: ReplicaMask = 0;
        for tie in ties_in(&decoded) {
            let is_settled = self.has_all_ids && Some(tie.timestamp) < self.settled_below;
            let is_conflict = is_settled || self.known.contains(&tie.cell);
            if is_conflict && tie.majority.is_empty() {
                unresolved.undecided |= mask(&tie.odd);
            } else if is_conflict || (self.has_all_ids && level.met_by(mask(&tie.majority))) {
                for odd in &tie.odd {
                    correct_row(&tie, &mut decoded[odd.page][odd.fragment]);
                }
                corrected |= mask(&tie.odd);
            } else {
                unresolved.doubtful.push(((tie.cell, tie.winner), mask(&tie.odd)));
            }
        }

        for ((replica, page), fragments) in pages.iter_mut().zip(&decoded) {
            if corrected & bit(*replica) != 0 {
                let mut entries = Vec::new();
                for fragment in fragments {
                    put_entry(&mut entries, fragment);
                }
                page.entries = entries.into();
            }
        }
        unresolved
    }
}

/// Removes from a replica's repair data the values that tie with those of its `page`. Returns whether there were any.
pub(crate) fn withhold_ties(command: &ReadCommand, page: &Page, lacking: &mut Difference) -> bool {
    let fragments = decode(page, command).unwrap_or_default();
    let mut held = HeldValues::default();
    for (_, key, row) in rows_in(&fragments) {
        held.add(key, &row.decode().unwrap_or_default());
    }

    let mut has_ties = false;
    lacking.mutations.retain_mut(|mutation| {
        has_ties |= held.withhold_ties(mutation);
        !mutation.is_empty()
    });
    has_ties
}

/// The static and regular rows of a page, each with the position of its fragment.
fn rows_in(fragments: &[Fragment<EncodedRow>]) -> impl Iterator<Item = (usize, RowKey<'_>, &EncodedRow)> {
    let mut partition = None;
    fragments.iter().enumerate().filter_map(move |(at, fragment)| {
        let (clustering, row) = match fragment {
            Fragment::Partition(header) => {
                partition = Some(&header.key);
                (None, header.static_row.as_ref()?)
            }
            Fragment::Row(key, row) => (Some(key), row),
            Fragment::Change(..) => return None,
        };
        Some((at, RowKey { partition: partition?, clustering }, row))
    })
}

fn ties_in(pages: &[Vec<Fragment<EncodedRow>>]) -> Vec<Tie<Source>> {
    let mut rows: BTreeMap<RowKey<'_>, Vec<(Source, &EncodedRow)>> = BTreeMap::new();
    for (page, fragments) in pages.iter().enumerate() {
        for (fragment, key, row) in rows_in(fragments) {
            rows.entry(key).or_default().push((Source { page, fragment }, row));
        }
    }

    let mut ties = Vec::new();
    for (key, versions) in rows {
        if versions.iter().any(|(_, row)| *row != versions[0].1) {
            let versions: Vec<(Source, Row)> =
                versions.iter().filter_map(|(source, row)| Some((*source, row.decode().ok()?))).collect();
            ties.extend(key.ties(&versions));
        }
    }
    ties
}

fn correct_row(tie: &Tie<Source>, fragment: &mut Fragment<EncodedRow>) {
    let encoded = match fragment {
        Fragment::Partition(header) => header.static_row.as_mut(),
        Fragment::Row(_, row) => Some(row),
        Fragment::Change(..) => None,
    };
    if let Some(encoded) = encoded
        && let Ok(mut row) = encoded.decode()
    {
        tie.correct(&mut row);
        *encoded = EncodedRow::encode(&row);
    }
}
