//! Which options are reported as ignored, and the list of those that commands share.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::ffi::OsString;

use clap::CommandFactory;

use super::*;
use crate::{CommandLine, parse};

const REVERT: &str = "revert a.b --since 1 --until 2";

/// The option for which a command line is refused; empty if it is accepted.
fn ignored(words: &str) -> String {
    let (_, refusal) = parse(["trefoil"].into_iter().chain(words.split(' ')).map(OsString::from)).unwrap();
    refusal.unwrap_or_default().split(' ').next().unwrap().trim_start_matches("--").to_owned()
}

/// Every command with its path, outermost first.
fn commands() -> Vec<(String, Command)> {
    let mut definition = CommandLine::command();
    definition.build();

    let mut all = vec![(String::new(), definition)];
    let mut next = 0;
    while let Some((path, command)) = all.get(next).cloned() {
        let children = command.get_subcommands().filter(|it| it.get_name() != "help");
        all.extend(children.map(|it| (format!("{path} {}", it.get_name()).trim().to_owned(), it.clone())));
        next += 1;
    }
    all
}

#[test]
fn an_option_without_effect_is_refused() {
    let cases = [
        (format!("{REVERT} --columns price"), "columns"),
        (format!("{REVERT} --time-zone Europe/Berlin --round"), "time-zone"),
        (format!("{REVERT} --round"), "round"),
        (format!("{REVERT} --keys k.csv --columns a --time-zone Europe/Berlin --null NA"), ""),
        (format!("--consistency ALL {REVERT}"), "consistency"),
        ("rewind partitions a.b {} --at 1 --columns price".to_owned(), "columns"),
    ];
    let others = [
        ("backup prune --run --prefix staging", "prefix"),
        ("backup prune --run --prefix staging --bucket b", ""),
        ("backup list --s3-region eu-west-1", "s3-region"),
        ("import a.b rows.jsonl --null NA", "null"),
        ("import a.b rows.csv --null NA --columns a --time-zone UTC --consistency ALL", ""),
        ("import a.b rows.parquet --encoding latin1", "encoding"),
        ("import a.b . --encoding latin1", "encoding"),
        ("export a.b --json", "json"),
        ("export a.b --json --format csv", ""),
        ("export a.b rows --json", ""),
        ("snapshot export --table a.b dir --json", "json"),
        ("snapshot export --table a.b dir --coordinator 9", "coordinator"),
        ("scan a.b --null NA", "null"),
        ("snapshot export --table a.b dir --schema --delimiter ;", "delimiter"),
        ("element remove a.b {} c [1] --ttl 5", "ttl"),
        ("element append a.b {} c [1] --ttl 5 --consistency ALL", ""),
        ("object get ks name --consistency ALL", "consistency"),
        ("--endpoint a:1 check --dir d --coordinator 2", ""),
        ("status --consistency ALL", "consistency"),
        ("backup prune --bucket b --as-of 1", "as-of"),
        ("certs list --endpoint a:1", ""),
        ("bench write --columns 3", ""),
        ("status", ""),
    ];
    for (words, expected) in cases.iter().map(|(words, expected)| (words.as_str(), *expected)).chain(others) {
        assert_eq!(ignored(words), expected, "{words}");
    }
}

#[test]
fn help_offers_only_the_options_that_a_command_uses() {
    for (words, option, is_offered) in [
        ("scan", "--consistency <", true),
        ("status", "--consistency <", false),
        ("backup list", "--consistency <", false),
        ("element append", "--ttl <", true),
        ("element remove", "--ttl <", false),
        ("backup prune", "--as-of <", false),
        ("check", "--endpoint <", true),
    ] {
        let arguments = ["trefoil"].into_iter().chain(words.split(' ')).chain(["--help"]);
        let help = parse(arguments.map(OsString::from)).unwrap_err().to_string();
        assert_eq!(help.contains(option), is_offered, "{words}: {help}");
    }
}

#[test]
fn the_rules_name_existing_options_and_commands() {
    let commands = commands();
    for option in RULES.iter().flat_map(|rule| rule.options) {
        let has = |command: &Command| command.get_arguments().any(|it| it.get_long() == Some(option));
        assert!(commands.iter().any(|(_, command)| has(command)), "--{option}");
    }
    for name in WITH_CONSISTENCY.iter().chain(OFFLINE).filter(|name| cfg!(feature = "migrate") || **name != "migrate") {
        assert!(commands.iter().any(|(path, _)| path == name), "{name}");
    }
}

/// The compiler reports an option that nothing reads, but not one that only some of its commands read.
#[test]
#[cfg(feature = "migrate")]
fn every_shared_option_was_reviewed_for_each_of_its_commands() {
    use std::collections::BTreeMap;

    let commands = commands();
    let mut users: BTreeMap<(&str, String), Vec<&str>> = BTreeMap::new();
    for (path, command) in &commands {
        let is_own = |option: &&Arg| !option.is_global_set() && option.get_id() != "help";
        for option in command.get_arguments().filter(is_own) {
            let help = option.get_help().map(ToString::to_string).unwrap_or_default();
            if let Some(name) = option.get_long() {
                users.entry((name, help)).or_default().push(path);
            }
        }
    }

    let mut groups: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for ((name, _), mut paths) in users.into_iter().filter(|(_, paths)| paths.len() > 1) {
        paths.sort_unstable();
        groups.entry(paths.join(", ")).or_default().push(name);
    }

    let root = &commands[0].1;
    let globals = Vec::from_iter(root.get_arguments().filter(|it| it.is_global_set()).filter_map(Arg::get_long));
    let names = Vec::from_iter(root.get_subcommands().map(Command::get_name));
    let lines = [(names.join(", "), globals)].into_iter().chain(groups);
    let found: String = lines.map(|(paths, options)| format!("{paths}\n    --{}\n", options.join(" --"))).collect();

    assert!(
        found == include_str!("shared_options.txt"),
        "check that each of these options takes effect in each of its commands, add a rule to ignored.rs where it does \
         not, and then put this into shared_options.txt:\n{found}"
    );
}
