//! Every command and option that a message of any crate names must exist, and a command to run must be complete.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use clap::error::ErrorKind;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// What a placeholder may stand for.
const VALUES: [&str; 4] = ["1", "e0544f89-196a-4ccf-b01b-97f23bed2665", "a.b", ""];

/// The commands whose placeholders stand for several words, with an example.
const EXPANDED: [(&str, &str); 3] = [
    ("trefoil revert {} {} --undo", "trefoil revert a.b --since 1 --until 2 --undo"),
    ("trefoil backup list {}", "trefoil backup list --bucket b"),
    ("trefoil schema apply {} FILE", "trefoil schema apply --map-region a=b FILE"),
];

/// After these words a command must work as it stands. After others, such as "use", it may be a mere name.
#[rustfmt::skip]
const IMPERATIVES: [&str; 9] = [
    "run ", "see ", "review ", "follow it with ", "follow that with ", "stop it with ", "cancel it with ", "undo: ",
    "undo it: ",
];

/// Options of other programs, a hidden one, and the start of two.
const FOREIGN: [&str; 8] =
    ["--ssl", "--git-dir", "--features", "--release", "--value", "--property", "--until-input-ends", "--local-"];

/// The files of the programs, without their tests.
fn sources() -> Vec<PathBuf> {
    let mut files = Vec::new();
    let folders = ["src", "server", "client/cli", "client/driver", "proto"];
    let mut directories = Vec::from(folders.map(|it| Path::new(ROOT).join(it)));
    while let Some(directory) = directories.pop() {
        for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
            if path.file_stem().is_some_and(|stem| stem.to_string_lossy().ends_with("tests")) {
                continue;
            }
            if path.is_dir() {
                directories.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                files.push(path);
            }
        }
    }
    files
}

/// Each line of code after its file's name, with continued strings joined.
fn lines() -> Vec<(String, String)> {
    let mut lines = Vec::new();
    for path in sources() {
        let text = fs::read_to_string(&path).unwrap();
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let joined: String = code.split("\\\n").map(str::trim_start).collect();
        let name = path.strip_prefix(ROOT).unwrap().display().to_string();
        let code = joined.lines().filter(|line| !line.trim_start().starts_with("//"));
        lines.extend(code.map(|line| (name.clone(), line.to_owned())));
    }
    lines
}

/// The commands of `program` between backticks, each with the text before it.
fn commands<'a>(line: &'a str, program: &str) -> Vec<(&'a str, &'a str)> {
    let start = format!("`{program} ");
    let command = |at: usize| Some((&line[..at], line[at + 1..].split_once('`')?.0));
    line.match_indices(&start).filter_map(|(at, _)| command(at)).collect()
}

/// The command with each combination of values for its `{placeholders}`.
fn instances(command: &str) -> Vec<String> {
    let placeholder = command.split_once('{').and_then(|(before, rest)| Some((before, rest.split_once('}')?.1)));
    let Some((before, after)) = placeholder else { return vec![command.to_owned()] };
    let values = VALUES.iter().filter(|value| !value.is_empty() || !before.ends_with(' '));
    values.flat_map(|value| instances(&format!("{before}{value}{after}"))).collect()
}

fn check(command: &str, may_be_incomplete: bool) -> Result<(), String> {
    let command = EXPANDED.iter().find(|(it, _)| *it == command).map_or(command, |(_, example)| example);
    let mut failure = String::new();
    for instance in instances(&command.replace(" ID", " {}")) {
        let Err(error) = super::parse(&Vec::from_iter(instance.split_whitespace().skip(1))) else { return Ok(()) };
        let is_incomplete = match error.kind() {
            ErrorKind::MissingRequiredArgument | ErrorKind::MissingSubcommand => true,
            ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => true,
            ErrorKind::InvalidValue => instance.rsplit(' ').next().is_some_and(|last| last.starts_with("--")),
            _ => false,
        };
        if is_incomplete && may_be_incomplete {
            return Ok(());
        }
        failure = format!("{:?}", error.kind());
    }
    Err(failure)
}

fn options(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|it: char| !it.is_ascii_alphanumeric() && it != '-');
    words
        .filter(|word| word.strip_prefix("--").is_some_and(|name| name.starts_with(|it: char| it.is_ascii_lowercase())))
}

fn reference() -> String {
    fs::read_to_string(Path::new(ROOT).join("docs/commands.md")).unwrap()
}

#[test]
fn every_printed_command_parses() {
    let mut faults = Vec::new();
    let mut checked = BTreeSet::new();
    for (file, line) in lines() {
        for (before, command) in commands(&line, "trefoil") {
            let is_imperative = IMPERATIVES.iter().any(|words| before.ends_with(words));
            if checked.insert((command.to_owned(), is_imperative)) {
                faults.extend(check(command, !is_imperative).err().map(|kind| format!("{file}: `{command}`: {kind}")));
            }
        }
    }
    assert!(checked.len() > 120, "only {} commands were found", checked.len());
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// The server's parser is out of reach here, but the reference is generated from it.
#[test]
fn every_printed_command_of_the_server_is_in_the_reference() {
    let reference = reference();
    let mut faults = Vec::new();
    for (file, line) in lines() {
        for (_, command) in commands(&line, "trefoild") {
            let path: Vec<&str> = command.split(' ').take_while(|word| !word.starts_with(['-', '{'])).collect();
            let section = reference.split_once(&format!("# {}\n", path.join(" "))).map(|(_, rest)| rest);
            let section = section.and_then(|rest| rest.split("\n##").next());
            if !section.is_some_and(|text| options(command).all(|option| options(text).any(|it| it == option))) {
                faults.push(format!("{file}: `{command}`"));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn every_printed_option_is_in_the_reference() {
    let reference = reference();
    let known: Vec<&str> = options(&reference).chain(FOREIGN).collect();
    let mut faults = Vec::new();
    for (file, line) in lines() {
        faults.extend(options(&line).filter(|it| !known.contains(it)).map(|option| format!("{file}: {option}")));
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
