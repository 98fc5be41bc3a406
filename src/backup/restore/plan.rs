//! Decides which keyspaces, types and tables a restore creates.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use trefoil_meta::metadata::{ClusterState, RestoredTable};
use trefoil_meta::ring::Factors;
use trefoil_model::inert::{ASKED_REPLICATION, store_asked};
use trefoil_model::{InertOptions, Keyspace, Table, TableId, Type, UserType};

use super::hazards::{Hazard, HazardKind};
use super::point_in_time::PointInTime;

/// The data to restore, by its names at the point in time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wanted {
    /// Everything.
    All,
    /// The keyspace of this name.
    Keyspace(String),
    /// A table, by the name of its keyspace and its own.
    Table(String, String),
}

impl Wanted {
    /// Whether it includes a table of `state`.
    pub fn includes(&self, table: &Table, state: &ClusterState) -> bool {
        let is_in = |name: &str| state.schema().keyspace(table.keyspace).is_some_and(|keyspace| keyspace.name == name);
        match self {
            _ if table.is_staged() => false,
            Wanted::All => true,
            Wanted::Keyspace(keyspace) => is_in(keyspace),
            Wanted::Table(keyspace, name) => is_in(keyspace) && *name == table.name,
        }
    }
}

/// The reason why a selection is refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    /// The keyspace or table did not exist at the point in time.
    NotFound {
        /// The keyspace's name.
        keyspace: String,
        /// The table's name; empty if a keyspace was asked for.
        table: String,
        /// The message.
        text: &'static str,
    },
    /// A new name was given for more than a single table.
    RenamesSeveral,
}

/// Maps a region of the backup to one of this cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegionMapping {
    /// Its name in the backup.
    pub old: String,
    /// Its name here.
    pub new: String,
    /// The replication factor here; 0 keeps that of the backup.
    pub copies: u32,
}

/// The keyspaces and tables that a restore creates.
pub struct Selection {
    /// The keyspaces as they were in the backup. They need not have any tables.
    pub keyspaces: Vec<Arc<Keyspace>>,
    /// Whether whole keyspaces are restored, rather than single tables.
    are_whole: bool,
    /// The tables as they will be in this cluster.
    pub tables: Vec<RestoredTable>,
    /// Each table's ID, keyspace and name in the backup, in the order of `tables`.
    pub sources: Vec<(TableId, Arc<Keyspace>, String)>,
    /// The tables that existed but are not restored, each with the reason.
    pub left_out: Vec<Hazard>,
}

impl Selection {
    /// Selects the tables. `table_as` is a new name for a single table, or empty; `new_id` draws the new table IDs.
    pub fn of(
        point: PointInTime<'_>,
        what: &Wanted,
        table_as: &str,
        mut new_id: impl FnMut() -> TableId,
    ) -> Result<Selection, Refusal> {
        let state = point.state;
        let not_found = |keyspace: &str, table: &str, text| Refusal::NotFound {
            keyspace: keyspace.to_owned(),
            table: table.to_owned(),
            text,
        };

        let of_keyspace = |keyspace: &Arc<Keyspace>| -> Vec<(Arc<Keyspace>, Arc<Table>)> {
            state.schema().tables_in(keyspace).map(|table| (keyspace.clone(), table.clone())).collect()
        };
        let mut found: Vec<(Arc<Keyspace>, Arc<Table>)> = match what {
            Wanted::All => state.schema().keyspaces().flat_map(of_keyspace).collect(),
            Wanted::Keyspace(name) => {
                let keyspace = state.schema().keyspace_named(name);
                let text = "there was no such keyspace at that time; if it was dropped, choose a time before that";
                keyspace.map(of_keyspace).ok_or_else(|| not_found(name, "", text))?
            }
            Wanted::Table(keyspace, name) => {
                let text = "there was no such table at that time; if it was dropped, choose a time before that";
                let table =
                    state.schema().table_named(keyspace, name).ok_or_else(|| not_found(keyspace, name, text))?;
                let keyspace =
                    state.schema().keyspace(table.keyspace).ok_or_else(|| not_found(keyspace, name, text))?;
                vec![(keyspace.clone(), table.clone())]
            }
        };

        let keyspaces = match what {
            Wanted::All => state.schema().keyspaces().cloned().collect(),
            Wanted::Keyspace(name) => state.schema().keyspace_named(name).cloned().into_iter().collect(),
            Wanted::Table(..) => found.iter().map(|(keyspace, _)| keyspace.clone()).collect(),
        };

        // Leave out the tables that cannot be restored. The others are still restored.
        let is_part = |(_, table): &mut (Arc<Keyspace>, Arc<Table>)| point.check_restorable(table.id).is_err();
        let left_out = found.extract_if(.., is_part);
        let left_out = left_out.map(|(keyspace, table)| {
            let (kind, reason) = match point.reaches(keyspace.id) {
                true if point.findings.loads.are_tracked() => (
                    HazardKind::IncompleteTable,
                    "an undo into it was cancelled after the backup was made (--salvage restores its other rows)",
                ),
                true => (HazardKind::IncompleteTable, "a restore loaded it after the backup was made"),
                false => (HazardKind::UnreachedTable, "the backup has no copy of it"),
            };
            Hazard::new(kind, format!("table {}.{} is left out: {reason}", keyspace.name, table.name))
        });
        let left_out: Vec<Hazard> = left_out.collect();

        if !table_as.is_empty() && !matches!(what, Wanted::Table(..)) {
            return Err(Refusal::RenamesSeveral);
        }

        let name = |table: &Table| {
            if table_as.is_empty() { table.name.clone() } else { table_as.to_owned() }
        };
        let tables = found.iter().map(|(keyspace, table)| RestoredTable {
            keyspace: keyspace.name.clone(),
            table: Table { id: new_id(), name: name(table), ..Table::clone(table) },
            next_column: state.schema().next_column(table.id).map_or(0, |column| column.0),
        });
        let sources = found.iter().map(|(keyspace, table)| (table.id, keyspace.clone(), table.name.clone()));
        let are_whole = !matches!(what, Wanted::Table(..));
        Ok(Selection { keyspaces, are_whole, tables: tables.collect(), sources: sources.collect(), left_out })
    }

