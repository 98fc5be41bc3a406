//! Voters whose directories are restored from an older image.

use std::collections::BTreeMap;

use super::*;
use crate::metadata_log::recovery::{Answer, Permit, Recoveries, Recovery, Standing};

const ALL: [&str; 4] = ["a", "b", "c", "d"];

fn mark(vfs: &MemoryVfs) {
    vfs.create(Path::new("data/metadata/recovering")).unwrap();
    vfs.sync_dir(Path::new("data/metadata")).unwrap();
}

async fn create(nodes: &Nodes, at: usize, names: &[&str]) {
    for name in names {
        // A proposal may lose its leader; it is then in the log or not.
        let began = Instant::now();
        let epoch = loop {
            match nodes.sites[at].log().propose(keyspace(name), WAIT).await {
                Ok(proposed) => break proposed.epoch,
                Err(ProposeError::Refused(_)) => break nodes.sites[at].log().state().epoch(),
                Err(error) => assert!(began.elapsed() < PATIENCE * 3, "{error}"),
            }
        };
        nodes.reach(epoch).await;
    }
}

async fn until(what: &str, is_so: impl Fn() -> bool) {
    let wait = async {
        while !is_so() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    assert!(tokio::time::timeout(PATIENCE, wait).await.is_ok(), "waited until {what}");
}

async fn all_have_everything(nodes: &Nodes) {
    for site in &nodes.sites {
        let log = site.log();
        until("it has every keyspace", || keyspaces(&log) == ALL).await;
        until("it has recovered", || log.recovery().is_none()).await;
        assert!(!site.vfs.exists(Path::new("data/metadata/recovering")).unwrap());
    }
}

/// Node 2 is restored to before `a` and `b`, which only nodes 1 and 2 had acknowledged. All are stopped.
async fn only_the_first_has_it() -> Nodes {
    let mut nodes = Nodes::new(&["a", "b", "c"]);
    nodes.start().await;
    nodes.stop().await;
    let image = nodes.sites[1].vfs.image();
    nodes.sites[0].start().await.unwrap();
    nodes.sites[1].start().await.unwrap();
    create(&nodes, 0, &["a", "b"]).await;
    nodes.stop().await;
    nodes.sites[1].vfs = image;
    nodes
}

#[tokio::test]
async fn a_restored_leader_does_not_resume_its_term() {
    let mut nodes = Nodes::new(&["a", "b", "c"]);
    nodes.start().await;
    let first = leader(&nodes).await;
    let image = nodes.sites[first].vfs.image();
    create(&nodes, first, &["a", "b"]).await;
    nodes.stop().await;
    nodes.sites[first].vfs = image;
    nodes.start().await;
    create(&nodes, first, &["c", "d"]).await;
    all_have_everything(&nodes).await;
    nodes.stop().await;
}

#[tokio::test]
async fn a_restored_follower_elects_no_stale_voter_while_a_better_one_answers() {
    let nodes = only_the_first_has_it().await;
    nodes.sites[0].start().await.unwrap();
    nodes.sites[1].start().await.unwrap();
    let stale = nodes.sites[2].start().await.unwrap();
    stale.raft().unwrap().trigger().elect(false).await.unwrap();
    let vote = Vote::new(1_000, VoterId(3));
    let request = openraft::raft::VoteRequest::<Types>::new(vote, Some(log_id(1, 1)));
    let answer = nodes.sites[1].log().handle(CallKind::RaftVote, request.encode()).await;
    assert!(matches!(answer, Err(CallError::Refused(_))), "{answer:?}");
    create(&nodes, 2, &["c", "d"]).await;
    all_have_everything(&nodes).await;
    nodes.stop().await;
}

#[tokio::test]
async fn a_suspect_voter_waits_for_every_voter_that_may_have_more_even_across_a_restart() {
    let nodes = only_the_first_has_it().await;
    mark(&nodes.sites[1].vfs);
    nodes.sites[2].start().await.unwrap();
    for seed in 0..2 {
        nodes.sites[1].crash(seed).await;
        let log = nodes.sites[1].start().await.unwrap();
        until("it names the missing voter", || log.recovery().is_some_and(|text| text.contains("from node 1 ("))).await;
        let refused = nodes.sites[2].log().propose(keyspace("lost"), Duration::from_secs(3)).await;
        let Err(error @ ProposeError::Unavailable { .. }) = refused else { panic!("{refused:?}") };
        assert!(error.to_string().contains("may be an older copy"), "{error}");
    }
    nodes.sites[0].start().await.unwrap();
    create(&nodes, 1, &["c", "d"]).await;
    all_have_everything(&nodes).await;
    nodes.stop().await;
}

#[tokio::test]
async fn voters_that_are_all_suspect_continue_from_the_longest_log() {
    let nodes = only_the_first_has_it().await;
    nodes.sites.iter().for_each(|site| mark(&site.vfs));
    nodes.start().await;
    create(&nodes, 2, &["c", "d"]).await;
    all_have_everything(&nodes).await;
    nodes.stop().await;
}

#[tokio::test]
async fn an_idle_leader_refills_a_restored_follower() {
    let mut nodes = Nodes::new(&["a", "b", "c"]);
    nodes.start().await;
    let first = leader(&nodes).await;
    let follower = (first + 1) % 3;
    let image = nodes.sites[follower].vfs.image();
    create(&nodes, first, &ALL).await;
    nodes.sites[follower].crash(1).await;
    mark(&image);
    nodes.sites[follower].vfs = image;
    nodes.sites[follower].start().await.unwrap();
    all_have_everything(&nodes).await;
    nodes.stop().await;
}

#[tokio::test]
async fn a_restored_sole_voter_continues_from_the_state_of_the_other_nodes() {
    let mut nodes = Nodes::new(&["a", "a", "a"]);
    nodes.start().await;
    let image = nodes.sites[0].vfs.image();
    create(&nodes, 0, &["a", "b", "c"]).await;
    nodes.sites[0].crash(1).await;
    nodes.sites[0].vfs = image;
    nodes.sites[0].start().await.unwrap();
    create(&nodes, 1, &["d"]).await;
    all_have_everything(&nodes).await;
    nodes.stop().await;
    nodes.start().await;
    let last = propose(&nodes.sites[0].log(), keyspace("after")).await;
    nodes.reach(last.epoch).await;
    assert!(nodes.sites.iter().all(|site| site.log().state() == nodes.sites[0].log().state()));
    nodes.stop().await;
}

#[tokio::test]
async fn a_voter_whose_log_was_purged_beyond_its_state_is_refilled() {
    let nodes = Nodes::new(&["a", "b", "c"]);
    nodes.start().await;
    create(&nodes, 0, &["a", "b"]).await;
    nodes.sites[2].crash(1).await;

    let files = Files::open(Arc::new(nodes.sites[2].vfs.clone()), Path::new("data")).unwrap();
    let (mut file, _) = LogFile::open(files).unwrap();
    file.rewrite(&Logged { purged: Some(log_id(1_000, 1_000)), ..Logged::default() }).unwrap();

    nodes.sites[2].start().await.unwrap();
    create(&nodes, 2, &["c", "d"]).await;
    all_have_everything(&nodes).await;
    nodes.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_voter_with_a_slow_start_does_not_depose_the_leader() {
    let nodes = Nodes::new(&["a", "b", "c"]).apart(Duration::from_millis(10));
    nodes.start().await;
    create(&nodes, 0, &["a"]).await;
    let first = leader(&nodes).await;
    let term = || nodes.sites[first].log().raft().unwrap().metrics().borrow_watched().current_term;
    let before = term();

    let follower = (first + 1) % 3;
    nodes.sites[follower].crash(1).await;
    nodes.cut(follower);
    nodes.sites[follower].start().await.unwrap();
    tokio::time::sleep(Duration::from_secs(20)).await;
    nodes.heal();
    tokio::time::sleep(Duration::from_secs(20)).await;

    assert_eq!(term(), before);
    nodes.stop().await;
}

fn standing(term: u64, node: u32, index: u64) -> Standing {
    let ballot = Ballot { term, node_id: VoterId(node) };
    Standing { ballot, last: Some(LogId::new(ballot, index)) }
}

fn round(answers: &[(u32, Standing)]) -> BTreeMap<NodeId, Answer> {
    answers.iter().map(|(node, standing)| (NodeId(*node), Answer { standing: *standing, is_intact: true })).collect()
}

/// For every quorum that acknowledged an entry, every set of other restored voters and every set that answers.
#[test]
fn a_suspect_voter_never_helps_a_log_that_lacks_an_entry_which_survives() {
    let (old, new) = (standing(1, 9, 5), standing(2, 9, 7));
    let has = |set: u32, node: u32| set & (1 << (node - 1)) != 0;
    let mut helped = 0;
    for voters in 2..=5u32 {
        let with_first = || (0..1u32 << voters).filter(|set| has(*set, 1));
        for acknowledged in with_first().filter(|set| set.count_ones() > voters / 2) {
            for restored in with_first().filter(|restored| acknowledged & !restored != 0) {
                for answering in with_first() {
                    let answer = |node| {
                        let standing = if has(acknowledged & !restored, node) { new } else { old };
                        (NodeId(node), Answer { standing, is_intact: !has(restored, node) })
                    };
                    let answers = (2..=voters).filter(|node| has(answering, *node)).map(answer).collect();
                    let permit = Recovery::new(voters as usize, old, true, false).record(old, answers);
                    let case = format!("{voters} voters, {acknowledged:b} {restored:b} {answering:b}: {permit:?}");
                    assert!(!permit.considers(&Standing { ballot: new.ballot, ..old }), "{case}");
                    assert!(!permit.follows(old.ballot) && !permit.campaigns, "{case}");
                    assert!(permit.follows(new.ballot) || answering.count_ones() < voters, "{case}");
                    helped += usize::from(permit.considers(&new));
                }
            }
        }
    }
    assert!(helped > 0, "it votes where the others cannot do without it");
}

#[test]
fn a_voter_that_finds_its_own_later_term_at_a_peer_is_suspect() {
    let (own, later) = (standing(1, 1, 5), standing(2, 1, 6));
    let after = |theirs, quorum_suffices| {
        let mut recovery = Recoveries::new(NodeId(1), own, false, quorum_suffices);
        (recovery.record(&Voters::settled(ids(&[1, 2, 3])), own, &round(&[(2, theirs)])), recovery.is_suspect())
    };
    assert_eq!(after(later, false), (Permit { floor: later, ..Permit::default() }, true));
    assert!(after(standing(1, 1, 6), false).1, "an entry of its own term that it does not have");
    let (lagging, is_suspect) = after(standing(2, 3, 6), false);
    assert!(!is_suspect && lagging.follows && lagging.votes && !lagging.campaigns);
    let (overridden, _) = after(later, true);
    assert!(overridden.considers(&later) && !overridden.considers(&own) && !overridden.campaigns);
}

#[test]
fn a_suspect_voter_goes_by_the_latest_answer_of_each_voter() {
    let (own, later) = (standing(1, 1, 5), standing(2, 3, 6));
    let mut recovery = Recovery::new(3, own, true, false);
    assert!(!recovery.record(own, round(&[(2, own), (3, later)])).votes, "the two others can elect a leader");
    let suspect_too = [(NodeId(2), Answer { standing: own, is_intact: false })].into();
    let permit = recovery.record(Standing { ballot: later.ballot, ..own }, suspect_too);
    assert!(permit.considers(&later) && !permit.considers(&own));
    assert!(permit.follows(own.ballot), "Raft answers a leader of a lower ballot, which then steps down");
}

#[test]
fn during_a_change_a_suspect_voter_needs_both_sets_and_any_other_needs_one() {
    let (own, later) = (standing(1, 2, 5), standing(2, 4, 6));
    let voters = Voters { current: ids(&[1, 2, 3]), next: Some(ids(&[1, 4, 5])) };
    let mut suspect = Recoveries::new(NodeId(1), own, true, false);
    assert!(!suspect.record(&voters, own, &round(&[(2, own), (3, own)])).follows);
    assert_eq!(suspect.silent(), ids(&[4, 5]));
    let permit = suspect.record(&voters, own, &round(&[(4, later), (5, own)]));
    assert!(permit.follows(later.ballot) && !permit.follows(own.ballot) && !permit.campaigns);
    for answering in [2, 4] {
        let mut intact = Recoveries::new(NodeId(1), own, false, false);
        assert!(intact.record(&voters, own, &round(&[(answering, own)])).campaigns);
    }
}

#[test]
fn an_ordinary_restart_forgets_the_floor_of_a_voter_that_has_gone() {
    let own = standing(1, 2, 5);
    let mut recovery = Recovery::new(3, own, false, false);
    assert!(!recovery.record(own, round(&[(2, standing(1, 2, 6)), (3, own)])).campaigns);
    assert!(recovery.record(own, round(&[(3, own)])).campaigns);
    assert!(!recovery.record(own, round(&[])).votes);
}

#[test]
fn origin_is_kept_and_any_other_contents_make_the_directory_suspect() {
    let (vfs, files) = directory();
    assert!(!files.is_suspect(true).unwrap());
    assert!(files.is_suspect(false).unwrap(), "a directory of the first release may be a copy");
    files.mark_suspect(false).unwrap();
    let bytes = golden("v1/metadata-origin", &contents(&vfs, "origin"));
    assert!(!files.is_suspect(false).unwrap());
    let file = vfs.open(Path::new("data/metadata/origin")).unwrap();
    for at in 0..bytes.len() {
        file.write_at(&[bytes[at] ^ 1], at as u64).unwrap();
        assert!(files.is_suspect(false).unwrap(), "byte {at}");
        file.write_at(&bytes, 0).unwrap();
    }
}
