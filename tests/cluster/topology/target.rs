//! A declared size, and parked spares.

use std::path::Path;
use std::process::Stdio;

use serde_json::{Value as Json, json};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use super::{no_alarms, operate, operate_json, prints, refused, settings, states, status_where};
use crate::accidents::ledger::{Application, Ledger, Site, TABLE, now_us};
use crate::bucket::Bucket;
use crate::cluster::{Cluster, ZONES};
use crate::replication::metric;
use crate::restore_refusals::trefoil;
use crate::wait::until;

/// Sets a target whose plans start after a second, and returns its status.
async fn set_target(cluster: &Cluster, options: &str) -> Json {
    operate_json(cluster, &format!("ring target --settle 1s {options}")).await.remove(0)
}

/// One field of each zone of a target's status.
fn of_zones(target: &Json, field: &str) -> Json {
    target["zones"].as_array().unwrap().iter().map(|zone| zone[field].clone()).collect()
}

async fn await_removable(cluster: &Cluster, id: u32, is_removable: bool) {
    until("the node knows whether it is removable", async || {
        let answer = cluster.node(id).get("/healthz?removable").await.map_err(|error| error.to_string())?;
        if answer.starts_with(if is_removable { "HTTP/1.1 200" } else { "HTTP/1.1 503" }) {
            Ok(())
        } else {
            Err(answer)
        }
    })
    .await;
}

/// Waits until `doctor` does, or does not, report a failure of node 4.
async fn await_doctor(cluster: &Cluster, fails: bool) {
    until("the doctor has its verdict", async || {
        let (code, printed) = trefoil(cluster, "doctor").await;
        if (code != 0) == fails && printed.contains("node 4") == fails { Ok(()) } else { Err(printed) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_target_grows_shrinks_and_heals_a_ring_with_tls_roles_and_backups() {
    let bucket = Bucket::serve().await;
    let mut site = Site::start(&bucket).await;
    let mut application = Application::new(&site, Ledger::default());
    application.write(60).await;
    let cluster = &mut site.cluster;
    operate(cluster, "backup create --wait").await;

    let target = set_target(cluster, "--per-zone 2").await;
    assert_eq!((of_zones(&target, "machines_wanted"), &target["is_met"]), (json!([2, 2, 2]), &json!(false)));
    prints(cluster, "ring status", &["zone local/c needs 1 more machine"]).await;
    for zone in ZONES {
        cluster.join(zone).await;
    }
    let target = application.during(set_target(cluster, "--per-zone 2 --wait")).await;
    assert_eq!(of_zones(&target, "nodes"), json!([2, 2, 2]));
    await_removable(cluster, 4, false).await;

    let target = application.during(set_target(cluster, "--per-zone 1 --remove 4,5,6 --wait-removable")).await;
    assert_eq!(of_zones(&target, "removable"), json!([[4], [5], [6]]));
    assert_eq!(of_zones(&target, "machines_wanted"), json!([1, 1, 1]));
    for id in [4, 5, 6] {
        await_removable(cluster, id, true).await;
        cluster.kill(id);
    }
    application.write(15).await;
    let small = (now_us(), application.history.len());
    no_alarms(cluster).await;

    // A machine dies, and the platform starts a parked one.
    set_target(cluster, "--per-zone 1").await;
    operate(cluster, "settings set topology.replace_after_s=0").await;
    cluster.kill(2);
    prints(cluster, "ring target", &["topology.replace_after_s is 0"]).await;
    operate(cluster, "settings set topology.replace_after_s=5").await;
    prints(cluster, "ring status", &["node 2 is silent, and its zone has no live spare"]).await;
    cluster.node_mut(5).start();
    application.during(states(cluster, "1 serving, 3 serving, 4 spare, 5 serving, 6 spare")).await;
    operate(cluster, "ring target --wait").await;
    application.check(TABLE).await;

    site.archived(small.0).await;
    operate(&site.cluster, &format!("restore run --table {TABLE} --as small --at {} --yes", small.0)).await;
    operate(&site.cluster, "role grant shop read --on shop.small").await;
    application.ledger = Ledger::of(TABLE, &application.history[..small.1]);
    application.check("shop.small").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_target_says_that_it_waits_for_a_quorum() {
    let mut cluster = Cluster::start_with(1, settings()).await;
    cluster.kill(2);
    cluster.kill(3);
    cluster.sees_alive(1, &[1].into()).await;

    let mut command = Command::new(Path::new(env!("CARGO_BIN_EXE_trefoild")).with_file_name("trefoil"));
    command.args(["ring", "target", "--per-zone", "1", "--endpoint", &cluster.node(1).place.client.to_string()]);
    let mut child = command.stderr(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let first = BufReader::new(child.stderr.take().unwrap()).lines().next_line().await.unwrap().unwrap();
    assert!(first.contains("retrying") && first.contains("no quorum"), "{first}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_parked_spare_is_no_failure_and_gets_no_data() {
    let mut cluster = Cluster::start_with(1, settings()).await;
    cluster.join("a").await;
    refused(&cluster, "node park 1", "it is not a spare").await;
    refused(&cluster, "ring target --per-zone 1 --region mars", "no region named mars").await;
    refused(&cluster, "ring target --per-zone 1 --hosts elsewhere", "check the cluster").await;
    refused(&cluster, "ring target --wait", "no target").await;

    cluster.kill(4);
    await_doctor(&cluster, true).await;
    operate(&cluster, "node park 4").await;
    await_doctor(&cluster, false).await;
    no_alarms(&cluster).await;
    until("the metrics expect three nodes", async || {
        let counts = (metric(&cluster, 1, "nodes").await, metric(&cluster, 1, r#"ring_parked{spare="4"}"#).await);
        if counts == (3.0, 1.0) { Ok(()) } else { Err(format!("{counts:?}")) }
    })
    .await;

    // It stays parked when it runs, and a replacement says why it does not use it.
    cluster.start_one(4).await;
    await_removable(&cluster, 4, true).await;
    refused(&cluster, "ring apply --add 4 --yes", "trefoil node unpark 4").await;
    operate(&cluster, "ring target --per-zone 1").await;
    refused(&cluster, "ring target --per-zone 2 --settle 1s", "pass --settle 300s").await;
    operate(&cluster, "ring target --off").await;

    operate(&cluster, "settings set topology.replace_after_s=5").await;
    cluster.kill(1);
    prints(&cluster, "ring status", &["node 1 is silent", "unpark"]).await;

    operate(&cluster, "node unpark 4").await;
    let client = super::connect(&cluster).await;
    status_where(&client, "the spare takes over", |status| status.spares.is_empty() && status.parked.is_empty()).await;
    states(&cluster, "2 serving, 3 serving, 4 serving").await;
}
