//! Completion: the keywords and names that are possible at the cursor.

use std::collections::BTreeMap;

use trefoil_meta::cql::lexer::{self, Kind, Token};
use trefoil_meta::cql::spelling;

use super::split;
use crate::terminal::output;

const FIRST_WORDS: &str = "ALTER BEGIN CONSISTENCY CREATE DELETE DESCRIBE DROP EXIT EXPAND GRANT HELP INSERT LIST \
    PAGING QUIT REVOKE SELECT SERIAL TRACING TRUNCATE UPDATE USE";
const SERIAL_LEVELS: &str = "LOCAL_SERIAL SERIAL";
const KEYWORDS: &str = "ADD ALL ALLOW AND APPLY AS ASC BATCH BY CAST CLUSTERING CONTAINS COUNT DELETE DESC DISTINCT \
    DROP EXISTS FILTERING FROM GROUP IF IN INSERT INTO JSON KEY KEYSPACE LIMIT LOGIN MODIFY NOT NULL ON ORDER \
    PARTITION PASSWORD PER PERMISSIONS PRIMARY RENAME REPLICATION ROLES SELECT SET STATIC SUPERUSER TABLE TIMESTAMP \
    TO TOKEN TTL UNLOGGED UPDATE USERS USING VALUES WHERE WITH WRITETIME";
/// Offered in CREATE and ALTER.
const TYPES: &str = "ASCII BIGINT BLOB BOOLEAN COUNTER DATE DECIMAL DOUBLE DURATION FLOAT FROZEN INET INT LIST MAP \
    SMALLINT TEXT TIME TIMEUUID TINYINT TUPLE UUID VARCHAR VARINT VECTOR";
const LEVELS: &str = "ONE TWO THREE QUORUM ALL LOCAL_ONE LOCAL_QUORUM EACH_QUORUM";
const OBJECTS: &str = "INDEX KEYSPACE ROLE TABLE TYPE USER";
const DESCRIBED: &str = "CLUSTER INDEX KEYSPACE KEYSPACES SCHEMA TABLE TABLES TYPE TYPES";
/// The keywords that precede the name of a table.
const BEFORE_TABLE: &str = "FROM INTO UPDATE TABLE TRUNCATE ON";

/// The names of the columns, by keyspace and table.
pub type Names = BTreeMap<String, BTreeMap<String, Vec<String>>>;

/// The offset of the word before the cursor, and the words that can replace it.
pub fn complete(input: &str, cursor: usize, names: &Names, keyspace: Option<&str>) -> (usize, Vec<String>) {
    let start = match lexer::tokens(&input[..cursor]).last().filter(|last| last.end() == cursor) {
        Some(Token { kind: Kind::Word | Kind::Unclosed("\""), at, .. }) => at,
        Some(Token { kind: Kind::Symbol | Kind::LineEnd, .. }) | None => cursor,
        Some(_) => return (cursor, Vec::new()),
    };

    let typed = &input[start..cursor];
    // A placeholder makes the word part of a statement even if it is empty or an open quote.
    let input = format!("{}_ {}", &input[..start], &input[cursor..]);
    let statement = split::statements(&input).take_while(|statement| statement.at <= start).last();
    let (text, at) = statement.map_or(("", 0), |statement| (statement.text, statement.at));
    let words: Vec<Token<'_>> = lexer::words(text).collect();
    let (before, after) = words.split_at(words.partition_point(|word| at + word.at < start));

    let (keywords, names) = Scope { names, keyspace }.choices(before, after);
    let is_lower = typed.starts_with(|c: char| c.is_ascii_lowercase());
    let keywords = keywords.into_iter().flat_map(str::split_whitespace);
    let keywords = keywords.map(|word| if is_lower { word.to_ascii_lowercase() } else { word.to_owned() });

    let lower = typed.to_lowercase();
    let mut found: Vec<String> = names.into_iter().filter(|name| !name.contains(output::is_control)).collect();
    // If nothing is typed, offer keywords only when there are no names, because they would bury the names. DESCRIBE is
    // the exception.
    if found.is_empty() || !typed.is_empty() || before.len() == 1 && before[0].is_any("DESCRIBE DESC") {
        found.extend(keywords);
    }

    found.retain(|word| {
        let word = word.to_lowercase();
        word.starts_with(&lower) || word.trim_start_matches('"').starts_with(&lower)
    });
    found.sort_unstable();
    found.dedup();
    (start, found)
}

