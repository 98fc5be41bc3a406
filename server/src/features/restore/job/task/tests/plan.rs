//! What a restore makes beside the tables that are loaded.

use std::collections::BTreeSet;
use std::sync::Arc;

use prost::Message;
use trefoil_backup::objects::layout;
use trefoil_backup::restore::hazards::Recovery;
use trefoil_meta::metadata::{Birth, ClusterState, Entry, Level, Member, birth_at};
use trefoil_meta::ring::Zone;
use trefoil_model::{CreateKeyspace, CreateType, DropKeyspace, Field, NodeId, Stamp, Type, UserType, VnodeBits};
use trefoil_proto::v1;
use trefoil_proto::v1::restore_request::{What, When};
use trefoil_s3::repository::Repository;
use uuid::Uuid;

use super::THREE;
use super::source::{BACKUP, Source, changed};
use crate::features::restore::job::plan;

/// The cluster `here`, once a restore into it has begun.
async fn begun(source: &Source, what: What, here: &ClusterState) -> ClusterState {
    let request = v1::RestoreRequest {
        cluster: source.state.cluster().as_bytes().to_vec().into(),
        backup: BACKUP.as_bytes().to_vec().into(),
        what: Some(what),
        ..v1::RestoreRequest::default()
    };
    let planned = plan(
        (source.bucket.clone(), None),
        v1::BackupPlace::default(),
        request,
        Arc::new(here.clone()),
        Default::default(),
        Recovery::Restore,
    )
    .await;
    changed(here, &Entry::from(planned.unwrap().begun))
}

/// The names of all keyspaces, tables and types.
fn names(state: &ClusterState) -> BTreeSet<String> {
    let keyspaces = state.keyspaces().map(|keyspace| format!("keyspace {}", keyspace.name));
    let tables = state.tables().map(|table| format!("table {}", table.name));
    let types = state.types().map(|known| format!("type {}.{}", known.keyspace, known.name));
    keyspaces.chain(tables).chain(types).collect()
}

