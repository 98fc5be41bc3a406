//! Arguments: what is understood, what is refused, and with which exit code.

#![allow(clippy::unwrap_used, reason = "tests")]

mod printed;

use clap::CommandFactory;
use clap::error::ErrorKind;
use trefoil_driver::Consistency;

use super::*;

fn parse(arguments: &[&str]) -> Result<CommandLine, clap::Error> {
    super::parse(["trefoil"].iter().chain(arguments).map(OsString::from)).map(|(line, _)| line)
}

#[test]
fn the_definition_is_consistent() {
    CommandLine::command().debug_assert();
}

#[test]
fn wrong_usage_is_refused_before_anything_is_asked() {
    let cases: [(&[&str], ErrorKind, &str); 17] = [
        (&["dev"], ErrorKind::InvalidSubcommand, "run 'trefoild dev'"),
        (&["changes", "a.b", "--exec", "cat"], ErrorKind::MissingRequiredArgument, "--cursor"),
        (&["changes", "a.b", "--key", "row"], ErrorKind::MissingRequiredArgument, "--exec"),
        (&["get", "flights", "{}"], ErrorKind::ValueValidation, "expected KEYSPACE.TABLE"),
        (&["get", "a.b.c", "{}"], ErrorKind::ValueValidation, "expected KEYSPACE.TABLE"),
        (&["get", "a.b", "{"], ErrorKind::ValueValidation, "EOF while parsing"),
        (&["put", "a.b", "[]"], ErrorKind::ValueValidation, "an object with one member per column"),
        (&["get", "a.b", "{}", "--limit", "0"], ErrorKind::ValueValidation, "--limit"),
        (&["get", "a.b"], ErrorKind::MissingRequiredArgument, "<JSON-KEY>"),
        (&["status", "--consistency", "SERIAL"], ErrorKind::ValueValidation, "LOCAL_QUORUM or EACH_QUORUM"),
        (&["status", "--consistency", "UNSPECIFIED"], ErrorKind::ValueValidation, "LOCAL_QUORUM or EACH_QUORUM"),
        (&["scan", "a.b", "--count", "--format", "csv"], ErrorKind::ArgumentConflict, "--format"),
        (&["import", "a.b", "f.csv", "--reject", "bad"], ErrorKind::MissingRequiredArgument, "--max-errors"),
        (&["import", "a.b", "f.csv", "--in-flight", "0"], ErrorKind::ValueValidation, "--in-flight"),
        (&["bench", "write", "--rate", "5", "--in-flight", "5"], ErrorKind::ArgumentConflict, "--rate"),
        (&["bench", "write", "--duration", "20"], ErrorKind::ValueValidation, "20s, 500ms or 2m"),
        (&["bench", "scan"], ErrorKind::InvalidValue, "write, read, mixed"),
    ];
    for (arguments, kind, text) in cases {
        let error = parse(arguments).unwrap_err();
        assert_eq!(error.kind(), kind, "{arguments:?}: {error}");
        assert!(error.to_string().contains(text), "{arguments:?}: {error}");
        assert_eq!(error.exit_code(), 2, "{arguments:?}");
    }
}

#[test]
fn global_options_stand_anywhere() {
    let line = parse(&["status", "--json", "--endpoint", "a:1,b:2", "--consistency", "each_quorum"]).unwrap();
    assert!(line.global.json);
    assert_eq!(line.global.endpoint, ["a:1", "b:2"]);
    assert_eq!(line.global.consistency, Consistency::EachQuorum);
}

#[test]
fn help_and_version_are_no_failures() {
    for flag in ["--help", "--version"] {
        assert_eq!(parse(&[flag]).unwrap_err().exit_code(), 0);
    }
}

#[test]
fn every_visible_command_is_in_exactly_one_group() {
    let mut definition = CommandLine::command();
    definition.build();
    let visible = definition.get_subcommands().filter(|command| !command.is_hide_set());
    let mut visible: Vec<&str> = visible.map(|command| command.get_name()).collect();
    let mut grouped: Vec<&str> = help::GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
    visible.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(grouped, visible);
}

#[test]
fn only_the_top_level_help_is_grouped() {
    let help = |arguments: &[&str]| parse(arguments).unwrap_err().to_string();
    for arguments in [&["--help"][..], &["-h"], &["help"], &[]] {
        let text = help(arguments);
        assert!(text.contains("\n\nData commands:\n  put          Write one row\n"), "{text}");
        assert!(text.contains("--endpoint <URL>") && text.contains("\n\nExamples:\n"), "{text}");
    }
    let text = help(&["help", "backup"]);
    assert!(text.contains("\nCommands:\n") && !text.contains("Data commands:"), "{text}");
}