    /// Selects tables of existing keyspaces. Each item has the ID and the keyspace in the backup, and the new table.
    pub fn of_sources(loads: Vec<(TableId, Arc<Keyspace>, RestoredTable)>) -> Selection {
        let split = |(source, keyspace, new): (_, _, RestoredTable)| ((source, keyspace, new.table.name.clone()), new);
        let (sources, tables) = loads.into_iter().map(split).unzip();
        Selection { keyspaces: Vec::new(), are_whole: false, tables, sources, left_out: Vec::new() }
    }

    /// The keyspaces, with their replication in the regions as they are called here.
    pub fn keyspaces(&self, regions: &[RegionMapping]) -> Vec<(String, Factors)> {
        let mut all = BTreeMap::new();
        for keyspace in &self.keyspaces {
            all.insert(keyspace.name.clone(), mapped(&keyspace.replication, regions));
        }
        all.into_iter().collect()
    }

    /// Raises the `planned` factors of the keyspaces that had too few zones in `source`, as if they were created `here`
    /// with the factors that they had asked for. Returns the options of the keyspaces that do not exist here.
    pub fn meet_asked_factors(
        &self,
        planned: &mut [(String, Factors)],
        regions: &[RegionMapping],
        source: &ClusterState,
        here: &ClusterState,
    ) -> BTreeMap<String, InertOptions> {
        let mut all = BTreeMap::new();
        for keyspace in self.keyspaces.iter().filter(|keyspace| here.schema().keyspace_named(&keyspace.name).is_none())
        {
            let Some(options) = source.schema().keyspace_options(keyspace.id) else { continue };
            let Some((_, factors)) = planned.iter_mut().find(|(name, _)| *name == keyspace.name) else { continue };
            let mut asked = keyspace.replication.clone();
            asked.extend(source.unmet_factors(keyspace));

            let mut unmet = Factors::new();
            for (region, wanted) in mapped(&asked, regions) {
                // A factor that cannot be lowered stays, so that the metadata refuses it.
                let attainable = here.ring().attainable_factor(&region, wanted).unwrap_or(wanted);
                let factor = factors.entry(region.clone()).or_default();
                *factor = attainable.max(*factor);
                if *factor < wanted {
                    unmet.insert(region, wanted);
                }
            }

            let mut options = options.clone();
            options.remove(ASKED_REPLICATION);
            if !unmet.is_empty() {
                store_asked(&mut options, &unmet);
            }
            if !options.is_empty() {
                all.insert(keyspace.name.clone(), options);
            }
        }
        all
    }

    /// The user-defined types that the tables use, directly or nested. If whole keyspaces are restored, their other
    /// types are included too, unless a type of that name exists `here`. No restored table depends on those.
    pub fn types(&self, state: &ClusterState, here: &ClusterState) -> Vec<UserType> {
        let mut named = BTreeSet::new();
        for column in self.tables.iter().flat_map(|table| &table.table.columns) {
            collect_user_types(&column.ty, &mut named);
        }

        if self.are_whole {
            let of_keyspaces = state
                .schema()
                .types()
                .filter(|known| self.keyspaces.iter().any(|keyspace| keyspace.name == known.keyspace));
            let names = |known: &Arc<UserType>| (known.keyspace.clone(), known.name.clone());
            let taken: BTreeSet<_> = here.schema().types().map(names).collect();
            named.extend(of_keyspaces.map(names).filter(|name| !taken.contains(name)));
        }

        let types =
            state.schema().types().filter(|known| named.contains(&(known.keyspace.clone(), known.name.clone())));
        types.map(|known| UserType::clone(known)).collect()
    }
}

