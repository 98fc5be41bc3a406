//! Changes of the voters, with crashes at each step, and forced recovery. Time is paused.

use std::collections::BTreeSet;

use tokio::time::sleep;
use trefoil_meta::metadata::{ForcedRecovery, Plan, PlanStart, Survivor, Target, TopologyChange};

use super::*;
use crate::in_process::Site;

const ROUND_TRIP: Duration = Duration::from_millis(10);
/// In paused time: room for many elections.
const DEADLINE: Duration = Duration::from_secs(300);

async fn six_nodes() -> Nodes {
    let nodes = Nodes::new(&["a", "b", "c", "a", "b", "c"]).apart(ROUND_TRIP);
    nodes.start().await;
    nodes
}

fn site(nodes: &Nodes, node: u32) -> &Site {
    &nodes.sites[node as usize - 1]
}

async fn until(what: &str, pause: Duration, is_so: impl Fn() -> bool) {
    let began = tokio::time::Instant::now();
    while !is_so() {
        assert!(began.elapsed() < DEADLINE, "waited until {what}");
        sleep(pause).await;
    }
}

/// Retries until the entry is in the log. A refusal may be that of a repetition.
async fn commit(log: &RaftLog, entry: Entry) {
    let began = tokio::time::Instant::now();
    loop {
        match log.propose(entry.clone(), WAIT).await {
            Ok(_) | Err(ProposeError::Refused(_)) => return,
            Err(error) => assert!(began.elapsed() < DEADLINE, "{error}"),
        }
    }
}

fn remove(node: u32) -> Entry {
    Entry::Topology(TopologyChange::Remove { node: NodeId(node), spare: None })
}

/// Starts a plan that gives the vnodes of `node` to the other node of its zone, and returns the plan's abort.
async fn begin_leaving(log: &RaftLog, node: u32, id: u128) -> Entry {
    let (ring, id) = (log.state().ring().clone(), Uuid::from_u128(id));
    let mut owners = ring.owners().clone();
    let leaving = owners.values_mut().flatten().filter(|owner| owner.0 == node);
    leaving.for_each(|owner| owner.0 = (node + 2) % 6 + 1);
    let (plan, target) = (Plan { id, ..Plan::default() }, Target { owners, ..Target::default() });
    let start = PlanStart { plan, target, ring_version: ring.version() };
    commit(log, Entry::Topology(TopologyChange::Start(Box::new(start)))).await;
    Entry::Topology(TopologyChange::Abort { plan: id })
}

/// Waits until the `running` nodes have the same state with these voters, and Raft runs on exactly those.
async fn settle(nodes: &Nodes, running: &[u32], voters: &[u32]) {
    let expected = Voters::settled(ids(voters));
    let logs: Vec<_> = running.iter().map(|node| site(nodes, *node).log()).collect();
    let is_settled = |log: &Arc<RaftLog>| {
        let members = log.raft().map(|raft| {
            let membership = raft.metrics().borrow_watched().membership_config.clone();
            membership.nodes().map(|(id, _)| NodeId::from(*id)).collect::<BTreeSet<_>>()
        });
        (log.state() == logs[0].state() && *log.state().voter_sets() == expected && log.recovery().is_none())
            && members == expected.current.contains(&log.me()).then(|| ids(voters))
    };
    let began = tokio::time::Instant::now();
    while !logs.iter().all(is_settled) {
        let describe = |log: &Arc<RaftLog>| {
            let state = log.state();
            let raft = log.raft().map(|raft| raft.metrics().borrow_watched().to_string());
            let (plan, own) =
                (state.topology().plan().map(|plan| plan.id), state.ring().node(log.me()).map(|node| node.state));
            let (me, epoch, waits) = (log.me(), state.epoch(), log.recovery());
            format!("\n{me} {own:?} at {epoch}, plan {plan:?}: {:?} {waits:?} {raft:?}", state.voter_sets())
        };
        assert!(began.elapsed() < DEADLINE, "not {voters:?}: {}", logs.iter().map(describe).collect::<String>());
        sleep(ROUND_TRIP * 10).await;
    }
}

const ALL: [u32; 6] = [1, 2, 3, 4, 5, 6];

