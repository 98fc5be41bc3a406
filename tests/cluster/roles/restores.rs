//! The sources and targets that a role may restore, and what a restore does to roles.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tonic::Code;
use trefoil_client::{BucketPath, Grant, Right, Scope, SnapshotOf};
use trefoil_proto::v1::data_client::DataClient;
use trefoil_proto::v1::restore_request::{What, When};
use trefoil_proto::v1::{BackupPlace, Consistency, RestoreRequest};
use trefoil_s3::local::HttpFault;
use uuid::Uuid;

use super::{Secured, code, on_everything, on_keyspace, on_table, read};
use crate::bucket::Bucket;
use crate::cluster::Cluster;
use crate::door::{table, timed, write_request};
use crate::wait::until;

fn request(place: Option<BackupPlace>) -> RestoreRequest {
    RestoreRequest { place, what: table().map(What::Table), when: Some(When::Cut(true)), ..RestoreRequest::default() }
}

fn on_place(place: &BackupPlace) -> Grant {
    Grant {
        right: Right::Restore,
        scope: Scope::Bucket(BucketPath::new(&place.endpoint, &place.bucket, &place.prefix)),
    }
}

/// Scylla Manager tested paths by string prefix, so that /data-backup passed as a part of /data.
#[tokio::test(flavor = "multi_thread")]
async fn b094_a_restore_reads_only_where_the_role_may() {
    let (own, foreign) = (Bucket::serve().await, Bucket::serve().await);
    let foreign_requests = Arc::new(AtomicUsize::new(0));
    let counted = foreign_requests.clone();
    foreign.fail(move |_| {
        counted.fetch_add(1, Ordering::Relaxed);
        None
    });
    let mut settings = own.settings();
    settings.backup += "prefix = \"data\"\n";
    let secured = Secured::start(Cluster::prepare_in(&["a"], settings)).await;
    secured.create("operator", &[on_everything(Right::Restore)]).await;
    secured.create("app", &[on_table(Right::Read, "kv")]).await;
    secured.create("former", &[on_everything(Right::Read)]).await;
    secured.root.create_backup("", "", SnapshotOf::All).await.unwrap();
    until("it is complete", async || secured.root.backups_complete().await.unwrap().pop().ok_or("no backup")).await;
    secured.root.drop_role("former", false).await.unwrap();
    secured.apply("DROP TABLE app.kv").await;

    let operator = secured.client("operator").await;
    for right in [Right::Schema, Right::Write] {
        let error = operator.run_restore(request(None)).await.unwrap_err().to_string();
        assert!(error.contains(&format!("lacks the {} right on keyspace app", right.name())), "{error}");
        secured.root.grant("operator", &[on_keyspace(right, "app")]).await.unwrap();
    }
    let at = |bucket: &Bucket, prefix: &str| BackupPlace { prefix: prefix.to_owned(), ..bucket.place() };
    let prefixes = ["", "data-backup/x", "../x", "data/../x", "/data", "data/\0", "data/%2e%2e/x"];
    let mut places: Vec<BackupPlace> = prefixes.iter().map(|prefix| at(&own, prefix)).collect();
    places.push(at(&foreign, "data"));
    places.push(BackupPlace { bucket: "another".to_owned(), ..at(&own, "data") });
    places.push(BackupPlace { endpoint: format!("file://{}", own.root().display()), ..at(&own, "data") });
    for place in places {
        let planned = operator.plan_restore(request(Some(place.clone()))).await.unwrap_err();
        let run = operator.run_restore(request(Some(place.clone()))).await.unwrap_err();
        assert!([planned, run].iter().all(|error| error.to_string().contains("lacks the restore right")), "{place:?}");
    }
    assert_eq!(foreign_requests.load(Ordering::Relaxed), 0);

    secured.root.grant("operator", &[on_place(&at(&foreign, "data")), on_place(&at(&own, "empty"))]).await.unwrap();
    let plan =
        async |client: &trefoil_client::Client, place| client.plan_restore(request(Some(place))).await.unwrap_err();
    assert_eq!(plan(&operator, at(&foreign, "data-backup")).await.code(), Code::PermissionDenied);
    assert_eq!(plan(&operator, at(&foreign, "data/x")).await.code(), Code::FailedPrecondition);
    assert!(foreign_requests.load(Ordering::Relaxed) > 0);
    // The hint about other clusters in the bucket is confined too.
    assert!(plan(&secured.root, at(&own, "empty")).await.to_string().contains("clusters found"));
    assert!(!plan(&operator, at(&own, "empty")).await.to_string().contains("clusters found"));

    operator.plan_restore(request(Some(at(&own, "data/")))).await.unwrap();
    operator.run_restore(request(None)).await.unwrap();
    until("the table opens", async || read(&secured.caller("root")).await).await;
    assert_eq!(code(read(&secured.caller("app")).await), Code::PermissionDenied, "the grant went with the table");
    assert_eq!(code(read(&secured.caller("former")).await), Code::Unauthenticated, "a restore revives no role");
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelling_a_restore_needs_the_schema_right_on_its_keyspace() {
    let bucket = Bucket::serve().await;
    let secured = Secured::start(Cluster::prepare_in(&["a"], bucket.settings())).await;
    secured.apply("CREATE KEYSPACE other").await;
    secured.create("operator", &[on_everything(Right::Restore), on_keyspace(Right::Schema, "other")]).await;
    let written = DataClient::new(secured.caller("root")).mutate(timed(write_request(1, 1, Consistency::One))).await;
    written.unwrap();
    secured.root.create_backup("", "", SnapshotOf::All).await.unwrap();
    until("it is complete", async || secured.root.backups_complete().await.unwrap().pop().ok_or("no backup")).await;
    // The restore is planned, but cannot load its SSTable.
    bucket.fail(|request| {
        let is_download = request.method == "GET" && request.path.contains("/obj/");
        is_download.then_some(HttpFault::Answers(403, "AccessDenied"))
    });
    let began = secured.root.run_restore(RestoreRequest { table_as: "copy".to_owned(), ..request(None) }).await;
    let restore = Uuid::from_slice(&began.unwrap().restore).unwrap();

    let operator = secured.client("operator").await;
    let error = operator.cancel_restore(restore).await.unwrap_err().to_string();
    assert!(error.contains("lacks the schema right on keyspace app"), "{error}");
    assert_eq!(secured.root.restores(Some(restore)).await.unwrap().len(), 1);
    secured.root.grant("operator", &[on_keyspace(Right::Schema, "app")]).await.unwrap();
    operator.cancel_restore(restore).await.unwrap();
    assert!(secured.root.restores(Some(restore)).await.unwrap().is_empty());
}
