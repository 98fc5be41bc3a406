//! Parses and prints CREATE, ALTER and DROP MATERIALIZED VIEW.
//!
//! The right sides of a WHERE clause are kept as text: only the crate `trefoil-cql` can evaluate terms.

use trefoil_model::inert::COMPACTION;
use trefoil_model::{InertOptions, Order, View, ViewAction, ViewChange, ViewCondition};

use super::cursor::Cursor;
use super::describe::{inert_option, name, quoted};
use super::options::{COMPACT_STORAGE, TableChanges, each_option};
use super::parser::Parser;
use super::problem::Parsed;
use super::statement::Statement;
use super::table::{Orders, clustering_order, primary_key, table_id};

const NAME: &str = "a view name";
const COLUMN: &str = "a column name";

/// The options after WITH.
#[derive(Default)]
struct Options {
    comment: Option<String>,
    inert: InertOptions,
    orders: Orders,
}

/// Parses the rest of a statement after `verb MATERIALIZED`.
pub(super) fn statement(parser: &mut Parser, verb: &str) -> Parsed<Statement> {
    parser.expect("VIEW")?;
    let is_conditional = if verb == "create" { parser.clause("IF NOT EXISTS")? } else { parser.clause("IF EXISTS")? };
    let (keyspace, name) = parser.name_in_keyspace(NAME)?;

    let action = match verb {
        "create" => create(parser, &keyspace, name)?,
        "alter" => {
            parser.expect("WITH")?;
            let Options { comment, inert, .. } = options(parser, false)?;
            ViewAction::Alter { name, comment, inert }
        }
        _ => ViewAction::Drop { name },
    };
    Ok(Statement::View(Box::new(ViewChange { keyspace, action, is_conditional })))
}

fn create(parser: &mut Parser, keyspace: &str, name: String) -> Parsed<ViewAction> {
    parser.expect("AS SELECT")?;
    let columns = selected(parser)?;

    parser.expect("FROM")?;
    let place = parser.place();
    let (of, table) = parser.qualified_name("a table name", keyspace)?;
    if of != keyspace {
        parser.report(place.error(format!("a view must be in the keyspace of its table, {of}")));
    }

    let mut conditions = Vec::new();
    while parser.accept(if conditions.is_empty() { "WHERE" } else { "AND" }) {
        conditions.push(condition(parser)?);
    }

    parser.expect("PRIMARY KEY")?;
    let key = primary_key(parser)?;
    let Options { comment, inert, orders } =
        if parser.accept("WITH") { options(parser, true)? } else { Options::default() };
    if let Some((first, _)) = orders.first()
        && !orders.iter().map(|(named, _)| &named.name).eq(key.clustering.iter().map(|named| &named.name))
    {
        parser.report(first.place.error("CLUSTERING ORDER BY of a view must list all clustering columns in key order"));
    }

    let order = |at: usize| orders.get(at).map_or(Order::Ascending, |(_, order)| *order);
    let clustering = key.clustering.into_iter().enumerate().map(|(at, named)| (named.name, order(at))).collect();
    let partition_key = key.partition.into_iter().map(|named| named.name).collect();
    let view =
        View { name, columns, conditions, partition_key, clustering, comment: comment.unwrap_or_default(), inert };
    Ok(ViewAction::Create { table, view, inherits_order: orders.is_empty() })
}

/// `*`, or names.
fn selected(parser: &mut Parser) -> Parsed<Vec<String>> {
    if parser.accept("*") {
        return Ok(Vec::new());
    }

    let columns = parser.separated(",", |parser| parser.name(COLUMN))?;
    if parser.token.is_any("AS ( [ . + - * / %") {
        return Err(parser.place().error("a view can select only columns, without functions or aliases"));
    }
    Ok(columns)
}

