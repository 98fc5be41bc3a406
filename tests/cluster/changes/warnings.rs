//! The warning about a history that the view of rows cannot deliver.

use crate::cluster::Cluster;
use crate::restore_refusals::trefoil;

#[tokio::test(flavor = "multi_thread")]
async fn history_only_warns_once_unless_the_view_has_every_write() {
    let cluster = Cluster::start(1).await;
    cluster.door(1).apply("CREATE TABLE app.outbox (id int PRIMARY KEY) WITH changes_kept_s = 60").await.unwrap();

    for (options, count) in [("--history-only", 1), ("--history-only --view mutations", 0), ("--skip-snapshot", 0)] {
        let (code, printed) = trefoil(&cluster, &format!("changes app.outbox --until-caught-up {options}")).await;
        assert_eq!((code, printed.matches("needs the view `mutations`").count()), (0, count), "{options}: {printed}");
    }
}
