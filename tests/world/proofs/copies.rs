//! Compares the replicas of a table by the rows that each would serve. It shares no code with the product's audits.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use trefoil_model::codec::EncodedRow;
use trefoil_model::reconcile::shadow_row;
use trefoil_model::{Bound, ClusteringKey, ColumnId, Deletion, Fragment, PartitionKey, Row, Table, Vnode};

use crate::cluster::Peers;
use crate::ledger::{SECOND_US, now_us};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RowKey {
    pub partition: PartitionKey,
    /// `None` for the static row.
    pub clustering: Option<ClusteringKey>,
}

/// What one replica stores of one row.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Version {
    row: Row,
    /// The newest partition or range tombstone over it.
    cover: Option<Deletion>,
}

/// A row that its replicas would not serve alike.
#[derive(Debug, PartialEq, Eq)]
pub struct Difference {
    pub vnode: Vnode,
    /// Every move or rebuild raises it.
    placement: u64,
    /// By node.
    versions: BTreeMap<u32, Version>,
}

/// A live cell, or a live element of a collection.
#[derive(PartialEq, Eq)]
struct Value {
    column: ColumnId,
    path: Option<Bytes>,
    bytes: Bytes,
}

/// What one replica stores of a table.
#[derive(Default)]
struct Copy {
    rows: BTreeMap<RowKey, Row>,
    deletions: BTreeMap<PartitionKey, Deletions>,
}

#[derive(Default)]
struct Deletions {
    partition: Option<Deletion>,
    /// Ascending. Each is in force until the next.
    ranges: Vec<(Bound, Option<Deletion>)>,
}

/// Reads all replicas. It fails if one does not answer, or is rebuilding a vnode that differs.
pub async fn differences(peers: &Peers, keyspace: &str, table: &Table) -> Result<BTreeMap<RowKey, Difference>, String> {
    let now_s = now_us() / SECOND_US;
    let mut vnodes_by_node: BTreeMap<u32, Vec<Vnode>> = BTreeMap::new();
    for vnode in peers.vnodes() {
        for node in peers.replicas(keyspace, vnode) {
            vnodes_by_node.entry(node).or_default().push(vnode);
        }
    }

    let mut copies: BTreeMap<u32, Copy> = BTreeMap::new();
    for (node, vnodes) in vnodes_by_node {
        for run in vnodes.chunk_by(|one, next| one.0 + 1 == next.0) {
            copies.entry(node).or_default().add(peers.read(node, table, run, now_s).await?);
        }
    }

    let keys: BTreeSet<&RowKey> = copies.values().flat_map(|copy| copy.rows.keys()).collect();
    let mut placements = BTreeMap::new();
    let mut differences = BTreeMap::new();
    for key in keys {
        let vnode = peers.vnode(&key.partition);
        let replicas = peers.replicas(keyspace, vnode);
        let versions: BTreeMap<u32, Version> = replicas.iter().map(|node| (*node, copies[node].version(key))).collect();
        let served: Vec<_> = versions.values().map(|version| version.served(now_s)).collect();
        if served.iter().all(|one| *one == served[0]) {
            continue;
        }

        let placement = match placements.get(&vnode) {
            Some(placement) => *placement,
            None => highest_placement(peers, &replicas, table, vnode).await?,
        };
        placements.insert(vnode, placement);
        differences.insert(key.clone(), Difference { vnode, placement, versions });
    }
    Ok(differences)
}

async fn highest_placement(peers: &Peers, replicas: &[u32], table: &Table, vnode: Vnode) -> Result<u64, String> {
    let mut highest = 0;
    for node in replicas {
        highest = highest.max(peers.placement(*node, table, vnode).await?);
    }
    Ok(highest)
}

impl Copy {
    fn add(&mut self, fragments: Vec<Fragment<EncodedRow>>) {
        let mut current = None;
        for fragment in fragments {
            if let Fragment::Partition(header) = &fragment {
                current = Some(header.key.clone());
            }
            let partition = current.clone().unwrap();
            let deletions = self.deletions.entry(partition.clone()).or_default();

            match fragment {
                Fragment::Partition(header) => {
                    deletions.partition = header.deletion;
                    let key = RowKey { partition, clustering: None };
                    self.rows.extend(header.static_row.map(|row| (key, row.decode().unwrap())));
                }
                Fragment::Row(clustering, row) => {
                    self.rows.insert(RowKey { partition, clustering: Some(clustering) }, row.decode().unwrap());
                }
                Fragment::Change(bound, deletion) => deletions.ranges.push((bound, deletion)),
            }
        }
    }

    fn version(&self, key: &RowKey) -> Version {
        let Some(deletions) = self.deletions.get(&key.partition) else { return Version::default() };
        let start = key.clustering.as_ref().map(ClusteringKey::before);
        let range = deletions.ranges.iter().rfind(|(bound, _)| Some(bound) <= start.as_ref());

        let cover = deletions.partition.max(range.and_then(|(_, deletion)| *deletion));
        Version { row: self.rows.get(key).cloned().unwrap_or_default(), cover }
    }
}

impl Version {
    /// `None` if a read would not return the row.
    fn served(&self, now_s: i64) -> Option<Vec<Value>> {
        let row = match self.cover {
            Some(cover) => shadow_row(self.row.clone(), cover)?,
            None => self.row.clone(),
        };
        let values = row.all_cells().filter_map(|(place, cell)| {
            Some(Value { column: place.column, path: place.path.cloned(), bytes: cell.bytes_at(now_s)? })
        });
        row.is_visible_at(now_s).then(|| values.collect())
    }
}

impl Difference {
    /// The highest write timestamp that any replica has in the row or over it.
    pub fn newest_timestamp_us(&self) -> i64 {
        let newest = |version: &Version| version.row.newest_timestamp().max(version.cover.map(|it| it.timestamp));
        self.versions.values().filter_map(newest).max().unwrap().0
    }
}
