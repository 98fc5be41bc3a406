//! Parses a text of several statements, and resumes after a mistake.

use std::collections::BTreeSet;

use trefoil_model::cold::ColdSort;
use trefoil_model::{DdlStatement, DropIndex, DropKeyspace, DropTable, DropType, Result, Timestamps, TruncateTable};

use super::cursor::Cursor;
use super::lexer::Kind;
use super::parser::{Mode, Parser};
use super::problem::{Parsed, Place, Problem};
use super::statement::Statement;
use super::{alter, index, keyspace, table, types, view};

/// The longest script, in bytes.
pub const SCRIPT_MAX_BYTES: usize = 4 << 20;
/// The most statements in a script.
const STATEMENTS_MAX: usize = 10_000;
/// The most problems that are reported for a script.
pub const PROBLEMS_MAX: usize = 100;

const ROLES: &str = "roles, users and permissions are not part of a schema; use `trefoil role` or `trefoil cql`";
const SERVICE_LEVELS: &str = "service levels are not supported";

/// The first words of statements that read or write rows.
const DATA_STATEMENTS: [&str; 4] = ["insert", "update", "delete", "select"];
const SHELL_COMMANDS: [&str; 12] = [
    "capture",
    "consistency",
    "copy",
    "desc",
    "describe",
    "exit",
    "expand",
    "paging",
    "quit",
    "show",
    "source",
    "tracing",
];

/// Words after CREATE, ALTER or DROP that begin an unsupported statement, and its refusal.
const UNSUPPORTED_OBJECTS: [(&str, &str); 8] = [
    ("function", "user-defined functions are not supported"),
    ("aggregate", "user-defined aggregates are not supported"),
    ("trigger", "triggers are not supported"),
    ("service", SERVICE_LEVELS),
    ("service_level", SERVICE_LEVELS),
    ("role", ROLES),
    ("user", ROLES),
    ("identity", ROLES),
];

/// How a script is read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Settings {
    /// The keyspace in use before the first USE.
    pub keyspace: Option<String>,
    /// Whether every table is created with `timestamps = 'any'`.
    pub any_timestamps: bool,
    /// The `timestamps` of a table that does not set the option.
    pub default_timestamps: Timestamps,
    /// Whether column masks are dropped with a notice instead of refused.
    pub drop_masks: bool,
    /// Whether the classes of `compaction` and `replication` are stored as inert options, to be shown again.
    pub keeps_classes: bool,
}

/// A statement of a script.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    /// Where the statement begins.
    pub place: Place,
    /// The statement.
    pub statement: Statement,
    /// The names of its options that have no effect.
    pub inert: Vec<String>,
    /// Other ways in which it behaves differently than in Cassandra.
    pub notices: Vec<String>,
}

/// The statements of a text, and all its syntax errors.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Script {
    /// The statements, without USE. If there are problems, some are missing or incomplete, and none may be applied.
    pub items: Vec<Item>,
    /// The first 100 syntax errors.
    pub problems: Vec<Problem>,
    /// The subjects, as in [`Statement::subject`], of the statements that could not be parsed.
    pub unparsed: BTreeSet<(String, String)>,
}

impl Script {
    /// Parses up to [`SCRIPT_MAX_BYTES`] of text, with up to 10,000 statements of 20,000 tokens each.
    pub fn parse(text: &str, settings: &Settings) -> Script {
        if text.len() > SCRIPT_MAX_BYTES {
            let message = format!("the text is longer than {} MiB; split it", SCRIPT_MAX_BYTES >> 20);
            return Script { problems: vec![Place::START.error(message)], ..Script::default() };
        }
        Script::read(Parser::new(text, settings.clone(), Mode::Script), STATEMENTS_MAX)
    }

    fn read(mut parser: Parser, statements_max: usize) -> Script {
        let mut script = Script::default();
        while parser.problems.len() < PROBLEMS_MAX {
            while parser.token.is(";") {
                parser.skip();
            }

            let place = parser.place();
            if parser.token.kind == Kind::End {
                break;
            }
            if script.items.len() == statements_max {
                parser.report(place.error(format!("the text has more than {statements_max} statements; split it")));
                break;
            }

            let parsed = statement(&mut parser).and_then(|statement| end(&mut parser).map(|()| statement));
            let findings = std::mem::take(&mut parser.findings);
            match parsed {
                Ok(Some(statement)) => {
                    script.items.push(Item { place, statement, inert: findings.inert, notices: findings.notices });
                }
                Ok(None) => {}
                Err(problem) => {
                    parser.report(problem);
                    script.unparsed.extend(findings.subject);
                    skip_statement(&mut parser);
                }
            }
        }

        script.problems = parser.problems;
        script.problems.cold_sort_by_key(|problem| problem.place);
        script
    }
}

