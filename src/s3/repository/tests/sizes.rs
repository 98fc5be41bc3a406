//! The sizes of a bucket: exact while it is small, and estimated from a bounded number of listings when it is large.

use std::sync::Arc;

use bytes::Bytes;
use trefoil_backup::objects::layout;
use trefoil_model::NodeId;
use trefoil_model::codec::sha256::Sha256;

use super::CLUSTER;
use super::fleet::{CHUNKS, Fleet, LIVE_FILES, NEW_FILES};
use crate::repository::Repository;
use crate::{Call, Faulty};

#[tokio::test]
async fn sizes_are_exact_in_a_small_bucket_and_sampled_in_a_large_one() {
    let fleet = Fleet::new(3, 2);
    let bucket = Arc::new(Faulty::new(fleet.bucket.clone(), |_: Call, _: &str| None));
    let repository = Repository::new(bucket.clone(), CLUSTER);
    let bytes_of = async |prefix: &str| -> u64 {
        repository.store().list_all(prefix).await.unwrap().iter().map(|listed| listed.bytes).sum()
    };
    let sizes = repository.sizes().await.unwrap().unwrap();
    let expected = (3 * LIVE_FILES, bytes_of(layout::LOGS).await, 3 * NEW_FILES, false);
    assert_eq!((sizes.files, sizes.logs, sizes.history, sizes.is_estimate), expected);

    let mut requests = Vec::new();
    for numbers in [1..10_000, 10_000..100_000] {
        for number in numbers {
            fleet.put(&layout::file(&Sha256::of(format!("old {number}")), None), Bytes::from_static(b"x"));
            fleet.put(&layout::chunk(NodeId(1), 2 * CHUNKS + number), Bytes::from_static(&[0; 100]));
        }
        bucket.take_calls();
        let sizes = repository.sizes().await.unwrap().unwrap();
        requests.push(bucket.take_calls().len());
        let (history, logs) = (bytes_of(layout::OBJECTS).await - sizes.files, bytes_of(layout::LOGS).await);
        assert!(sizes.is_estimate && sizes.history.abs_diff(history) < history / 10, "{sizes:?}, not {history}");
        assert!(sizes.logs.abs_diff(logs) < logs / 10, "{sizes:?}, not {logs}");
    }
    assert!(requests[1] < 2 * requests[0], "{requests:?}");
}
