//! Finds the options that a command accepts but cannot use, because it shares them with other commands.
//!
//! Such an option is refused. The options of the connection are accepted everywhere, so that a wrapper can add them to
//! any command. Values from the environment are meant for all commands too.

use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};

use super::formats::rows::Format;

/// The commands whose reads and writes use `--consistency`.
const WITH_CONSISTENCY: &[&str] =
    &["cql", "shell", "put", "get", "delete", "element", "increment", "scan", "import", "export", "migrate", "bench"];

/// The commands that contact no existing cluster.
#[rustfmt::skip]
pub const OFFLINE: &[&str] = &[
    "check", "sstable", "completions", "demo", "snapshot export", "certs init", "certs client", "certs node",
    "certs issuer", "certs renew", "certs show",
];

/// The shared options that some commands never use, each with those commands.
const NOT_OFFERED: &[(&str, &[&str])] = &[
    ("as-of", &["backup prune", "backup retire", "backup acknowledge-loss", "backup deletions"]),
    ("ttl", &["element remove"]),
];

const RULES: &[Rule] = &[
    Rule {
        options: &["columns"],
        holds: |line| line.lacks("keys") && line.is_one_of(&["revert", "rewind partitions"]),
        reason: "names the fields of a --keys file; to revert only some columns, use `trefoil revert --only-columns`",
    },
    Rule {
        options: &["time-zone", "date-order", "epoch-unit"],
        holds: |line| line.lacks("keys"),
        reason: "applies only to a --keys file, not to the times and keys in arguments; remove it",
    },
    Rule {
        options: &[
            "null",
            "dialect",
            "delimiter",
            "ignore-unknown",
            "encoding",
            "exported-at",
            "decimal-mark",
            "round",
        ],
        holds: |line| line.lacks("keys"),
        reason: "has no effect without --keys; remove it",
    },
    Rule {
        options: &["prefix", "s3-endpoint"],
        holds: |line| line.lacks("bucket"),
        reason: "needs --bucket; without that, the command uses the cluster's own backups",
    },
    Rule {
        options: &["as-of"],
        holds: |line| line.is_one_of(&["backup mirror"]) && line.is_given("follow"),
        reason: "does not go with --follow, because the past of a bucket never changes; remove one of them",
    },
    Rule {
        options: &["max-age-h"],
        holds: |line| line.is_given("follow"),
        reason: "has no effect with --follow; the metric backup_mirror_age_seconds shows a source that has stopped",
    },
    Rule {
        options: &["s3-region", "path-style"],
        holds: |line| line.lacks("bucket"),
        reason: "has no effect without --bucket; remove it",
    },
    Rule {
        options: &["null"],
        holds: |line| line.format().is_some_and(|format| format != Format::Csv),
        reason: "applies only to CSV; remove it",
    },
    Rule {
        options: &["encoding"],
        holds: |line| line.format() == Some(Format::Parquet),
        reason: "has no effect on Parquet; remove it",
    },
    Rule {
        options: &["format", "null", "dialect", "delimiter", "portable-types"],
        holds: |line| line.is_one_of(&["snapshot export"]) && line.is_given("schema"),
        reason: "has no effect with --schema; remove it",
    },
    Rule {
        options: &["json"],
        holds: |line| {
            let prints_rows = line.is_one_of(&["export", "snapshot export"]) && !line.is_given("schema");
            prints_rows && line.file().is_none() && line.format().is_none()
        },
        reason: "does not choose the format of the rows; add --format jsonl or --format csv",
    },
    Rule {
        options: &["coordinator"],
        holds: |line| line.is_one_of(&["snapshot export"]),
        reason: "does not choose the snapshots; remove it, and name their directories",
    },
    Rule {
        options: &["endpoint", "coordinator"],
        holds: |line| line.is_one_of(&["health"]),
        reason: "does not choose the node that is checked; give its HTTP port with --address",
    },
];

/// A condition under which some options have no effect.
struct Rule {
    /// The long names of the options.
    options: &'static [&'static str],
    holds: fn(&Line<'_>) -> bool,
    /// The rest of the message, after the option's name.
    reason: &'static str,
}

