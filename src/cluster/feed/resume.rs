//! Finds where a consumer continues: checks its cursors, joins them, and selects the vnodes of its part.

use std::collections::BTreeMap;

use bytes::Bytes;
use trefoil_model::cold::CollectMap;
use trefoil_model::{Stamp, Vnode};
use trefoil_storage::received::reported_state::ReportedState;

use super::cursor::{Cursor, Progress, View};
use super::{FeedError, Outlook};

/// A consumer's request for a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscription {
    /// The kind of data in its events.
    pub view: View,
    /// Its own cursor, or those of all consumers of an earlier division.
    pub cursors: Vec<Bytes>,
    /// Without a cursor, omit the first snapshot.
    pub skip_snapshot: bool,
    /// Omit all snapshots, and report gaps instead of resets.
    pub history_only: bool,
    /// The consumer's number, from 0.
    pub part: u32,
    /// The number of consumers; 0 means 1.
    pub parts: u32,
}

impl Subscription {
    /// The consumer's progress in each vnode of its part, at the time `wall`.
    pub(super) fn resume(&self, outlook: &Outlook, wall: Stamp) -> Result<BTreeMap<Vnode, Progress>, FeedError> {
        let vnodes = self.vnodes(outlook.routes.len() as u64)?;
        let resets = |vnode: Vnode| outlook.resets[vnode.0 as usize];
        if self.cursors.is_empty() {
            return Ok(vnodes.iter().map(|vnode| (*vnode, Progress::start(resets(*vnode)))).collect_map());
        }

        let mut joined: BTreeMap<Vnode, Progress> = BTreeMap::new();
        for bytes in &self.cursors {
            let Cursor { stream, vnodes: saved, .. } = self.checked(bytes, outlook)?;
            for (vnode, mut progress) in saved.into_iter().filter(|(vnode, _)| vnodes.binary_search(vnode).is_ok()) {
                // Version 0.1.1 forgot the IDs of a vnode that awaits a reset, and let it wait for any time.
                let is_forgotten = progress.is_due() && progress.reported == ReportedState::default();
                if is_forgotten && outlook.check_age(&progress, 0, wall).is_err() {
                    progress.through = Stamp(0);
                }

                outlook.check_age(&progress, 0, wall)?;
                progress.through = progress.through.min(wall);
                progress.adapt(&stream, &outlook.stream, resets(vnode), self.may_reread());

                // Where cursors overlap, the earlier position is the safe one.
                if joined.get(&vnode).is_none_or(|other| progress.through < other.through) {
                    joined.insert(vnode, progress);
                }
            }
        }

        match vnodes.iter().find(|vnode| !joined.contains_key(*vnode)) {
            None => Ok(joined),
            Some(vnode) => Err(FeedError::Invalid(format!(
                "the cursor is incomplete: it lacks vnode {} of this part; use it with the part that it came from, or \
                 pass the cursors of all earlier parts",
                vnode.0
            ))),
        }
    }

    /// Whether a row event can correct its copy. No event retracts a mutation.
    pub(super) fn may_reread(&self) -> bool {
        self.view == View::Rows && !self.history_only
    }

    /// The vnodes of the part, ascending, in a cluster that has `count`.
    fn vnodes(&self, count: u64) -> Result<Vec<Vnode>, FeedError> {
        let part = u64::from(self.part);
        let parts = u64::from(self.parts.max(1));
        if parts > count {
            return Err(FeedError::Invalid(format!("parts is {parts}, but the cluster has only {count} vnodes")));
        }
        if part >= parts {
            return Err(FeedError::Invalid(format!("part is {part}, but must be below parts, which is {parts}")));
        }
        Ok((part * count / parts..(part + 1) * count / parts).map(|vnode| Vnode(vnode as u32)).collect())
    }

    fn checked(&self, bytes: &Bytes, outlook: &Outlook) -> Result<Cursor, FeedError> {
        let invalid = |fault: &str| FeedError::Invalid(format!("the cursor {fault}, or start again without a cursor"));
        let cursor = Cursor::decode(bytes.clone())
            .map_err(|error| invalid(&format!("is damaged ({error}); pass the saved bytes unchanged")))?;

        let theirs = &cursor.stream;
        let ours = &outlook.stream;
        if theirs.cluster != ours.cluster {
            return Err(invalid("belongs to another cluster; connect to that one"));
        }
        if theirs.lineage != ours.lineage {
            let name = outlook.name();
            return Err(invalid(&format!("belongs to another table, or to a dropped {name}; name the right table")));
        }
        if cursor.view != self.view {
            let view = if cursor.view == View::Rows { "rows" } else { "mutations" };
            return Err(invalid(&format!("belongs to another view; ask for {view}")));
        }
        if theirs.region != ours.region {
            return Err(invalid(&format!("belongs to another region; call a node in {:.64}", theirs.region)));
        }
        Ok(cursor)
    }
}
