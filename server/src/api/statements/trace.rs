//! Starts the trace of a request, and gives it the statement without anything that could be a password.

use std::sync::Arc;

use trefoil_cql::native::consistency;
use trefoil_meta::cql::lexer::{Dialect, Kind};

use super::Dispatcher;
use crate::clock;
use crate::coordinate::traces::{Recording, TEXT_BYTES_MAX};

/// The statements that are parsed in full before they start, so that every constant in them is known to be a literal.
const DATA_VERBS: &str = "SELECT INSERT UPDATE DELETE BEGIN";

/// The most tokens that a trace keeps of any other statement.
const OTHER_TOKENS_MAX: usize = 2;

impl Dispatcher {
    /// Starts a trace.
    #[cold]
    pub(crate) fn begin_trace(&self, request: &str) -> Arc<Recording> {
        let node = self.shared().identity.node;
        self.admin.traces.begin(node, self.call.sender(), self.call.role_life(), request, clock::now())
    }

    /// Adds the statements of a request to its trace, once they have been accepted. Each is given as a prepared ID and
    /// the text to use if that is unknown. `level` is the native protocol's number of the consistency level.
    #[cold]
    pub(crate) fn describe_trace(&self, recording: &Recording, statements: &[(&[u8], &str)], level: Option<u16>) {
        let state = self.shared().cluster.load();
        let mut shapes = String::new();
        for (id, text) in statements {
            if shapes.len() > TEXT_BYTES_MAX {
                break;
            }
            shapes += if shapes.is_empty() { "" } else { "; " };
            shapes += &self.prepared.get(id, &state).map_or_else(|_| shape(text), |prepared| shape(&prepared.text));
        }

        let name = |number: u16| match consistency::serial(number) {
            Some(serial) => Some(serial.to_string()),
            None => consistency::of_write(number).ok().map(|level| level.to_string()),
        };
        recording.describe(&shapes, level.and_then(name).unwrap_or_default());
        recording.add(|| "Resolved the statement".to_owned());
    }
}

/// The beginning of a statement, with `?` for each literal and without comments.
fn shape(text: &str) -> String {
    let mut out = String::new();
    let mut end = 0;
    let tokens_max =
        if Dialect::Statement.token_at(text, 0).is_any(DATA_VERBS) { usize::MAX } else { OTHER_TOKENS_MAX };

    for number in 0.. {
        let token = Dialect::Statement.token_at(text, end);
        if token.kind == Kind::End {
            break;
        }
        if number == tokens_max || out.len() > TEXT_BYTES_MAX {
            return out + " ...";
        }

        if token.at > end && number > 0 {
            out.push(' ');
        }
        out += match token.kind {
            Kind::Word | Kind::Quoted | Kind::Symbol => &token.text[..token.text.floor_char_boundary(TEXT_BYTES_MAX)],
            _ => "?",
        };
        end = token.end();
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shape_has_no_literals_no_comments_and_no_options_of_roles() {
        for (text, expected) in [
            (" select a,\"B\"\nFROM k.t WHERE a=7 AND b = :b;", "select a,\"B\" FROM k.t WHERE a=? AND b = :b;"),
            ("/* pw */ UPDATE t SET v = 'p''w', q = $$pw$$ -- pw", "UPDATE t SET v = ?, q = ?"),
            ("INSERT INTO t (k) VALUES (0xcafe)", "INSERT INTO t (k) VALUES (?)"),
            ("CREATE ROLE r WITH PASSWORD = 'pw'", "CREATE ROLE ..."),
            ("ALTER ROEL r PASWORD pw", "ALTER ROEL ..."),
            ("USE k", "USE k"),
            ("", ""),
        ] {
            assert_eq!(shape(text), expected);
        }
        assert!(shape(&format!("SELECT {}", "a, ".repeat(100_000))).len() < 2 * TEXT_BYTES_MAX);
    }
}
