//! Parses CREATE and ALTER KEYSPACE.

use std::collections::BTreeMap;

use trefoil_model::inert::{SIMPLE_STRATEGY, STRATEGY, check_keyspace_option};
use trefoil_model::{InertOptions, InertValue};

use super::cursor::Cursor;
use super::options::{class_name, each_entry, each_option, inert_option};
use super::parser::Parser;
use super::problem::{Parsed, Place};
use super::statement::{Replication, Statement};

const FACTOR: &str = "replication_factor";

/// Parses the rest of a statement after `CREATE KEYSPACE`.
pub(super) fn create_keyspace(parser: &mut Parser) -> Parsed<Statement> {
    let if_not_exists = parser.clause("IF NOT EXISTS")?;
    let name = parser.keyspace_name()?;
    let (replication, inert) = if parser.accept("WITH") { options(parser, false)? } else { Default::default() };
    let replication = replication.unwrap_or(Replication::Exact(BTreeMap::new()));
    Ok(Statement::CreateKeyspace { name, replication, inert, if_not_exists })
}

/// Parses the rest of a statement after `ALTER KEYSPACE`.
pub(super) fn alter_keyspace(parser: &mut Parser) -> Parsed<Statement> {
    let if_exists = parser.clause("IF EXISTS")?;
    let name = parser.keyspace_name()?;
    parser.expect("WITH")?;
    let (replication, inert) = options(parser, true)?;
    Ok(Statement::AlterKeyspace { name, replication, inert, if_exists })
}

fn options(parser: &mut Parser, is_alter: bool) -> Parsed<(Option<Replication>, InertOptions)> {
    let mut found = None;
    let mut inert = InertOptions::new();
    each_option(parser, |parser, name, place| {
        parser.expect("=")?;
        match name {
            "replication" => found = Some(replication(parser, is_alter)?),
            _ => inert_option(parser, &mut inert, (name, place), check_keyspace_option)?,
        }
        Ok(())
    })?;

    if parser.settings.keeps_classes && matches!(found, Some(Replication::Simple(Some(_)))) {
        inert.insert(STRATEGY.to_owned(), InertValue::Scalar(SIMPLE_STRATEGY.to_owned()));
    }
    Ok((found, inert))
}

/// `{'class': 'Strategy', 'datacenter': factor, ...}`. ALTER removes a region's replicas with the factor 0.
fn replication(parser: &mut Parser, is_alter: bool) -> Parsed<Replication> {
    let begin = parser.place();
    let mut class = None;
    let mut zero = None;
    let mut factors = BTreeMap::new();
    each_entry(parser, |parser, key| {
        let place = parser.place();
        if key == "class" {
            class = Some((parser.text("a replication strategy in single quotes")?, place));
            return Ok(());
        }

        let factor = factor(parser)?;
        if factor == 0 && !is_alter && zero.is_none() {
            zero = Some(place.option_error(format!(
                "found replication factor 0 for '{key}', expected 1 or more; omit regions that hold no replicas"
            )));
        }
        factors.insert(key.to_owned(), factor);
        Ok(())
    })?;

    let default = factors.remove(FACTOR);
    match class {
        Some((class, place)) => strategy(&class, place, default, factors),
        None if default.is_some() => strategy("NetworkTopologyStrategy", begin, default, factors),
        None => zero.map_or(Ok(Replication::Exact(factors)), Err),
    }
}

fn strategy(
    class: &str,
    place: Place,
    default: Option<u32>,
    datacenters: BTreeMap<String, u32>,
) -> Parsed<Replication> {
    match (class_name(class).as_str(), datacenters.keys().next()) {
        ("networktopologystrategy", _) => Ok(Replication::Topology { default, datacenters }),
        ("simplestrategy", None) => Ok(Replication::Simple(default)),
        ("simplestrategy", Some(key)) => Err(place.option_error(format!(
            "SimpleStrategy takes only '{FACTOR}', not '{key}'; use NetworkTopologyStrategy to name datacenters"
        ))),
        _ => Err(place.option_error(format!(
            "the replication strategy {class} is not supported; use NetworkTopologyStrategy or SimpleStrategy"
        ))),
    }
}

/// `3`, `'3'`, or ScyllaDB's list of racks with one replica each.
fn factor(parser: &mut Parser) -> Parsed<u32> {
    if parser.peek_text().is_some_and(|text| text.contains('/')) {
        return Err(parser.place().option_error("transient replication is not supported"));
    }
    if !parser.accept("[") {
        return parser.number("a replication factor");
    }
    if parser.accept("]") {
        return Ok(0);
    }

    let racks = parser.elements("]", |parser| parser.text("a rack name in single quotes"))?;
    parser.findings.notices.push("a list of racks only sets the replication factor".to_owned());
    Ok(u32::try_from(racks.len()).unwrap_or(u32::MAX))
}
