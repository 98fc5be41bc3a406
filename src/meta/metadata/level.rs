//! Which metadata entries each cluster level allows.
//!
//! A cluster stays at its level while its nodes are upgraded, so that every node can still read what the others write
//! and a rollback is possible. [`Entry::LevelRaised`] ends that.

use trefoil_model::decimal::has_decimal;
use trefoil_model::inert::{CLASS, COMPACTION};
use trefoil_model::level::Level;
use trefoil_model::storage_options::{CHANGES_KEPT, SPACE_GOAL};
use trefoil_model::{ColumnKind, Index, InertOptions, InertValue, PurgeBy, TableOptions, Timestamps, Type};

use super::{Applied, ClusterState, Entry, Reason, Refusal, RestoreBegun, Verdict, validate};

/// The lowest cluster level at which a table may have these options.
pub(super) fn of_options(options: &TableOptions) -> Level {
    if needs_level_four(&options.inert) {
        return Level::FOUR;
    }
    if options.purge_by != PurgeBy::Timestamp
        || options.indexes.iter().any(|index| index.is_sasi())
        || !options.views.is_empty()
    {
        return Level::THREE;
    }

    let is_plain = options.timestamps == Timestamps::Bounded && options.inert.is_empty() && options.indexes.is_empty();
    if is_plain { Level::ONE } else { Level::TWO }
}

fn needs_level_four(inert: &InertOptions) -> bool {
    inert.contains_key(SPACE_GOAL) || inert.contains_key(CHANGES_KEPT)
}

fn has_class(options: &TableOptions) -> bool {
    matches!(options.inert.get(COMPACTION), Some(InertValue::Map(words)) if words.contains_key(CLASS))
}

fn of_restore(begun: &RestoreBegun) -> Level {
    begun.tables.iter().map(|restored| of_options(&restored.table.options)).max().unwrap_or(Level::ONE)
}

impl Entry {
    /// The lowest cluster level at which this entry is allowed.
    pub fn level(&self) -> Level {
        match self {
            Entry::CreateTable { table, .. } if has_class(&table.options) => {
                of_options(&table.options).max(Level::THREE)
            }
            Entry::CreateTable { table, .. } => of_options(&table.options),
            Entry::AlterTable { inert, .. } if needs_level_four(inert) => Level::FOUR,
            Entry::AlterTable { alter, .. } if alter.set.affects_purging() || alter.set.dropped_at_us.is_some() => {
                Level::THREE
            }
            Entry::CreateIndex(index) if index.is_sasi() => Level::THREE,
            Entry::CreateIndex(index) if index.options.contains_key(Index::SEARCH) => Level::FOUR,
            Entry::PurgeRuleConfirmed { .. }
            | Entry::UndoBegun(_)
            | Entry::RewindBegun { .. }
            | Entry::RestoreOpened(_)
            | Entry::RestoreSwitched { .. }
            | Entry::View(_) => Level::THREE,
            Entry::ServiceRestored(parts) => parts.iter().map(Entry::level).fold(Level::THREE, Level::max),
            Entry::UndoAnnounced(_) | Entry::CreatedBy { .. } | Entry::ChangeStreamsConfirmed { .. } => Level::FOUR,
            Entry::Recorded(_) | Entry::History(_) | Entry::RestoreOpenedInOutage(_) => Level::FIVE,
            Entry::CountersClaimed { .. } => Level::FIVE,
            Entry::Sizing(_) => Level::SIX,
            Entry::RestoreBegun { begun, keyspace_options } if keyspace_options.is_empty() => of_restore(begun),
            Entry::RestoreBegun { begun, .. } => of_restore(begun).max(Level::TWO),
            Entry::CreateKeyspace { inert, .. } | Entry::AlterTable { inert, .. } if !inert.is_empty() => Level::TWO,
            Entry::AlterKeyspace { .. } | Entry::CreateIndex(_) | Entry::DropIndex(_) => Level::TWO,
            Entry::CreateKeyspace { .. }
            | Entry::DropKeyspace(_)
            | Entry::DropTable(_)
            | Entry::AlterTable { .. }
            | Entry::TruncateTable { .. }
            | Entry::CreateType(_)
            | Entry::AlterType(_)
            | Entry::DropType(_)
            | Entry::Restored(_)
            | Entry::RestoreGivenUp(_)
            | Entry::NodeStarted(_)
            | Entry::Withdrawn { .. }
            | Entry::Compared { .. } => Level::ONE,
            Entry::Repair(change) => change.level(),
            Entry::Settings(_) => Level::THREE,
            Entry::Role(change) => change.action.level(),
            Entry::Certificates(_) => Level::THREE,
            Entry::Limits(_) | Entry::Topology(_) => Level::TWO,
            Entry::PurgeSuspended { .. } | Entry::ReplicasMerged(_) => Level::TWO,
            Entry::Voters(_) => Level::TWO,
            Entry::NodeAddressed(_) | Entry::Join(_) => Level::TWO,
            // Its proposer has checked that every node supports the new level.
            Entry::LevelRaised(_) => Level::ONE,
        }
    }
}

