//! Finding clusters in a bucket.

use super::*;
use crate::KEYS_PER_PAGE;
use crate::repository::discovery::LISTINGS_MAX;

fn fill(bucket: &Memory, keys: impl IntoIterator<Item = String>) {
    keys.into_iter().for_each(|key| bucket.put(&key, Bytes::new()));
}

/// Searches, and counts the requests.
async fn search(bucket: &Arc<Memory>, prefix: &str) -> (Vec<(String, u128)>, bool, u64) {
    let requests = Arc::new(AtomicU64::new(0));
    let count = requests.clone();
    let counting: Arc<dyn ObjectStore> = Arc::new(Faulty::new(bucket.clone(), move |_, _| {
        count.fetch_add(1, Ordering::Relaxed);
        None
    }));
    let found = discover(&counting, prefix).await.unwrap();
    let clusters = found.clusters.into_iter().map(|found| (found.prefix, found.cluster.as_u128())).collect();
    (clusters, found.is_complete, requests.load(Ordering::Relaxed))
}

#[tokio::test]
async fn clusters_are_found_under_any_prefix_without_listing_their_objects() {
    let bucket = Arc::new(Memory::default());
    let places = [("", 1), ("", 2), ("a/b", 3), ("a/b", 4), ("a/b-2", 5), ("z", 1)];
    for (prefix, id) in places {
        let key = |number| format!("{prefix}/{}/{}", Uuid::from_u128(id), layout::chunk(NodeId(1), number));
        fill(&bucket, (0..5 * KEYS_PER_PAGE as u64).map(|number| key(number).trim_start_matches('/').to_owned()));
    }
    let other = Uuid::from_u128(9);
    fill(&bucket, [format!("a/{other}/photo.jpg"), format!("{other}/lease"), "index".to_owned()]);
    let (clusters, is_complete, requests) = search(&bucket, "").await;
    assert_eq!((clusters, is_complete), (places.map(|(prefix, id)| (prefix.to_owned(), id)).to_vec(), true));
    assert!(requests <= 12, "{requests} requests for 30 pages");
    for prefix in ["a/b", "a/b/"] {
        assert_eq!(search(&bucket, prefix).await.0, [("a/b".to_owned(), 3), ("a/b".to_owned(), 4)]);
    }
}

#[tokio::test]
async fn a_huge_unrelated_directory_neither_hides_a_cluster_nor_is_listed_in_full() {
    let bucket = Arc::new(Memory::default());
    fill(&bucket, (0..(LISTINGS_MAX + 1) * KEYS_PER_PAGE).map(|number| format!("access-logs/{number}")));
    fill(&bucket, [format!("trefoil/{CLUSTER}/index")]);
    let expected = vec![("trefoil".to_owned(), CLUSTER.as_u128())];
    assert_eq!(search(&bucket, "").await, (expected.clone(), false, LISTINGS_MAX as u64));
    assert_eq!(search(&bucket, "trefoil").await, (expected, true, 1));
}

#[test]
fn a_found_cluster_has_a_name_backups_and_a_latest_restorable_time() {
    let world = world(30, 40);
    let bucket: Arc<dyn ObjectStore> = world.bucket.clone();
    world.runtime.block_on(async {
        let repository = discover(&bucket, "").await.unwrap().clusters[0].repository(&bucket);
        let overview = repository.overview().await.unwrap();
        assert_eq!(
            (overview.name.as_deref(), &overview.backups),
            (Some("demo"), &vec![IndexEntry::of(&world.manifest)])
        );
        let latest = repository.moment_of(&Wanted::All, When::Latest, None).await.unwrap().at;
        assert!(latest > world.manifest.cut);
        assert_eq!(repository.latest_restorable(&overview).await.unwrap().latest, Some(latest));
        assert!(repository.exists().await.unwrap());
        assert!(!Repository::new(bucket.clone(), Uuid::from_u128(9)).exists().await.unwrap());
        let expected = format!("clusters found: demo (--cluster {CLUSTER}, no prefix; backups: 1)");
        assert_eq!(describe_clusters(&bucket, "wrong").await, expected);
    });
}
