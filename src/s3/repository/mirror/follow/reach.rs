//! Determines the latest time to which the target alone can restore every table.
//!
//! It chooses a base backup as `restore --latest` does, and then reads each new chunk header from the target once.
//! Gaps, moves and missing quorums show in these headers. A load or a dropped keyspace needs more: the time advances
//! past one only after a *proof*, which resolves the point in time and its origins as a restore would.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;
use trefoil_backup::objects::{IndexEntry, RequiredRegions};
use trefoil_meta::metadata::Epoch;
use trefoil_model::{Stamp, TableId};

use super::Follower;
use super::base::Base;
use crate::repository::{Repository, Wanted, When};
use crate::{Class, Result};

/// The pause after a proof that has failed, unless a full run ends first.
const PROOF_PAUSE: Duration = Duration::from_secs(300);

/// The facts on which the choice of a base depends.
#[derive(PartialEq)]
struct Inputs {
    listed: Vec<IndexEntry>,
    regions: RequiredRegions,
    revision: u64,
}

pub(super) struct Reach<'a> {
    follower: &'a Follower<'a>,
    /// The target, without access to origins in other buckets.
    target: Repository,
    inputs: Option<Inputs>,
    base: Option<Base>,
    /// It stays when the base loses its quorum in a move, because the earlier times remain restorable.
    restorable: Option<Stamp>,
}

/// A point in time that was resolved completely.
struct Proof {
    at: Stamp,
    epoch: Epoch,
}

impl<'a> Reach<'a> {
    pub(super) fn new(follower: &'a Follower<'a>) -> Reach<'a> {
        let target = follower.target.summarizing().with_connect(None);
        Reach { follower, target, inputs: None, base: None, restorable: None }
    }

    /// Reads what is new in the target, and returns the time that the `regions` reach.
    pub(super) async fn update(&mut self, regions: RequiredRegions) -> Result<Option<Stamp>> {
        let revision = self.follower.revision.load(Ordering::Relaxed);
        let inputs = Inputs { listed: self.target.index().await?.entries, regions: regions.clone(), revision };
        if let Some(base) = &self.base
            && !base.exists(&self.target, &inputs.listed).await?
        {
            self.follower.needs_run.store(true, Ordering::Relaxed);
            self.inputs = None;
            self.base = None;
            self.restorable = None;
        }

        if self.inputs.as_ref() != Some(&inputs) {
            let chosen = self.target.clone().with_required_regions(regions.clone());
            let reached = self.unless_refused(chosen.base(&Wanted::All, When::Latest, None).await)?;
            self.base = reached.map(Base::new);
            self.inputs = Some(inputs);
        }

        let Some(mut base) = self.base.take() else {
            self.restorable = None;
            return Ok(None);
        };
        let advanced = self.advance(&mut base, &regions).await;
        self.base = Some(base);
        advanced.map(|()| self.restorable)
    }

    async fn advance(&mut self, base: &mut Base, regions: &RequiredRegions) -> Result<()> {
        base.read_logs(&self.target).await?;
        let keyspaces = base.keyspaces();
        let latest = base.latest(&keyspaces, regions);
        if Some(latest) <= self.restorable || base.refused_at.is_some_and(|at| at.elapsed() < PROOF_PAUSE) {
            return Ok(());
        }

        // A restore refuses a region that has no replicas.
        let used = keyspaces.into_iter().flat_map(|keyspace| keyspace.regions.into_keys());
        let used = RequiredRegions::only(used.filter(|region| regions.includes(region)));
        if base.unproven.is_none() || used.named().is_empty() {
            self.restorable = Some(latest);
            return Ok(());
        }

        let target = self.target.clone().with_required_regions(used);
        let mut proof = self.unless_refused(prove(&target, latest).await)?;
        if proof.is_none() {
            if self.restorable < Some(base.cut) && base.cut < latest {
                proof = self.unless_refused(prove(&target, base.cut).await)?;
            }
            base.refused_at = Some(Instant::now());
        }

        if let Some(proof) = proof {
            base.unproven = base.unproven.filter(|epoch| *epoch > proof.epoch);
            self.restorable = self.restorable.max(Some(proof.at));
        }
        Ok(())
    }

    /// `None`, and a warning, if the target has answered but cannot be restored from.
    fn unless_refused<T>(&self, outcome: Result<T>) -> Result<Option<T>> {
        match outcome {
            Err(error) if matches!(error.class, Class::Invalid | Class::NotFound | Class::Damaged) => {
                self.follower.warn("restore the latest writes from the mirror yet", error);
                Ok(None)
            }
            outcome => outcome.map(Some),
        }
    }
}

/// Resolves `at`, or the latest complete time before it, for all tables in the required regions.
async fn prove(target: &Repository, at: Stamp) -> Result<Proof> {
    let mut reached = target.base(&Wanted::All, When::At(at), None).await?;
    while let Some(earlier) = reached.step_back() {
        reached = target.base(&Wanted::All, When::At(earlier), None).await?;
    }
    let moment = target.complete_moment(reached).await?;

    let wanted = moment.findings.wanted.iter().filter(|keyspace| keyspace.required(&target.required).next().is_some());
    let keyspaces: BTreeSet<_> = wanted.map(|keyspace| keyspace.id).collect();
    let tables =
        moment.state.schema().tables().filter(|table| keyspaces.contains(&table.keyspace) && !table.is_staged());
    let tables: BTreeSet<TableId> = tables.map(|table| table.id).collect();

    for table in &tables {
        moment.check_restorable(*table)?;
    }
    target.origins(&moment.findings, &tables).await?;
    Ok(Proof { at: moment.at, epoch: moment.state.epoch() })
}
