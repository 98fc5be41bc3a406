//! Resolves one statement against a cluster state.

use trefoil_meta::cql::classes::has_simple_strategy;
use trefoil_meta::cql::{Item, Replication, Statement};
use trefoil_meta::metadata::{self, ClusterState, Entry, Reason, Refusal};
use trefoil_meta::ring::Factors;
use trefoil_model::inert::{GC_GRACE, STRATEGY, asked_factors, gc_grace_s, store_asked};
use trefoil_model::storage_options::{CHANGES_KEPT, COMPRESSION, SPACE_GOAL, is_understood};
use trefoil_model::{
    AlterTable, AlterType, CreateIndex, CreateKeyspace, DdlStatement, Field, InertOptions, InertValue, Keyspace,
    TableId, Timestamps, Type,
};

use super::replication::{RegionMap, Resolved, Resolver};
use super::{demands, views};
use crate::topology::{self, Goal, Limits, Observations};

/// The lowest lateness that `gc_grace_seconds` sets in ALTER TABLE. Retries, slow clocks and logged batches need that.
const GRACE_LATENESS_MIN_S: u32 = 60;

/// The changes that a statement makes to a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Plan {
    /// The entry to propose, which the metadata log may still refuse. `None`: there is nothing to do.
    pub entry: Option<Entry>,
    /// How the statement was translated, if the user should know.
    pub notice: Option<String>,
    /// The change of replication that it starts after `entry`.
    pub ring_plan: Option<RingPlan>,
    /// Whether `entry` chooses a compression that takes effect.
    sets_compression: bool,
}

/// The ring plan of an ALTER KEYSPACE.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RingPlan {
    /// Its goal, from which the caller can compute its cost and check disk space.
    pub goal: Goal,
    /// The entry that starts it, without its author and start time.
    pub start: Entry,
}

impl Plan {
    /// The options of `item`, whose plan this is, that are stored without effect.
    pub fn inert_options(&self, item: &Item) -> Vec<String> {
        let has_grace_effect = match (&item.statement, &self.entry) {
            (Statement::AlterTable { alter: asked, .. }, Some(Entry::AlterTable { alter, .. })) => {
                alter.set.lateness_s != asked.set.lateness_s
            }
            _ => false,
        };
        let has_effect = |name: &str| match name {
            GC_GRACE => has_grace_effect,
            COMPRESSION => self.sets_compression,
            _ => name == SPACE_GOAL || name == CHANGES_KEPT,
        };
        item.inert.iter().filter(|name| !has_effect(name.as_str())).cloned().collect()
    }
}

impl From<Entry> for Plan {
    fn from(entry: Entry) -> Plan {
        Plan { entry: Some(entry), ..Plan::default() }
    }
}

/// Plans `statement`. A new or truncated table, or a ring plan, gets the ID `id`, which must be random.
///
/// # Errors
/// The statement does not fit the cluster's regions, or has an option that cannot be met.
pub fn plan(statement: &Statement, state: &ClusterState, regions: &RegionMap, id: TableId) -> Result<Plan, Refusal> {
    demands::check(statement, state)?;

    let resolver = Resolver { keyspace: statement.subject().0, ring: state.ring(), regions, level: state.level() };

    let plan = match statement {
        Statement::Plain(DdlStatement::CreateType(create)) => {
            let mut create = create.clone();
            let notice = freeze_collections(&mut create.definition.fields);
            Plan { notice, ..Entry::CreateType(create).into() }
        }
        Statement::Plain(plain) => entry(plain.clone(), id).into(),
        Statement::CreateKeyspace { replication, inert, if_not_exists, .. } => {
            create_keyspace(&resolver, state, replication, inert.clone(), *if_not_exists)?
        }
        Statement::AlterKeyspace { replication, inert, if_exists, .. } => {
            alter_keyspace(&resolver, state, replication.as_ref(), inert.clone(), *if_exists, id)?
        }
        Statement::AlterTable { alter, inert, conditional } => alter_table(state, alter.clone(), inert, *conditional),
        Statement::AlterType { alter, if_exists, conditional } => {
            alter_type(state, alter.clone(), *if_exists, *conditional)
        }
        Statement::CreateIndex { index, partition_key } => {
            check_local_index(state, index, partition_key)?;
            Entry::CreateIndex(index.clone()).into()
        }
        Statement::DropIndex(drop) => Entry::DropIndex(drop.clone()).into(),
        Statement::View(change) => {
            Plan { entry: views::entry(state, change), notice: views::notice(state, change), ..Plan::default() }
        }
    };

    match &plan.entry {
        Some(Entry::DropType(drop)) => views::check_casts(state, &drop.keyspace, &drop.name)?,
        Some(Entry::AlterType(alter)) if !alter.rename.is_empty() => {
            views::check_casts(state, &alter.keyspace, &alter.name)?;
        }
        _ => {}
    }

    let compression = plan.entry.as_ref().and_then(|entry| table_option(entry, COMPRESSION));
    Ok(Plan { sets_compression: compression.is_some_and(is_understood), ..plan })
}

