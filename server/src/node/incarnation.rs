//! Begins a run of a node: learns what the other nodes know about it, starts the HLC above every timestamp that it has
//! ever issued or reported, and starts assigning mutation IDs.

use std::sync::Arc;
use std::time::Duration;

use trefoil_meta::metadata::ClusterState;
use trefoil_model::{Identity, Stamp};
use trefoil_storage::received::id_allocator::{CLOCK_BOUND_STEP_US_MAX, HybridClock, MutationIdAllocator, Tick};
use trefoil_storage::store::Store;

use super::{STOP_POLL_INTERVAL, StartError};
use crate::clock;
use crate::coordinate::Naming;
use crate::features::clock::timekeeping::ClockBoundFile;
use crate::net::rpc::PeerRpc;
use crate::replication::{HeardClocks, Replication, ReplicationSettings, handshake};

/// The longest wait for the clock to pass the persisted bound, in microseconds. No crash leaves the bound further ahead.
const WAIT_MAX_US: i64 = CLOCK_BOUND_STEP_US_MAX;

/// A run that begins ahead of its clock adds a random time up to this, in microseconds. Its incarnation would otherwise
/// depend on the disk alone, and two starts from one snapshot would assign the same mutation IDs.
const JITTER_US: i64 = 1_000_000;

/// The state that earlier runs have left on disk.
pub(super) struct PreviousRuns<'a> {
    pub(super) identity: Identity,
    pub(super) store: &'a Arc<Store>,
    pub(super) clock_bound: &'a ClockBoundFile,
    pub(super) heard: Arc<HeardClocks>,
}

/// A run that may assign mutation IDs, accept writes and send replication reports.
pub(super) struct StartedRun {
    pub(super) naming: Naming,
    pub(super) incarnation: u64,
    pub(super) replication: Arc<Replication>,
}

impl PreviousRuns<'_> {
    /// Performs the handshake with the other nodes, and begins the run. Vnodes whose data was lost are marked as
    /// awaiting rebuild.
    pub(super) async fn begin(
        self,
        rpc: &dyn PeerRpc,
        state: &Arc<ClusterState>,
        settings: &ReplicationSettings,
    ) -> Result<StartedRun, StartError> {
        let PreviousRuns { identity, store, clock_bound, heard } = self;
        let found = clock_bound.read()?;
        // A directory without a clock bound has never been used by a node, so no peer knows anything about it.
        let replied = match found > Stamp::default() {
            true => handshake::ask_peers(rpc, state.ring(), identity.node, settings.without_others).await,
            false => Vec::new(),
        };

        let known = found.max(heard.of(identity.node));
        let reached = replied.iter().map(|(_, replied)| replied.clock).fold(known, Stamp::max);
        let (mut clock, closed, start) = first_stamp(reached, store.last_stamp(), settings.closed_behind).await;
        let id_allocator = MutationIdAllocator::new(identity.node, start)?;
        let incarnation = id_allocator.incarnation();

        let replication = Replication::new(identity, incarnation, closed, store.clone(), heard, settings.clone());
        let replication = handshake::take_in(replication, state, replied, found).await?;

        // Raise the bound only after lost vnodes are marked as awaiting rebuild: a directory that was rolled back is
        // recognized by its bound, and the node may stop in between.
        let to = clock.clock_bound();
        raise(&mut clock, clock_bound, to)?;
        // If that write was so slow that much of the bound is used up, raise it again, so that the first writes do not
        // have to wait.
        if let Some(to) = clock.wants_clock_bound(clock::stamp_us()) {
            raise(&mut clock, clock_bound, to)?;
        }

        Ok(StartedRun { naming: Naming::new(clock, id_allocator), incarnation, replication })
    }
}

/// Waits until the HLC can issue the start timestamp of this run. `reached` is an upper bound of the clocks of all
/// earlier runs.
///
/// Returns the clock, an upper bound of the closed timestamps of earlier runs, and the start timestamp. That timestamp
/// must not be revealed before the clock bound is on disk.
async fn first_stamp(reached: Stamp, stored: Stamp, behind: Duration) -> (HybridClock, Stamp, Stamp) {
    let behind_us = i64::try_from(behind.as_micros()).unwrap_or(i64::MAX);
    let mut hybrid = HybridClock::new(reached, stored).closing_behind(behind_us);
    let closed = hybrid.closed_at_start();

    let mut reported = false;
    let mut skipped_us = 0;
    loop {
        let now_us = clock::stamp_us().saturating_add(skipped_us);
        match hybrid.next(now_us) {
            // Peers would accept a small lead, but such writes would override later ones from other clocks.
            Tick::Stamp(start) if start.0 > now_us => tokio::time::sleep(STOP_POLL_INTERVAL).await,
            Tick::Stamp(start) => return (hybrid, closed, start),
            Tick::Raise(to) => hybrid.raised(to),
            // The run begins above the old timestamps, so that it can serve reads. It issues no further timestamps
            // until the clock has passed them.
            Tick::Ahead(behind_us) if behind_us > WAIT_MAX_US && skipped_us == 0 => {
                tracing::error!(
                    behind_s = behind_us / 1_000_000,
                    "the clock is behind timestamps that this node has issued; it serves reads only; see `trefoil clock`"
                );
                skipped_us = behind_us.saturating_add(rand::random_range(0..JITTER_US));
            }
            Tick::Ahead(behind_us) => {
                if !std::mem::replace(&mut reported, true) {
                    tracing::warn!(behind_ms = behind_us / 1_000, "waiting for the clock to pass earlier timestamps");
                }
                tokio::time::sleep(STOP_POLL_INTERVAL).await;
            }
        }
    }
}

