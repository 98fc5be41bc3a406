//! One drill, from the choice of the backup to the findings. It blocks, and has a thread of its own.

use std::collections::BTreeSet;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use tokio::runtime::Handle;
use trefoil_backup::drill::{
    Finding, Judge, Outcome, Plan, Reference, Sample, Scratch, Summary, compare, has_reached, refusal,
};
use trefoil_backup::restore::{Owned, TableLoad};
use trefoil_meta::metadata::ClusterState;
use trefoil_model::{KeyspaceId, NodeId, Stamp, TableId, VnodeBits};
use trefoil_proto::v1;
use trefoil_s3::Damage;
use trefoil_s3::repository::{Moment, Repository};
use trefoil_storage::received::Slice;
use uuid::Uuid;

use super::Drills;
use super::budget::Budget;
use crate::archive::Archive;
use crate::clock;

pub(super) const INTERRUPTED: &str = "the node stopped during the drill";

/// How often a wait checks its condition.
const POLL: Duration = Duration::from_millis(250);

/// The wait for replicas and archive lasts twice the recovery point objective, plus this for slow reports.
const WAIT_MARGIN: Duration = Duration::from_secs(120);

/// How many times the logs are read, `backup.log_every_s` apart, until every replica has archived T, the drill's point
/// in time.
const RESOLVE_ATTEMPTS: u32 = 4;

/// The longest restore. With the rate limit, it bounds the downloads of one drill.
const LOAD_MAX: Duration = Duration::from_secs(2 * 3_600);

/// Expiry is judged this far ahead, so that no node's compaction has used a later time, in seconds.
const EXPIRY_MARGIN_S: i64 = 60;

/// Why a drill ended early.
enum Abort {
    /// An object of the backup is missing or damaged.
    Damage(Damage, String),
    Other(String),
}

impl From<trefoil_model::Error> for Abort {
    fn from(error: trefoil_model::Error) -> Abort {
        match Damage::of_read(&error) {
            // Corruption in an unknown file may be that of the reference.
            Some(damage) if damage.object.is_some() => Abort::Damage(damage, error.to_string()),
            _ if matches!(error, trefoil_model::Error::Stopped) => Abort::Other(INTERRUPTED.to_owned()),
            _ => Abort::Other(error.to_string()),
        }
    }
}

impl From<trefoil_s3::Error> for Abort {
    fn from(error: trefoil_s3::Error) -> Abort {
        match Damage::of(&error) {
            Some(damage) => Abort::Damage(damage, error.to_string()),
            None => Abort::Other(error.to_string()),
        }
    }
}

struct Run<'a> {
    drills: &'a Drills,
    archive: &'a Archive,
    plan: &'a Plan,
    runtime: Handle,
    budget: Budget<'a>,
    outcome: Outcome,
}

/// Runs a drill in `directory`, which the caller removes afterwards.
pub(super) fn drill(drills: &Drills, archive: &Archive, plan: &Plan, directory: &Path, summary: Summary) -> Outcome {
    let runtime = drills.tasks.runtime().clone();
    let budget = Budget::new(&drills.cluster.foreground, &drills.is_stopping, directory, plan.disk_bytes);
    let mut run = Run { drills, archive, plan, runtime, budget, outcome: Outcome { summary, ..Outcome::default() } };
    let ended = if plan.samples.is_empty() { Ok(()) } else { run.in_scratch(directory) };

    if let Err(Abort::Damage(Damage { object: Some(key), .. }, _)) = &ended {
        // This fails only if the drill is stopped.
        drop(run.request(archive.report_damage(key).map(Ok)));
    }

    let Run { mut outcome, budget, .. } = run;
    outcome.summary.failure = match ended {
        Ok(()) => None,
        Err(_) if budget.is_exceeded => {
            outcome.is_over_budget = true;
            Some("the samples exceeded backup.drill_disk_mib or the free space; the next ones are smaller".to_owned())
        }
        Err(Abort::Damage(_, reason)) => {
            outcome.is_damaged = true;
            Some(reason)
        }
        Err(Abort::Other(reason)) => Some(reason),
    };
    outcome
}

impl<'a> Run<'a> {
    fn in_scratch(&mut self, directory: &Path) -> Result<(), Abort> {
        let scratch = Scratch::create(self.drills.cluster.shared.replica.store(), directory, self.plan)?;
        let ended = self.all_steps(&scratch);
        for sample in &self.plan.samples {
            self.outcome.used_bytes.entry(sample.table).or_insert_with(|| scratch.bytes(sample.table));
        }
        ended
    }