fn condition(parser: &mut Parser) -> Parsed<ViewCondition> {
    if parser.token.is("TOKEN") {
        return Err(parser.place().error("a view cannot restrict token()"));
    }

    let is_tuple = parser.accept("(");
    let columns =
        if is_tuple { parser.elements(")", |parser| parser.name(COLUMN))? } else { vec![parser.name(COLUMN)?] };
    if !is_tuple && parser.clause("IS NOT NULL")? {
        return Ok(ViewCondition { columns, is_tuple, test: ViewCondition::NOT_NULL.to_owned() });
    }

    let mut test = String::new();
    // Both words are reserved, so no term contains them.
    while test.is_empty() || !(parser.token.is("AND") || parser.token.is("PRIMARY")) {
        if parser.is_exhausted() {
            return Err(parser.unexpected("a value, AND or PRIMARY KEY"));
        }
        test += if parser.is_apart && !test.is_empty() { " " } else { "" };
        test += parser.advance().text;
    }
    Ok(ViewCondition { columns, is_tuple, test })
}

/// A view stores no rows, so only its comment and its clustering order have an effect.
fn options(parser: &mut Parser, is_new: bool) -> Parsed<Options> {
    let mut changes = TableChanges::default();
    let mut orders = Orders::new();
    let start = parser.place();
    each_option(parser, |parser, name, place| {
        match name {
            "clustering" if is_new => orders = clustering_order(parser)?,
            "id" if is_new => table_id(parser)?,
            "compact" if parser.accept("STORAGE") => parser.report(place.error(COMPACT_STORAGE)),
            "clustering" | "id" | "durability" | "lateness" | "timestamps" | "purge_by" | "space_goal" => {
                return Err(place.error(format!("the option {name} of a view cannot be changed")));
            }
            "changes_kept_s" => return Err(place.error("a view has no change stream; set the option on its table")),
            _ => changes.option(parser, name, place)?,
        }
        Ok(())
    })?;

    if changes.set.default_ttl_s.is_some_and(|ttl_s| ttl_s > 0) {
        parser
            .report(start.error("a view cannot have a default_time_to_live: its rows expire with those of its table"));
    }
    if changes.set.compaction.is_some() {
        changes.inert.remove(COMPACTION);
        parser.findings.inert.retain(|name| !name.starts_with(COMPACTION));
        parser.findings.notices.push("the compaction of a view is ignored: it is compacted with its table".to_owned());
    }
    Ok(Options { comment: changes.set.comment, inert: changes.inert, orders })
}

/// Some relations of a view, joined by AND.
pub fn where_clause<'a>(conditions: impl IntoIterator<Item = &'a ViewCondition>) -> String {
    let relation = |ViewCondition { columns, is_tuple, test }: &ViewCondition| match is_tuple {
        true => format!("({}) {test}", names(columns)),
        false => format!("{} {test}", names(columns)),
    };
    conditions.into_iter().map(relation).collect::<Vec<_>>().join(" AND ")
}

/// The statement that creates `view`, in the layout of Cassandra's DESCRIBE.
pub fn describe_view(keyspace: &str, table: &str, view: &View) -> String {
    let mut key = match &view.partition_key[..] {
        [only] => name(only),
        several => format!("({})", names(several)),
    };
    let mut orders = Vec::new();
    for (column, order) in &view.clustering {
        key += &format!(", {}", name(column));
        orders.push(format!("{} {}", name(column), if *order == Order::Descending { "DESC" } else { "ASC" }));
    }

    let mut options =
        Vec::from_iter((!orders.is_empty()).then(|| format!("CLUSTERING ORDER BY ({})", orders.join(", "))));
    options.push(format!("comment = {}", quoted(&view.comment)));
    options.extend(view.inert.iter().map(inert_option));

    let lines = [
        format!("CREATE MATERIALIZED VIEW {}.{} AS", name(keyspace), name(&view.name)),
        format!("SELECT {}", if view.columns.is_empty() { "*".to_owned() } else { names(&view.columns) }),
        format!("FROM {}.{}", name(keyspace), name(table)),
        format!("WHERE {}", where_clause(&view.conditions)),
        format!("PRIMARY KEY ({key})\n WITH {};", options.join("\n    AND ")),
    ];
    lines.join("\n    ")
}

fn names(columns: &[String]) -> String {
    columns.iter().map(|column| name(column)).collect::<Vec<_>>().join(", ")
}
