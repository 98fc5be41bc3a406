//! What the nodes that keep the metadata log write and send, put together as `docs/formats.md` draws it.

use std::fs;

use trefoil_meta::metadata::{Reason, Refusal};
use trefoil_server::metadata_log::foreign::{EXACT, FORGIVING};

use super::{kept, root};

const LOG_ID: &[u8] = &[6, 2, 40];
const VOTE: &[u8] = &[7, 2, 1];
/// Nodes 1 and 2 vote, 3 does not.
const MEMBERSHIP: &[u8] = &[1, 2, 1, 2, 3, 1, 2, 3];
/// By a new leader, a proposal, a change of the voters.
const ENTRIES: &[&[u8]] = &[&[6, 2, 40, 0], &[6, 2, 41, 1, 2, 8, 9], &[6, 2, 42, 2, 1, 1, 1, 1, 1]];

/// What each decoder reads, and what stands in frames of the log.
pub fn samples() -> Vec<Vec<u8>> {
    let records = [[&[3, 1][..], LOG_ID].concat(), [&[1, 3][..], &ENTRIES.concat()].concat(), vec![2, 41]];
    EXACT.iter().chain(FORGIVING).flat_map(|(name, _)| of(name)).chain(records).collect()
}

fn of(decoder: &str) -> Vec<Vec<u8>> {
    // The one frame of a file that is replaced whole.
    let payload = |file: &str| vec![kept(&[file])[0][8..].to_vec()];
    let refused = Refusal::new(Reason::UnknownTable, "table t", "there is none").encode();
    match decoder {
        "raft log id" => vec![LOG_ID.to_vec()],
        "raft vote" | "raft snapshot answer" => vec![VOTE.to_vec()],
        "raft membership" => vec![MEMBERSHIP.to_vec()],
        "raft stored membership" => vec![vec![0, 0, 0], [&[1][..], LOG_ID, MEMBERSHIP].concat()],
        "raft entry" => ENTRIES.iter().map(|entry| entry.to_vec()).collect(),
        "raft append" => {
            vec![[VOTE, &[1], LOG_ID, &[3], &ENTRIES.concat(), &[1], LOG_ID].concat(), [VOTE, &[0, 0, 0]].concat()]
        }
        "raft append answer" => vec![vec![0], vec![2], [&[3][..], VOTE].concat()],
        "raft vote request" => vec![[VOTE, &[1], LOG_ID].concat()],
        "raft vote answer" => vec![[VOTE, &[1, 0]].concat(), [VOTE, &[0, 1], LOG_ID].concat()],
        "raft snapshot" => vec![[VOTE, &[1], LOG_ID, &[0], MEMBERSHIP, b"\x0240\x03abc"].concat()],
        "news" => vec![vec![0], vec![1, 2, 7, 2, 8, 9, 8, 0], vec![2, 5, 5]],
        "question for news" => vec![vec![1, 40]],
        "retired types" => vec![vec![1], (1..=49).collect()],
        "vote file" => payload("metadata-vote"),
        "state file" => [payload("metadata-state"), payload("pinned-state")].concat(),
        "answer to a proposal" => vec![
            vec![1, 0, 40, 0],
            vec![1, 0, 40, 1],
            [&[1, 0, 40, 2][..], &refused].concat(),
            vec![2, 3],
            b"\x03later".to_vec(),
            b"\x04lost".to_vec(),
        ],
        "proposal" => vec![vec![0x90, 0x4e, 1, 2]],
        "log file" => kept(&["metadata-log"]),
        other => panic!("{other} has no samples"),
    }
}

#[test]
fn each_sample_is_read() {
    for (name, again) in EXACT.iter().chain(FORGIVING) {
        for sample in of(name) {
            assert!(again(sample.clone().into()).is_ok(), "{name}: {sample:?}");
        }
    }
}

/// Each encoding that the messages are made of has a decoder that is tried.
#[test]
fn no_message_is_left_out() {
    let source = fs::read_to_string(root().join("server/src/metadata_log/wire.rs")).unwrap();
    let quoted =
        |line: &str| Some(line.trim().strip_prefix("const WHAT: &'static str = \"")?.strip_suffix("\";")?.to_owned());
    let all: Vec<String> = source.lines().filter_map(quoted).collect();
    assert!(all.len() > 5, "they are declared in another way now");
    for what in all {
        assert!(EXACT.iter().any(|(name, _)| *name == what), "{what} is missing in metadata_log/foreign.rs");
    }
}
