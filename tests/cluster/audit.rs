//! An audit on real nodes finds planted differences amid concurrent writes, and heals them.

use std::collections::BTreeSet;

use trefoil_model::{CellKind, Mutation};
use trefoil_proto::v1::Consistency::{All, One};
use trefoil_proto::v1::repair_client::RepairClient;
use trefoil_proto::v1::value::Kind;
use trefoil_proto::v1::{RepairJob, RepairMode, RepairRef, RepairRows, RepairState, StartRepairRequest};

use crate::cluster::Cluster;
use crate::plant::{Planter, bigint, now};
use crate::verify::verify;

const HOT_KEY: i64 = 1_000;

/// The differing keys that `verify` names, and the number of partitions.
async fn differing(cluster: &Cluster) -> (BTreeSet<i64>, u64) {
    let (last, named, _) = verify(cluster, 1).await;
    assert_eq!((last.vnodes_not_compared, last.differing_partitions), (0, named.len() as u64));
    let key = |kind: &Option<Kind>| if let Some(Kind::Integer(key)) = kind { *key } else { panic!("{kind:?}") };
    (named.iter().map(|partition| key(&partition.key[0].kind)).collect(), last.partitions)
}

/// Runs an audit job to its end.
pub async fn heal(cluster: &Cluster) -> RepairJob {
    let mut client = RepairClient::new(cluster.door(1).channel());
    let request = StartRepairRequest { mode: RepairMode::Audit.into(), ..StartRepairRequest::default() };
    let mut job = client.start(request).await.unwrap().into_inner().job.unwrap();
    let mut updates = client.watch(RepairRef { id: job.id }).await.unwrap().into_inner();
    while let Some(update) = updates.message().await.unwrap() {
        job = update;
    }
    job
}

#[tokio::test(flavor = "multi_thread")]
async fn planted_differences_are_found_and_healed_beside_a_hot_row() {
    let cluster = Cluster::start(1).await;
    for key in (0..50).chain([HOT_KEY]) {
        cluster.door(1).write(key, 1, All).await.unwrap();
    }
    cluster.door(2).flush(2).await;
    let planter = Planter::new(&cluster, "app.kv").await;
    let value = |key| planter.cell(key, &[], "v", CellKind::Live(bigint(2)));
    planter.plant(1, &[value(1)]).await;
    planter.plant(2, &[Mutation { deletion: Some(now()), ..planter.partition(2) }]).await;
    planter.plant(3, &[value(50)]).await;

    let writes = async {
        let door = cluster.door(2);
        for value in 0..i64::MAX {
            door.write(HOT_KEY, value, One).await.unwrap();
        }
    };
    let audits = async {
        assert_eq!(differing(&cluster).await, (BTreeSet::from([1, 2, 50]), 52));
        let job = heal(&cluster).await;
        let rows = RepairRows { differing: 3, healed: 3, ..job.rows.unwrap() };
        assert_eq!((job.state(), job.rows), (RepairState::Proven, Some(rows)), "{job:?}");
        assert_eq!(differing(&cluster).await, (BTreeSet::new(), 52));
    };
    tokio::select! {
        () = writes => {}
        () = audits => {}
    }
    for (key, expected) in [(1, Some(2)), (2, None), (50, Some(2))] {
        assert_eq!(cluster.door(1).read(key, All).await.unwrap(), expected);
    }
}
