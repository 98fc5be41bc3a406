//! What a restore leaves out when archives end at different times, and which backups count during an outage.

use std::collections::BTreeMap;

use proptest::prelude::*;
use trefoil_meta::metadata::{ClusterState, Level};
use trefoil_model::{NodeId, Stamp, Vnode};
use trefoil_storage::received::ReceivedSet;

use super::{cluster, head, manifest};
use crate::objects::{
    ArchivedWrites, IndexEntry, KeyspaceReach, LeftOut, LogChunkHead, PARTIAL_TAG, SCHEDULED_TAG, Scope,
    completes_partially, is_outage, satisfying_schedule,
};

/// When the last node stops archiving, in seconds.
const END_S: i64 = 4_000;

/// Nodes 1 to 3 are in `us`, and 4 to 6 in `eu`.
fn state(level: Level) -> ClusterState {
    cluster(level, &["us", "eu"], &[("both", None), ("local", Some("eu"))])
}

fn at_s(seconds: i64) -> Stamp {
    Stamp(seconds * 1_000_000)
}

/// `backup.log_every_s`, `replication.closed_behind_s`, and the time of each node's first upload.
type Pace = (i64, i64, [i64; 6]);

fn paces() -> impl Strategy<Value = Pace> {
    let settings = proptest::sample::select(vec![(60, 60), (5, 2), (120, 10), (10, 60)]);
    settings.prop_flat_map(|(every_s, behind_s)| (Just(every_s), Just(behind_s), prop::array::uniform6(0..every_s)))
}

/// The archive of nodes that take writes all the time, and upload until `ends_s`.
struct Archive {
    keyspaces: Vec<KeyspaceReach>,
    writes: ArchivedWrites,
    newest: Stamp,
}

impl Archive {
    fn new((every_s, behind_s, firsts_s): Pace, ends_s: [i64; 6]) -> Archive {
        let (state, mut writes) = (state(Level::TWO), ArchivedWrites::default());
        let (mut closed, mut newest) = (BTreeMap::new(), Stamp(0));
        for (node, (first_s, end_s)) in (1..).map(NodeId).zip(firsts_s.into_iter().zip(ends_s)) {
            let held =
                || state.schema().keyspaces().filter(|keyspace| state.ring().is_holder(keyspace, Vnode(0), node));
            let chunk = |made_s: i64| LogChunkHead {
                reported: at_s(made_s - behind_s),
                made_at: at_s(made_s),
                stamps: Some((at_s(made_s - every_s), at_s(made_s))),
                names: held().map(|keyspace| ((keyspace.id, Vnode(0)), ReceivedSet::default())).collect(),
                ..head(1, 0, 0, 0)
            };
            let log: Vec<LogChunkHead> = (1_000 + first_s..end_s).step_by(every_s as usize).map(chunk).collect();
            log.iter().for_each(|head| writes.add_chunk(head));
            writes.add_pace(&log);
            closed.insert(node, log.last().unwrap().reported);
            newest = newest.max(log.last().unwrap().made_at);
        }
        let keyspaces =
            state.schema().keyspaces().map(|keyspace| KeyspaceReach::of(&state, keyspace, &closed)).collect();
        Archive { keyspaces, writes, newest }
    }

    /// The writes that a restore of these keyspaces to their latest consistent time leaves out.
    fn left_out(&self, names: &[&str]) -> LeftOut {
        let mut keyspaces = self.keyspaces.clone();
        keyspaces.retain(|keyspace| names.contains(&keyspace.name.as_str()));
        let at = keyspaces.iter().map(|keyspace| keyspace.through().unwrap()).min().unwrap();
        self.writes.left_out(&keyspaces, at).unwrap()
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn the_loss_of_a_whole_cluster_is_reported_but_not_refused_even_if_a_zone_was_down(pace in paces()) {
        for zone_s in [END_S, 2_000] {
            let archive = Archive::new(pace, [zone_s, END_S, END_S, zone_s, END_S, END_S]);
            let left_out = archive.left_out(&["both", "local"]);
            prop_assert_eq!((left_out.newest, left_out.is_stranded), (archive.newest, false));
            prop_assert_eq!(archive.writes.left_out(&archive.keyspaces, archive.newest), None);
        }
    }

    #[test]
    fn writes_that_outlast_a_region_are_stranded(pace in paces()) {
        let archive = Archive::new(pace, [3_500, 3_500, 3_500, END_S, END_S, END_S]);
        let left_out = archive.left_out(&["both", "local"]);
        prop_assert!(left_out.at < at_s(3_500) && left_out.is_stranded, "{:?}", left_out);
        let refusal = left_out.refusal();
        for option in [&format!("--at {}", left_out.at.0), "--from-regions eu reaches", "keyspace local by itself"] {
            prop_assert!(refusal.contains(option) && !refusal.contains("regions us"), "{}", refusal);
        }
        let local = archive.left_out(&["local"]);
        prop_assert!(local.at > at_s(3_800) && !local.is_stranded, "{:?}", local);
        let missing: Vec<String> = archive.keyspaces.iter().flat_map(|keyspace| keyspace.missing(local.at)).collect();
        prop_assert_eq!(missing.len(), 1);
        prop_assert!(missing[0].starts_with("keyspace both: writes acknowledged only in region us after"));
    }

    #[test]
    fn writes_that_outlast_a_quorum_are_stranded(pace in paces()) {
        let archive = Archive::new(pace, [END_S, END_S, END_S, 3_000, 3_000, END_S]);
        prop_assert!(archive.left_out(&["local"]).is_stranded);
    }
}

#[test]
fn a_lag_that_grows_back_after_a_node_has_stopped_strands_nothing() {
    // The drained watermark stops at second 100; the log goes on for 20 seconds.
    let chunk =
        |made_s: i64| LogChunkHead { reported: at_s((made_s - 3).min(100)), made_at: at_s(made_s), ..head(1, 0, 0, 0) };
    let mut writes = ArchivedWrites::default();
    writes.add_pace(&(50..=120).step_by(5).map(chunk).collect::<Vec<_>>());
    assert_eq!(writes.ragged_end(at_s(100)), at_s(125));
}

#[test]
fn only_an_automatic_backup_completes_partially_and_counts_only_during_the_outage() {
    let state = state(Level::RELEASED);
    let all = [1, 2, 3, 4, 5, 6].map(NodeId);
    let (eu, scheduled) = (&all[3..], (Scope::All, SCHEDULED_TAG));
    assert!(completes_partially(&state, scheduled, eu));
    assert!(!completes_partially(&state, (Scope::All, "yearly"), eu));
    assert!(!completes_partially(&state, scheduled, &all[2..4]), "no quorum anywhere");

    let entry = |(began_s, tag): (i64, &str)| IndexEntry {
        tag: tag.to_owned(),
        scope: Scope::All,
        began_at: at_s(began_s),
        ..IndexEntry::of(&manifest())
    };
    let entries = [(1, SCHEDULED_TAG), (2, PARTIAL_TAG)].map(entry);
    assert_eq!(satisfying_schedule(&entries, is_outage(&state, eu)), [at_s(1), at_s(2)]);
    assert_eq!(satisfying_schedule(&entries, is_outage(&state, &all[1..])), [at_s(1)]);
}
