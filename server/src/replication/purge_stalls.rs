//! The alarm `purge_stalled`: tables that have purged no tombstones for much longer than any ordinary pause.
//!
//! A table's lateness does not count as a stall, however long it is. Only the mechanisms that hold back its horizon are
//! watched.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use trefoil_cluster::repair::BatchHold;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::cold::CollectMap;
use trefoil_model::{Instant, KeyspaceId, NodeId, PurgeBy, Table, TableId, Type};

use super::{Replication, ReplicationSettings, Summary, age_s};
use crate::clock;

/// A pause raises the alarm after this many purge delays. One backdated write needs about three.
const PATIENCE_PURGE_DELAYS: u32 = 6;

/// A pause must last at least this long to raise the alarm.
const PATIENCE_MIN: Duration = Duration::from_secs(600);

/// A step of the stable watermark takes about this much longer than `replication.closed_behind_s`.
const STABLE_STEP_EXTRA: Duration = Duration::from_secs(15);

/// Why a table does not purge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cause<'a> {
    /// The given node has not confirmed a change of the table's options.
    Unconfirmed(NodeId),
    /// The given keyspace lacks a local quorum without the given node, so logged batches may be open.
    MissingQuorum(&'a str, NodeId),
    /// The purge watermark of some vnode does not advance.
    Watermark,
    Backdated,
    FutureTimestamps,
}

/// A node's view of purging at one moment.
struct Observed<'a> {
    state: &'a ClusterState,
    settings: &'a ReplicationSettings,
    summaries: &'a BTreeMap<KeyspaceId, Summary>,
    /// The tables with overdue tombstones whose timestamps are far in the future.
    far_ahead: &'a BTreeSet<TableId>,
    missing_quorum: Option<(&'a str, NodeId)>,
    now_us: i64,
}

#[derive(Default)]
pub(crate) struct PurgeStalls {
    /// Since when each table has not purged.
    since: BTreeMap<TableId, Instant>,
    pub(crate) alarm: Option<String>,
}

impl Replication {
    /// Brings the alarm up to date.
    pub(crate) fn find_purge_stalls(&self, state: &ClusterState, is_alive: impl Fn(NodeId) -> bool) {
        let missing_quorum = BatchHold::missing_quorum(state, is_alive);
        let summaries = &self.summaries(None);
        let far_ahead = &self.store.tables_with_future_tombstones();
        let observed = Observed {
            state,
            settings: &self.settings,
            summaries,
            far_ahead,
            missing_quorum,
            now_us: clock::stamp_us(),
        };
        self.purge_stalls.lock().update(&observed, clock::now());
    }
}

impl PurgeStalls {
    fn update(&mut self, observed: &Observed<'_>, now: Instant) {
        let state = observed.state;
        let patience = observed.purge_delay().saturating_mul(PATIENCE_PURGE_DELAYS).max(PATIENCE_MIN);
        let awaited: BTreeMap<TableId, &BTreeSet<NodeId>> = state.purge_rules().unconfirmed().collect_map();

        let before = std::mem::take(&mut self.since);
        let mut stalled: BTreeMap<Cause<'_>, Vec<String>> = BTreeMap::new();
        for table in state.schema().tables() {
            let node = awaited.get(&table.id).and_then(|nodes| nodes.first()).copied();
            let Some((cause, keyspace)) = observed.cause(table, node).zip(state.schema().keyspace(table.keyspace))
            else {
                continue;
            };
            let since = before.get(&table.id).copied().unwrap_or(now);
            self.since.insert(table.id, since);
            if cause == Cause::FutureTimestamps || Duration::from_micros(now.since_us(since)) >= patience {
                stalled.entry(cause).or_default().push(format!("{}.{}", keyspace.name, table.name));
            }
        }

        let messages: Vec<String> = stalled.iter().map(|(cause, tables)| cause.message(tables)).collect();
        self.alarm = (!messages.is_empty()).then(|| messages.join(". "));
    }
}

