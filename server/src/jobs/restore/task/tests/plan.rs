//! What a restore makes beside the tables that are loaded.

use std::collections::BTreeSet;
use std::sync::Arc;

use trefoil::metadata::{ClusterState, Entry};
use trefoil::model::{CreateType, DropKeyspace, Field, Type, UserType};
use trefoil_proto::v1;
use trefoil_proto::v1::restore_request::What;
use uuid::Uuid;

use super::THREE;
use super::source::{BACKUP, Source, changed};
use crate::jobs::restore::plan;

/// The cluster `here`, once a restore into it has begun.
async fn begun(source: &Source, what: What, here: &ClusterState) -> ClusterState {
    let request = v1::RestoreRequest {
        cluster: source.state.cluster().as_bytes().to_vec().into(),
        backup: BACKUP.as_bytes().to_vec().into(),
        what: Some(what),
        ..v1::RestoreRequest::default()
    };
    let planned = plan(source.bucket.clone(), v1::BackupPlace::default(), request, Arc::new(here.clone())).await;
    changed(here, &Entry::RestoreBegun(planned.unwrap().begun))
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
