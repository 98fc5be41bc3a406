//! Decides whether this node can serve a read: it must have all the data of every vnode that the read may touch.

use std::sync::Arc;

use trefoil_model::{Error, KeyspaceId, ReadCommand, Result, TableId, Target, Token, Vnode, VnodeBits};

use super::TableReader;
use super::base::{BaseFiles, IfMissing};
use crate::store::Store;
use crate::store::manifest::vnode_runs;
use crate::store::tables::view::View;

impl Store {
    /// The keyspace and the first and last vnode that a read may touch. Returns `None` if the read's range is empty or
    /// its table is unknown.
    pub fn asked(&self, command: &ReadCommand) -> Option<(KeyspaceId, Vnode, Vnode)> {
        let keyspace = self.memory.tables.load().get(&command.table)?.spec().keyspace;
        let (first, last) = vnodes_of(command, self.identity.vnode_bits)?;
        Some((keyspace, first, last))
    }
}

impl TableReader<'_> {
    /// Refuses a read of a vnode that awaits a rebuild, is foreign or not local, or that a quarantined file may
    /// contain.
    pub(in crate::store) fn admit(&self, keyspace: KeyspaceId, view: &View, command: &ReadCommand) -> Result<()> {
        self.admit_with_base(keyspace, view, command, IfMissing::Refuse).map(drop)
    }

    /// Like `admit`, but `if_missing` decides about vnodes that are not local. The read must merge the files that this
    /// returns.
    pub(in crate::store) fn admit_with_base<'v>(
        &self,
        keyspace: KeyspaceId,
        view: &'v View,
        command: &ReadCommand,
        if_missing: IfMissing,
    ) -> Result<Option<&'v Arc<dyn BaseFiles>>> {
        let run = std::iter::once_with(|| vnodes_of(command, self.memory.vnode_bits));
        self.admit_vnodes(keyspace, command.table, view, run.flatten(), if_missing)
    }

    /// Like `admit_with_base`, for runs of vnodes, each given by its first and last vnode. `runs` is evaluated only if
    /// needed.
    pub(in crate::store) fn admit_vnodes<'v>(
        &self,
        keyspace: KeyspaceId,
        table: TableId,
        view: &'v View,
        runs: impl Iterator<Item = (Vnode, Vnode)>,
        if_missing: IfMissing,
    ) -> Result<Option<&'v Arc<dyn BaseFiles>>> {
        let withdrawn = self.memory.withdrawn.load();
        let marks = self.memory.marks.load();
        let foreign = marks.foreign.runs(keyspace);
        if view.quarantined.is_empty() && withdrawn.is_empty() && foreign.is_empty() && view.base.is_none() {
            return Ok(None);
        }

        let mut files = None;
        for (first, last) in runs {
            if let Some(((_, vnode), _)) = withdrawn.range((keyspace, first)..=(keyspace, last)).next() {
                return Err(Error::Withdrawn { table, vnode: *vnode });
            }
            if let Some(vnode) = vnode_runs::first_within(foreign, first, last) {
                return Err(Error::Withdrawn { table, vnode });
            }
            if let Some(file) = view.quarantined.iter().find(|file| file.quarantine.touches(first, last)) {
                return Err(self.quarantines.quarantined_error(file));
            }
            if let Some(base) = &view.base {
                files = files.or(base.admit(table, (first, last), if_missing)?);
            }
        }
        Ok(files)
    }
}

/// The first and last vnode that a read may touch, or `None` if its range is empty.
pub(in crate::store) fn vnodes_of(command: &ReadCommand, bits: VnodeBits) -> Option<(Vnode, Vnode)> {
    match &command.target {
        Target::Partition(key) => Some((bits.vnode(key.token()), bits.vnode(key.token()))),
        Target::Scan(tokens) => {
            let next = |token: Token| token.0.checked_add(1).map(Token);
            let begin = match (tokens.after, &command.after) {
                (_, Some(position)) => position.partition.token().max(tokens.after.unwrap_or(Token(i64::MIN))),
                (Some(after), None) => next(after)?,
                (None, None) => Token(i64::MIN),
            };
            let end = tokens.up_to.unwrap_or(Token(i64::MAX));
            (begin <= end).then(|| (bits.vnode(begin), bits.vnode(end)))
        }
    }
}
