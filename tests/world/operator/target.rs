//! A declared size. The operator only sets it; the cluster and the [platform](super::platform) do the rest.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value as Json;
use trefoil_proto::v1::Membership;

use super::deaths::{Death, Victim};
use super::patience::Patience;
use super::platform::{self, KEEP_PARKED};
use super::terminal::{self, items};
use super::{Operator, ring};
use crate::cluster::{Extent, Ongoing, REPLACE_AFTER_S};
use crate::swarm::Switch;
use crate::trace::{elapsed, trace};
use crate::wait::PATIENCE;

const SETTLE_S: u64 = 3;

/// The nodes and spares of each zone.
#[derive(Debug, Clone, Copy)]
pub struct Size {
    pub nodes: usize,
    pub spares: usize,
}

/// The way from one size to another.
pub struct Resize {
    pub region: &'static str,
    pub from: Size,
    pub to: Size,
    /// The operator returns to the old size halfway, and then asks for the new one again.
    pub changes_mind: bool,
    pub victim: Option<Victim>,
}

/// What has happened during a resize.
pub struct Outcome {
    pub has_died: bool,
    /// Whether a plan was aborted after the change of mind.
    pub has_turned: bool,
}

/// Grows one region and shrinks it again. The target stays on, and the parked spares stay off.
pub async fn grow_and_shrink(operator: &Operator<'_>) {
    let cluster = operator.cluster;

    let has_nodes = |region: &&str| cluster.nodes().iter().any(|node| node.place.region == *region);
    let region = operator.choose(cluster.shape.regions.iter().copied().filter(has_nodes)).unwrap();
    let small = Size { nodes: cluster.shape.nodes_per_zone, spares: 0 };
    let large = Size { nodes: small.nodes + 1, spares: usize::from(operator.one_in(6)) };

    // A restore with the settings would bring automatic replacement into the next cluster.
    let may_lose = cluster.shape.has_spare_copy && !operator.is_doomed.get();
    for (from, to, victims) in [(small, large, &Victim::of_growth()[..]), (large, small, &Victim::of_shrink())] {
        let victim = operator.choose(victims).copied().filter(|_| may_lose && operator.one_in(2));
        Resize { region, from, to, changes_mind: operator.one_in(2), victim }.carry_out(operator).await;
    }
}

/// Call it before any other command that adds or removes nodes.
pub async fn switch_off(operator: &Operator<'_>) {
    if let Some(region) = operator.target_region.take() {
        terminal::insist(operator, &format!("ring target --off {}", region_option(operator, region))).await;
    }
}

fn region_option(operator: &Operator, region: &str) -> String {
    if operator.cluster.shape.regions.len() > 1 { format!("--region {region}") } else { String::new() }
}

impl Resize {
    /// Returns when the ring has the new size.
    pub async fn carry_out(self, operator: &Operator<'_>) -> Outcome {
        let cluster = operator.cluster;
        let _spare_copy = if self.victim.is_some() { Some(cluster.spare_copy().await) } else { None };
        let _during = operator.during(Switch::Target);
        let _incident = cluster.incidents.begin(Switch::Moves, Extent::Nothing);
        if operator.target_region.get().is_some_and(|region| region != self.region) {
            switch_off(operator).await;
        }

        let death = self.victim.map(Death::of);
        let mut watch = Watch { operator, region: self.region, death, losses: BTreeMap::new(), has_turned: false };
        watch.declare(self.to).await;
        if self.changes_mind {
            watch.until_plan_or(self.to).await;
            // After two or three seconds all vnodes are switching, and the plan can no longer be aborted.
            if operator.one_in(2) {
                watch.go_on_for(operator.draw(0..5_000)).await;
            }
            trace!("operator: changes its mind");
            watch.declare(self.from).await;
            watch.go_on_for(operator.draw(0..12_000)).await;
            watch.declare(self.to).await;
        }
        watch.until_reached(self.to).await;

        let has_died = watch.death.as_ref().is_some_and(Death::has_happened);
        if has_died && watch.set_replacement(0).await {
            // Other faults may have caused one more replacement.
            watch.until_reached(self.to).await;
        }
        Outcome { has_died, has_turned: self.changes_mind && watch.has_turned }
    }
}

/// Runs the platform and the death during one resize.
struct Watch<'a> {
    operator: &'a Operator<'a>,
    region: &'static str,
    death: Option<Death>,
    /// The nodes that the cluster has declared lost. A fault can make a live one seem dead.
    losses: BTreeMap<u32, Ongoing>,
    /// Whether a status has shown an aborted plan.
    has_turned: bool,
}

