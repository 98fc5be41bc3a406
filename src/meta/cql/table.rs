//! Parses CREATE TABLE: columns, primary key and options.

use std::collections::BTreeSet;

use trefoil_model::inert::{GC_GRACE, gc_grace_s};
use trefoil_model::{ColumnDefinition, ColumnKind, CreateTable, Order, TableOptions, Timestamps};

use super::constants::starts_with_uuid;
use super::cursor::Cursor;
use super::mask::mask;
use super::options::{COMPACT_STORAGE, TableChanges, each_option};
use super::parser::Parser;
use super::problem::{Parsed, Place};
use super::types::column_type;

/// Cassandra's default for `gc_grace_seconds`: ten days.
const GC_GRACE_DEFAULT_S: u32 = 864_000;

/// Parses the rest of a statement after `CREATE TABLE`.
pub(super) fn create_table(parser: &mut Parser) -> Parsed<CreateTable> {
    let if_not_exists = parser.clause("IF NOT EXISTS")?;
    let (keyspace, name) = parser.table_name()?;
    if parser.token.is("LIKE") {
        return Err(parser.place().error("CREATE TABLE ... LIKE is not supported; list the columns"));
    }

    let mut body = Body::default();
    parser.expect("(")?;
    parser.elements(")", |parser| body.element(parser, &keyspace))?;
    let Some(key) = body.key.take() else {
        return Err(parser.place().error(format!("the table {name} has no PRIMARY KEY")));
    };

    let (options, orders) = with(parser)?;
    let columns = body.columns(key, orders)?;
    Ok(CreateTable { keyspace, name, columns, options, if_not_exists })
}

/// `name type [STATIC] [MASKED WITH ...]`
pub(super) fn column(parser: &mut Parser, keyspace: &str, expected: &str) -> Parsed<ColumnDefinition> {
    let name = parser.name(expected)?;
    let ty = column_type(parser, keyspace)?;
    let kind = if parser.accept("STATIC") { ColumnKind::Static } else { ColumnKind::Regular };
    mask(parser, &name)?;
    if parser.token.is("CHECK") || parser.token.is("NOT") {
        return Err(parser.place().error("column constraints (CHECK, NOT NULL) are not supported"));
    }
    Ok(ColumnDefinition { name, ty, kind })
}

/// A name and its position in the text.
pub(super) struct Named {
    pub(super) name: String,
    pub(super) place: Place,
}

/// The columns and directions of CLUSTERING ORDER BY.
pub(super) type Orders = Vec<(Named, Order)>;

/// The definitions between the parentheses of CREATE TABLE.
#[derive(Default)]
struct Body {
    /// The columns as declared. Key columns are regular until the key is known.
    columns: Vec<ColumnDefinition>,
    names: BTreeSet<String>,
    key: Option<Key>,
}

pub(super) struct Key {
    pub(super) partition: Vec<Named>,
    pub(super) clustering: Vec<Named>,
}

impl Body {
    /// One column, or the primary key.
    fn element(&mut self, parser: &mut Parser, keyspace: &str) -> Parsed<()> {
        let place = parser.place();
        if parser.clause("PRIMARY KEY")? {
            let key = primary_key(parser)?;
            return self.set_key(key, place);
        }

        let column = column(parser, keyspace, "a column name or PRIMARY KEY")?;
        let key_place = parser.place();
        if parser.clause("PRIMARY KEY")? {
            let partition = vec![Named { name: column.name.clone(), place }];
            self.set_key(Key { partition, clustering: Vec::new() }, key_place)?;
        }

        if self.names.insert(column.name.clone()) {
            self.columns.push(column);
        } else {
            parser.report(place.error(format!("the column {} is declared twice", column.name)));
        }
        Ok(())
    }

    fn set_key(&mut self, key: Key, place: Place) -> Parsed<()> {
        if self.key.replace(key).is_some() {
            return Err(place.error("the PRIMARY KEY is given twice"));
        }
        Ok(())
    }

    /// The columns in the order that [`CreateTable`] asks for.
    fn columns(mut self, key: Key, orders: Orders) -> Parsed<Vec<ColumnDefinition>> {
        let orders = orders_of(&key.clustering, orders)?;
        let mut columns = Vec::with_capacity(self.columns.len());
        for named in key.partition {
            columns.push(self.take(named, ColumnKind::PartitionKey)?);
        }
        for (named, order) in key.clustering.into_iter().zip(orders) {
            columns.push(self.take(named, ColumnKind::Clustering(order))?);
        }
        columns.append(&mut self.columns);
        Ok(columns)
    }