/// The value that an entry stores among a table's inert options.
fn table_option<'a>(entry: &'a Entry, name: &str) -> Option<&'a InertValue> {
    match entry {
        Entry::CreateTable { table, .. } => table.options.inert.get(name),
        Entry::AlterTable { inert, .. } => inert.get(name),
        _ => None,
    }
}

/// The entry of a plain statement. A new or truncated table gets the ID `id`.
pub fn entry(statement: DdlStatement, id: TableId) -> Entry {
    match statement {
        DdlStatement::CreateKeyspace(create) => Entry::from(create),
        DdlStatement::DropKeyspace(drop) => Entry::DropKeyspace(drop),
        DdlStatement::CreateTable(table) => Entry::CreateTable { id, table },
        DdlStatement::DropTable(drop) => Entry::DropTable(drop),
        DdlStatement::AlterTable(mut alter) => match alter.set.changes_kept_s.take() {
            Some(kept_s) => {
                let inert = [(CHANGES_KEPT.to_owned(), InertValue::Scalar(kept_s.to_string()))].into();
                Entry::AlterTable { alter, inert }
            }
            None => Entry::from(alter),
        },
        DdlStatement::TruncateTable(table) => Entry::TruncateTable { id, table },
        DdlStatement::CreateType(create) => Entry::CreateType(create),
        DdlStatement::AlterType(alter) => Entry::AlterType(alter),
        DdlStatement::DropType(drop) => Entry::DropType(drop),
    }
}

fn create_keyspace(
    resolver: &Resolver,
    state: &ClusterState,
    replication: &Replication,
    mut inert: InertOptions,
    if_not_exists: bool,
) -> Result<Plan, Refusal> {
    let Resolved { factors, unmet, notice } = match resolver.resolve(replication) {
        Err(_) if if_not_exists && state.schema().keyspace_named(resolver.keyspace).is_some() => {
            return Ok(Plan::default());
        }
        resolved => resolved?,
    };

    if !unmet.is_empty() {
        store_asked(&mut inert, &unmet);
    }

    let keyspace = CreateKeyspace { name: resolver.keyspace.to_owned(), replication: factors, if_not_exists };
    Ok(Plan { notice, ..Entry::CreateKeyspace { keyspace, inert }.into() })
}

fn alter_keyspace(
    resolver: &Resolver,
    state: &ClusterState,
    replication: Option<&Replication>,
    mut inert: InertOptions,
    if_exists: bool,
    id: TableId,
) -> Result<Plan, Refusal> {
    let name = resolver.keyspace.to_owned();
    let Some(keyspace) = state.schema().keyspace_named(&name) else {
        let unknown = Refusal::new(Reason::UnknownKeyspace, format!("keyspace {name}"), "no such keyspace");
        return if if_exists { Ok(Plan::default()) } else { Err(unknown) };
    };

    let mut notice = None;
    let mut ring_plan = None;
    if let Some(replication) = replication {
        let Resolved { factors, unmet, notice: translation } = resolver.resolve(replication)?;
        notice = translation;
        if unmet != state.schema().keyspace_options(keyspace.id).map(asked_factors).unwrap_or_default() {
            store_asked(&mut inert, &unmet);
        }

        let is_simple = matches!(replication, Replication::Simple(Some(_)));
        if !is_simple && state.schema().keyspace_options(keyspace.id).is_some_and(has_simple_strategy) {
            inert.insert(STRATEGY.to_owned(), InertValue::Scalar("NetworkTopologyStrategy".to_owned()));
        }

        // The statement can be repeated while its plan is running.
        if resolver.explicit(state.ring().target_replication(keyspace)) != resolver.explicit(&factors) {
            resolver.check_names_all(&keyspace.replication, replication)?;
            ring_plan = Some(change_replication(state, keyspace, factors, id)?);
        }
    }

    let entry = (!inert.is_empty()).then_some(Entry::AlterKeyspace { name, inert, if_exists });
    Ok(Plan { entry, notice, ring_plan, sets_compression: false })
}