struct Scope<'a> {
    names: &'a Names,
    keyspace: Option<&'a str>,
}

impl Scope<'_> {
    /// Lists of keywords, and names as they must be written.
    fn choices(&self, before: &[Token<'_>], after: &[Token<'_>]) -> (Vec<&'static str>, Vec<String>) {
        let keywords = |list| (vec![list], Vec::new());
        match before {
            [] => keywords(FIRST_WORDS),
            [first] if first.is("CONSISTENCY") => (vec![LEVELS, SERIAL_LEVELS], Vec::new()),
            [first] if first.is("SERIAL") => keywords("CONSISTENCY"),
            [first, _] if first.is("SERIAL") => keywords(SERIAL_LEVELS),
            [first] if first.is_any("PAGING EXPAND TRACING") => keywords("ON OFF"),
            [first] if first.is_any("CREATE ALTER DROP") => keywords(OBJECTS),
            [first] if first.is_any("DESCRIBE DESC") => (vec![DESCRIBED], self.tables_and_keyspaces()),
            [.., keyspace, dot] if dot.is(".") => (Vec::new(), self.tables(keyspace.name().as_deref())),
            [.., last] if last.is_any("USE KEYSPACE") => (vec!["IF"], spelled(self.names.keys())),
            [.., last] if last.is_any("TRUNCATE ON") => (vec!["ALL KEYSPACE TABLE"], self.tables_and_keyspaces()),
            [.., last] if last.is("TABLE") => (vec!["IF"], self.tables_and_keyspaces()),
            [.., last] if last.is_any(BEFORE_TABLE) || last.is("EXISTS") => (Vec::new(), self.tables_and_keyspaces()),
            [first, ..] => {
                let types = if first.is_any("CREATE ALTER") { TYPES } else { "" };
                // The table is the nearest before the cursor, as in a batch, or else the next, as in a SELECT.
                let earlier = (0..before.len()).rev().map(|at| &before[at..]);
                let mut places = earlier.chain((0..after.len()).map(|at| &after[at..]));
                (vec![KEYWORDS, types], places.find_map(|words| self.columns(words)).map(spelled).unwrap_or_default())
            }
        }
    }

    fn tables(&self, keyspace: Option<&str>) -> Vec<String> {
        spelled(keyspace.and_then(|name| self.names.get(name)).into_iter().flat_map(BTreeMap::keys))
    }

    fn tables_and_keyspaces(&self) -> Vec<String> {
        let keyspaces = self.names.keys().map(|name| spelling::name(name) + ".");
        keyspaces.chain(self.tables(self.keyspace)).collect()
    }

    /// The columns of the table, if the words begin like `FROM table`.
    fn columns(&self, words: &[Token<'_>]) -> Option<&Vec<String>> {
        let (keyword, name) = words.split_first()?;
        let (keyspace, table) = match name {
            _ if !keyword.is_any(BEFORE_TABLE) => return None,
            [keyspace, dot, table, ..] if dot.is(".") => (keyspace.name()?, table),
            [table, ..] => (self.keyspace?.to_owned(), table),
            [] => return None,
        };
        self.names.get(&keyspace)?.get(&table.name()?)
    }
}

fn spelled<'a>(names: impl IntoIterator<Item = &'a String>) -> Vec<String> {
    names.into_iter().map(|name| spelling::name(name)).collect()
}