impl Observed<'_> {
    /// `replication.purge_after_s`, or three steps of the stable watermark if those take longer.
    fn purge_delay(&self) -> Duration {
        let step = self.settings.closed_behind.saturating_add(STABLE_STEP_EXTRA);
        self.settings.purge_after.max(step.saturating_mul(3))
    }

    /// Why a table of this node does not purge at present. `awaited` is a node that has not confirmed the table's
    /// options.
    fn cause(&self, table: &Table, awaited: Option<NodeId>) -> Option<Cause<'_>> {
        let has_counters = table.columns.iter().any(|column| column.ty == Type::Counter);
        let summary = self.summaries.get(&table.keyspace).filter(|_| !has_counters)?;
        let usual_lag = self.purge_delay().saturating_add(self.settings.closed_behind);
        // After a suspension, purging still waits until the watermark has passed the gate.
        let is_gated = age_s(self.state.purge_gate(table.id), self.now_us) <= summary.purge_lag_s;

        if let Some(node) = awaited {
            Some(Cause::Unconfirmed(node))
        } else if summary.unpurged > 0 || summary.purge_lag_s > 2.0 * usual_lag.as_secs_f64() {
            Some(self.missing_quorum.map_or(Cause::Watermark, |(keyspace, node)| Cause::MissingQuorum(keyspace, node)))
        } else if self.state.suspensions().suspension_count(table.id) > 0 && is_gated {
            Some(Cause::Backdated)
        } else {
            let is_affected = table.options.purge_by == PurgeBy::Timestamp && self.far_ahead.contains(&table.id);
            is_affected.then_some(Cause::FutureTimestamps)
        }
    }
}

