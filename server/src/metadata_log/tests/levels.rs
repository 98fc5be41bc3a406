//! A cluster at level 1: entries above the level stay out of the log, and a pinned directory stays pinned.

use prost::Message;
use trefoil_proto::v1::PinLevelCall;

use super::*;
use crate::in_process::Site;

/// The offset of the format version in the file `state`, after the frame's header.
const VERSION_AT: usize = 8;

/// Three voters and a follower, as the first release would have formed them.
async fn level_one() -> Nodes {
    let nodes = Nodes::new(&["a", "b", "c", "a"]);
    let member = |Site { config, .. }: &Site| Member {
        zone: config.zone.clone(),
        peer_address: config.peer_address.clone(),
        client_address: config.client_address.clone(),
    };
    let (members, vnode_bits) = (nodes.sites.iter().map(member).collect(), nodes.sites[0].config.vnode_bits);
    let state = initial_state(
        &BootstrapRecord { cluster: Uuid::from_u128(1), name: "demo".into(), vnode_bits, members },
        Level::ONE,
    )
    .unwrap();
    for (site, id) in nodes.sites.iter().zip(1..) {
        Files::open(Arc::new(site.vfs.clone()), Path::new("data")).unwrap().begin(NodeId(id), &state).unwrap();
    }
    nodes.start().await;
    nodes
}

async fn pin(log: &RaftLog, level: u32) -> Result<Bytes, CallError> {
    log.handle(CallKind::PinLevel, PinLevelCall { level }.encode_to_vec().into()).await
}

#[tokio::test]
async fn proposer_and_leader_each_keep_an_entry_above_the_level_out_of_the_log() {
    let nodes = level_one().await;
    let follower = nodes.sites[3].log();
    let entry = keyspace("too_early");
    // Cut off, it has no leader that could refuse for it.
    nodes.cut(3);
    let refused = follower.propose(entry.clone(), WAIT).await;
    assert!(matches!(refused, Err(ProposeError::Refused(Refusal { reason: Reason::Level, .. }))), "{refused:?}");
    nodes.heal();
    let (began, bytes) = (Instant::now(), entry.encode());
    let verdict = loop {
        let leader = nodes.sites[leader(&nodes).await].log();
        match leader.propose_here(bytes.clone().into(), WAIT).await {
            Reply::Done(_, verdict) => break verdict,
            other => assert!(began.elapsed() < PATIENCE, "{other:?}"),
        }
    };
    assert_eq!(verdict.unwrap_err().reason, Reason::Level);
    let is_logged = |site: &Site| contents(&site.vfs, "log").windows(bytes.len()).any(|found| found == bytes);
    assert!(!nodes.sites[..3].iter().any(is_logged));
    nodes.reach(propose(&follower, Entry::LevelRaised(Level::RELEASED)).await.epoch).await;
    assert_eq!(propose(&follower, entry).await.applied, Applied::Changed);
    assert!(nodes.sites[..3].iter().any(is_logged));
    nodes.stop().await;
}

#[tokio::test]
async fn a_pin_survives_later_entries_and_power_loss_until_the_level_is_raised() {
    let nodes = level_one().await;
    let versions = || nodes.sites.iter().map(|site| contents(&site.vfs, "state")[VERSION_AT]).collect::<Vec<_>>();
    let refused = pin(&nodes.sites[0].log(), Level::NEWEST.0 + 1).await.unwrap_err();
    assert!(refused.to_string().contains("this build supports up to"), "{refused}");
    for at in [1, 3, 3] {
        pin(&nodes.sites[at].log(), 2).await.unwrap();
    }
    for node in [1, 2] {
        nodes.stop().await;
        nodes.start().await;
        nodes.reach(propose(&nodes.sites[0].log(), Entry::NodeStarted(NodeId(node))).await.epoch).await;
        assert_eq!(versions(), [1, 2, 1, 2]);
    }
    let pinned = || nodes.sites.iter().map(|site| site.log().pinned_level().0).collect::<Vec<_>>();
    assert_eq!(pinned(), [1, 2, 1, 2]);
    nodes.reach(propose(&nodes.sites[0].log(), Entry::LevelRaised(Level::TWO)).await.epoch).await;
    assert_eq!((versions(), pinned()), (vec![1; 4], vec![2; 4]), "the cluster state has the level now");
    nodes.stop().await;
}

#[test]
fn a_pinned_state_is_kept_and_a_pin_above_this_build_refused() {
    let ((vfs, files), state) = (directory(), seed(&[("eu", "a"), ("eu", "b")]));
    files.write_state(NodeId(2), &Position::default(), &state, Level::TWO).unwrap();
    golden("v2/pinned-state", &contents(&vfs, "state"));
    let saved = files.read_state().unwrap().unwrap();
    assert_eq!((saved.pinned, &saved.state), (Level::TWO, &state));
    files.write_state(NodeId(2), &Position::default(), &state, Level(Level::NEWEST.0 + 1)).unwrap();
    assert!(files.read_state().is_err_and(|error| error.to_string().contains("cannot be rolled back")));
}
