//! DESCRIBE: finds the objects that a statement names, and returns the rows that cqlsh prints.
//!
//! The result is always one page. An object that the client may not see is reported as missing.

mod print;

use std::sync::Arc;

use bytes::Bytes;
use trefoil_meta::cql::spelling;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::cold::CollectMap;
use trefoil_model::{Index, Keyspace, Table, Type, UserType, Value, View};

use crate::execution::{ColumnSpec, Rows};
use crate::syntax::{Describe, DescribeTarget, Name};
use crate::system::view::{self, KeyspaceView};
use crate::system::{self, Member, Viewer};
use crate::{Error, Result};

/// The context in which a DESCRIBE runs.
pub struct Describer<'a> {
    /// The metadata in force.
    pub state: &'a ClusterState,
    /// The keyspace in use.
    pub keyspace: Option<&'a str>,
    /// The client that sent the statement.
    pub viewer: &'a dyn Viewer,
    /// The nodes that have a CQL port.
    pub members: &'a [Member],
}

/// An object of a keyspace, or the keyspace itself.
#[derive(Clone, Copy)]
enum Element<'a> {
    Keyspace,
    Type(&'a UserType),
    Table(&'a Table),
    Index(&'a Table, &'a Index),
    View(&'a Table, &'a View),
}

type Found<'a> = Vec<(&'a KeyspaceView<'a>, Element<'a>)>;

impl Describer<'_> {
    /// Runs the statement.
    pub fn describe(&self, statement: &Describe) -> Result<Rows> {
        use DescribeTarget::{Aggregates, Cluster, Functions, Keyspaces, Tables, Types};
        let mut views = view::keyspaces(self.state, self.viewer);
        sort_ignoring_case(&mut views);
        if statement.target == Cluster {
            return self.cluster(&views);
        }

        let is_listing = matches!(statement.target, Keyspaces | Tables | Types | Functions | Aggregates);
        let mut values = Vec::new();
        for (view, element) in self.find(&views, &statement.target)? {
            let (kind, name) = match element {
                Element::Keyspace => ("keyspace", view.name),
                Element::Type(definition) => ("type", definition.name.as_str()),
                Element::Table(table) => ("table", table.name.as_str()),
                Element::Index(_, index) => ("index", index.name.as_str()),
                Element::View(_, own) => ("materialized_view", own.name.as_str()),
            };
            values.extend([spelling::name(view.name), kind.to_owned(), spelling::name(name)]);
            values.extend((!is_listing).then(|| match element {
                Element::Keyspace => print::keyspace(self.state, view),
                Element::Type(definition) => print::user_type(definition),
                Element::Table(table) if statement.internals => print::table_with_internals(self.state, view, table),
                Element::Table(table) => print::table(view, table, false),
                Element::Index(table, index) => print::index(view.name, table, index),
                Element::View(table, own) => spelling::describe_view(view.name, &table.name, own),
            }));
        }

        let names = ["keyspace_name", "type", "name"].into_iter().chain((!is_listing).then_some("create_statement"));
        let columns = names.map(|name| column(name, Type::Text)).collect();
        Ok(Rows::new(columns, values.into_iter().map(|text| Some(Bytes::from(text))).collect()))
    }

    fn find<'a>(&self, views: &'a [KeyspaceView<'a>], target: &DescribeTarget) -> Result<Found<'a>> {
        let listed = || match self.keyspace {
            Some(name) => keyspace(views, name).map(std::slice::from_ref),
            None => Ok(views),
        };

        let one = |name: &Name, kind: &str, find: for<'b> fn(&KeyspaceView<'b>, &str) -> Vec<Element<'b>>| {
            let view = self.named_or_current(views, name.keyspace.as_deref())?;
            let found = each(std::slice::from_ref(view), |view| find(view, &name.name));
            if found.is_empty() {
                return Err(Error::invalid(format!("{kind}'{}' not found in keyspace '{}'", name.name, view.name)));
            }
            Ok(found)
        };

        match target {
            DescribeTarget::Cluster => Ok(Found::new()),
            DescribeTarget::Keyspaces => Ok(each(views, |_| vec![Element::Keyspace])),
            DescribeTarget::Tables => {
                Ok(each(listed()?, |view| view.tables.iter().copied().map(Element::Table).collect()))
            }
            DescribeTarget::Types => {
                Ok(each(listed()?, |view| view.types.iter().copied().map(Element::Type).collect()))
            }
            DescribeTarget::Functions | DescribeTarget::Aggregates => listed().map(|_| Found::new()),
            DescribeTarget::Schema { full } => {
                Ok(each(views, |view| if *full || view.kind.user().is_some() { contents(view) } else { Vec::new() }))
            }
            DescribeTarget::Keyspace { name, only } => {
                let view = std::slice::from_ref(self.named_or_current(views, name.as_deref())?);
                Ok(each(view, |view| if *only { vec![Element::Keyspace] } else { contents(view) }))
            }
            DescribeTarget::Table(name) => one(name, "Table ", table),
            DescribeTarget::Index(name) => one(name, "Index ", index),
            DescribeTarget::Type(name) => one(name, "User defined type ", user_type),
            DescribeTarget::View(name) => one(name, "Materialized view ", materialized_view),
            DescribeTarget::Function(name) => one(name, "User defined function ", |_, _| Vec::new()),
            DescribeTarget::Aggregate(name) => one(name, "User defined aggregate ", |_, _| Vec::new()),
            DescribeTarget::Any(name) => match keyspace(views, &name.name) {
                Ok(view) if name.keyspace.is_none() => Ok(each(std::slice::from_ref(view), contents)),
                Err(missing) if name.keyspace.is_none() && self.keyspace.is_none() => Err(missing),
                _ => {
                    one(name, "", table).or_else(|_| one(name, "", index)).or_else(|_| one(name, "", materialized_view))
                }
            },
        }
    }

    fn named_or_current<'a>(&self, views: &'a [KeyspaceView<'a>], name: Option<&str>) -> Result<&'a KeyspaceView<'a>> {
        let unnamed = || Error::invalid("No keyspace specified and no current keyspace");
        keyspace(views, name.or(self.keyspace).ok_or_else(unnamed)?)
    }

    /// With a keyspace in use, the result also has the replicas of each token range.
    fn cluster(&self, views: &[KeyspaceView<'_>]) -> Result<Rows> {
        let facts = [
            ("cluster", self.state.name()),
            ("partitioner", "Murmur3Partitioner"),
            ("snitch", "GossipingPropertyFileSnitch"),
        ];
        let mut columns: Vec<ColumnSpec> = facts.iter().map(|(name, _)| column(name, Type::Text)).collect();
        let mut values: Vec<_> = facts.iter().map(|(_, text)| Some(Bytes::from((*text).to_owned()))).collect();

        if let Some(name) = self.keyspace
            && let Some(keyspace) = keyspace(views, name)?.kind.user()
        {
            let hosts = Type::List { element: Arc::new(Type::Text), frozen: true };
            let ty = Type::Map { key: Arc::new(Type::Text), value: Arc::new(hosts), frozen: true };
            values.push(Some(self.ownership(keyspace).encode(&ty)?));
            columns.push(column("range_ownership", ty));
        }
        Ok(Rows::new(columns.into(), values))
    }

    fn ownership(&self, keyspace: &Keyspace) -> Value {
        let addresses = self.members.iter().map(|member| (member.node, member.cql)).collect_map();
        let host = |node| addresses.get(&node).map_or_else(|| format!("node {}", node.0), ToString::to_string);
        let ranges = system::ranges(self.state.ring(), keyspace).into_iter().map(|(last, replicas)| {
            (Value::Text(last.to_string()), Value::List(replicas.into_iter().map(host).map(Value::Text).collect()))
        });
        Value::Map(ranges.collect())
    }
}