/// The statements of `text`, in order. A table without a keyspace gets that of the USE before it.
///
/// Statements that depend on the cluster, such as those with a replication strategy or an index, need a [`Script`].
/// Unlike there, a CR without LF does not end a comment.
///
/// # Errors
/// [`trefoil_model::Error::Invalid`] for the first mistake; its subject is the line and column.
pub fn parse(text: &str) -> Result<Vec<DdlStatement>> {
    let script = Script::read(Parser::new(text, Settings::default(), Mode::Plain), usize::MAX);
    if let Some(problem) = script.problems.into_iter().next() {
        return Err(problem.into());
    }

    let plain = |Item { place, statement, .. }| {
        statement.to_plain().ok_or_else(|| {
            let advice = "use `Client::apply_cql` or `trefoil schema apply`";
            place.error(format!("this {} is no DdlStatement; {advice}", statement.title())).into()
        })
    };
    script.items.into_iter().map(plain).collect()
}

/// A missing semicolon before a new line's statement is reported, and both statements are kept.
fn end(parser: &mut Parser) -> Parsed<()> {
    if parser.is_at_end() {
        return Ok(());
    }

    let problem = parser.unexpected("';' or the end of the input");
    let is_statement = parser.token.is_any("CREATE ALTER DROP USE TRUNCATE");
    if !(is_statement && parser.starts_line) {
        return Err(problem);
    }
    if !parser.findings.may_lack_semicolon {
        parser.report(problem);
    }
    Ok(())
}

/// Skips to the next semicolon, or to the next line that begins with CREATE.
fn skip_statement(parser: &mut Parser) {
    while !(parser.is_at_end() || (parser.starts_line && parser.token.is("CREATE"))) {
        parser.skip();
    }
}

/// One statement; USE yields none, nor does dropping an object that cannot exist.
fn statement(parser: &mut Parser) -> Parsed<Option<Statement>> {
    let place = parser.place();
    match parser.accept_one_of(&["use", "truncate", "create", "alter", "drop"]) {
        Some("use") => {
            parser.settings.keyspace = Some(parser.name("a keyspace name")?);
            Ok(None)
        }
        Some("truncate") => truncate(parser).map(Some),
        Some(verb) => {
            if verb == "create" && parser.clause("OR REPLACE")? {
                refuse_unsupported_object(parser, place)?;
                return Err(parser.unexpected("FUNCTION or AGGREGATE"));
            }

            if parser.accept("MATERIALIZED") {
                return view::statement(parser, verb).map(Some);
            }
            if let Err(refusal) = refuse_unsupported_object(parser, place) {
                return if verb == "drop" && accept_absent_object(parser)? { Ok(None) } else { Err(refusal) };
            }

            match verb {
                "create" => create(parser),
                "alter" => alter(parser),
                _ => drop(parser),
            }
            .map(Some)
        }
        None => Err(unsupported_statement(parser)),
    }
}

fn refuse_unsupported_object(parser: &Parser, statement: Place) -> Parsed<()> {
    let found = UNSUPPORTED_OBJECTS.iter().find(|(word, _)| parser.token.is(word));
    found.map_or(Ok(()), |(_, refusal)| Err(statement.error(refusal)))
}

/// Takes the rest of a DROP ... IF EXISTS of a function, aggregate or trigger. Returns whether it is one.
fn accept_absent_object(parser: &mut Parser) -> Parsed<bool> {
    let is_object = parser.accept_one_of(&["function", "aggregate", "trigger"]).is_some();
    if !(is_object && parser.accept("IF") && parser.accept("EXISTS")) {
        return Ok(false);
    }

    parser.qualified_name("a name", "")?;
    if parser.accept("ON") {
        parser.qualified_name("a table name", "")?;
    } else if parser.accept("(") {
        // The types of the arguments, which contain no parentheses.
        while !parser.accept(")") {
            if parser.is_at_end() {
                return Err(parser.unexpected("')'"));
            }
            parser.skip();
        }
    }
    Ok(true)
}