fn change_replication(
    state: &ClusterState,
    keyspace: &Keyspace,
    factors: Factors,
    TableId(id): TableId,
) -> Result<RingPlan, Refusal> {
    let subject = format!("ALTER KEYSPACE {} (changing the replication)", keyspace.name);
    state.topology().no_plan(&subject)?;

    let goal = Goal { replication: [(keyspace.id, factors)].into(), ..Goal::default() };
    let proposal = topology::plan(state, &goal, &Observations::new(), &Limits::default())?;
    let purpose = format!("change the replication of keyspace {}", keyspace.name);
    Ok(RingPlan { start: proposal.start(metadata::Plan { id, purpose, ..metadata::Plan::default() }), goal })
}

fn alter_table(state: &ClusterState, mut alter: AlterTable, inert: &InertOptions, conditional: bool) -> Plan {
    if sets_options_of_cdc_log(state, &alter) {
        let notice = format!(
            "the CDC log {}.{} is skipped: for a change stream, set changes_kept_s on its base table",
            alter.keyspace, alter.name
        );
        return Plan { notice: Some(notice), ..Plan::default() };
    }

    if conditional && let Some(table) = state.schema().table_named(&alter.keyspace, &alter.name) {
        alter.add.retain(|column| table.column(&column.name).is_none());
        alter.drop.retain(|name| table.column(name).is_some());
        alter.rename.retain(|(old, _)| table.column(old).is_some());
    }

    let grace_s = gc_grace_s(inert).filter(|_| alter.set.lateness_s.is_none());
    let notice = grace_s.and_then(|grace_s| set_lateness(state, &mut alter, grace_s));
    Plan { notice, ..Entry::AlterTable { alter, inert: inert.clone() }.into() }
}

/// Sets the lateness from `gc_grace_seconds`. Returns a notice if the effect differs from Cassandra's.
fn set_lateness(state: &ClusterState, alter: &mut AlterTable, grace_s: u32) -> Option<String> {
    let lateness_s = grace_s.max(GRACE_LATENESS_MIN_S);
    alter.set.lateness_s = Some(lateness_s);
    let present = state.schema().table_named(&alter.keyspace, &alter.name)?.options.timestamps;
    let effect = format!("gc_grace_seconds sets the lateness of {}.{} to {lateness_s} s", alter.keyspace, alter.name);
    match alter.set.timestamps.unwrap_or(present) {
        Timestamps::Bounded => Some(format!("{effect}; older writes are refused unless timestamps = 'any'")),
        Timestamps::Any => (lateness_s > grace_s).then(|| format!("{effect}; set `lateness` for less")),
    }
}

/// ScyllaDB creates a table's CDC log implicitly, and describes it as an ALTER TABLE.
fn sets_options_of_cdc_log(state: &ClusterState, alter: &AlterTable) -> bool {
    let exists = |name: &str| state.schema().table_named(&alter.keyspace, name).is_some();
    let is_log = alter.name.strip_suffix("_scylla_cdc_log").is_some_and(exists) && !exists(&alter.name);
    is_log && alter.add.is_empty() && alter.drop.is_empty() && alter.rename.is_empty()
}

fn alter_type(state: &ClusterState, mut alter: AlterType, if_exists: bool, conditional: bool) -> Plan {
    match state.schema().types().find(|known| known.keyspace == alter.keyspace && known.name == alter.name) {
        None if if_exists => return Plan::default(),
        Some(known) if conditional => {
            alter.add.retain(|field| known.position(&field.name).is_none());
            alter.rename.retain(|(old, _)| known.position(old).is_some());
        }
        _ => {}
    }

    let notice = freeze_collections(&mut alter.add);
    Plan { notice, ..Entry::AlterType(alter).into() }
}

/// Freezes the collections among `fields`. Cassandra too accepts `set<text>` as a field, but stores it as one value.
fn freeze_collections(fields: &mut [Field]) -> Option<String> {
    let mut notice = None;
    for field in fields.iter_mut().filter(|field| field.ty.is_complex() && !matches!(field.ty, Type::User { .. })) {
        field.ty = field.ty.freeze();
        notice = Some("collections in user-defined types are frozen".to_owned());
    }
    notice
}

fn check_local_index(state: &ClusterState, index: &CreateIndex, listed: &[String]) -> Result<(), Refusal> {
    let Some(table) = state.schema().table_named(&index.keyspace, &index.table) else { return Ok(()) };
    let key: Vec<&str> = table.partition_key().map(|column| column.name.as_str()).collect();
    if listed.is_empty() || key == listed {
        return Ok(());
    }
    let explanation = format!("a local index must begin with the partition key, ({})", key.join(", "));
    Err(Refusal::new(Reason::BadKey, format!("table {}.{}", index.keyspace, index.table), explanation))
}
