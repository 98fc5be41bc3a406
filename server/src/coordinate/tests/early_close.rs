//! Closing the cut of a backup while writes are in flight.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use trefoil_model::Stamp;
use trefoil_proto::v1::Consistency;
use trefoil_storage::vfs::Vfs;
use trefoil_storage::vfs::memory::MemoryVfs;

use super::site::{Site, answer, write};
use crate::clock;
use crate::features::backup::job::EarlyClose;
use crate::replica::Arrivals;

fn open(site: &Site, vfs: &MemoryVfs) -> EarlyClose {
    let lanes = vec![(site.lane.clone(), Handle::current())];
    EarlyClose::open(Arc::new(vfs.clone()), Path::new("/node"), site.lane.shared().clone(), lanes).unwrap()
}

fn now(site: &Site) -> Stamp {
    site.lane.shared().naming.turn(Stamp::default()).unwrap().stamp
}

#[tokio::test]
async fn a_node_is_drained_once_its_writes_up_to_the_cut_are_finished() {
    let mut site = Site::new().await;
    let early_close = open(&site, &MemoryVfs::new());
    let before = now(&site);
    // The other replicas do not answer.
    let in_flight = site.begin(write("all", 1, Consistency::Quorum), Duration::from_secs(20));
    let cut = now(&site);
    assert!(early_close.is_drained(before).await, "a later write holds up an earlier cut");
    assert!(!early_close.is_drained(cut).await);
    site.peers.iter_mut().for_each(|peer| peer.dies());
    answer(in_flight).await;
    super::site::eventually(|| !site.lane.has_write_through(cut)).await;
    assert!(early_close.is_drained(cut).await);
    assert!(!early_close.is_drained(Stamp(clock::wall_us() + 60_000_000)).await, "its clock is not past the cut");
}

#[tokio::test]
async fn a_cut_stays_closed_after_a_crash() {
    let (site, vfs) = (Site::new().await, MemoryVfs::new());
    vfs.create_dir(Path::new("/node")).unwrap();
    vfs.sync_dir(Path::new("/")).unwrap();
    let (early_close, cut) = (open(&site, &vfs), now(&site));
    early_close.close(cut).await.unwrap();
    early_close.close(Stamp(cut.0 - 1)).await.unwrap();
    vfs.crash(1);
    let restarted = Site::new().await;
    assert!(now(&restarted) > cut && restarted.lane.shared().replication.published() < cut);
    open(&restarted, &vfs);
    for site in [site, restarted] {
        let shared = site.lane.shared();
        assert_eq!((shared.replication.published(), shared.replica.store().closed_through()), (cut, cut));
    }
}
