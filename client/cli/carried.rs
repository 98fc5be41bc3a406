//! The options of this command line that a suggested command needs too: those that name the cluster and the bucket.
//!
//! Values from the environment are not carried, because the next command finds them there.

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};
use trefoil_model::shell::shell_word;

use super::ignored::OFFLINE;
use super::terminal::advice::Advice;

#[rustfmt::skip]
const OF_CONNECTION: &[&str] = &[
    "endpoint", "tls-dir", "tls-server-name", "user", "password-file", "allow-plaintext-password",
];

const OF_BACKUPS: &[&str] = &["bucket", "prefix", "s3-endpoint", "s3-region", "path-style", "cluster", "as-of"];

/// Its bucket is a mirror, so no other command means the same one.
const SWITCH: &str = "restore switch";

/// The commands whose results may suggest others. The rest print rows, or texts of users.
#[rustfmt::skip]
const ADVISING: &[&str] = &[
    "status", "doctor", "ring", "node", "region", "rebuild", "upgrade", "repair", "restore", "revert", "rewind", "undo",
    "backup list", "backup status", "backup drill", "backup prune",
];

/// An option as it was given.
struct Given {
    name: &'static str,
    /// With its value, after a space.
    words: String,
}

fn is_one_of(path: &str, names: &[&str]) -> bool {
    names.iter().any(|name| path.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with(' ')))
}

/// `matches` must be the result of parsing with `definition`. `None` if there is nothing to carry.
pub fn advice(definition: &Command, mut matches: &ArgMatches) -> Option<Advice> {
    let mut command = definition;
    let mut path = Vec::new();
    while let Some((name, inner)) = matches.subcommand() {
        command = command.find_subcommand(name)?;
        matches = inner;
        path.push(name);
    }
    let path = path.join(" ");

    let of_backups = if is_one_of(&path, &["backup", "restore"]) && path != SWITCH { OF_BACKUPS } else { &[] };
    let given: Vec<Given> =
        OF_CONNECTION.iter().chain(of_backups).filter_map(|name| find(command, matches, name)).collect();
    if given.is_empty() {
        return None;
    }

    let definition = definition.clone();
    let completion = Box::new(move |words: &str| missing(&definition, &given, words));
    Some(Advice { completion, covers_results: is_one_of(&path, ADVISING) })
}

fn find(command: &Command, matches: &ArgMatches, name: &'static str) -> Option<Given> {
    let option = command.get_arguments().find(|it| it.get_long() == Some(name))?;
    let id = option.get_id().as_str();
    if matches.value_source(id) != Some(ValueSource::CommandLine) {
        return None;
    }
    if !option.get_action().takes_values() {
        return Some(Given { name, words: format!(" --{name}") });
    }

    let values: Vec<_> = matches.get_raw(id)?.map(|value| value.to_string_lossy()).collect();
    Some(Given { name, words: format!(" --{name} {}", shell_word(&values.join(","))) })
}

/// The given options that the command of `words` can use, and lacks.
fn missing(definition: &Command, given: &[Given], words: &str) -> String {
    let mut command = definition;
    for word in words.split(' ') {
        let Some(inner) = command.find_subcommand(word) else { break };
        command = inner;
    }
    if std::ptr::eq(command, definition) || is_one_of(words, OFFLINE) {
        return String::new();
    }

    let has = |name: &str| words.split(' ').any(|word| word.strip_prefix("--") == Some(name));
    let is_needed = |name: &str| match OF_BACKUPS.contains(&name) {
        true => {
            let is_accepted = command.get_arguments().any(|it| it.get_long() == Some(name));
            is_accepted && !has("bucket") && !is_one_of(words, &[SWITCH])
        }
        false => true,
    };
    given.iter().filter(|it| is_needed(it.name) && !has(it.name)).map(|it| it.words.as_str()).collect()
}

#[cfg(test)]
mod tests;
