//! The system tables, DESCRIBE, schema statements and roles, on cluster states that the real metadata log code builds.

mod costs;
mod ddl;
mod describe;
mod read_back;
mod roles;
mod routing;
mod sasi;
mod tables;
mod traces;
mod view_builds;
mod views;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use trefoil_cluster::ddl::{RegionMap, plan};
use trefoil_cql::Result;
use trefoil_cql::system::{self, Facts, Member, SchemaChange, Viewer};
use trefoil_meta::metadata::{
    self, Applied, BootstrapRecord, ClusterState, Entry, Epoch, Level, Object, Verdict, apply, initial_state,
};
use trefoil_meta::ring::Zone;
use trefoil_model::{NodeId, TableId, Value, VnodeBits};
use trefoil_storage::store::VnodeEstimate;
use uuid::Uuid;

/// The columns of a row that are not null.
type Row = BTreeMap<String, Value>;

/// Sees everything, or only one table of the keyspace `ks` and no role.
struct Sight(Option<&'static str>);

impl Viewer for Sight {
    fn sees(&self, object: Object<'_>) -> bool {
        self.0.is_none_or(|table| object == Object::Keyspace("ks") || object == Object::Table("ks", table))
    }

    fn sees_all_of(&self, _: &str) -> bool {
        self.0.is_none()
    }

    fn sees_role(&self, _: &str) -> bool {
        self.0.is_none()
    }
}

struct World {
    state: ClusterState,
    sight: Sight,
}

/// A node in the zone `region/zone`.
fn member(path: &str, number: usize) -> metadata::Member {
    let (region, name) = path.split_once('/').unwrap();
    let zone = Zone { region: region.into(), name: name.into() };
    metadata::Member { zone, peer_address: format!("n{number}:7000"), client_address: format!("n{number}:9440") }
}

fn address(node: u32) -> SocketAddr {
    ([10, 0, 0, node as u8], 9042).into()
}

impl World {
    fn new(zones: &[&str]) -> World {
        let members = zones.iter().enumerate().map(|(at, path)| member(path, at + 1)).collect();
        let (cluster, vnode_bits) = (Uuid::from_u128(7 << 64), VnodeBits::new(4).unwrap());
        let bootstrap = BootstrapRecord { cluster, name: "test".into(), vnode_bits, members };
        World { state: initial_state(&bootstrap, Level::NEWEST).unwrap(), sight: Sight(None) }
    }

    /// Three zones in the region `eu`, the keyspace `ks`, and the statements of `ddl`.
    fn with_schema(ddl: &str) -> World {
        let mut world = World::new(&["eu/a", "eu/b", "eu/c"]);
        world.run("CREATE KEYSPACE ks WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3}");
        world.run(ddl);
        world
    }

    fn apply(&mut self, entry: &Entry) -> Verdict {
        let epoch = Epoch { generation: 0, index: self.state.epoch().index + 1 };
        let verdict;
        (self.state, verdict) = apply(&self.state, epoch, entry);
        verdict
    }

    /// Runs statements that must succeed.
    #[track_caller]
    fn run(&mut self, ddl: &str) {
        for text in ddl.split(';').filter(|text| !text.trim().is_empty()) {
            if let Err(error) = self.execute(text) {
                panic!("{text}: {error}");
            }
        }
    }

    /// Runs one statement with `ks` in use, and returns its result and warnings.
    fn execute(&mut self, text: &str) -> Result<(Option<SchemaChange>, Vec<String>)> {
        let Some(item) = trefoil_cql::ddl::parse(text, Some("ks"))? else { return Ok((None, Vec::new())) };
        let before = self.state.clone();
        trefoil_cql::ddl::check_subject(&item.statement, &before)?;
        let refused = |refusal| trefoil_cql::ddl::error(&item.statement, &refusal);
        let id = TableId(Uuid::from_u128(before.epoch().index.into()));
        let plan = plan(&item.statement, &before, &RegionMap::new(), id).map_err(refused)?;
        let mut is_changed = false;
        for entry in plan.entry.iter().chain(plan.ring_plan.as_ref().map(|ring_plan| &ring_plan.start)) {
            trefoil_cql::ddl::check(entry, &before)?;
            is_changed |= self.apply(entry).map_err(refused)? == Applied::Changed;
        }
        let change = trefoil_cql::ddl::change(&item.statement, &before).filter(|_| is_changed);
        Ok((change, trefoil_cql::ddl::warnings(&item, &plan, &self.state)))
    }

    /// Every node has a CQL port and is up.
    fn members(&self) -> Vec<Member> {
        let member = |node: NodeId| Member { node, cql: address(node.0), is_up: true, lags: false };
        self.state.ring().nodes().map(|node| member(node.id)).collect()
    }

    /// The rows of `keyspace.table` on node 1.
    fn rows(&self, name: &str) -> Vec<Row> {
        self.rows_on(1, &self.members(), name)
    }

    /// A table called `big` has ten partitions of 100 bytes in each vnode.
    fn rows_on(&self, own: u32, members: &[Member], name: &str) -> Vec<Row> {
        let (state, (keyspace, table)) = (&self.state, name.split_once('.').unwrap());
        let estimate = VnodeEstimate { partitions: 10, bytes: 1_000 };
        let estimates = |id| {
            let is_big = state.schema().table(id).unwrap().name == "big";
            state.ring().vnodes().filter(|_| is_big).map(|vnode| (vnode, estimate)).collect()
        };
        let (schema_version, own) = (system::schema_version(state), NodeId(own));
        let facts = Facts { state, schema_version, own, members, viewer: &self.sight, estimates: &estimates };
        let table = system::table(keyspace, table).unwrap();
        let decode = |row: Vec<Option<bytes::Bytes>>| {
            let present = table.table.columns.iter().zip(row).filter_map(|(column, value)| Some((column, value?)));
            present.map(|(it, value)| (it.name.clone(), Value::decode(&it.ty, &value).unwrap().unwrap())).collect()
        };
        table.rows(&facts).unwrap().into_iter().map(decode).collect()
    }

    /// Some columns of the rows that belong to the keyspace `ks`, as sorted lines.
    fn lines(&self, name: &str, columns: &[&str]) -> Vec<String> {
        let rows = self.rows(name).into_iter().filter(|row| show(&row["keyspace_name"]) == "ks");
        let mut lines: Vec<String> = rows.map(|row| line(&row, columns)).collect();
        lines.sort();
        lines
    }
}

fn line(row: &Row, columns: &[&str]) -> String {
    columns.iter().map(|column| row.get(*column).map_or("null".to_owned(), show)).collect::<Vec<_>>().join(" | ")
}

fn show(value: &Value) -> String {
    match value {
        Value::Text(text) => text.clone(),
        Value::Integer(number) => number.to_string(),
        Value::Double(number) => number.to_string(),
        Value::Boolean(flag) => flag.to_string(),
        Value::Inet(address) => address.to_string(),
        Value::Uuid(id) => id.to_string(),
        Value::List(values) | Value::Set(values) => values.iter().map(show).collect::<Vec<_>>().join(", "),
        Value::Map(pairs) => {
            pairs.iter().map(|(key, value)| format!("{}: {}", show(key), show(value))).collect::<Vec<_>>().join(", ")
        }
        other => format!("{other:?}"),
    }
}
