//! Keeps a read from returning or copying a value that is in [conflict](crate::model::tie) with the other replicas.

use std::collections::BTreeMap;

use super::consistency::{ReplicaMask, bit};
use super::read_repair::decode;
use crate::codec::EncodedRow;
use crate::model::tie::{CellId, RowKey};
use crate::model::{Fragment, Page, ReadCommand, Timestamp};

/// The ties that cannot be real ones.
#[derive(Debug, Default)]
pub(crate) struct ConflictGuard {
    /// The cells that an audit has found in conflict.
    pub(crate) known: Vec<CellId>,
    /// Every replica has received all writes with a lower timestamp.
    pub(crate) settled_below: Option<Timestamp>,
}

impl ConflictGuard {
    /// The replicas whose page has the odd value of a conflict. Malformed pages are left to the merge.
    pub(super) fn outvoted(&self, command: &ReadCommand, pages: &[(usize, Page)]) -> ReplicaMask {
        if self.known.is_empty() && self.settled_below.is_none() {
            return 0;
        }

        let decoded: Vec<_> =
            pages.iter().map(|(replica, page)| (*replica, decode(page, command).unwrap_or_default())).collect();
        let mut rows: BTreeMap<RowKey<'_>, Vec<(usize, &EncodedRow)>> = BTreeMap::new();
        for (replica, fragments) in &decoded {
            for (key, row) in rows_of(fragments) {
                rows.entry(key).or_default().push((*replica, row));
            }
        }

        let mut outvoted = 0;
        for (key, versions) in rows {
            if versions.iter().all(|(_, row)| *row == versions[0].1) {
                continue;
            }
            let versions: Vec<_> = versions.iter().filter_map(|(at, row)| Some((*at, row.decode().ok()?))).collect();
            for tie in key.ties(&versions) {
                if Some(tie.timestamp) < self.settled_below || self.known.contains(&tie.cell) {
                    tie.odd.into_iter().for_each(|replica| outvoted |= bit(replica));
                }
            }
        }
        outvoted
    }
}

fn rows_of(fragments: &[Fragment<EncodedRow>]) -> impl Iterator<Item = (RowKey<'_>, &EncodedRow)> {
    let mut partition = None;
    fragments.iter().filter_map(move |fragment| match fragment {
        Fragment::Partition(header) => {
            partition = Some(&header.key);
            Some((RowKey { partition: &header.key, clustering: None }, header.static_row.as_ref()?))
        }
        Fragment::Row(key, row) => Some((RowKey { partition: partition?, clustering: Some(key) }, row)),
        Fragment::Change(..) => None,
    })
}
