//! Tables with `timestamps = 'any'`, and the suspension of their purging.

use bytes::Bytes;
use trefoil_model::{CreateKeyspace, DropTable, Stamp, TableId, Timestamps, Vnode, VnodeBits};
use uuid::Uuid;

use super::simple_table;
use crate::metadata::{
    Applied, BootstrapRecord, ClusterState, Entry, Epoch, Level, Member, Reason, ReplicasMerged, apply, initial_state,
};
use crate::ring::Zone;

const TABLE: TableId = TableId(Uuid::from_u128(1));

/// Applies an entry, and checks that the entry and the next state survive their encodings.
pub(super) fn after(state: &mut ClusterState, entry: &Entry) -> Result<Applied, Reason> {
    assert_eq!(Entry::decode(entry.encode().into()).unwrap(), *entry);
    let (next, verdict) = apply(state, Epoch { generation: 0, index: state.epoch().index + 1 }, entry);
    assert_eq!(ClusterState::decode(Bytes::from(next.encode())).unwrap(), next);
    *state = next;
    verdict.map_err(|refusal| refusal.reason)
}

/// A cluster of two vnodes, and the result of creating a table in it.
fn with_table(level: Level, timestamps: Timestamps) -> (ClusterState, Result<Applied, Reason>) {
    let zone = Zone { region: "r".into(), name: "a".into() };
    let members = vec![Member { zone, peer_address: "n:1".into(), client_address: "n:2".into() }];
    let bootstrap =
        BootstrapRecord { cluster: Uuid::nil(), name: "c".into(), vnode_bits: VnodeBits::new(1).unwrap(), members };
    let mut state = initial_state(&bootstrap, level).unwrap();
    let keyspace = CreateKeyspace { name: "ks".into(), replication: [].into(), if_not_exists: false };
    after(&mut state, &Entry::from(keyspace)).unwrap();
    let mut table = simple_table("ks", "t");
    table.options.timestamps = timestamps;
    let verdict = after(&mut state, &Entry::CreateTable { id: TABLE, table });
    (state, verdict)
}

fn suspend(until: i64) -> Entry {
    Entry::PurgeSuspended { table: TABLE, until: Stamp(until) }
}

fn merged(until: i64, at: i64, vnode: u32) -> Entry {
    let vnodes = [Vnode(vnode)].into();
    Entry::ReplicasMerged(ReplicasMerged { table: TABLE, until: Stamp(until), at: Stamp(at), vnodes })
}

#[test]
fn the_option_needs_level_2_and_a_bounded_table_is_never_suspended() {
    assert_eq!(with_table(Level::ONE, Timestamps::Any).1, Err(Reason::Level));
    assert_eq!(with_table(Level::ONE, Timestamps::Bounded).1, Ok(Applied::Changed));
    let (mut state, _) = with_table(Level::TWO, Timestamps::Bounded);
    assert_eq!(after(&mut state, &suspend(100)), Ok(Applied::AlreadySo));
}

#[test]
fn purging_resumes_once_every_vnode_is_merged_after_the_last_extension() {
    let (mut state, _) = with_table(Level::TWO, Timestamps::Any);
    let never = i64::MAX;
    // Each entry, whether it has an effect, and the suspension count and the purge gate after it.
    for (entry, changes, count, gate) in [
        (merged(100, 150, 0), false, 0, 0),
        (suspend(100), true, 1, never),
        (merged(100, 150, 0), true, 1, never),
        (merged(100, 150, 2), false, 1, never),
        (suspend(200), true, 1, never),
        (merged(100, 160, 0), false, 1, never),
        (merged(200, 270, 1), true, 1, never),
        (merged(200, 250, 0), true, 1, 270),
        (suspend(200), false, 1, 270),
        (merged(200, 300, 0), false, 1, 270),
        (suspend(400), true, 2, never),
    ] {
        assert_eq!(after(&mut state, &entry) == Ok(Applied::Changed), changes, "{entry:?}");
        assert_eq!(
            (state.suspensions().suspension_count(TABLE), state.purge_gate(TABLE)),
            (count, Stamp(gate)),
            "{entry:?}"
        );
    }
    assert!(state.allows_backdated(TABLE, Stamp(400)) && !state.allows_backdated(TABLE, Stamp(401)));
    assert_eq!(state.suspensions().suspension_needed(TABLE, Stamp(350), 100), None);
    assert_eq!(state.suspensions().suspension_needed(TABLE, Stamp(351), 100), Some(suspend(451)));
    let drop = DropTable { keyspace: "ks".into(), name: "t".into(), if_exists: false };
    after(&mut state, &Entry::DropTable(drop)).unwrap();
    assert_eq!(state.suspensions().suspended_tables().count(), 0);
}
