//! The commands that the shell runs itself, under the names that they have in cqlsh.

use trefoil_driver::{Consistency, SerialConsistency};
use trefoil_meta::cql::lexer;

use crate::args::consistency;
use crate::terminal::error::{Error, Result};

/// The first words of the commands, including those of cqlsh that are refused.
pub const KEYWORDS: &str = "CONSISTENCY PAGING EXPAND HELP ? EXIT QUIT SOURCE LOGIN TRACING CAPTURE SHOW SERIAL";

/// The output of HELP.
pub const HELP: &str = "\
End a CQL statement with a semicolon; it may span lines. Tab completes keywords and names.
Ctrl-C discards the input or cancels a statement. Ctrl-R searches the history.

  USE keyspace;          set the keyspace of unqualified names
  DESCRIBE TABLES        list the tables; also KEYSPACES, TYPES, SCHEMA, or the name of an object
  CONSISTENCY [level]    show or set the consistency level; SERIAL and LOCAL_SERIAL make reads serial
  SERIAL CONSISTENCY [level]
                         show or set the level of statements with IF: SERIAL or LOCAL_SERIAL
  PAGING [rows|ON|OFF]   show or set after how many rows the shell pauses
  EXPAND [ON|OFF]        show or set whether each column gets a line of its own
  TRACING [ON|OFF]       show or set whether the steps of each statement are printed
  EXIT                   leave; also QUIT or Ctrl-D";

/// Rows between pauses, unless PAGING sets another number.
pub const PAUSE_ROWS: u32 = 100;

/// A command. Without an argument, a setting is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Directive {
    /// The consistency level.
    Consistency(Option<Consistency>),
    /// A serial level in the place of the consistency level.
    SerialReads(SerialConsistency),
    /// The level of conditional statements.
    SerialConsistency(Option<SerialConsistency>),
    /// Rows between pauses; 0 never pauses.
    Paging(Option<u32>),
    /// Whether each column gets a line.
    Expand(Option<bool>),
    /// Whether statements are traced.
    Tracing(Option<bool>),
    /// Lists the commands.
    Help,
    /// Ends the shell or the script.
    Exit,
}

/// The command in a statement's text, or `None` if the statement is for the server.
pub fn parse(text: &str) -> Result<Option<Directive>> {
    let words: Vec<String> = lexer::words(text).take(4).map(|word| word.text.to_ascii_uppercase()).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let refused = |message: &str| Error::Cql(message.to_owned());
    let paging = || refused("PAGING takes ON, OFF or a number of rows");

    Ok(Some(match words[..] {
        ["CONSISTENCY"] => Directive::Consistency(None),
        ["CONSISTENCY", "SERIAL"] => Directive::SerialReads(SerialConsistency::Serial),
        ["CONSISTENCY", "LOCAL_SERIAL"] => Directive::SerialReads(SerialConsistency::LocalSerial),
        ["CONSISTENCY", level] => {
            let level = consistency::parse(level).map_err(|reason| Error::Cql(format!("CONSISTENCY: {reason}")))?;
            Directive::Consistency(Some(level))
        }
        ["CONSISTENCY", ..] => return Err(refused("CONSISTENCY takes one level, such as QUORUM")),
        ["SERIAL", "CONSISTENCY"] => Directive::SerialConsistency(None),
        ["SERIAL", "CONSISTENCY", "SERIAL"] => Directive::SerialConsistency(Some(SerialConsistency::Serial)),
        ["SERIAL", "CONSISTENCY", "LOCAL_SERIAL"] => Directive::SerialConsistency(Some(SerialConsistency::LocalSerial)),
        ["SERIAL", ..] => return Err(refused("SERIAL CONSISTENCY takes SERIAL or LOCAL_SERIAL")),
        ["PAGING"] => Directive::Paging(None),
        ["PAGING", "ON"] => Directive::Paging(Some(PAUSE_ROWS)),
        ["PAGING", "OFF"] => Directive::Paging(Some(0)),
        ["PAGING", rows] => Directive::Paging(Some(rows.parse().map_err(|_| paging())?)),
        ["PAGING", ..] => return Err(paging()),
        ["EXPAND"] => Directive::Expand(None),
        ["EXPAND", switch @ ("ON" | "OFF")] => Directive::Expand(Some(switch == "ON")),
        ["EXPAND", ..] => return Err(refused("EXPAND takes ON or OFF")),
        ["TRACING"] => Directive::Tracing(None),
        ["TRACING", switch @ ("ON" | "OFF")] => Directive::Tracing(Some(switch == "ON")),
        ["TRACING", ..] => return Err(refused("TRACING takes ON or OFF")),
        ["HELP" | "?", ..] => Directive::Help,
        ["EXIT" | "QUIT"] => Directive::Exit,
        ["COPY", ..] => return Err(refused("COPY is a command of cqlsh; use `trefoil import` or `trefoil export`")),
        ["SOURCE", ..] => return Err(refused("SOURCE is a command of cqlsh; use `trefoil cql -f FILE`")),
        ["LOGIN", ..] => return Err(refused("LOGIN is a command of cqlsh; start again with --user")),
        ["SHOW", ..] => return Err(refused("SHOW is a command of cqlsh; use DESCRIBE or `trefoil status`")),
        ["CAPTURE", ..] => return Err(refused("CAPTURE is a command of cqlsh; HELP lists the commands of this shell")),
        _ => return Ok(None),
    }))
}