/// The order of Cassandra's DESCRIBE.
fn sort_ignoring_case(views: &mut [KeyspaceView<'_>]) {
    views.sort_by_cached_key(|view| view.name.to_lowercase());
    for view in views {
        view.types.sort_by_cached_key(|definition| definition.name.to_lowercase());
        view.tables.sort_by_cached_key(|table| table.name.to_lowercase());
    }
}

fn column(name: &str, ty: Type) -> ColumnSpec {
    ColumnSpec { keyspace: "system".into(), table: "describe".into(), name: name.to_owned(), ty }
}

fn each<'a>(views: &'a [KeyspaceView<'a>], elements: impl Fn(&KeyspaceView<'a>) -> Vec<Element<'a>>) -> Found<'a> {
    views.iter().flat_map(|view| elements(view).into_iter().map(move |element| (view, element))).collect()
}

fn keyspace<'a>(views: &'a [KeyspaceView<'a>], name: &str) -> Result<&'a KeyspaceView<'a>> {
    let found = views.iter().find(|view| view.name == name);
    found.ok_or_else(|| Error::invalid(format!("'{name}' not found in keyspaces")))
}

/// The keyspace and all its objects, in an order in which they can be created.
fn contents<'a>(view: &KeyspaceView<'a>) -> Vec<Element<'a>> {
    let types = spelling::made_before_used(view.types.clone()).into_iter().map(Element::Type);
    [Element::Keyspace].into_iter().chain(types).chain(view.tables.iter().copied().flat_map(with_dependents)).collect()
}

fn with_dependents(table: &Table) -> impl Iterator<Item = Element<'_>> {
    let indexes = table.options.indexes.iter().map(move |index| Element::Index(table, index));
    let views = table.options.views.iter().map(move |view| Element::View(table, view));
    [Element::Table(table)].into_iter().chain(indexes).chain(views)
}

fn table<'a>(view: &KeyspaceView<'a>, name: &str) -> Vec<Element<'a>> {
    view.tables.iter().copied().filter(|table| table.name == name).flat_map(with_dependents).collect()
}

fn index<'a>(view: &KeyspaceView<'a>, name: &str) -> Vec<Element<'a>> {
    let elements = view.tables.iter().copied().flat_map(with_dependents);
    elements.filter(|element| matches!(element, Element::Index(_, index) if index.name == name)).collect()
}

fn materialized_view<'a>(view: &KeyspaceView<'a>, name: &str) -> Vec<Element<'a>> {
    view.views().filter(|(_, own)| own.name == name).map(|(table, own)| Element::View(table, own)).collect()
}

fn user_type<'a>(view: &KeyspaceView<'a>, name: &str) -> Vec<Element<'a>> {
    view.types.iter().copied().filter(|definition| definition.name == name).map(Element::Type).collect()
}
