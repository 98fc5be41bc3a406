//! Backups from one zone: a part that supplies and borrows SSTables, and the cluster state with that default.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use trefoil_backup::objects::Part;
use trefoil_backup::objects::formats::sharing::{Sharing, Watermarks};
use trefoil_meta::metadata::{BootstrapRecord, ClusterState, Entry, Epoch, Level, Member, apply, initial_state};
use trefoil_meta::ring::Zone;
use trefoil_model::{KeyspaceId, NodeId, Stamp, TableId, Vnode, VnodeBits};
use trefoil_storage::commitlog::Position;
use uuid::Uuid;

use crate::backup::part;
use crate::kept::golden;

#[test]
fn a_part_that_shares_sstables() {
    let watermarks = Watermarks { reconciled: Stamp(1_767_225_660_000_000), purged: Stamp(1_767_225_000_000_000) };
    let sharing = Sharing {
        supplied: BTreeMap::from([((KeyspaceId(1), Vnode(4)), watermarks)]),
        borrowed: BTreeMap::from([((KeyspaceId(1), Vnode(5)), (NodeId(1), watermarks))]),
        own_tables: BTreeSet::from([TableId(Uuid::from_u128(9))]),
        suppliers: BTreeMap::from([(Uuid::from_u128(2), NodeId(1))]),
        snapshot_position: Position { segment: 13, offset: 20 },
    };
    let mut part = part();
    part.sections.sharing = sharing;
    let key = part.key();
    let file = golden("v3/backup-part-sharing", &part.encode());
    assert_eq!(Part::decode(&key, &file).expect("a part"), part);
    // Both releases read only version 1, and their prunes stop at an unreadable part before they change anything.
    assert_eq!(file[8..12], 2_u32.to_le_bytes());
    for at in 0..file.len() {
        let mut flipped = file.to_vec();
        flipped[at] ^= 1;
        assert!(Part::decode(&key, &Bytes::from(flipped)).is_err(), "flipped at {at}");
        assert!(Part::decode(&key, &file.slice(..at)).is_err(), "cut at {at}");
    }
}

fn born_at(level: Level) -> ClusterState {
    let zone = Zone { region: "eu".into(), name: "a".into() };
    let members = vec![Member { zone, peer_address: "a:1".into(), client_address: "a:2".into() }];
    let vnode_bits = VnodeBits::new(2).expect("few");
    let bootstrap = BootstrapRecord { cluster: Uuid::from_u128(7), name: "c".into(), vnode_bits, members };
    initial_state(&bootstrap, level).expect("valid")
}

#[test]
fn only_a_cluster_founded_at_level_4_archives_frequently_by_default() {
    let founded = |level| born_at(level).with_frequent_archiving();
    let file = golden("v4/cluster-state-frequent-archiving", &founded(Level::FOUR).encode());
    assert!(ClusterState::decode(file).expect("a state").has_frequent_archiving());

    let (raised, _) =
        apply(&founded(Level::THREE), Epoch { generation: 0, index: 1 }, &Entry::LevelRaised(Level::FOUR));
    assert!(raised.level() == Level::FOUR && !raised.has_frequent_archiving());
}

#[test]
fn only_a_cluster_founded_at_level_3_backs_up_from_one_zone_by_default() {
    let founded = |level| born_at(level).with_one_zone_backups();
    let file = golden("v3/cluster-state-one-zone", &founded(Level::THREE).encode());
    assert!(ClusterState::decode(file.clone()).expect("a state").has_one_zone_backups());
    let mut other = file.to_vec();
    *other.last_mut().expect("the section") = 2;
    assert!(ClusterState::decode(other.into()).is_err());

    let (raised, _) = apply(&founded(Level::TWO), Epoch { generation: 0, index: 1 }, &Entry::LevelRaised(Level::THREE));
    assert!(raised.level() == Level::THREE && !raised.has_one_zone_backups());
}
