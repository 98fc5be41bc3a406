//! Maintains the node's time: judges steps of the system clock, advances the trusted time, and keeps the persisted
//! clock bound ([`bound`]) ahead. The rules are in [`trefoil_cluster::liveness`] and [`trefoil_model::catch_up`].
//!
//! The trusted time and the end of a catch-up are persisted too. The protocol's correctness depends on neither file, so
//! an error on one is only logged: the trusted time then restarts from the clock bound, and peers report the catch-up.

mod bound;

use std::sync::Arc;
use std::time::Duration;

use trefoil_cluster::liveness::{PROBATION_US, STEP_HELD_US, StepGuard, StepVerdict, TrustedTime, majority_ahead_us};
use trefoil_model::Stamp;
use trefoil_model::catch_up::{AHEAD_MAX_US, CatchUp};
use trefoil_storage::received::id_allocator::CLOCK_BOUND_STEP_US;

use crate::clock::{self, TrustedClock};
use crate::coordinate::Shared;
use crate::runtime::erased::spawn_blocking;

pub use bound::{ClockBoundFile, keep_raised};

/// How often the system clock is compared with the node's time.
const TICK: Duration = Duration::from_millis(100);

/// How often the trusted time is persisted.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

/// Maintains the time of one node.
pub(crate) struct Timekeeper {
    judge: Judge,
    trusted_file: Arc<ClockBoundFile>,
    catch_up_file: Arc<ClockBoundFile>,
    saved_catch_up: CatchUp,
}

struct Judge {
    steps: StepGuard,
    trusted: TrustedTime,
    published: TrustedClock,
    /// The trusted time at startup, as an offset from the steady clock. A clock behind it is wrong, or was wrong
    /// earlier.
    first_offset_us: i64,
}

impl Timekeeper {
    /// Takes the system clock as the node's time, and guards it from now on. `ceiling` is the persisted clock bound of
    /// the previous run. Blocks.
    pub(crate) fn open(clock_bound_file: &ClockBoundFile, clock_bound: Stamp) -> Timekeeper {
        let file = |name| Arc::new(clock_bound_file.sibling(name));
        let trusted_file = file("clock-trusted");
        let catch_up_file = file("clock-catch-up");

        let offset_us = clock::system_offset_us();
        clock::set_offset(offset_us);
        let saved_catch_up = CatchUp { end_us: load(&catch_up_file).unwrap_or_default() };
        clock::extend_catch_up(saved_catch_up);

        let saved_us = load(&trusted_file);
        let previous_us = saved_us.or_else(|| (clock_bound.0 > 0).then(|| clock_bound.0 - CLOCK_BOUND_STEP_US));
        let first_offset_us = previous_us.map_or(offset_us, |us| us.saturating_sub(clock::steady_us()));
        let published = TrustedClock::default();
        published.publish(first_offset_us, first_offset_us);

        if saved_us.is_none() {
            // Save the trusted time before this run raises the clock bound by a clock that may be wrong.
            save(&trusted_file, published.now_us());
        }

        let steps = StepGuard::default();
        let trusted = TrustedTime::new(first_offset_us);
        let judge = Judge { steps, trusted, published, first_offset_us };
        Timekeeper { judge, trusted_file, catch_up_file, saved_catch_up }
    }

    /// The trusted time.
    pub(crate) fn trusted(&self) -> TrustedClock {
        self.judge.published.clone()
    }

    /// Runs until the future is dropped. A slow disk does not delay the judging of clock steps.
    pub(crate) async fn run(self, shared: Arc<Shared>) {
        let Timekeeper { mut judge, trusted_file, catch_up_file, mut saved_catch_up } = self;
        let trusted = judge.published.clone();

        let judging = async {
            let mut ticks = clock::in_step(TICK);
            loop {
                judge.tick(&shared);
                ticks.tick().await;
            }
        };

        let saving = async {
            let mut ticks = clock::in_step(TICK);
            let mut attempted = saved_catch_up;
            let mut next = clock::after(SAVE_INTERVAL);
            loop {
                ticks.tick().await;
                let catch_up = clock::catch_up();
                let is_due = clock::now() >= next;
                if catch_up != saved_catch_up && (is_due || catch_up != attempted) {
                    attempted = catch_up;
                    if save_off_runtime(&catch_up_file, catch_up.end_us).await {
                        saved_catch_up = catch_up;
                    }
                }
                if is_due {
                    save_off_runtime(&trusted_file, trusted.now_us()).await;
                    next = clock::after(SAVE_INTERVAL);
                }
            }
        };

        tokio::select! {
            () = judging => {}
            () = saving => {}
        }
    }
}

