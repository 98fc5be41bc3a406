//! The refusal of a history that the view of rows cannot deliver.

use crate::cluster::Cluster;
use crate::restore_refusals::trefoil;

#[tokio::test(flavor = "multi_thread")]
async fn history_only_is_refused_unless_the_view_has_every_write() {
    let cluster = Cluster::start(1).await;
    cluster.door(1).apply("CREATE TABLE app.outbox (id int PRIMARY KEY) WITH changes_kept_s = 60").await.unwrap();

    for (options, is_refused) in [
        ("--history-only", true),
        ("--history-only --view rows", true),
        ("--history-only --view mutations", false),
        ("--skip-snapshot", false),
    ] {
        let (code, printed) = trefoil(&cluster, &format!("changes app.outbox --until-caught-up {options}")).await;
        let outcome = (code != 0, printed.contains("needs the view `mutations`"));
        assert_eq!(outcome, (is_refused, is_refused), "{options}: {printed}");
    }
}