fn raise(hybrid: &mut HybridClock, clock_bound: &ClockBoundFile, to: Stamp) -> trefoil_model::Result<()> {
    let began = clock::now();
    clock_bound.write(to)?;
    hybrid.raised(to);
    hybrid.clock_bound_took(clock::now().since_us(began));
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use std::collections::BTreeMap;
    use std::path::Path;

    use bytes::Bytes;
    use futures_util::FutureExt;
    use futures_util::future::BoxFuture;
    use prost::Message;
    use trefoil_meta::metadata::{BootstrapRecord, Entry, Epoch, Level, Member, apply, initial_state};
    use trefoil_meta::ring::Zone;
    use trefoil_model::{CreateKeyspace, NodeId, VnodeBits};
    use trefoil_proto::v1;
    use trefoil_storage::store::StoreOptions;
    use trefoil_storage::vfs::Vfs;
    use trefoil_storage::vfs::faulty::FaultyVfs;
    use trefoil_storage::vfs::memory::MemoryVfs;

    use super::*;
    use crate::net::rpc::CallError;

    /// The other node, which has received this HLC timestamp from this node's clock.
    struct Heard(Stamp);

    impl PeerRpc for Heard {
        fn call(&self, _: NodeId, _: v1::CallKind, _: Bytes, _: Duration) -> BoxFuture<'_, Result<Bytes, CallError>> {
            let replied = v1::Greeted { clock: self.0.0, ..v1::Greeted::default() };
            async move { Ok(replied.encode_to_vec().into()) }.boxed()
        }

        fn call_address<'a>(
            &'a self,
            _: &'a str,
            _: v1::CallKind,
            _: Bytes,
            _: Duration,
        ) -> BoxFuture<'a, Result<Bytes, CallError>> {
            async { Err(CallError::NotSent("nobody has an address here".to_owned())) }.boxed()
        }
    }

    fn state() -> ClusterState {
        let member = |zone: &str| Member {
            zone: Zone { region: "eu".into(), name: zone.into() },
            peer_address: zone.to_owned(),
            client_address: format!("client-{zone}"),
        };
        let (cluster, vnode_bits) = (uuid::Uuid::from_u128(7), VnodeBits::new(2).unwrap());
        let seed =
            BootstrapRecord { cluster, name: "demo".into(), vnode_bits, members: vec![member("a"), member("b")] };
        let keyspace = CreateKeyspace {
            name: "all".into(),
            replication: BTreeMap::from([("eu".to_owned(), 2)]),
            if_not_exists: false,
        };
        let epoch = Epoch { generation: 0, index: 2 };
        let (state, verdict) = apply(&initial_state(&seed, Level::RELEASED).unwrap(), epoch, &Entry::from(keyspace));
        verdict.unwrap();
        state
    }

    /// A directory that was set back is known by its ceiling. That was raised first, so that a node which ended before it had withdrawn
    /// what it lacked did not notice when it started again.
    #[tokio::test]
    async fn a_start_that_fails_leaves_the_ceiling_that_tells_of_an_older_directory() {
        let (state, memory) = (Arc::new(state()), Arc::new(MemoryVfs::new()));
        let disk = Arc::new(FaultyVfs::new(memory.clone()));
        let identity = Identity { cluster: state.cluster(), node: NodeId(1), vnode_bits: state.ring().vnode_bits() };
        let options = StoreOptions {
            directory: "/store".into(),
            segment_bytes: 1 << 20,
            log_kept_bytes_max: 0,
            memtable_budget_bytes: 1 << 20,
            cache_bytes: 1 << 20,
            snapshots: Default::default(),
            opening_threads: None,
        };
        let store = Arc::new(Store::open(disk.clone(), options, identity, &crate::node::table_specs(&state)).unwrap());
        memory.create_dir(Path::new("/node")).unwrap();
        let clock_bound = ClockBoundFile::new(memory.clone(), Path::new("/node"));
        let heard = Arc::new(HeardClocks::open(memory, Path::new("/node")).unwrap());
        let found = Stamp(clock::wall_us() - 100_000_000);
        let reported = Stamp(clock::wall_us() - 50_000_000);
        clock_bound.write(found).unwrap();
        let begin = async || {
            let before = PreviousRuns { identity, store: &store, clock_bound: &clock_bound, heard: heard.clone() };
            before.begin(&Heard(reported), &state, &ReplicationSettings::default()).await
        };
        disk.fill();
        assert!(begin().await.is_err(), "the withdrawal is on no disk");
        assert_eq!(clock_bound.read().unwrap(), found);
        disk.make_room();
        assert!(begin().await.is_ok());
        assert!(clock_bound.read().unwrap() > reported);
        assert_eq!(store.withdrawn().len(), 4, "every vnode that the other node shares");
    }

    #[tokio::test]
    async fn starts_from_one_disk_with_a_slow_clock_have_incarnations_far_apart() {
        let bound = Stamp(clock::stamp_us() + 3_600_000_000);
        let mut starts = Vec::new();
        for _ in 0..50 {
            starts.push(first_stamp(bound, Stamp(0), Duration::from_secs(60)).await.2.0);
        }

        starts.sort_unstable();
        assert!(bound.0 < starts[0] && starts[40] - starts[10] > JITTER_US / 10, "{starts:?}");
    }

    #[tokio::test]
    async fn a_quick_restart_issues_no_timestamp_in_the_future() {
        let bound = Stamp(clock::stamp_us() + 700_000);
        let (_, _, start) = first_stamp(bound, Stamp(0), Duration::from_secs(60)).await;
        assert!(bound < start && start.0 <= clock::stamp_us(), "{start} after a bound of {bound}");
    }
}