impl Watch<'_> {
    async fn declare(&self, Size { nodes, spares }: Size) {
        let operator = self.operator;
        let size = format!("--per-zone {nodes} --spares {spares} {}", region_option(operator, self.region));
        let times = format!("--settle {SETTLE_S}s --keep-parked {}s", KEEP_PARKED.as_secs());

        operator.target_region.set(Some(self.region));
        operator.cluster.before_command.notify_waiters();
        terminal::insist(operator, &format!("ring target {size} {times}")).await;
    }

    /// Outside a month, automatic replacement is on only after a death: the other faults may destroy a copy too.
    /// Returns whether the setting was changed.
    async fn set_replacement(&self, after_s: u64) -> bool {
        let is_always_on = self.operator.cluster.settings.replace_after_s > 0;
        if !is_always_on {
            terminal::insist(self.operator, &format!("settings set topology.replace_after_s={after_s}")).await;
        }
        !is_always_on
    }

    /// Returns the output of `ring status` from before the platform has acted.
    async fn step(&mut self) -> Result<Json, String> {
        let operator = self.operator;
        let cluster = operator.cluster;
        operator.pause_ms(500..1_500).await;
        let status = terminal::attempt(operator, "ring status").await?.result().clone();
        self.has_turned |= status["running"]["aborting"] == true || status["ended"]["aborted"] == true;

        for id in items(&status["lost"]).iter().map(|id| id.as_u64().unwrap() as u32) {
            let begin = || cluster.incidents.begin(Switch::Replacement, Extent::node(&cluster.node(id)));
            self.losses.entry(id).or_insert_with(begin);
        }

        let spares = [items(&status["spares"]), items(&status["parked"])].concat();
        for node in cluster.nodes() {
            node.set_spare(spares.contains(&node.id.into()));
        }

        let parked = items(&status["parked"]).iter().map(|id| id.as_u64().unwrap() as u32);
        parked.filter(|id| cluster.node(*id).is_gone()).for_each(|id| operator.platform.count_as_removed(id));

        let is_intact = items(&status["lost"]).is_empty() && status["vnodes_to_rebuild"] == 0;
        if let Some(death) = self.death.as_mut().filter(|_| is_intact)
            && death.strike(operator, self.region).await
        {
            self.set_replacement(REPLACE_AFTER_S).await;
        }

        platform::adjust(operator, &status["target"]).await;
        Ok(status)
    }

    async fn go_on_for(&mut self, milliseconds: i64) {
        let end = elapsed() + Duration::from_millis(milliseconds as u64);
        while elapsed() < end {
            drop(self.step().await);
        }
    }

    /// The ring may have had this size before.
    async fn until_plan_or(&mut self, size: Size) {
        self.until("a plan runs", async |watch, status| match status["running"].is_null() {
            true => watch.check_size(size, status).await,
            false => Ok(()),
        })
        .await;
    }

    async fn until_reached(&mut self, size: Size) {
        self.until(&format!("the ring has reached {size:?}"), async |watch, status| {
            if watch.death.as_ref().is_some_and(Death::is_awaited) {
                return Err("a node has yet to die".to_owned());
            }
            watch.check_size(size, status).await
        })
        .await;
    }

    /// Unlike [`crate::wait::until`], it keeps its pace, so that deaths meet every phase of a plan.
    async fn until(&mut self, what: &str, check: impl AsyncFn(&Self, &Json) -> Result<(), String>) {
        let mut patience = Patience::new(self.operator.faults);
        loop {
            let result = match self.step().await {
                Ok(status) => check(self, &status).await,
                Err(error) => Err(error),
            };
            let Err(last) = result else { return };
            assert!(patience.allows_retry(), "waited {PATIENCE:?} until {what}; last: {last}");
        }
    }

    /// The cluster must say that its target is met, and the members and machines must agree.
    async fn check_size(&self, size: Size, status: &Json) -> Result<(), String> {
        let Operator { cluster, platform, .. } = self.operator;
        if status["target"]["is_met"] != true || !ring::is_at_rest(status) {
            return Err(status.to_string());
        }

        let mut members = platform::members(cluster).await?;
        members.retain(|member| member.region == self.region && platform.removed_for(member.id).is_none());
        if let Some(dead) = members.iter().find(|member| cluster.node(member.id).is_gone()) {
            return Err(format!("the dead node {} is still a member: {status}", dead.id));
        }

        for zone in cluster.shape.zones {
            let in_zone = || members.iter().filter(|member| member.zone == *zone);
            let owners = in_zone().filter(|it| it.membership() == Membership::Serving && it.vnodes > 0).count();
            let spares = in_zone().filter(|it| it.membership() == Membership::Spare).count();
            let machines = cluster.nodes().iter().filter(|node| node.is_in(self.region, zone)).count();

            if owners != size.nodes || spares != size.spares || machines != size.nodes + size.spares {
                return Err(format!("zone {zone} has {owners} nodes, {spares} spares, {machines} machines: {status}"));
            }
        }
        Ok(())
    }
}
