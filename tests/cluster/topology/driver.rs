//! The leader's driver: it replaces silent nodes, returns stranded moves, and lets repair jobs run beside a plan.

use trefoil_proto::v1::{RingStatus, RunningPlan};

use super::{connect, has_events, operate, runbook, settings, states, status_where, traffic};
use crate::cluster::{Cluster, ZONES};
use crate::process::Settings;
use crate::restore_refusals::trefoil;
use crate::wait::until;

fn settings_with(replication: &str, topology: &str) -> Settings {
    Settings { replication: format!("{replication}[topology]\n{topology}"), ..settings() }
}

async fn with_spares(settings: Settings) -> Cluster {
    let mut cluster = Cluster::start_with(1, settings).await;
    for zone in ZONES {
        cluster.join(zone).await;
    }
    cluster
}

fn running(holds: impl Fn(&RunningPlan) -> bool) -> impl Fn(&RingStatus) -> bool {
    move |status| status.running.as_ref().is_some_and(&holds)
}

/// Starts to double the ring. The command is refused while a spare seems dead.
async fn double(cluster: &Cluster) {
    until("the plan starts", async || match trefoil(cluster, "ring apply --add 4,5,6 --yes").await {
        (0, _) => Ok(()),
        (_, printed) if printed.contains("a plan is running") => Ok(()),
        (_, printed) => Err(printed),
    })
    .await;
}

#[tokio::test]
async fn a_spare_replaces_a_silent_voter_by_itself() {
    let mut cluster = Cluster::start_with(1, settings_with(&settings().replication, "replace_after_s = 5\n")).await;
    let client = connect(&cluster).await;
    let load = traffic::start_with(&cluster, &client).await;
    load.advance(100).await;
    cluster.kill(3);
    cluster.join("c").await;
    status_where(&client, "the spare has taken over", |status| status.spares.is_empty()).await;
    states(&cluster, "1 serving, 2 serving, 4 serving").await;
    runbook(&cluster, "Keep spares", 0).await;
    has_events(&cluster, &[["node 3 was declared lost", ""], ["node 3 retired", ""]]).await;
    // A leader that loses the answer to its proposal records no event, which a stalling machine can cause.
    let is_logged = |node| cluster.node(node).log().contains("a spare replaces a node");
    if is_logged(1) || is_logged(2) {
        has_events(&cluster, &[["node 4 replaces node 3 automatically", "topology.replace_after_s"]]).await;
    }
    assert!(cluster.node(1).log().contains("topology.replace_after_s = 5: a pause"));
    // The heir is now needed for every quorum.
    cluster.kill(1);
    load.advance(100).await;
    cluster.start_one(1).await;
    traffic::check(&load, &cluster).await;
}

#[tokio::test]
async fn joint_vnodes_return_after_an_abort_and_when_a_learner_stays_away() {
    // No barrier passes within the test, which holds the vnodes in Joint.
    let replication = "report_ms = 200\nclosed_behind_s = 3600\npurge_after_s = 3600\n";
    for is_learner_killed in [false, true] {
        // Another plan would wait as long for the comparison of the returned vnodes.
        let mut cluster = with_spares(settings_with(replication, "abort_after_s = 3\n")).await;
        let load = traffic::start(&cluster).await;
        let client = connect(&cluster).await;
        double(&cluster).await;
        status_where(&client, "half the ring is in Joint", running(|plan| plan.vnodes_switching == 8)).await;
        load.advance(100).await;
        if is_learner_killed {
            cluster.kill(4);
            let is_named = |status: &RingStatus| status.waiting.as_ref().is_some_and(|waiting| waiting.node == 4);
            let has_returned = running(|plan| plan.vnodes_pending == 8);
            status_where(&client, "the moves wait for node 4", |status| has_returned(status) && is_named(status)).await;
        }
        until("the plan is aborted", async || {
            let (_, printed) = trefoil(&cluster, "ring abort --yes").await;
            let status = client.ring_status().await.map_err(|error| error.to_string())?;
            if status.running.is_none() && status.ended.is_some_and(|ended| ended.aborted) {
                Ok(())
            } else {
                Err(printed)
            }
        })
        .await;
        states(&cluster, "1 serving, 2 serving, 3 serving, 4 spare, 5 spare, 6 spare").await;
        load.advance(100).await;
        if is_learner_killed {
            cluster.start_one(4).await;
        }
        traffic::check(&load, &cluster).await;
    }
}

/// Repair segments from before a topology change were retried for ever against former owners (cassandra-reaper #1367).
#[tokio::test]
async fn b071_repair_jobs_survive_a_doubling() {
    let cluster = with_spares(settings_with(&settings().replication, "")).await;
    let load = traffic::start(&cluster).await;
    load.advance(200).await;
    load.stop().await;
    let client = connect(&cluster).await;
    double(&cluster).await;
    // One job of each mode follows another, so every change of phase meets a job. Each must prove all vnodes.
    let repair = async |mode: &str| loop {
        let has_ended = client.ring_status().await.is_ok_and(|status| status.ended.is_some());
        operate(&cluster, &format!("repair start --mode {mode} --wait")).await;
        if has_ended {
            break;
        }
    };
    tokio::join!(repair("audit"), repair("reconcile"));
    traffic::check(&load, &cluster).await;
}
