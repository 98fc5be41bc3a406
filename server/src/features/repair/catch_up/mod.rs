//! Keeps this replica in step with the others: sends replication reports, fetches missing mutations, rebuilds lost
//! vnodes.
//!
//! ```text
//!   fetch     missing mutations, by ID, from a peer's commit log
//!   fill      the rows that differ, if no commit log has them
//!   compare   the same by whole pages, for restores
//!   rebuild   a vnode that this node lost, or that is new here
//!   stream    the block transfer of rebuilds and moves
//!   seed      the learners of a new region, from the backup bucket
//!   purging   suspended for backdated writes, and resumed once the replicas are merged
//!   copy      the page transfer that compare and purging share
//! ```
//!
//! It runs on one thread, at a lower priority than the lanes. Its state is in [`crate::replication`].

mod change_streams;
mod compare;
mod copy;
mod error;
mod fetch;
mod fill;
mod purging;
mod rebuild;
mod seed;
mod stream;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::time::MissedTickBehavior;
use trefoil_cluster::repair::BatchHold;
use trefoil_meta::metadata::Epoch;
use trefoil_model::{NodeId, Stamp};
use trefoil_storage::received::Slice;

use crate::clock;
use crate::cluster::Cluster;
use crate::peers::ITEM_BYTES_MAX;
use crate::replication::{Replication, off_runtime};
use fetch::Fetching;
use rebuild::Rebuilding;

pub(crate) use change_streams::confirm_change_streams;
pub(crate) use compare::compare;
pub(crate) use copy::{accept_records, serve_page};
pub(crate) use error::CopyError;
pub(crate) use purging::{resume_purging, suspend_purging, watch_purging};
pub(crate) use stream::serve_stream;

/// The most report rounds between two saves of the watermarks: a minute, by default.
const REPORTS_PER_SAVE: u64 = 60;

/// Runs until it is dropped.
pub async fn run(cluster: Arc<Cluster>) {
    let settings = cluster.shared.replication.settings.clone();
    let mut ticks = tokio::time::interval(settings.report);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut changes = cluster.shared.peers.changes();

    let mut rounds = Rounds {
        fetching: Fetching::new(cluster.node()),
        cluster,
        released: None,
        raising: Vec::new(),
        batch_hold: BatchHold::default(),
        rebuilding: Rebuilding::default(),
    };

    // A short `purge_after` needs more frequent saves.
    let per_purge = (settings.purge_after.as_millis() / settings.report.as_millis().max(1) / 4) as u64;
    let per_save = per_purge.clamp(1, REPORTS_PER_SAVE);

    for round in 0_u64.. {
        // A peer that has just connected gets a report at once.
        tokio::select! {
            _ = ticks.tick() => {}
            changed = changes.changed() => if changed.is_err() {
                return;
            },
            () = rounds.fetching.work(&rounds.cluster) => {}
        }

        rounds.release().await;
        rounds.send_reports().await;
        rounds.fill();
        if round % per_save == 0 {
            rounds.save().await;
        }
    }
}

struct Rounds {
    cluster: Arc<Cluster>,
    /// The latest state whose foreign vnodes are marked.
    released: Option<Epoch>,
    /// The purge watermarks that the next save will raise.
    raising: Vec<(Slice, Stamp)>,
    batch_hold: BatchHold,
    fetching: Fetching,
    rebuilding: Rebuilding,
}

impl Rounds {
    fn replication(&self) -> &Arc<Replication> {
        &self.cluster.shared.replication
    }

    /// Releases the vnodes that have moved away.
    async fn release(&mut self) {
        let shared = self.cluster.shared.clone();
        let state = self.cluster.state();
        let epoch = Some(state.epoch());
        if self.released != epoch {
            let let_go = move || shared.replication.let_go(&state, || shared.naming.turn(Stamp::default()).ok());
            match off_runtime(let_go).await {
                Some(Ok(true)) => self.released = epoch,
                Some(Err(error)) => tracing::warn!(%error, "cannot record moved vnodes in the manifest; retrying"),
                Some(Ok(false)) | None => {}
            }
        }
    }

    /// Advances the closed timestamp, and reports to every linked peer that is due.
    async fn send_reports(&mut self) {
        let replication = self.replication().clone();
        let shared = &self.cluster.shared;
        // The closed timestamp does not advance while this node's clock is off.
        let closable = match shared.peers.own_clock_off() {
            None => shared.naming.closable(),
            Some(_) => Stamp::default(),
        };
        // This waits for the store's lock on the commit log, which must not block the runtime.
        off_runtime(move || replication.close(closable)).await;

        let state = self.cluster.state();
        for peer in self.cluster.lane.connected() {
            let is_remote = state.ring().region_of(peer) != state.ring().region_of(self.cluster.node());
            self.replication().pacer.run(|| self.report_to(peer, is_remote)).await;
        }
        self.replication().record_region_lag(&state);
    }

    fn report_to(&self, peer: NodeId, is_remote: bool) {
        let replication = self.replication();
        let interval_us = replication.settings.report.as_micros() as u64;
        let due = replication.exchange.lock().due_report(peer, is_remote, interval_us, clock::now());
        let Some((report, slices)) = due else { return };

        let report = Bytes::from(report);
        let bytes = report.len();
        if bytes > ITEM_BYTES_MAX {
            tracing::error!(
                peer = peer.0,
                bytes,
                "replication report for one vnode exceeds the message size limit; not sent"
            );
        }

        if self.cluster.lane.report(peer, report) {
            let counts = &replication.counts;
            counts.reports.fetch_add(1, Ordering::Relaxed);
            counts.report_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
            counts.slices_reported.fetch_add(slices as u64, Ordering::Relaxed);
        }
    }

    /// Starts fetching mutations that have long been missing, and rebuilding lost vnodes.
    fn fill(&mut self) {
        self.fetching.plan(&self.cluster);
        self.fetching.start(&self.cluster);
        self.rebuilding.step(&self.cluster);
    }

    /// Persists the reconciled and purge watermarks, and releases the commit log that no replica needs.
    async fn save(&mut self) {
        let replication = self.replication().clone();
        let state = self.cluster.shared.cluster.load_full();
        let raising = std::mem::take(&mut self.raising);
        let peers = &self.cluster.shared.peers;
        let held = self.batch_hold.held(&state, |node| peers.alive().contains(&node), clock::now());

        let saved = off_runtime(move || {
            replication.streaming().sessions.expire(clock::now());
            replication.forget_dropped(&state);
            if let Err(error) =
                replication.store.table_lifecycle().forget_keyspaces(|id| state.schema().is_keyspace_dropped(id))
            {
                tracing::warn!(%error, "cannot remove dropped keyspaces from the manifest; retrying");
            }
            replication.save(&raising, &held, clock::now())
        });
        self.raising = saved.await.unwrap_or_default();
    }
}
