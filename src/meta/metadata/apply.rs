//! Applies one entry to the cluster state, or rejects it.
//!
//! An entry can be validated only at its position in the log, so rejected entries are in the log too: they advance the
//! epoch and change nothing else. This code must be a pure function of its arguments, because every node applies the
//! same entries, some much later than others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_model::NodeId;
use trefoil_model::cold::CollectMap;

use super::entry::{BootstrapRecord, Entry, Member};
use super::loads::outage;
use super::loads::rewind::Rewinds;
use super::options::settings::Settings;
use super::purging::purge_rule::PurgeRules;
use super::purging::suspension::Suspensions;
use super::refusal::{Reason, Refusal};
use super::repairs::Repairs;
use super::roles::Roles;
use super::schema::Schema;
use super::{ClusterState, Epoch, Level, Voters, change_streams, history, lineage, validate};
use crate::ring::{Node, NodeState, Ring};

/// The effect of an accepted entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Applied {
    /// It changed the state.
    Changed,
    /// The state was already as requested (IF EXISTS, IF NOT EXISTS).
    AlreadySo,
}

/// The result of applying an entry.
pub type Verdict = Result<Applied, Refusal>;

/// The first state of a cluster at `level`, before any entry.
pub fn initial_state(bootstrap: &BootstrapRecord, level: Level) -> Result<ClusterState, Refusal> {
    validate::bootstrap(bootstrap)?;

    let member = |(at, member): (usize, &Member)| {
        let id = NodeId(at as u32 + 1);
        let Member { zone, peer_address, client_address } = member.clone();
        (id, Node { id, zone, state: NodeState::Serving, peer_address, client_address })
    };
    let nodes: BTreeMap<NodeId, Node> = bootstrap.members.iter().enumerate().map(member).collect_map();
    let next_node = nodes.len() as u32 + 1;
    let ring = Ring::at_bootstrap(bootstrap.vnode_bits, nodes)
        .map_err(|error| Refusal::new(Reason::BadMembers, format!("cluster {}", bootstrap.name), error.to_string()))?;

    Ok(ClusterState {
        epoch: Epoch::default(),
        cluster: bootstrap.cluster,
        name: bootstrap.name.clone(),
        level,
        has_one_zone_backups: false,
        has_frequent_archiving: false,
        voters: Voters::founding(&ring),
        recoveries: Default::default(),
        ring: Arc::new(ring),
        schema: Schema { next_keyspace: 1, ..Schema::default() },
        loads: Default::default(),
        undo_notices: BTreeMap::new(),
        rewinds: Rewinds::default(),
        history: Arc::default(),
        lineage: Arc::default(),
        started: BTreeSet::new(),
        address_versions: BTreeMap::new(),
        compared: BTreeSet::new(),
        suspensions: Suspensions::default(),
        purge_rules: PurgeRules::default(),
        change_streams: Arc::default(),
        repairs: Repairs::default(),
        counter_claims: Arc::default(),
        stream_losses: Arc::default(),
        joins: Arc::default(),
        roles: Roles::default(),
        revocations: Arc::default(),
        limits: Arc::default(),
        settings: Settings::default(),
        topology: Arc::default(),
        sizing: Arc::default(),
        next_node,
    })
}

/// Applies `entry`, which is in the log at `epoch`. Returns the next state and the entry's result.
pub fn apply(state: &ClusterState, epoch: Epoch, entry: &Entry) -> (ClusterState, Verdict) {
    let mut next = ClusterState { epoch, ..state.clone() };
    if let Err(refusal) = state.require_level(entry.level(), "this change") {
        return (next, Err(refusal));
    }

    let verdict = apply_alone(&mut next, entry);
    if verdict == Ok(Applied::Changed) {
        next.rewinds.finish(&mut next.schema, &next.loads);
        next.index_names();
        next.loads.forget_finished_catch_ups(&next.schema);
        next.roles.forget_orphaned_grants(&next.schema);
        next.roles.update_index(&state.roles);
        next.limits.forget_orphaned_quotas(&next.schema, &next.roles);
        next.suspensions.forget_dropped(&next.schema);
        super::loads::undo_notice::forget_ended(&mut next);
        next.forget_outdated_sizing();
        next.purge_rules.update(next.epoch, &next.ring, next.sizing.parked(), &next.schema);
        next.repairs.forget_dropped_verifications(&next.schema);
        next.repairs.forget_outdated_incremental_proofs(next.level, &next.schema, state);
        next.edit_topology().forget_dropped_moves();
        next.schema.forget_columns_of_dropped_tables();

        let Schema { keyspaces, keyspace_options, .. } = &mut next.schema;
        keyspace_options.retain(|keyspace, _| keyspaces.contains_key(keyspace));
        next.compared.retain(|(keyspace, _)| keyspaces.contains_key(keyspace));

        change_streams::update(state, &mut next);
        history::update(state, &mut next, if let Entry::Recorded(recorded) = entry { Some(&**recorded) } else { None });
        lineage::update(state, &mut next);
    }

    super::transition::assert_valid(state, &next, &verdict);
    (next, verdict)
}

