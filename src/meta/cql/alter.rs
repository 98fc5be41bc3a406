//! Parses ALTER TABLE (ADD, DROP, RENAME or WITH) and ALTER TYPE (ADD or RENAME).

use trefoil_model::{AlterTable, AlterType};

use super::cursor::Cursor;
use super::mask::mask;
use super::options::{TableChanges, each_option};
use super::parser::Parser;
use super::problem::Parsed;
use super::statement::Statement;
use super::table::column;
use super::types::field;

/// Parses the rest of a statement after `ALTER TABLE`.
pub(super) fn alter_table(parser: &mut Parser) -> Parsed<Statement> {
    let if_exists = parser.clause("IF EXISTS")?;
    let (keyspace, name) = parser.table_name()?;
    let mut alter = AlterTable { keyspace: keyspace.clone(), name, if_exists, ..AlterTable::default() };
    let mut changes = TableChanges::default();
    let mut conditional = false;

    match parser.accept_one_of(&["add", "drop", "rename", "with", "alter"]) {
        Some("add") => {
            conditional = parser.clause("IF NOT EXISTS")?;
            alter.add = list(parser, |parser| column(parser, &keyspace, "a column name"))?;
        }
        Some("drop") => {
            conditional = parser.clause("IF EXISTS")?;
            alter.drop = dropped(parser)?;
        }
        Some("rename") => {
            conditional = parser.clause("IF EXISTS")?;
            alter.rename = renames(parser)?;
        }
        Some("with") => each_option(parser, |parser, name, place| match name {
            "clustering" | "id" => {
                Err(place.error(format!("the option {name} cannot be changed after the table is created")))
            }
            _ => changes.option(parser, name, place),
        })?,
        Some(_) => alter_column(parser)?,
        None => return Err(parser.unexpected("ADD, DROP, RENAME or WITH")),
    }

    alter.set = changes.set;
    Ok(Statement::AlterTable { alter, inert: changes.inert, conditional })
}

/// Parses the rest of a statement after `ALTER TYPE`.
pub(super) fn alter_type(parser: &mut Parser) -> Parsed<Statement> {
    let if_exists = parser.clause("IF EXISTS")?;
    let (keyspace, name) = parser.name_in_keyspace("a type name")?;
    let mut alter = AlterType { keyspace: keyspace.clone(), name, ..AlterType::default() };

    let conditional;
    if parser.accept("ADD") {
        conditional = parser.clause("IF NOT EXISTS")?;
        alter.add = list(parser, |parser| field(parser, &keyspace))?;
    } else if parser.accept("RENAME") {
        conditional = parser.clause("IF EXISTS")?;
        alter.rename = renames(parser)?;
    } else if parser.token.is("ALTER") {
        return Err(parser.place().error("changing the type of a field is not supported; add another field"));
    } else {
        return Err(parser.unexpected("ADD or RENAME (fields cannot be dropped)"));
    }

    Ok(Statement::AlterType { alter, if_exists, conditional })
}

/// Parses the rest of a statement after `ALTER TABLE t ALTER`. No form of it changes the table.
fn alter_column(parser: &mut Parser) -> Parsed<()> {
    parser.clause("IF EXISTS")?;
    let name = parser.name("a column name")?;
    if parser.token.is("MASKED") {
        return mask(parser, &name);
    }

    let place = parser.place();
    match parser.accept_one_of(&["type", "drop"]) {
        Some("type") => Err(place.error("changing the type of a column is not supported; add another column")),
        Some(_) => parser.expect("MASKED"),
        None => Err(parser.unexpected("TYPE, MASKED or DROP MASKED")),
    }
}

/// `a, b [USING TIMESTAMP n]`
fn dropped(parser: &mut Parser) -> Parsed<Vec<String>> {
    let place = parser.place();
    let names = list(parser, |parser| parser.name("a column name"))?;
    if names == ["compact"] && parser.token.is("STORAGE") {
        return Err(place.error("DROP COMPACT STORAGE is not supported: no table has it; remove the statement"));
    }

    if parser.clause("USING TIMESTAMP")? {
        if !parser.is_integer() {
            return Err(parser.unexpected("a timestamp in microseconds"));
        }
        parser.advance();
        parser.findings.notices.push("USING TIMESTAMP is ignored: a dropped column loses all its data".to_owned());
    }

    Ok(names)
}

/// `a, b, c` or `(a, b, c)`
fn list<T>(parser: &mut Parser, element: impl FnMut(&mut Parser) -> Parsed<T>) -> Parsed<Vec<T>> {
    if parser.accept("(") { parser.elements(")", element) } else { parser.separated(",", element) }
}

/// `a TO b AND c TO d`
fn renames(parser: &mut Parser) -> Parsed<Vec<(String, String)>> {
    parser.separated("AND", |parser| {
        let old = parser.name("a column name")?;
        parser.expect("TO")?;
        Ok((old, parser.name("the new column name")?))
    })
}
