//! Finds the statements of an application that two clusters would not execute alike.

use trefoil_meta::cql::lexer::{self, Token};

use super::report::{Finding, Level};

/// The functions whose result depends on the cluster that computes it.
const VOLATILE_FUNCTIONS: &str = "now uuid currenttimestamp current_timestamp currentdate current_date currenttime \
                                  current_time currenttimeuuid current_timeuuid";

/// The findings about one statement under dual writes. `place` locates it in messages, and `is_list` takes a
/// `keyspace.table` and a column.
pub fn findings(text: &str, place: &str, keyspace: &str, is_list: impl Fn(&str, &str) -> bool) -> Vec<Finding> {
    let words: Vec<Token<'_>> = lexer::words(text).collect();
    let mut findings = Vec::new();
    if !words.first().is_some_and(|first| first.is_any("INSERT UPDATE DELETE BEGIN")) {
        return findings;
    }

    // The statements of a batch may name different tables.
    for statement in words.chunk_by(|_, next| !next.is_any("INSERT UPDATE DELETE")) {
        let Some(table) = table(statement, keyspace) else { continue };
        let mut find = |level, text: &str| findings.push(Finding::new(level, &table, format!("{place} {text}")));

        if statement.iter().any(|word| word.is("IF")) {
            find(Level::Pause, "is a conditional write, which each cluster decides by itself");
        }
        let names_list = |word: &Token<'_>| word.name().is_some_and(|column| is_list(&table, &column));
        if statement.windows(2).any(|pair| (pair[1].is("[") || pair[1].is("-")) && names_list(&pair[0])) {
            find(Level::Pause, "changes a list by index or by value, which goes wrong until the row is copied");
        }
        if statement.windows(2).any(|pair| pair[0].is_any(VOLATILE_FUNCTIONS) && pair[1].is("(")) {
            find(Level::Warning, "writes a time or UUID that each cluster computes by itself; bind it instead");
        }
    }
    findings
}

/// The `keyspace.table` that a write changes.
fn table(statement: &[Token<'_>], keyspace: &str) -> Option<String> {
    let at = statement.iter().position(|word| word.is_any("INTO UPDATE FROM"))?;
    match &statement[at + 1..] {
        [keyspace, dot, table, ..] if dot.is(".") => Some(format!("{}.{}", keyspace.name()?, table.name()?)),
        rest => Some(format!("{keyspace}.{}", rest.first()?.name()?)),
    }
}