/// The innermost subcommand of a command line.
struct Line<'a> {
    path: Vec<&'a str>,
    command: &'a Command,
    matches: &'a ArgMatches,
}

impl Line<'_> {
    /// Whether the command is one of `names`, or a subcommand of one.
    fn is_one_of(&self, names: &[&str]) -> bool {
        is_one_of(&self.path, names)
    }

    fn id_of(&self, option: &str) -> Option<&str> {
        self.command.get_arguments().find(|it| it.get_long() == Some(option)).map(|it| it.get_id().as_str())
    }

    fn is_given(&self, option: &str) -> bool {
        self.id_of(option).is_some_and(|id| self.matches.value_source(id) == Some(ValueSource::CommandLine))
    }

    /// Whether the command has this option, and got no value for it from anywhere.
    fn lacks(&self, option: &str) -> bool {
        self.id_of(option).is_some_and(|id| !self.matches.contains_id(id))
    }

    /// The file of rows, if one is named.
    fn file(&self) -> Option<&PathBuf> {
        ["file", "output"].into_iter().find_map(|id| self.matches.try_get_one::<PathBuf>(id).ok().flatten())
    }

    /// The format of the file of rows, if an option or the file's name gives it. Only Parquet is read from a directory.
    fn format(&self) -> Option<Format> {
        let named = self.matches.try_get_one::<Format>("format").ok().flatten().copied();
        named.or_else(|| match self.file()? {
            file if self.is_one_of(&["import"]) && file.is_dir() => Some(Format::Parquet),
            file => Format::of_file(file),
        })
    }
}

fn is_one_of(path: &[&str], names: &[&str]) -> bool {
    names.iter().any(|name| path.starts_with(&Vec::from_iter(name.split(' '))))
}

/// The shared options that the command at `path` never uses.
fn not_offered(path: &[&str]) -> Vec<&'static str> {
    let listed = NOT_OFFERED.iter().filter(|(_, commands)| is_one_of(path, commands)).map(|(option, _)| *option);
    let has_consistency = is_one_of(path, WITH_CONSISTENCY) && !is_one_of(path, &["migrate roles"]);
    listed.chain((!has_consistency).then_some("consistency")).collect()
}

/// Removes from each command's help the shared options that it never uses.
pub fn hide(definition: Command) -> Command {
    let globals = Vec::from_iter(definition.get_arguments().filter(|option| option.is_global_set()).cloned());
    definition.mut_subcommands(|command| hide_below(command, &[], &globals))
}

fn hide_below(command: Command, parents: &[&str], globals: &[Arg]) -> Command {
    let name = command.get_name().to_owned();
    let path = [parents, &[name.as_str()]].concat();
    let hidden = not_offered(&path);
    let is_hidden = |option: &Arg| option.get_long().is_some_and(|long| hidden.contains(&long));

    // A command's own copy of a global option takes the place of the inherited one.
    let command = command.args(globals.iter().filter(|option| is_hidden(option)).cloned());
    let command = command.mut_args(|option| if is_hidden(&option) { option.hide(true) } else { option });
    command.mut_subcommands(|child| hide_below(child, &path, globals))
}

/// The error for the first given option that has no effect. `matches` must be the result of parsing with `definition`.
pub fn find(definition: &Command, matches: &ArgMatches) -> Option<String> {
    let mut line = Line { path: Vec::new(), command: definition, matches };
    while let Some((name, matches)) = line.matches.subcommand()
        && let Some(command) = line.command.find_subcommand(name)
    {
        line.path.push(name);
        line.command = command;
        line.matches = matches;
    }

    if let Some(option) = not_offered(&line.path).into_iter().find(|option| line.is_given(option)) {
        return Some(format!("--{option} does not apply to this command; remove it"));
    }
    RULES.iter().filter(|rule| (rule.holds)(&line)).find_map(|rule| {
        let option = rule.options.iter().find(|option| line.is_given(option))?;
        Some(format!("--{option} {}", rule.reason))
    })
}

#[cfg(test)]
mod tests;
