//! The list of commands in `trefoil --help`, grouped by task. clap can only list them under one heading.

use std::fmt::Write;

use clap::Command;
use clap::error::{ContextKind, ContextValue};

/// The heading and the commands of each group. Every heading ends with "commands", by which scripts find the lists.
#[rustfmt::skip]
pub const GROUPS: &[(&str, &[&str])] = &[
    ("Schema and query commands", &["cql", "shell", "schema"]),
    ("Data commands",
     &["put", "get", "delete", "element", "increment", "scan", "import", "export", "changes", "object"]),
    #[cfg(feature = "migrate")]
    ("Migration commands", &["migrate"]),
    ("Monitoring commands",
     &["status", "health", "events", "history", "top", "clients", "traces", "tables", "replicas", "doctor"]),
    ("Cluster commands", &["ring", "node", "region", "upgrade", "limits", "settings"]),
    ("Maintenance commands", &["repair", "verify", "rebuild", "hints", "flush", "compaction", "clock"]),
    ("Backup commands", &["snapshot", "backup", "restore", "revert", "rewind", "undo"]),
    ("Security commands", &["role", "token", "certs"]),
    ("Testing commands", &["bench", "chaos", "demo"]),
    ("Offline commands", &["check", "sstable"]),
    ("Other commands", &["completions", "help"]),
];

/// clap adds the command `help` only when it parses.
const ABOUT_HELP: &str = "Print this message, or the help of a command";

/// Makes the help of `definition` list its commands by [`GROUPS`].
pub fn grouped(definition: Command) -> Command {
    let header = definition.get_styles().get_header();
    let literal = definition.get_styles().get_literal();
    let width = definition.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n");

    // Writing to a String does not fail.
    for (heading, names) in GROUPS {
        let _ = writeln!(template, "\n{header}{heading}:{header:#}");
        for name in *names {
            let about = definition.find_subcommand(name).and_then(Command::get_about);
            let about = about.map_or_else(|| ABOUT_HELP.to_owned(), ToString::to_string);
            let _ = writeln!(template, "  {literal}{name:width$}{literal:#}  {about}");
        }
    }

    let _ = write!(template, "\n{header}Global options:{header:#}\n{{options}}{{after-help}}");
    definition.help_template(template)
}

/// Replaces the tips of an error about a command that belongs to `trefoild`.
pub fn point_to_server(mut error: clap::Error) -> clap::Error {
    let Some(ContextValue::String(name)) = error.get(ContextKind::InvalidSubcommand).cloned() else { return error };
    if ["dev", "serve", "recover"].contains(&name.as_str()) {
        error.remove(ContextKind::SuggestedSubcommand);
        let tip = format!("that is a command of the server; run 'trefoild {name}'");
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}