/// Keyspaces without tables did not come back, nor did types that no table is made of.
#[tokio::test(flavor = "multi_thread")]
async fn what_no_table_needs_comes_back_too() {
    let source = Source::new(THREE, 21).await;
    let drop = Entry::DropKeyspace(DropKeyspace { name: "ks".into(), if_exists: false });
    let empty = changed(&THREE.born(Uuid::from_u128(0xdd)), &drop);
    assert_eq!(names(&begun(&source, What::All(true), &empty).await), names(&source.state));
    let one = names(&begun(&source, What::Keyspace("ks".into()), &empty).await);
    assert_eq!(one, BTreeSet::from(["keyspace ks", "table t", "type ks.idle"].map(str::to_owned)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_comes_back_into_one_of_its_name_which_keeps_its_types() {
    let source = Source::new(THREE, 22).await;
    let fields = vec![Field { name: "other".into(), ty: Type::Text }];
    let definition = UserType { keyspace: "ks".into(), name: "idle".into(), fields };
    let create = Entry::CreateType(CreateType { definition: definition.clone(), if_not_exists: false });
    let here = changed(&THREE.born(Uuid::from_u128(0xdd)), &create);
    let restored = begun(&source, What::Keyspace("ks".into()), &here).await;
    assert!(restored.table_named("ks", "t").is_some());
    assert_eq!(restored.types().map(|known| UserType::clone(known)).collect::<Vec<_>>(), [definition]);
}

/// Nodes of the first release judge all keyspaces of a backup together, and would refuse to load a later time.
#[tokio::test(flavor = "multi_thread")]
async fn at_level_1_the_latest_time_is_the_one_that_all_keyspaces_reach() {
    let source = Source::new(THREE, 23).await;
    let repository = Repository::new(source.bucket.clone(), source.state.cluster());
    let replace = async |key: String, bytes| {
        repository.store().delete(&key).await.unwrap();
        repository.store().create(&key, bytes).await.unwrap()
    };
    // Another keyspace has one replica, and the last chunk of node 3 is missing. Node 1 has a long closing lag.
    let replication = [("eu".to_owned(), 1)].into();
    let single = Entry::from(CreateKeyspace { name: "single".into(), replication, if_not_exists: false });
    let mut manifest = repository.manifest(BACKUP).await.unwrap();
    manifest.state = changed(&source.state, &single).encode().into();
    replace(manifest.key(), manifest.encode()).await;
    repository.store().delete(&layout::piece(NodeId(3), source.logs[&NodeId(3)])).await.unwrap();
    for number in 1..=source.logs[&NodeId(1)] {
        let mut piece = repository.piece(NodeId(1), number).await.unwrap();
        piece.head.made_at.0 += 60_000_000;
        replace(piece.head.key(), piece.encode()).await;
    }
    let planned = async |when| {
        let request = v1::RestoreRequest {
            cluster: source.state.cluster().as_bytes().to_vec().into(),
            backup: BACKUP.as_bytes().to_vec().into(),
            what: Some(What::Keyspace("ks".into())),
            when: Some(when),
            ..v1::RestoreRequest::default()
        };
        let here = Arc::new(THREE.born(Uuid::from_u128(0xdd)));
        plan(
            (source.bucket.clone(), None),
            v1::BackupPlace::default(),
            request,
            here,
            Default::default(),
            Recovery::Restore,
        )
        .await
        .map(|plan| plan.told)
    };
    let (latest, end) = (planned(When::Latest(true)).await.unwrap(), source.times()[2]);
    assert!(latest.at_us < end.0 && latest.warnings[0].contains("are left out"), "{latest:?}");
    repository.moment(Stamp(latest.at_us), BACKUP).await.unwrap();
    let refusal = format!("{:?}", planned(When::AtUs(end.0)).await.unwrap_err());
    assert!(
        refusal.contains("needs cluster level 2") && refusal.contains(&format!("--at {}", latest.at_us)),
        "{refusal}"
    );
}

/// Such a backup may hold decimal keys, long set elements and stored classes, which older builds cannot read.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_level_3_is_refused_below_level_3() {
    let source = Source::new(THREE, 25).await;
    let repository = Repository::new(source.bucket.clone(), source.state.cluster());
    let mut manifest = repository.manifest(BACKUP).await.unwrap();
    manifest.state = changed(&source.state, &Entry::LevelRaised(Level::THREE)).encode().into();
    repository.store().delete(&manifest.key()).await.unwrap();
    repository.store().create(&manifest.key(), manifest.encode()).await.unwrap();
    let request = v1::RestoreRequest {
        cluster: source.state.cluster().as_bytes().to_vec().into(),
        backup: BACKUP.as_bytes().to_vec().into(),
        what: Some(What::All(true)),
        ..v1::RestoreRequest::default()
    };
    let drop = Entry::DropKeyspace(DropKeyspace { name: "ks".into(), if_exists: false });
    let empty = changed(&THREE.born(Uuid::from_u128(0xdd)), &drop);
    let here = Arc::new(changed(&empty, &Entry::LevelRaised(Level::TWO)));
    let planned = plan(
        (source.bucket.clone(), None),
        v1::BackupPlace::default(),
        request,
        here,
        Default::default(),
        Recovery::Restore,
    )
    .await;
    let refusal = format!("{:?}", planned.map(|plan| plan.told).unwrap_err());
    assert!(refusal.contains("restoring this backup: needs cluster level 3"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_records_where_its_metadata_is_only_from_level_3() {
    let source = Source::new(THREE, 24).await;
    let member = |name: &str| Member {
        zone: Zone { region: "eu".into(), name: name.into() },
        peer_address: format!("{name}:1"),
        client_address: format!("{name}:2"),
    };
    let (vnode_bits, members) = (VnodeBits::new(4).unwrap(), ["a", "b", "c"].map(member).into());
    let birth = Birth { cluster: Uuid::from_u128(0xdd), name: "demo".into(), vnode_bits, members };
    for level in [Level::TWO, Level::THREE] {
        let state = begun(&source, What::Keyspace("ks".into()), &birth_at(&birth, level).unwrap()).await;
        let stored = state.loads().closed().values().next().unwrap().plan.clone();
        let record = v1::RestoreRecord::decode(stored).unwrap();
        assert_eq!(record.metadata_chunk.is_some(), level == Level::THREE);
    }
}