impl Cause<'_> {
    /// The alarm text for `tables`, which must not be empty.
    fn message(self, tables: &[String]) -> String {
        let reason = match self {
            Cause::Unconfirmed(node) => format!(
                "node {} has not confirmed its new lateness or purge_by; start, replace or remove that node",
                node.0
            ),
            Cause::MissingQuorum(keyspace, node) => format!(
                "keyspace {keyspace} lacks a local quorum while node {} is unreachable, and its logged batches may \
                 have parts for any table; start or replace that node, or drop that keyspace",
                node.0
            ),
            Cause::Watermark => "a replica is down, lacks writes or awaits an audit; find it with `trefoil status \
                                 --replication`, and start or replace it"
                .to_owned(),
            Cause::Backdated => "writes older than its lateness have suspended purging; wait if an import is ending, \
                                 raise `lateness` if writes are often that late, or set purge_by = 'deletion_time' if \
                                 timestamps are not in microseconds; an undo suspends it too (`trefoil restore status`)"
                .to_owned(),
            Cause::FutureTimestamps => "their timestamps are far in the future; if these are not in microseconds, set \
                                        purge_by = 'deletion_time'"
                .to_owned(),
        };
        let others = if tables.len() > 1 { format!(" (and {} more)", tables.len() - 1) } else { String::new() };
        format!("table {}{others} purges no tombstones: {reason}", tables[0])
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use trefoil_cluster::ddl::{RegionMap, dry_run};
    use trefoil_meta::cql::{Script, Settings};
    use trefoil_meta::metadata::{BootstrapRecord, Entry, Level, Member, apply, initial_state};
    use trefoil_meta::ring::Zone;
    use trefoil_model::{Stamp, VnodeBits};
    use uuid::Uuid;

    use super::*;

    const TABLE: TableId = TableId(Uuid::from_u128(1));
    const NOW_US: i64 = 1_800_000_000_000_000;

    /// The purge lag of a healthy keyspace, in seconds.
    const HEALTHY_S: f64 = 780.0;

    fn after(state: &ClusterState, text: &str) -> ClusterState {
        let script = Script::parse(text, &Settings::default());
        let run = dry_run(&script, state, &RegionMap::new(), || TABLE, |_, _| Ok(()));
        assert!(run.problems.is_empty(), "{:?}", run.problems);
        run.state
    }

    /// One node, and a table with a lateness of ten days.
    fn healthy() -> ClusterState {
        let zone = Zone { region: "r".into(), name: "a".into() };
        let members = vec![Member { zone, peer_address: "n:1".into(), client_address: "n:2".into() }];
        let bootstrap =
            BootstrapRecord { cluster: Uuid::nil(), name: "c".into(), vnode_bits: VnodeBits::new(1).unwrap(), members };
        let first = initial_state(&bootstrap, Level::RELEASED).unwrap();
        after(&first, "CREATE KEYSPACE k; CREATE TABLE k.t (a int PRIMARY KEY) WITH timestamps = 'any'")
    }

    fn update(stalls: &mut PurgeStalls, state: &ClusterState, purge_lag_s: f64, far_ahead: &[TableId], minute: u64) {
        let summaries = &BTreeMap::from([(KeyspaceId(1), Summary { purge_lag_s, ..Summary::default() })]);
        let (settings, far_ahead) = (&ReplicationSettings::default(), &BTreeSet::from_iter(far_ahead.iter().copied()));
        stalls.update(
            &Observed { state, settings, summaries, far_ahead, missing_quorum: None, now_us: NOW_US },
            Instant(minute * 60_000_000),
        );
    }

    #[test]
    fn a_pause_of_an_hour_raises_the_alarm_with_its_cause_and_a_long_lateness_does_not() {
        let suspension = Entry::PurgeSuspended { table: TABLE, until: Stamp(NOW_US) };
        for (state, purge_lag_s, words) in [
            (apply(&healthy(), healthy().epoch(), &suspension).0, HEALTHY_S, "have suspended purging"),
            (after(&healthy(), "ALTER TABLE k.t WITH lateness = 60"), HEALTHY_S, "node 1 has not confirmed"),
            (healthy(), 3_000.0, "a replica is down"),
        ] {
            let mut stalls = PurgeStalls::default();
            for minute in [0, 59] {
                update(&mut stalls, &state, purge_lag_s, &[], minute);
                assert_eq!(stalls.alarm, None);
            }
            update(&mut stalls, &state, purge_lag_s, &[], 60);
            let alarm = stalls.alarm.clone().unwrap();
            assert!(alarm.starts_with("table k.t purges no tombstones") && alarm.contains(words), "{alarm}");
            for minute in [61, 30 * 24 * 60] {
                update(&mut stalls, &healthy(), HEALTHY_S, &[], minute);
                assert_eq!(stalls.alarm, None);
            }
        }
    }

    #[test]
    fn a_missing_quorum_holds_back_other_regions_and_is_named() {
        let member = |region: &str| Member {
            zone: Zone { region: region.into(), name: "a".into() },
            peer_address: format!("{region}:1"),
            client_address: format!("{region}:2"),
        };
        let members = vec![member("eu"), member("us")];
        let bootstrap =
            BootstrapRecord { cluster: Uuid::nil(), name: "c".into(), vnode_bits: VnodeBits::new(1).unwrap(), members };
        let schema = "CREATE KEYSPACE far WITH replication = {'us': 1}; CREATE TABLE far.t (a int PRIMARY KEY); \
                      CREATE KEYSPACE near WITH replication = {'eu': 1}";
        let state = &after(&initial_state(&bootstrap, Level::RELEASED).unwrap(), schema);
        let is_alive = |node| node == NodeId(1);
        let held = BatchHold::default().held(state, is_alive, Instant(0));
        assert!(held.contains(&state.schema().keyspace_named("near").unwrap().id));

        let observed = Observed {
            state,
            settings: &ReplicationSettings::default(),
            summaries: &BTreeMap::from([(KeyspaceId(1), Summary { purge_lag_s: 3_000.0, ..Summary::default() })]),
            far_ahead: &BTreeSet::new(),
            missing_quorum: BatchHold::missing_quorum(state, is_alive),
            now_us: NOW_US,
        };
        let mut stalls = PurgeStalls::default();
        stalls.update(&observed, Instant(0));
        stalls.update(&observed, Instant(3_600_000_000));
        assert!(stalls.alarm.unwrap().contains("keyspace far lacks a local quorum while node 2 is unreachable"));
    }

    #[test]
    fn overdue_tombstones_from_the_future_raise_it_at_once() {
        let mut stalls = PurgeStalls::default();
        update(&mut stalls, &healthy(), HEALTHY_S, &[TABLE], 0);
        assert!(stalls.alarm.unwrap().contains("far in the future"));
    }
}