/// What a level refuses. Applying an old entry makes the same checks as the build that proposed it.
pub(super) trait Admission {
    /// Refuses `feature`, which needs the level `needed`, if the cluster is below that level.
    fn require(self, needed: Level, feature: &str) -> Result<(), Refusal>;

    /// Refuses a column that needs a higher level. Entries only name user-defined types, so `ty` is resolved first.
    fn admit_column(self, subject: &str, kind: ColumnKind, ty: &Type) -> Result<(), Refusal>;

    /// Refuses the name of a user-defined type if it needs a higher level.
    fn admit_type_name(self, subject: &str, name: &str) -> Result<(), Refusal>;
}

impl Admission for Level {
    fn require(self, needed: Level, feature: &str) -> Result<(), Refusal> {
        if self >= needed {
            return Ok(());
        }
        let explanation = format!(
            "needs cluster level {needed}, but the cluster is at level {}; upgrade all nodes, then run `trefoil \
             upgrade finish`",
            self
        );
        Err(Refusal::new(Reason::Level, feature, explanation))
    }

    fn admit_column(self, subject: &str, kind: ColumnKind, ty: &Type) -> Result<(), Refusal> {
        if matches!(kind, ColumnKind::PartitionKey | ColumnKind::Clustering(_)) && has_decimal(ty) {
            return self.require(Level::THREE, &format!("{subject} (a decimal in the primary key)"));
        }
        Ok(())
    }

    fn admit_type_name(self, subject: &str, name: &str) -> Result<(), Refusal> {
        if validate::is_identifier(name) {
            return Ok(());
        }
        self.require(Level::THREE, &format!("{subject} (a name that is not only letters, digits and underscores)"))
    }
}

impl ClusterState {
    /// Refuses `feature`, which needs the level `needed`, if the cluster is below that level.
    pub fn require_level(&self, needed: Level, feature: &str) -> Result<(), Refusal> {
        self.level.require(needed, feature)
    }

    /// The cluster's level.
    pub fn level(&self) -> Level {
        self.level
    }

    /// Refuses an entry that must not enter the log at this level, because an older build could not decode it or would
    /// apply it differently. Below [`Level::RELEASED`] no node serves, and only the entries that a start needs are
    /// admitted.
    pub fn admit(&self, entry: &Entry) -> Result<(), Refusal> {
        let needed = match entry {
            Entry::LevelRaised(_) | Entry::Voters(_) | Entry::NodeAddressed(_) | Entry::NodeStarted(_) => entry.level(),
            _ => entry.level().max(Level::RELEASED),
        };
        self.require_level(needed, "this change")
    }

    pub(super) fn raise_level(&mut self, level: Level) -> Verdict {
        if level <= self.level {
            return Ok(Applied::AlreadySo);
        }
        self.level = level;
        super::membership::counter_claims::forget_obsolete(self);
        Ok(Applied::Changed)
    }
}
