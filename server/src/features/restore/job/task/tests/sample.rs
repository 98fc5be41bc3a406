//! The samples of a drill: parts of vnodes are loaded exactly, and damage is told apart from an unreachable bucket.

use std::collections::BTreeSet;
use std::sync::Arc;

use trefoil_backup::restore::{Checkpoint, Owned, Step, TableLoad};
use trefoil_model::{NodeId, Token, TokenRange};
use trefoil_proto::v1;
use trefoil_proto::v1::RestoreShareState as State;
use trefoil_s3::repository::Repository;
use trefoil_s3::{Fault, Faulty, ObjectStore};

use super::THREE;
use super::source::{BACKUP, Rows, Shape, Source};
use super::target::Target;

const ONE: Shape = Shape { vnode_bits: THREE.vnode_bits, zones: &[("eu", "a", 1)] };

/// The middle half of each of the 16 vnodes.
fn tokens() -> Vec<TokenRange> {
    let quarter = |number: i64| Some(Token((number - 32) << 58));
    (0..16).map(|vnode| TokenRange { after: quarter(4 * vnode + 1), up_to: quarter(4 * vnode + 3) }).collect()
}

/// Loads the sample as a drill does. Returns how that ended, the rows, and the steps.
async fn load(source: &Source, bucket: Arc<dyn ObjectStore>) -> (v1::RestoreShare, Rows, Vec<Step>) {
    let (at, target) = (source.times()[2], Target::new(source, ONE));
    let repository = Repository::new(bucket.clone(), source.state.cluster());
    let nodes: BTreeSet<NodeId> = source.logs.keys().copied().collect();
    let moment = Arc::new(repository.moment_of_nodes(at, BACKUP, &nodes).await.unwrap());
    let tables = target.order(at).tables;
    let owned = Owned::of(&tables, &target.state, NodeId(1)).unwrap();
    let loads = [TableLoad::all(moment.point(), &tables, &owned).unwrap().remove(0).within(tokens())];
    let (tasks, store) = (target.nodes[0].shares(bucket), target.nodes[0].store.clone());
    let ended = tokio::task::block_in_place(|| tasks.load_samples(store, &repository, &moment, &loads, |_| true));
    let is_final = ended.progress.state() == State::Stopped && !ended.progress.retry;
    assert_eq!(ended.damage.is_some_and(|damage| damage.object.is_some()), is_final);
    (ended.progress, target.rows(), loads[0].steps(moment.point(), &Checkpoint::default()))
}

#[tokio::test(flavor = "multi_thread")]
async fn parts_of_vnodes_are_copied_merged_and_replayed_exactly() {
    let (tokens, mut all_steps) = (tokens(), Vec::new());
    for seed in 0..3 {
        let source = Source::new(THREE, seed).await;
        let mut expected = source.rows(source.times()[2]);
        let all = expected.len();
        expected.retain(|key, _| tokens.iter().any(|range| range.contains(Token::of(key))));
        assert!((1..all).contains(&expected.len()));
        let (ended, rows, steps) = load(&source, source.bucket.clone()).await;
        assert_eq!(ended.state(), State::Done, "seed {seed}: {ended:?}");
        assert_eq!(rows, expected, "seed {seed}");
        all_steps.extend(steps);
    }
    assert!(all_steps.iter().any(|step| matches!(step, Step::Copy(_))));
    assert!(all_steps.iter().any(|step| matches!(step, Step::Merge(_))));
}

/// A drill raises its alarm only for damage.
#[tokio::test(flavor = "multi_thread")]
async fn only_missing_and_damaged_objects_are_final_failures() {
    let source = Source::new(THREE, 9).await;
    let bucket = source.bucket.clone();
    for fault in [Fault::Unreachable, Fault::Denied] {
        let failing = Faulty::new(bucket.clone(), move |_, key| key.contains("/obj/").then_some(fault));
        let (ended, ..) = load(&source, Arc::new(failing)).await;
        assert!(ended.state() == State::Stopped && ended.retry, "{ended:?}");
    }
    let mut files = Vec::new();
    for listed in bucket.list_all("").await.unwrap().into_iter().filter(|listed| listed.key.contains("/obj/")) {
        let bytes = bucket.get(&listed.key, None).await.unwrap().bytes;
        bucket.delete(&listed.key).await.unwrap();
        files.push((listed.key, bytes));
    }
    let (missing, ..) = load(&source, bucket.clone()).await;
    for (key, bytes) in files {
        bucket.create(&key, vec![0_u8; bytes.len()].into()).await.unwrap();
    }
    let (damaged, ..) = load(&source, bucket).await;
    for ended in [missing, damaged] {
        assert!(ended.state() == State::Stopped && !ended.retry && ended.error.contains("obj/"), "{ended:?}");
    }
}