/// Applies the entry itself, without updating derived state.
fn apply_alone(next: &mut ClusterState, entry: &Entry) -> Verdict {
    match entry {
        Entry::CreateKeyspace { keyspace, inert } => next.edit_schema().create_keyspace(keyspace, inert),
        Entry::DropKeyspace(ask) => next.edit_schema().drop_keyspace(ask),
        Entry::CreateTable { id, table } => next.edit_schema().create_table(*id, table),
        Entry::CreatedBy { role, creation } => super::roles::creator::create(next, role, creation),
        Entry::DropTable(ask) => next.edit_schema().drop_table(ask),
        Entry::AlterTable { alter, inert } => next.edit_schema().alter_table(alter, inert),
        Entry::TruncateTable { id, table } => next.edit_schema().truncate_table(*id, table),
        Entry::CreateType(ask) => next.edit_schema().create_type(ask),
        Entry::AlterType(ask) => next.edit_schema().alter_type(ask),
        Entry::DropType(ask) => next.edit_schema().drop_type(ask),
        Entry::RestoreBegun { begun, keyspace_options } => next.begin_restore(begun, keyspace_options),
        Entry::AlterKeyspace { name, inert, if_exists } => next.edit_schema().alter_keyspace(name, inert, *if_exists),
        Entry::CreateIndex(ask) => next.edit_schema().create_index(ask),
        Entry::DropIndex(ask) => next.edit_schema().drop_index(ask),
        Entry::UndoBegun(undo) => next.begin_undo(undo),
        Entry::UndoAnnounced(notices) => Ok(super::loads::undo_notice::announce(next, notices)),
        Entry::RewindBegun { rewind, plan } => next.begin_rewind(rewind, plan),
        Entry::RestoreOpened(restore) => next.loads.open_restore(&next.ring, *restore),
        Entry::RestoreSwitched { restore, plan } => next.loads.switch_restore(*restore, plan),
        Entry::Restored(restore) => next.loads.end_restore(&next.ring, &next.schema, *restore),
        Entry::RestoreGivenUp(restore) => next.loads.give_up_restore(&mut next.schema, *restore),
        Entry::ServiceRestored(entries) => next.restore_service(entries),
        Entry::View(change) => next.edit_schema().change_view(change),
        Entry::Join(change) => next.change_joins(change),
        Entry::Role(change) => next.edit_roles().change_role(change),
        Entry::Certificates(change) => next.edit_roles().change_certificates(change),
        Entry::Limits(change) => next.limits.apply(&next.schema, &next.roles, change),
        Entry::Settings(changes) => next.settings.apply(changes),
        Entry::Repair(change) => next.edit_repairs().apply(change),
        Entry::Voters(voters) => next.voters.apply(&next.ring, voters),
        Entry::Topology(change) => next.change_topology(change),
        Entry::Sizing(change) => next.change_sizing(change),
        Entry::NodeStarted(node) => next.node_started(*node),
        Entry::NodeAddressed(addresses) => next.node_addressed(addresses),
        Entry::Withdrawn { node, vnodes } => next.edit_topology().record_withdrawal(*node, vnodes),
        Entry::Compared { keyspace, vnodes } => next.edit_topology().record_comparison(*keyspace, vnodes),
        Entry::PurgeSuspended { table, until } => {
            next.suspensions.suspend_purging(next.level, &next.schema, &next.purge_rules, *table, *until)
        }
        Entry::ReplicasMerged(merged) => next.suspensions.replicas_merged(&next.ring, &next.loads, merged),
        Entry::PurgeRuleConfirmed { node, epoch, at } => next.purge_rules.confirm(*node, *epoch, *at),
        Entry::ChangeStreamsConfirmed { node, epoch, at } => Ok(next.change_streams.confirm(*node, *epoch, *at)),
        Entry::Recorded(recorded) => apply_alone(next, &recorded.entry),
        Entry::History(change) => history::change(next, change),
        Entry::CountersClaimed { node, stopped, started } => {
            super::membership::counter_claims::claim(next, *node, (*stopped, *started))
        }
        Entry::RestoreOpenedInOutage(restore) => outage::open(next, *restore),
        Entry::LevelRaised(level) => next.raise_level(*level),
    }
}

impl ClusterState {
    fn node_started(&mut self, node: NodeId) -> Verdict {
        if self.ring.node(node).is_none() {
            return Err(Refusal::new(Reason::UnknownNode, format!("node {node}"), "no such node"));
        }
        Ok(if self.started.insert(node) { Applied::Changed } else { Applied::AlreadySo })
    }
}

pub(super) fn already_exists(if_not_exists: bool, subject: String) -> Verdict {
    if if_not_exists { Ok(Applied::AlreadySo) } else { Err(Refusal::new(Reason::Exists, subject, "already exists")) }
}

pub(super) fn absent(if_exists: bool, refusal: Refusal) -> Verdict {
    if if_exists { Ok(Applied::AlreadySo) } else { Err(refusal) }
}

pub(super) fn no_keyspace(name: &str) -> Refusal {
    Refusal::new(Reason::UnknownKeyspace, format!("keyspace {name}"), "no such keyspace")
}

pub(super) fn check_room_for_one(count: usize, max: usize, things: &str, subject: String) -> Result<(), Refusal> {
    if count < max {
        return Ok(());
    }
    Err(Refusal::new(Reason::TooMany, subject, format!("the cluster has reached the limit of {count} {things}")))
}
