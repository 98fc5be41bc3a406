//! Standing tokens, and the warning before one stops working.

use crate::cluster::Cluster;
use crate::process::Settings;
use crate::restore_refusals::{expect, trefoil};
use crate::system_clock::SystemClock;
use crate::topology::{operate, operate_json};

use super::Newcomer;

const DAY_S: u32 = 86_400;

/// Checks that the status, the doctor and the metric all warn with these words, or that none does.
async fn warns(cluster: &Cluster, expected: Option<&str>) {
    for command in ["status", "doctor --cluster-only"] {
        let (_, printed) = trefoil(cluster, command).await;
        let alarm = printed.lines().find(|line| line.contains("join_token_expiry"));
        assert_eq!(alarm.is_some(), expected.is_some(), "{printed}");
        assert!(alarm.zip(expected).is_none_or(|(line, words)| line.contains(words)), "{printed}");
    }
    let metrics = cluster.node(1).get("/metrics").await.unwrap();
    assert_eq!(metrics.contains("\ntrefoil_join_token_ending 1\n"), expected.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_that_runs_out_is_announced_until_it_has_a_successor() {
    let mut cluster = Cluster::prepare_in(&["a"], Settings::default());
    cluster.start_all().await;
    let join = async |token: &str| {
        let mut new = Newcomer::new();
        new.start(&new.joining(&cluster.seeds(), &format!("--zone a --token {token}")));
        new.process.ready().await;
        new
    };

    let _first = join(&cluster.token(3_600, 2).await).await;
    let token = cluster.token(90 * DAY_S, 2).await;
    warns(&cluster, None).await;

    let _second = join(&token).await;
    warns(&cluster, Some("has 1 of its 2 uses left")).await;
    let _third = join(&token).await;
    cluster.token(3_600, 1).await;
    warns(&cluster, Some("is used up")).await;

    expect(&cluster, "token create --standing --valid-for 7d", 2, &["more than 7 days"]).await;
    expect(&cluster, "token create --standing --valid-for 3651d", 1, &["3650 days"]).await;
    let successor = &operate_json(&cluster, "token create --standing").await[0];
    assert!(successor["standing"] == true && successor["uses"] == 1_000_000, "{successor}");
    warns(&cluster, None).await;
    assert!(cluster.node(1).get("/metrics").await.unwrap().contains("\ntrefoil_join_token_uses_left 1000000\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_that_expires_is_announced_until_it_is_revoked() {
    let mut cluster = Cluster::prepare_in(&["a"], Settings::default());
    let clock = SystemClock::install(cluster.node_mut(1));
    cluster.start_all().await;
    cluster.token(3_600, 5).await;
    let token = operate_json(&cluster, "token create --standing --valid-for 365d").await.remove(0);

    for (day, expected) in [(334, None), (336, Some("expires at")), (366, Some("expired at"))] {
        cluster.terminate(1).await;
        clock.set_ahead(day * i64::from(DAY_S));
        cluster.start_one(1).await;
        warns(&cluster, expected).await;
    }

    cluster.token(3_600, 5).await;
    warns(&cluster, Some("expired at")).await;

    operate(&cluster, &format!("token revoke {}", token["id"].as_str().unwrap())).await;
    warns(&cluster, None).await;
}