fn unsupported_statement(parser: &mut Parser) -> Problem {
    let place = parser.place();
    let rows = "is not supported: only schema statements are; use `trefoil put`, `get`, `delete` or `import` for rows";
    if let Some(word) = parser.accept_one_of(&DATA_STATEMENTS) {
        return place.error(format!("{} {rows}", word.to_ascii_uppercase()));
    }

    if parser.token.is("BEGIN") {
        // The statements inside end with semicolons of their own.
        while parser.token.kind != Kind::End && !parser.token.is("APPLY") && !parser.token.is("CREATE") {
            parser.skip();
        }
        return place.error(format!("BATCH {rows}"));
    }

    if parser.accept_one_of(&["grant", "revoke", "list"]).is_some() {
        return place.error(ROLES);
    }
    if parser.accept_one_of(&["attach", "detach"]).is_some() {
        return place.error(SERVICE_LEVELS);
    }

    match parser.accept_one_of(&SHELL_COMMANDS) {
        Some(word) => place.error(format!("the cqlsh command {} is not supported", word.to_ascii_uppercase())),
        None => parser.unexpected("CREATE, ALTER, DROP, TRUNCATE or USE"),
    }
}

/// The kind of object after CREATE, ALTER or DROP, in its present spelling.
fn object(parser: &mut Parser, kinds: &[&'static str], expected: &str) -> Parsed<&'static str> {
    match parser.accept_one_of(&["keyspace", "schema", "table", "columnfamily"]) {
        Some("keyspace" | "schema") => Ok("keyspace"),
        Some(_) => Ok("table"),
        None => parser.accept_one_of(kinds).ok_or_else(|| parser.unexpected(expected)),
    }
}

fn create(parser: &mut Parser) -> Parsed<Statement> {
    match object(parser, &["type", "index", "custom"], "KEYSPACE, TABLE, TYPE or INDEX")? {
        "keyspace" => keyspace::create_keyspace(parser),
        "table" => Ok(Statement::Plain(DdlStatement::CreateTable(table::create_table(parser)?))),
        "type" => Ok(Statement::Plain(DdlStatement::CreateType(types::create_type(parser)?))),
        "index" => index::create_index(parser, false),
        _ => {
            parser.expect("INDEX")?;
            index::create_index(parser, true)
        }
    }
}

fn alter(parser: &mut Parser) -> Parsed<Statement> {
    match object(parser, &["type"], "KEYSPACE, TABLE or TYPE")? {
        "keyspace" => keyspace::alter_keyspace(parser),
        "table" => alter::alter_table(parser),
        _ => alter::alter_type(parser),
    }
}

fn drop(parser: &mut Parser) -> Parsed<Statement> {
    let kind = object(parser, &["type", "index"], "KEYSPACE, TABLE, TYPE or INDEX")?;
    let if_exists = parser.clause("IF EXISTS")?;
    let plain = match kind {
        "keyspace" => DdlStatement::DropKeyspace(DropKeyspace { name: parser.keyspace_name()?, if_exists }),
        "table" => {
            let (keyspace, name) = parser.table_name()?;
            DdlStatement::DropTable(DropTable { keyspace, name, if_exists })
        }
        "type" => {
            let (keyspace, name) = parser.name_in_keyspace("a type name")?;
            DdlStatement::DropType(DropType { keyspace, name, if_exists })
        }
        _ => {
            let (keyspace, name) = parser.name_in_keyspace("an index name")?;
            return Ok(Statement::DropIndex(DropIndex { keyspace, name, if_exists }));
        }
    };
    Ok(Statement::Plain(plain))
}

fn truncate(parser: &mut Parser) -> Parsed<Statement> {
    parser.accept_one_of(&["table", "columnfamily"]);
    let (keyspace, name) = parser.table_name()?;
    if parser.token.is("USING") {
        return Err(parser.place().error("TRUNCATE ... USING TIMEOUT is not supported; remove the clause"));
    }
    Ok(Statement::Plain(DdlStatement::TruncateTable(TruncateTable { keyspace, name })))
}