    fn all_steps(&mut self, scratch: &Scratch) -> Result<(), Abort> {
        let archive = self.archive;
        let repository = self.request(archive.drill_repository())?;
        let index = self.request(repository.index())?;
        let newest = index.entries.iter().rev().find(|entry| entry.is_full_or_checkpoint());
        let none = || Abort::Other("there is no full backup; run `trefoil backup create`".to_owned());
        self.outcome.summary.backup = newest.ok_or_else(none)?.backup;

        let (at, incomplete) = self.build_reference(scratch)?;
        let restorable = archive.restorable_to(at);
        let late = "the archived logs did not reach the time of the drill; see `trefoil status`";
        self.exclude(|sample| (!restorable.contains(&sample.keyspace)).then_some(late));
        if self.open_samples().is_empty() {
            return Ok(());
        }

        let moment = Arc::new(self.resolve(&repository, at, self.outcome.summary.backup)?);
        self.exclude(|sample| refusal(moment.point(), sample));
        if self.open_samples().is_empty() {
            return Ok(());
        }

        self.restore(scratch, &repository, &moment)?;
        self.judge(scratch, &moment, &incomplete)
    }

    /// The samples without a finding.
    fn open_samples(&self) -> Vec<&'a Sample> {
        let plan = self.plan;
        plan.samples.iter().filter(|sample| !self.outcome.findings.contains_key(&sample.table)).collect()
    }

    /// Ends the drill of the samples for which there is a reason.
    fn exclude(&mut self, reason: impl Fn(&Sample) -> Option<&'static str>) {
        for sample in self.open_samples() {
            self.outcome.findings.extend(reason(sample).map(|reason| (sample.table, Finding::not_proven(reason))));
        }
    }

    /// Waits for requests to the bucket, unless the node stops.
    fn request<T>(&mut self, requests: impl Future<Output = trefoil_s3::Result<T>>) -> Result<T, Abort> {
        let mut requests = pin!(requests);
        loop {
            self.budget.check()?;
            if let Ok(answer) = self.runtime.block_on(async { tokio::time::timeout(POLL, requests.as_mut()).await }) {
                return Ok(answer?);
            }
        }
    }

    /// Returns the drill's point in time T, and the vnodes of which the reference may lack mutations up to it.
    fn build_reference(&mut self, scratch: &Scratch) -> Result<(Stamp, BTreeSet<Slice>), Abort> {
        let drills = self.drills;
        let archive = self.archive;
        let plan = self.plan;
        let shared = &drills.cluster.shared;
        let mut reference = Reference::new(shared.replica.store(), &scratch.reference);

        for (sample, done) in plan.samples.iter().zip(0..) {
            drills.show("copying the replica's data", done, plan.samples.len() as u64);
            let copied = reference.copy(sample, &mut || self.budget.pace());
            match copied {
                Ok(()) => {}
                Err(trefoil_model::Error::Stopped) => {
                    // Its unfinished files are gone, and can no longer be measured.
                    self.outcome.used_bytes.insert(sample.table, u64::MAX);
                    return Err(trefoil_model::Error::Stopped.into());
                }
                Err(error) => self.outcome.findings.extend([(sample.table, Finding::not_proven(error.to_string()))]),
            }
            reference.follow(&mut || self.budget.pace())?;
        }

        let at = reference.seal(Stamp(clock::stamp_us()));
        drills.show("waiting for the other replicas and the archive", 0, 0);
        let mut slices: BTreeSet<Slice> = self.open_samples().into_iter().flat_map(Sample::slices).collect();
        let mut keyspaces: BTreeSet<KeyspaceId> = slices.iter().map(|slice| slice.0).collect();
        let is_open = |slice: &Slice| shared.replication.exchange.lock().reconciled(*slice) < at;
        let deadline = Instant::now() + archive.rpo_max() * 2 + WAIT_MARGIN;

        while !(slices.is_empty() && keyspaces.is_empty()) && Instant::now() < deadline {
            std::thread::sleep(POLL);
            reference.follow(&mut || self.budget.check())?;
            // A poll stops at the first vnode that is not reconciled.
            while slices.first().is_some_and(|slice| !is_open(slice)) {
                slices.pop_first();
            }
            keyspaces = &keyspaces - &archive.restorable_to(at);
        }

        slices.retain(is_open);
        slices.extend(reference.finish(&mut || self.budget.pace())?);
        Ok((at, slices))
    }

    /// Resolves T as a restore does, for the replicas of the samples alone.
    fn resolve(&mut self, repository: &Repository, at: Stamp, backup: Uuid) -> Result<Moment, Abort> {
        self.drills.show("reading the list of objects", 0, 0);
        let state = self.drills.cluster.state();
        let (tables, owned) = as_task(&self.open_samples(), state.ring().vnode_bits());
        let nodes: BTreeSet<NodeId> = owned.sources(&tables, &state);

        let mut attempts = 1;
        loop {
            let moment = self.request(repository.moment_of_nodes(at, backup, &nodes))?;
            let is_complete = moment.logs().keys().all(|node| has_reached(&moment.sources[node], at));
            if attempts == RESOLVE_ATTEMPTS || is_complete {
                return Ok(moment);
            }

            attempts += 1;
            let pause = self.archive.settings.log_every;
            self.request(async {
                tokio::time::sleep(pause).await;
                Ok(())
            })?;
        }
    }

    fn restore(&mut self, scratch: &Scratch, repository: &Repository, moment: &Arc<Moment>) -> Result<(), Abort> {
        let drills = self.drills;
        let samples = self.open_samples();
        let (tables, owned) = as_task(&samples, moment.vnode_bits());
        let loads = TableLoad::all(moment.point(), &tables, &owned);
        let loads = loads.map_err(|table| Abort::Other(format!("the backup has no table with ID {table}")))?;
        let loads: Vec<TableLoad> =
            loads.into_iter().zip(&samples).map(|(load, sample)| load.within(sample.tokens.clone())).collect();

        let began = Instant::now();
        let loaded = drills.tasks.load_samples(scratch.restored.clone(), repository, moment, &loads, |progress| {
            drills.show("restoring", progress.steps_done, progress.steps);
            self.budget.check().is_ok() && began.elapsed() < LOAD_MAX
        });
        let damage = loaded.damage;
        let loaded = loaded.progress;
        self.outcome.summary.fetched_bytes = loaded.bytes_fetched;
        self.budget.check()?;

        let took = began.elapsed();
        let bytes_per_s = self.archive.rates.drill_bytes_per_s();
        if loaded.state() == v1::RestoreShareState::Done {
            self.outcome.restore_s = Some(self.plan.restore_s(loaded.bytes_fetched, took.as_secs_f64(), bytes_per_s));
            Ok(())
        } else if let Some(damage) = damage {
            Err(Abort::Damage(damage, loaded.error))
        } else if took >= LOAD_MAX {
            let advice = "raise backup.drill_mib_per_s, or back up more often so that the logs are shorter";
            Err(Abort::Other(format!("the samples were not restored within {} s; {advice}", LOAD_MAX.as_secs())))
        } else {
            Err(Abort::Other(loaded.error))
        }
    }

    fn judge(&mut self, scratch: &Scratch, moment: &Moment, incomplete: &BTreeSet<Slice>) -> Result<(), Abort> {
        let in_manifest = |error: trefoil_model::Error| error.in_file(Path::new(&moment.manifest.key()), 0);
        let at_backup = ClusterState::decode(moment.manifest.state.clone()).map_err(in_manifest)?;
        let now = self.drills.cluster.state();
        let began_at = moment.manifest.began_at;
        let judge = Judge { point: moment.point(), began_at, at_backup: &at_backup, now: &now, incomplete };
        let now_s = moment.at.max(Stamp(clock::wall_us())).seconds() + EXPIRY_MARGIN_S;

        let samples = self.open_samples();
        for (sample, done) in samples.iter().zip(0..) {
            self.drills.show("comparing", done, samples.len() as u64);
            let live = now.schema().live_columns(sample.table);
            let comparison = compare(scratch, sample, (now_s, live.as_ref()), &mut || self.budget.pace())?;
            self.outcome.findings.insert(sample.table, judge.finding(sample, &comparison));
        }
        Ok(())
    }
}

/// The samples as the tables and vnodes of a restore task. Tables keep their IDs.
fn as_task(samples: &[&Sample], bits: VnodeBits) -> (Vec<(TableId, TableId)>, Owned) {
    let (tables, vnodes) = samples.iter().map(|sample| ((sample.table, sample.table), sample.vnodes.clone())).unzip();
    (tables, Owned { bits, vnodes })
}