#[tokio::test(start_paused = true)]
async fn all_founders_are_replaced_and_the_rest_restart_without_them() {
    let nodes = six_nodes().await;
    for (founder, voters) in [(1, [2, 3, 4]), (2, [3, 4, 5]), (3, [4, 5, 6])] {
        site(&nodes, founder).crash(1).await;
        commit(&site(&nodes, 6).log(), remove(founder)).await;
        settle(&nodes, &ALL[founder as usize..], &voters).await;
    }
    nodes.stop().await;
    for node in [6, 5] {
        site(&nodes, node).start().await.unwrap();
    }
    commit(&site(&nodes, 6).log(), keyspace("after")).await;
    assert_eq!(keyspaces(&site(&nodes, 6).log()), ["after"]);
    nodes.stop().await;
}

/// The vote of a zone goes back and forth, so nodes return to Raft files that they left. Each round cuts the power a
/// little later after the change has begun: of the leader, the new voter, the old voter, or every node.
#[tokio::test(start_paused = true)]
async fn a_crash_at_any_step_of_a_change_loses_nothing() {
    let nodes = six_nodes().await;
    commit(&site(&nodes, 1).log(), keyspace("first")).await;
    settle(&nodes, &ALL, &[1, 2, 3]).await;
    let (mut voters, mut created) = ([1, 2, 3], BTreeSet::from(["first".to_owned()]));
    for round in 0..40u32 {
        let leader = voters.into_iter().find(|voter| site(&nodes, *voter).log().is_leader()).unwrap_or(voters[0]);
        // In most rounds the leader removes itself.
        let zone = (leader + round % 3 / 2 - 1) as usize % 3;
        let (old, new) = (voters[zone], (voters[zone] + 2) % 6 + 1);
        let log = site(&nodes, leader).log();
        let abort = begin_leaving(&log, old, u128::from(round) + 1).await;
        let has_begun = || log.state().voter_sets().includes(NodeId(new));
        until("the change begins", Duration::from_millis(1), has_begun).await;
        // The leader waits for one heartbeat interval between adding the learner and the switch.
        let step = round / 4;
        sleep(ROUND_TRIP * (step % 5) * 3 + Timing::default().heartbeat * (step / 5)).await;
        let victims = [&[leader][..], &[new], &[old], &ALL][round as usize % 4].to_vec();
        for victim in &victims {
            site(&nodes, *victim).crash(u64::from(round)).await;
        }
        sleep(ROUND_TRIP + Duration::from_secs(u64::from(round % 5) * 3)).await;
        for victim in &victims {
            site(&nodes, *victim).start().await.unwrap();
        }
        let (log, name) = (site(&nodes, new).log(), format!("round_{round}"));
        commit(&log, keyspace(&name)).await;
        created.insert(name);
        until("the new node votes", ROUND_TRIP, || log.state().voters().contains(&NodeId(new))).await;
        // A node that stood in for it meanwhile may have kept the vote of its own zone.
        for voter in log.state().voters() {
            voters[(voter.0 as usize - 1) % 3] = voter.0;
        }
        settle(&nodes, &ALL, &voters).await;
        commit(&log, abort).await;
        settle(&nodes, &ALL, &voters).await;
        assert_eq!(BTreeSet::from_iter(keyspaces(&log)), created);
    }
    nodes.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_stand_in_votes_until_the_successor_is_reachable() {
    let nodes = six_nodes().await;
    site(&nodes, 3).crash(1).await;
    site(&nodes, 6).crash(1).await;
    commit(&site(&nodes, 1).log(), remove(3)).await;
    settle(&nodes, &[1, 2, 4, 5], &[1, 2, 4]).await;
    site(&nodes, 6).start().await.unwrap();
    settle(&nodes, &[1, 2, 4, 5, 6], &[1, 2, 6]).await;
    nodes.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_was_replaced_while_it_was_away_stops_voting() {
    let nodes = six_nodes().await;
    site(&nodes, 1).crash(1).await;
    begin_leaving(&site(&nodes, 2).log(), 1, 1).await;
    settle(&nodes, &ALL[1..], &[2, 3, 4]).await;
    assert!(site(&nodes, 1).start().await.unwrap().raft().is_some());
    settle(&nodes, &ALL, &[2, 3, 4]).await;
    nodes.stop().await;
}

/// The copy has no Raft files and no mark, but its node has acknowledged entries since.
#[tokio::test(start_paused = true)]
async fn a_copy_from_before_the_promotion_is_suspect() {
    let mut nodes = six_nodes().await;
    let image = site(&nodes, 4).vfs.image();
    begin_leaving(&site(&nodes, 2).log(), 1, 1).await;
    settle(&nodes, &ALL, &[2, 3, 4]).await;
    site(&nodes, 4).crash(1).await;
    site(&nodes, 2).crash(1).await;
    nodes.sites[3].vfs = image;
    let log = site(&nodes, 4).start().await.unwrap();
    let waits = || log.recovery().is_some_and(|text| text.contains("heard from node 2 ("));
    until("it waits for the voter that is down", ROUND_TRIP, waits).await;
    let refused = site(&nodes, 3).log().propose(keyspace("lost"), WAIT).await;
    assert!(matches!(refused, Err(ProposeError::Unavailable { .. })), "{refused:?}");
    site(&nodes, 2).start().await.unwrap();
    settle(&nodes, &ALL, &[2, 3, 4]).await;
    nodes.stop().await;
}

fn files_of(vfs: &MemoryVfs) -> trefoil_model::Result<Files> {
    Files::open(Arc::new(vfs.clone()), Path::new("data"))
}

#[tokio::test(start_paused = true)]
async fn a_forced_recovery_survives_power_loss_at_any_call_and_continues_from_the_latest_state() {
    let mut nodes = six_nodes().await;
    site(&nodes, 1).crash(1).await;
    commit(&site(&nodes, 5).log(), keyspace("unknown_to_the_last_voter")).await;
    nodes.stop().await;
    let survivor = |node| files_of(&site(&nodes, node).vfs).unwrap().survivor().unwrap();
    let survivors: [Survivor; 3] = [1, 4, 5].map(survivor);
    let recovery = ForcedRecovery::plan(&survivors).unwrap();
    let (image, old_log) = (site(&nodes, 1).vfs.image(), contents(&site(&nodes, 1).vfs, "log"));
    let mut refused_starts = 0;
    for stop in 1.. {
        let vfs = image.image();
        vfs.power_off_at(vfs.operations() + stop);
        let is_done = files_of(&vfs).and_then(|files| files.force(&recovery)).is_ok();
        vfs.crash(stop);
        let files = files_of(&vfs).unwrap();
        if files.require_no_unfinished_recovery().is_err() {
            nodes.sites[0].vfs = vfs.clone();
            let error = site(&nodes, 1).start().await.map(drop).unwrap_err().to_string();
            assert!(error.contains("run `trefoild recover apply` again"), "{error}");
            refused_starts += 1;
        } else if files.survivor().unwrap() == survivors[0] {
            assert_eq!(contents(&vfs, "log"), old_log, "stopped at call {stop}");
        }
        files.force(&recovery).unwrap();
        assert_eq!(files.survivor().unwrap().state, *recovery.state(), "stopped at call {stop}");
        assert!(!vfs.exists(Path::new("data/metadata/log")).unwrap(), "stopped at call {stop}");
        nodes.sites[0].vfs = vfs;
        if is_done {
            break;
        }
    }
    assert!(refused_starts > 0);
    for node in [4, 5] {
        assert_eq!(files_of(&site(&nodes, node).vfs).unwrap().force(&recovery).unwrap(), Applied::Changed);
    }
    for name in ["after", "after_a_repetition"] {
        for node in [5, 4, 1] {
            site(&nodes, node).start().await.unwrap();
        }
        commit(&site(&nodes, 1).log(), keyspace(name)).await;
        settle(&nodes, &[1, 4, 5], &[1, 4, 5]).await;
        nodes.stop().await;
        assert_eq!(files_of(&site(&nodes, 1).vfs).unwrap().force(&recovery).unwrap(), Applied::AlreadySo);
    }
    let log = site(&nodes, 1).start().await.unwrap();
    assert_eq!(keyspaces(&log), ["unknown_to_the_last_voter", "after", "after_a_repetition"]);
    assert_eq!(log.state().epoch().generation, 1);
    nodes.stop().await;
}
