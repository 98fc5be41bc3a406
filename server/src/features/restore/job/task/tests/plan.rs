//! What a restore makes beside the tables that are loaded.

use std::collections::BTreeSet;
use std::sync::Arc;

use prost::Message;
use trefoil_backup::restore::hazards::Recovery;
use trefoil_meta::metadata::{BootstrapRecord, ClusterState, Entry, Level, Member, initial_state};
use trefoil_meta::ring::Zone;
use trefoil_model::{CreateType, DropKeyspace, Field, Type, UserType, VnodeBits};
use trefoil_proto::v1;
use trefoil_proto::v1::restore_request::What;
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
    let keyspaces = state.schema().keyspaces().map(|keyspace| format!("keyspace {}", keyspace.name));
    let tables = state.schema().tables().map(|table| format!("table {}", table.name));
    let types = state.schema().types().map(|known| format!("type {}.{}", known.keyspace, known.name));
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
    assert!(restored.schema().table_named("ks", "t").is_some());
    assert_eq!(restored.schema().types().map(|known| UserType::clone(known)).collect::<Vec<_>>(), [definition]);
}

/// Such a backup may hold formats that the nodes of the last release cannot read.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_a_higher_level_is_refused() {
    let source = Source::new(THREE, 25).await;
    let repository = Repository::new(source.bucket.clone(), source.state.cluster());
    let mut manifest = repository.manifest(BACKUP).await.unwrap();
    manifest.state = changed(&source.state, &Entry::LevelRaised(Level::SEVEN)).encode().into();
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
    let here = Arc::new(changed(&empty, &Entry::LevelRaised(Level::SIX)));
    let planned = plan(
        (source.bucket.clone(), None),
        v1::BackupPlace::default(),
        request,
        here,
        Default::default(),
        Recovery::Restore,
    )
    .await;
    let refusal = format!("{:?}", planned.map(|plan| plan.reported).unwrap_err());
    assert!(refusal.contains("restoring this backup: needs cluster level 7"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_records_where_its_metadata_is() {
    let source = Source::new(THREE, 24).await;
    let member = |name: &str| Member {
        zone: Zone { region: "eu".into(), name: name.into() },
        peer_address: format!("{name}:1"),
        client_address: format!("{name}:2"),
    };
    let (vnode_bits, members) = (VnodeBits::new(4).unwrap(), ["a", "b", "c"].map(member).into());
    let bootstrap = BootstrapRecord { cluster: Uuid::from_u128(0xdd), name: "demo".into(), vnode_bits, members };
    let state = begun(&source, What::Keyspace("ks".into()), &initial_state(&bootstrap, Level::RELEASED).unwrap()).await;
    let stored = state.loads().closed().values().next().unwrap().plan.clone();
    assert!(v1::RestoreRecord::decode(stored).unwrap().metadata_chunk.is_some());
}
