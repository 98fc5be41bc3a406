//! The partitions and rows that one execution reads, and positions among them.

use smallvec::SmallVec;
use trefoil_cluster::coordinator::{PagingState, Resume, Start};
use trefoil_cluster::requests::ReadTarget;
use trefoil_model::{PartitionKey, RowPosition, Slice, Target, Token, TokenRange};

use super::plan::Select;
use crate::term::Context;
use crate::{Error, Result};

/// The maximum number of clustering ranges of a SELECT, over all its partitions.
pub const RANGES_MAX: usize = 10_000;

/// The partitions and clustering ranges that an execution reads.
pub(super) struct Scope {
    /// One token range, or partitions in the order of the result. Empty if no row can match.
    pub(super) targets: SmallVec<Target, 1>,
    pub(super) slices: SmallVec<Slice, 1>,
}

/// Where reading continues.
#[derive(Debug, Clone)]
pub(super) struct Cursor {
    /// An index into the targets.
    pub(super) target: usize,
    pub(super) start: Start,
}

impl Scope {
    pub(super) fn evaluate(select: &Select, context: &Context<'_>) -> Result<Scope> {
        let restrictions = &select.restrictions;
        let mut targets: SmallVec<Target, 1> = match restrictions.is_scan() {
            true => restrictions.token_range(context)?.into_iter().map(Target::Scan).collect(),
            false => restrictions.partition_keys(context)?.into_iter().map(Target::Partition).collect(),
        };

        if let Some(base) = &select.base
            && let Some(normal) = base.source.normal_targets(&targets)?
        {
            targets = normal.into();
        }

        let slices = restrictions.slices(context)?;
        if targets.len() * slices.len() > RANGES_MAX {
            return Err(Error::invalid(format!(
                "IN expands to {} ranges in each of {} partitions, more than {RANGES_MAX} in all; split the statement",
                slices.len(),
                targets.len()
            )));
        }
        if slices.is_empty() {
            targets.clear();
        }
        Ok(Scope { targets, slices })
    }

    /// The targets of a read: all, or `only` the one at this index.
    pub(super) fn read_targets(&self, only: Option<usize>) -> Vec<ReadTarget> {
        let targets = only.map_or(&self.targets[..], |at| &self.targets[at..=at]);
        targets.iter().map(|target| ReadTarget { target: target.clone(), slices: self.slices.to_vec() }).collect()
    }

    /// The cursor of a client's paging state, which must lie in this scope.
    pub(super) fn cursor_of(&self, state: PagingState) -> Result<Cursor> {
        let cursor = Cursor::from(state);
        let fits = match (self.targets.get(cursor.target), &cursor.start) {
            (Some(_), Start::Beginning) => true,
            (Some(target), Start::Resume(resume)) => covers(target, &resume.position.partition),
            (Some(Target::Scan(range)), Start::Behind(token)) => is_within(range, *token),
            _ => false,
        };

        match fits {
            true => Ok(cursor),
            false => Err(Error::invalid("the paging state belongs to a query with other values; restart the query")),
        }
    }

    /// The cursor at a position in one of its partitions.
    pub(super) fn cursor_at(&self, resume: Resume) -> Cursor {
        let target = self.targets.iter().position(|target| covers(target, &resume.position.partition));
        Cursor { target: target.unwrap_or(self.targets.len()), start: Start::Resume(resume) }
    }

    /// Moves a cursor at the end of a listed partition to the next one. `None` if nothing is left to read.
    pub(super) fn settle(&self, cursor: Cursor) -> Option<Cursor> {
        let is_at_end = cursor.start.resume().is_some_and(|resume| resume.position.row == RowPosition::End);
        match self.targets.get(cursor.target)? {
            Target::Partition(_) if is_at_end => self.settle(Cursor::beginning_of(cursor.target + 1)),
            _ => Some(cursor),
        }
    }
}

impl Cursor {
    pub(super) fn beginning_of(target: usize) -> Cursor {
        Cursor { target, start: Start::Beginning }
    }

    pub(super) fn into_state(self, rows_left: Option<u64>) -> PagingState {
        PagingState { target: self.target as u32, start: self.start, rows_left }
    }
}

impl From<PagingState> for Cursor {
    fn from(state: PagingState) -> Cursor {
        Cursor { target: state.target as usize, start: state.start }
    }
}

/// Whether a target includes a partition.
pub(super) fn covers(target: &Target, partition: &PartitionKey) -> bool {
    match target {
        Target::Partition(key) => key == partition,
        Target::Scan(range) => range.contains(partition.token()),
    }
}

fn is_within(range: &TokenRange, token: Token) -> bool {
    range.after == Some(token) || range.contains(token)
}
