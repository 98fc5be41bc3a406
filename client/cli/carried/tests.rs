//! Which options a suggested command inherits.

#![allow(clippy::unwrap_used, reason = "tests")]

use clap::CommandFactory;

use crate::CommandLine;
use crate::terminal::advice::complete;

const CLUSTER: &str = "e0544f89-196a-4ccf-b01b-97f23bed2665";

/// `message` as the command of `words` prints it. `_` stands for a space within a word.
fn printed(words: &str, message: &str) -> String {
    let mut definition = CommandLine::command();
    let words = ["trefoil"].into_iter().chain(words.split(' ')).map(|word| word.replace('_', " "));
    let matches = definition.try_get_matches_from_mut(words).unwrap();
    super::advice(&definition, &matches).map_or(message.into(), |it| complete(message, &it.completion)).into_owned()
}

#[test]
fn a_suggested_command_reaches_the_same_cluster() {
    let words = "--endpoint a:1,b:2 restore status --tls-dir Bob's_keys --consistency ALL";
    let options = r"--endpoint a:1,b:2 --tls-dir 'Bob'\''s keys'";
    assert_eq!(
        printed(words, "see `trefoil status`, `x`, `trefoil certs init` or `trefoil ring abort`, not `trefoil "),
        format!(
            "see `trefoil status {options}`, `x`, `trefoil certs init` or `trefoil ring abort {options}`, not `trefoil "
        )
    );
    assert_eq!(printed("status", "see `trefoil hints`"), "see `trefoil hints`");
}

#[test]
fn a_suggested_command_reads_the_same_backups() {
    let options = format!("--bucket b --s3-endpoint http://s3:9000 --path-style --cluster {CLUSTER}");
    let restore = format!("restore run --all {options}");
    assert_eq!(printed(&restore, "`trefoil backup list`"), format!("`trefoil backup list {options}`"));

    for unchanged in ["`trefoil restore status`", "`trefoil restore switch 1`", "`trefoil backup list --bucket c`"] {
        assert_eq!(printed(&restore, unchanged), unchanged);
    }
    let switch = format!("restore switch {CLUSTER} --bucket copy");
    assert_eq!(printed(&switch, "`trefoil backup list`"), "`trefoil backup list`");
}
