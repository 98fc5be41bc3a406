//! Classifies a statement by its first words, without parsing it.

use crate::telemetry::Summary;

/// The first words of the statements that change nothing.
const READING_VERBS: [&str; 5] = ["SELECT", "DESCRIBE", "DESC", "LIST", "USE"];
/// The first words of the other statements.
const WRITING_VERBS: [&str; 10] =
    ["INSERT", "UPDATE", "DELETE", "BEGIN", "CREATE", "ALTER", "DROP", "TRUNCATE", "GRANT", "REVOKE"];

/// Whether a statement begins with ALTER ROLE or ALTER USER.
pub(super) fn alters_role(text: &str) -> bool {
    let mut words = text.split_ascii_whitespace();
    let mut next_is =
        |any: &[&str]| words.next().is_some_and(|word| any.iter().any(|one| word.eq_ignore_ascii_case(one)));
    next_is(&["ALTER"]) && next_is(&["ROLE", "USER"])
}

/// Whether a statement certainly changes nothing. One that begins with a comment is not recognized.
pub(super) fn only_reads(text: &str) -> bool {
    verb(text, &READING_VERBS).is_some()
}

/// The verb and the table of a statement. The search for the table ends where a string, a quoted name or a comment may
/// begin, so the result never holds a literal.
pub(super) fn summary<'a>(text: &'a str, keyspace: &'a str) -> Summary<'a> {
    let operation = verb(text, &READING_VERBS).or_else(|| verb(text, &WRITING_VERBS)).unwrap_or("CQL");
    let keyword = match operation {
        "SELECT" | "DELETE" => "FROM",
        "INSERT" => "INTO",
        "UPDATE" => "UPDATE",
        "BEGIN" => return Summary::new("BATCH", ""),
        _ => return Summary::new(operation, ""),
    };

    let plain = text.split(['\'', '"', '$', '/', '-']).next().unwrap_or_default();
    let words = plain.split(|c: char| !c.is_ascii_alphanumeric() && c != '_' && c != '.');
    let name = words.filter(|word| !word.is_empty()).skip_while(|word| !word.eq_ignore_ascii_case(keyword)).nth(1);
    let found = Summary::new(operation, name.unwrap_or_default());
    Summary { keyspace: found.keyspace.or((!keyspace.is_empty()).then_some(keyspace)), ..found }
}

fn verb(text: &str, known: &[&'static str]) -> Option<&'static str> {
    let first = text.trim_start().split(|c: char| !c.is_ascii_alphabetic()).next()?;
    known.iter().copied().find(|verb| first.eq_ignore_ascii_case(verb))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_has_the_table_and_no_literal() {
        for (text, expected) in [
            (" select*from app.users where name = 'secret'", "SELECT app.users"),
            ("INSERT INTO users(id) VALUES (1)", "INSERT k.users"),
            ("UPDATE users SET n = 1", "UPDATE k.users"),
            ("DELETE m['from secret'] FROM users", "DELETE"),
            ("SELECT $$ from secret $$ FROM users", "SELECT"),
            ("SELECT a /* from secret */ FROM users", "SELECT"),
            ("CREATE ROLE ada WITH PASSWORD = 'secret'", "CREATE"),
            ("secret", "CQL"),
        ] {
            assert_eq!(summary(text, "k").name(), expected);
        }
    }
}