/// `factors` under the names of this cluster's regions. A region into which several are mapped gets the highest factor
/// that a mapping names, or else the highest of theirs.
fn mapped(factors: &Factors, regions: &[RegionMapping]) -> Factors {
    let mut inherited = Factors::new();
    let mut named = Factors::new();
    for (region, copies) in factors {
        let mapping = regions.iter().find(|mapping| mapping.old == *region);
        let (into, copies) = match mapping {
            Some(mapping) if mapping.copies > 0 => (&mut named, mapping.copies),
            _ => (&mut inherited, *copies),
        };
        let highest = into.entry(mapping.map_or(region, |mapping| &mapping.new).clone()).or_insert(copies);
        *highest = copies.max(*highest);
    }

    inherited.append(&mut named);
    inherited
}

fn collect_user_types(ty: &Type, named: &mut BTreeSet<(String, String)>) {
    if let Type::User { definition, .. } = ty {
        named.insert((definition.keyspace.clone(), definition.name.clone()));
    }
    for part in ty.parts() {
        collect_user_types(part, named);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use trefoil_meta::metadata::{BootstrapRecord, Entry, Epoch, Level, Member, apply, initial_state};
    use trefoil_meta::ring::Zone;
    use trefoil_model::inert::asked_factors;
    use trefoil_model::{CreateKeyspace, KeyspaceId, VnodeBits};

    use super::*;

    /// A cluster with a node in each of these zones of one region.
    fn cluster(region: &str, zones: &[&str]) -> ClusterState {
        let member = |(at, zone): (usize, &&str)| Member {
            zone: Zone { region: region.into(), name: (*zone).into() },
            peer_address: format!("n{at}:1"),
            client_address: format!("n{at}:2"),
        };
        let members = zones.iter().enumerate().map(member).collect();
        let vnode_bits = VnodeBits::new(2).unwrap();
        let bootstrap = BootstrapRecord { cluster: uuid::Uuid::from_u128(7), name: "c".into(), vnode_bits, members };
        initial_state(&bootstrap, Level::NEWEST).unwrap()
    }

    #[test]
    fn a_keyspace_gets_the_factor_that_it_had_asked_for_unless_a_mapping_names_one() {
        let mut inert = InertOptions::new();
        store_asked(&mut inert, &[("us".to_owned(), 3)].into());
        let replication = [("us".to_owned(), 1)].into();
        let keyspace = CreateKeyspace { name: "k".into(), replication, if_not_exists: false };
        let entry = Entry::CreateKeyspace { keyspace, inert };
        let (source, verdict) = apply(&cluster("us", &["a"]), Epoch { generation: 0, index: 9 }, &entry);
        verdict.unwrap();
        let keyspaces = source.schema().keyspaces().cloned().collect();
        let selection = Selection { keyspaces, ..Selection::of_sources(Vec::new()) };

        // The factor in `eu`, and the one that is still asked for.
        let restored = |zones: &[&str], copies: u32| {
            let regions = [RegionMapping { old: "us".into(), new: "eu".into(), copies }];
            let mut planned = selection.keyspaces(&regions);
            let options = selection.meet_asked_factors(&mut planned, &regions, &source, &cluster("eu", zones));
            (planned[0].1["eu"], options.get("k").map(|options| asked_factors(options)["eu"]))
        };

        assert_eq!(restored(&["a", "b", "c", "d"], 0), (3, None));
        assert_eq!(restored(&["a", "b"], 0), (2, Some(3)));
        assert_eq!(restored(&["a"], 0), (1, Some(3)));
        assert_eq!(restored(&["a"], 1), (1, None));
        assert_eq!(restored(&["a", "b", "c"], 1), (1, None));
        assert_eq!(restored(&["a", "a", "a"], 0), (3, None), "the metadata refuses this factor");
    }

    #[test]
    fn regions_that_are_mapped_into_one_keep_the_highest_factor_unless_one_is_named() {
        let factors = |[eu, us]: [u32; 2], copies: u32| {
            let replication = [("eu".to_owned(), eu), ("us".to_owned(), us)].into();
            let keyspaces = vec![Arc::new(Keyspace { id: KeyspaceId(1), name: "k".into(), replication })];
            let selection = Selection { keyspaces, ..Selection::of_sources(Vec::new()) };
            let mapping = RegionMapping { old: "us".into(), new: "eu".into(), copies };
            selection.keyspaces(&[mapping]).remove(0).1
        };
        let in_eu = |copies: u32| BTreeMap::from([("eu".to_owned(), copies)]);

        assert_eq!([factors([3, 1], 0), factors([1, 3], 0), factors([3, 1], 2)], [3, 3, 2].map(in_eu));
    }
}