    /// Removes a declared column, and returns it as a key column of this kind.
    fn take(&mut self, Named { name, place }: Named, kind: ColumnKind) -> Parsed<ColumnDefinition> {
        let Some(at) = self.columns.iter().position(|column| column.name == name) else {
            return Err(place.error(format!("the key column {name} is not declared, or appears in the key twice")));
        };
        let column = self.columns.remove(at);
        if column.kind == ColumnKind::Static {
            return Err(place.error(format!("the key column {name} cannot be STATIC")));
        }
        Ok(ColumnDefinition { kind, ..column })
    }
}

/// The order of each clustering column. CLUSTERING ORDER BY names the first ones, and the rest ascend.
fn orders_of(clustering: &[Named], orders: Orders) -> Parsed<Vec<Order>> {
    for (at, (named, _)) in orders.iter().enumerate() {
        if clustering.get(at).is_none_or(|column| column.name != named.name) {
            let expected: Vec<&str> = clustering.iter().map(|column| column.name.as_str()).collect();
            return Err(named.place.error(format!(
                "found {} in CLUSTERING ORDER BY, expected the clustering columns in key order: ({})",
                named.name,
                expected.join(", ")
            )));
        }
    }

    let mut orders: Vec<Order> = orders.into_iter().map(|(_, order)| order).collect();
    orders.resize(clustering.len(), Order::Ascending);
    Ok(orders)
}

/// `(a, b, c)` or `((a, b), c)`
pub(super) fn primary_key(parser: &mut Parser) -> Parsed<Key> {
    parser.expect("(")?;
    let partition = if parser.accept("(") { parser.elements(")", named)? } else { vec![named(parser)?] };
    let clustering = if parser.accept(",") {
        parser.elements(")", named)?
    } else if parser.accept(")") {
        Vec::new()
    } else {
        return Err(parser.unexpected("',' or ')'"));
    };
    Ok(Key { partition, clustering })
}

fn named(parser: &mut Parser) -> Parsed<Named> {
    let place = parser.place();
    Ok(Named { name: parser.name("a column name")?, place })
}

/// `[WITH ... AND ...]`: the options, and CLUSTERING ORDER BY.
fn with(parser: &mut Parser) -> Parsed<(TableOptions, Orders)> {
    let mut changes = TableChanges::default();
    let mut orders = Orders::new();
    if parser.accept("WITH") {
        each_option(parser, |parser, name, place| {
            match name {
                "clustering" => orders = clustering_order(parser)?,
                "compact" if parser.accept("STORAGE") => parser.report(place.error(COMPACT_STORAGE)),
                "id" => table_id(parser)?,
                _ => changes.option(parser, name, place)?,
            }
            Ok(())
        })?;
    }

    let mut options = changes.set.apply_to(&TableOptions::default());
    options.inert = changes.inert;
    let timestamps = changes.set.timestamps.unwrap_or(parser.settings.default_timestamps);
    options.timestamps = if parser.settings.any_timestamps { Timestamps::Any } else { timestamps };
    if changes.set.lateness_s.is_none() && options.timestamps == Timestamps::Any {
        // Tombstones then cover late writes for as long as they did in Cassandra.
        options.lateness_s = options.lateness_s.max(gc_grace_s(&options.inert).unwrap_or(GC_GRACE_DEFAULT_S));
        parser.findings.inert.retain(|name| name != GC_GRACE);
    }
    Ok((options, orders))
}

/// Parses the rest of the option `ID`. An ID is never used twice, so the cluster chooses it.
pub(super) fn table_id(parser: &mut Parser) -> Parsed<()> {
    parser.expect("=")?;
    let place = parser.place();
    if !starts_with_uuid(&parser.scalar()?) {
        parser.report(place.error("the option id must be a UUID"));
    }
    parser.findings.notices.push("WITH ID is ignored: the cluster assigns table IDs".to_owned());
    Ok(())
}

/// Parses the rest of the clause after `CLUSTERING`.
pub(super) fn clustering_order(parser: &mut Parser) -> Parsed<Orders> {
    parser.expect("ORDER BY (")?;
    parser.elements(")", |parser| {
        let column = named(parser)?;
        let descending = parser.accept_one_of(&["asc", "desc"]) == Some("desc");
        Ok((column, if descending { Order::Descending } else { Order::Ascending }))
    })
}
