//! `trefoil bench` against a cluster that does not keep up.

use std::time::Duration;

use super::{Cli, Reply, always, json};

/// What `bench write` prints. Without a bound on the run it would take hours.
async fn bench(cli: &Cli, options: &[&str]) -> String {
    let arguments = [&["bench", "write", "--keys", "50"], options].concat();
    tokio::time::timeout(Duration::from_secs(60), cli.ok(&arguments)).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_rate_far_above_capacity_ends_and_accounts_for_every_operation() {
    let cli = Cli::start(always).await;
    let measured = json(&bench(&cli, &["--rate", "10000000", "--duration", "2s", "--json"]).await);
    let [ops, errors, shed, unfinished] =
        ["ops", "errors", "shed", "unfinished"].map(|key| measured[key].as_u64().unwrap());
    assert!(ops > 0 && shed > ops, "{measured}");
    assert_eq!(ops + errors + shed + unfinished, 20_000_000, "{measured}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_run_ends_without_the_answers_of_a_hung_cluster() {
    let cli = Cli::start(|nth| if nth < 4 { Reply::Apply } else { Reply::Silence }).await;
    let text = bench(&cli, &["--rate", "8", "--duration", "1s"]).await;
    assert!(text.starts_with("4 operations") && text.contains("0 errors"), "{text}");
    assert!(text.contains("0 shed, 4 unfinished"), "{text}");
    let (code, error) = cli.fails(&["bench", "write", "--in-flight", "1", "--duration", "500ms"]).await;
    assert_eq!((code, error.contains("no operation succeeded (1 attempted)")), (1, true), "{error}");
}