impl Judge {
    fn tick(&mut self, shared: &Shared) {
        let members = shared.cluster.load().expected_members(&shared.peers.alive()).count();
        let system_offset_us = clock::system_offset_us();
        let step_us = system_offset_us.saturating_sub(clock::offset_us());
        let verdict = match self.steps.judge(step_us, &shared.peers.clocks(), members, clock::now()) {
            StepVerdict::Pending if self.trusted.is_correction(system_offset_us) => StepVerdict::Follow,
            verdict => verdict,
        };

        let is_held = matches!(verdict, StepVerdict::Pending | StepVerdict::Unshared);
        if !is_held {
            follow(shared, system_offset_us, step_us);
        }
        shared.peers.set_unshared_step(if verdict == StepVerdict::Unshared { step_us } else { 0 });

        let step_s = step_us / 1_000_000;
        match (clock::hold_step(if is_held { step_us } else { 0 }) != 0, is_held) {
            (false, true) => tracing::error!(step_s, "the system clock has stepped; this node keeps its own time"),
            (true, false) => tracing::warn!(step_s, "this node follows its system clock again"),
            _ => {}
        }

        let offset_us = clock::offset_us();
        let was_on_probation = self.trusted.is_on_probation();
        let peers = shared.peers.clocks();
        let ahead_us = majority_ahead_us(&peers, members);
        let trusted_us = self.trusted.advance(offset_us, ahead_us, clock::now());
        let latest_us = offset_us.saturating_add(ahead_us.unwrap_or(0)).max(self.first_offset_us);
        self.published.publish(trusted_us, latest_us);

        // A node that is cut off keeps the last agreed time, which runs on by the steady clock.
        let is_cut_off = peers.is_empty() && members > 1;
        if !is_cut_off && let Some(ahead_us) = majority_ahead_us(&peers, peers.len() + 1) {
            self.published.publish_agreed(offset_us.saturating_add(ahead_us));
        }

        if !self.trusted.is_on_probation() {
            self.published.set_step_on_probation(0);
        } else if verdict == StepVerdict::Lasted {
            self.published.set_step_on_probation(step_us);
        } else if !was_on_probation {
            let gap_s = offset_us.saturating_sub(trusted_us) / 1_000_000;
            tracing::info!(gap_s, "the clock jumped ahead of the trusted time; expiry follows in an hour");
        }
    }
}

/// Moves the node's time by `step_us`, and the measured offsets of its peers with it.
fn follow(shared: &Shared, offset_us: i64, step_us: i64) {
    if step_us.unsigned_abs() <= clock::DRIFT_MAX_US {
        return clock::set_offset(offset_us);
    }
    // In this order the majority's time is too early for a moment, never too late.
    if step_us > 0 {
        shared.peers.own_clock_stepped(step_us);
        clock::set_offset(offset_us);
    } else {
        clock::set_offset(offset_us);
        shared.peers.own_clock_stepped(step_us);
    }
}

fn load(file: &ClockBoundFile) -> Option<i64> {
    let read = file.read().inspect_err(|error| tracing::error!(%error, "cannot read a clock file; ignoring it"));
    read.ok().map(|stamp| stamp.0).filter(|us| *us > 0)
}

/// Persists a time, and returns whether it is durable.
fn save(file: &ClockBoundFile, us: i64) -> bool {
    file.write(Stamp(us)).inspect_err(|error| tracing::warn!(%error, "cannot write a clock file")).is_ok()
}

async fn save_off_runtime(file: &Arc<ClockBoundFile>, us: i64) -> bool {
    let file = file.clone();
    spawn_blocking(move || save(&file, us)).await.unwrap_or(false)
}

/// The timestamp above which writes can resume, if the node's clock is behind timestamps that it has issued or stored.
pub(crate) fn stalled_below(shared: &Shared) -> Option<Stamp> {
    let highest = shared.naming.seen().max(shared.replica.store().last_stamp());
    (highest.0.saturating_sub(clock::stamp_us()) > AHEAD_MAX_US).then(|| highest.max(shared.naming.clock_bound()))
}

/// The alarm `clock_behind`.
pub(crate) fn behind_alarm(shared: &Shared) -> Option<String> {
    let bound = stalled_below(shared)?;
    Some(format!(
        "the clock is {} s behind timestamps that this node has issued or stored (up to {bound}), so writes are refused \
         or lose against older ones; if this clock is wrong, correct it; if clocks were ahead earlier and are right now, \
         run `trefoil clock --resume`",
        bound.0.saturating_sub(clock::stamp_us()) / 1_000_000
    ))
}

/// The alarm `clock_stepped`.
pub(crate) fn stepped_alarm(shared: &Shared) -> Option<String> {
    if let Some(step_us) = clock::held_step_us() {
        return Some(format!(
            "the system clock has stepped {}; this node keeps its own time and coordinates no writes until the clock is \
             corrected, or until a majority of the nodes has shared the new time for {} s",
            clock::describe_step(step_us),
            STEP_HELD_US / 1_000_000
        ));
    }
    let step_us = shared.replica.trusted_clock().step_on_probation_us()?;
    Some(format!(
        "this node has followed its system clock, which stepped {}; if the new time is wrong, correct it: {} minutes \
         after the step, data that has expired by the new time is removed",
        clock::describe_step(step_us),
        PROBATION_US / 60_000_000
    ))
}
