//! The bytes of the files in `metadata/`, and contents that no node writes.

use super::*;

#[test]
fn the_files_are_kept() {
    let (vfs, files) = directory();
    let membership = types::Membership::from(std::collections::BTreeSet::from([VoterId(1), VoterId(2)]));
    let voters = |log_id| types::StoredMembership::new(log_id, membership.clone());
    let position = Position { applied: Some(log_id(1, 2)), membership: voters(Some(log_id(0, 0))) };
    files.write_state(NodeId(2), &position, &seed(&[("eu", "a"), ("eu", "b")]), Level::ONE).unwrap();
    files.write_vote(&Vote::new_committed(3, VoterId(1))).unwrap();
    let (mut log, _) = LogFile::open(files.clone()).unwrap();
    log.rewrite(&Logged { purged: Some(log_id(1, 1)), entries: [(2, entry(1, 2))].into() }).unwrap();
    let blank = types::Entry { log_id: log_id(3, 3), payload: EntryPayload::Blank };
    let change = types::Entry { log_id: log_id(3, 4), payload: EntryPayload::Membership(membership.clone()) };
    log.append(&vec![blank.clone(), change.clone()]).unwrap();
    log.truncate(4).unwrap();
    for (name, kept) in [("state", "metadata-state"), ("vote", "metadata-vote"), ("log", "metadata-log")] {
        let bytes = golden(&format!("v1/{kept}"), &contents(&vfs, name));
        let file = vfs.open(&Path::new("data/metadata").join(name)).unwrap();
        file.set_len(0).unwrap();
        file.write_at(&bytes, 0).unwrap();
    }
    let saved = files.read_state().unwrap().unwrap();
    assert_eq!((saved.node, saved.position), (NodeId(2), position));
    assert_eq!(files.read_vote().unwrap(), Some(Vote::new_committed(3, VoterId(1))));
    let expected = Logged { purged: Some(log_id(1, 1)), entries: [(2, entry(1, 2)), (3, blank)].into() };
    assert_eq!(reopen(&files).unwrap(), expected);
}

/// Each would be taken and fail the node later: a number that none can follow, a beginning behind entries.
#[test]
fn what_no_node_writes_is_refused() {
    assert!(LogId::decode(log_id(1, u64::MAX - 1).encode()).is_ok());
    assert!(LogId::decode(log_id(1, u64::MAX).encode()).is_err());
    assert!(Vote::decode(Vote::new(u64::MAX, VoterId(1)).encode()).is_err());
    let (vfs, files) = directory();
    LogFile::open(files.clone()).unwrap().0.append(&vec![entry(1, 7)]).unwrap();
    let mut log = contents(&vfs, "log");
    let end = log.len() as u64;
    put_frame(&mut log, end, &[3, 0]);
    vfs.open(Path::new("data/metadata/log")).unwrap().write_at(&log, 0).unwrap();
    assert!(matches!(reopen(&files), Err(trefoil_model::Error::Corrupt(_))));
}
