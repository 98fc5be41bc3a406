//! Reads of which a replica is late, silent or of another opinion on the metadata.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use trefoil_meta::metadata::Entry;
use trefoil_model::{AlterTable, Durability, OptionChanges};
use trefoil_proto::v1;
use trefoil_proto::v1::Consistency;
use trefoil_proto::v1::peer_operation::Op;
use trefoil_proto::v1::peer_reply::Result as PeerResult;
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::pipe_operation::Op as Operation;

use super::site::{self, Site, multi_get};
use crate::clock;

/// Longer than [`Site::ask`] waits, so a read that waits for its deadline fails the test.
const LONG: Duration = site::PATIENCE.saturating_mul(3);

fn read(level: Consistency) -> Operation {
    Operation::Read(Box::new(multi_get("all", 1..2, level)))
}

fn value_of(answer: &Answer) -> Option<v1::value::Kind> {
    let Answer::Page(page) = answer else { panic!("{answer:?}") };
    page.rows.first()?.cells[0].value.as_ref()?.kind.clone()
}

/// Answers nothing, as a replica that has nothing does.
fn nothing() -> PeerResult {
    PeerResult::Page(Box::default())
}

#[tokio::test]
async fn a_read_asks_one_more_when_a_replica_is_late() {
    for silent in [0, 1] {
        let site = Site::new().await;
        site.peers[1 - silent].does(|op| matches!(op, Op::Read(_)).then(nothing));
        // Whichever of the two it asks first, over several partitions both are.
        for id in 0..4 {
            let read = Operation::Read(Box::new(multi_get("all", id..id + 1, Consistency::Quorum)));
            assert_eq!(value_of(&site.ask(read, LONG).await), None);
        }
    }
}

/// Two replicas have a row that the own one lacks, and one of them is silent: the read goes on with a quorum of two.
#[tokio::test]
async fn a_silent_replica_does_not_hold_up_a_read_that_differs() {
    for silent in [0, 1] {
        let site = Site::new().await;
        let page = site.page(1, 2, "newer");
        site.peers[1 - silent].does(move |op| match op {
            Op::Read(_) => Some(PeerResult::Page(Box::new(page.clone()))),
            _ => Some(PeerResult::Acknowledged(v1::Acknowledged {})),
        });
        let answer = site.ask(read(Consistency::Quorum), LONG).await;
        assert_eq!(value_of(&answer), Some(v1::value::Kind::Text("newer".into())));
        let own = site.ask(read(Consistency::LocalOne), LONG).await;
        assert_eq!(value_of(&own), value_of(&answer), "the own replica was repaired");
    }
}

/// Of a `periodic` table one replica has a row that may not be on its disk yet: it syncs before the others get the row.
#[tokio::test]
async fn what_is_written_back_of_a_periodic_table_is_synced_where_it_was_found() {
    let site = Site::new().await;
    site.apply(&Entry::from(AlterTable {
        keyspace: "all".into(),
        name: "t".into(),
        set: OptionChanges { durability: Some(Durability::Periodic), ..OptionChanges::default() },
        ..AlterTable::default()
    }));
    let (page, is_synced) = (site.page(1, 2, "newer"), Arc::new(AtomicBool::new(false)));
    let synced = is_synced.clone();
    site.peers[0].does(move |op| match op {
        Op::Read(_) => Some(PeerResult::Page(Box::new(page.clone()))),
        Op::Sync(_) => {
            synced.store(true, Ordering::Relaxed);
            Some(PeerResult::Synced(v1::Synced {}))
        }
        _ => None,
    });
    site.peers[1].does(move |op| match op {
        Op::Read(_) => Some(nothing()),
        Op::Write(_) => is_synced.load(Ordering::Relaxed).then_some(PeerResult::Acknowledged(v1::Acknowledged {})),
        _ => None,
    });
    let answer = site.ask(read(Consistency::All), LONG).await;
    assert_eq!(value_of(&answer), Some(v1::value::Kind::Text("newer".into())), "{answer:?}");
    // Now the own replica is one that has all of it, and syncs for the one that lacks it again.
    site.peers[0].does(|op| matches!(op, Op::Read(_)).then(nothing));
    let answer = site.ask(read(Consistency::Two), LONG).await;
    assert_eq!(value_of(&answer), Some(v1::value::Kind::Text("newer".into())), "{answer:?}");
}

/// A digest of a page is asked of whoever is not asked for the page.
#[tokio::test]
async fn others_are_asked_for_digests() {
    let site = Site::new().await;
    site.peers.iter().for_each(|peer| peer.does(|op| matches!(op, Op::Read(_)).then(nothing)));
    site.ask(read(Consistency::All), LONG).await;
    for peer in &site.peers {
        let asked = peer.peer.asked.lock();
        assert!(matches!(&asked[0].op, Some(Op::Read(read)) if read.digest_only), "{asked:?}");
    }
}

/// Replicas that have other metadata say so until they have fetched: the read is made again, and not given up.
#[tokio::test]
async fn a_read_is_made_again_when_metadata_differ() {
    let site = Site::new().await;
    for peer in &site.peers {
        let asked = Arc::new(AtomicU32::new(0));
        peer.does(move |_| match asked.fetch_add(1, Ordering::Relaxed) {
            0 | 1 => Some(PeerResult::Stale(v1::Stale::default())),
            _ => Some(nothing()),
        });
    }
    let answer = site.ask(read(Consistency::All), LONG).await;
    assert_eq!(value_of(&answer), None);
    // One that stays so is told of by the deadline, with the reason.
    site.peers.iter().for_each(|peer| peer.does(|_| Some(PeerResult::Stale(v1::Stale::default()))));
    let answer = site.ask(read(Consistency::All), Duration::from_millis(100)).await;
    assert_eq!(site::error_of(&answer), (tonic::Code::Aborted, v1::Outcome::NotApplied));
    assert_eq!(site.lane.shared().admission.requests(), 0);
}

/// A replica that was being rebuilt got every second read all the while, each of which then took a second round.
#[tokio::test]
async fn a_replica_that_refuses_reads_is_asked_last() {
    const READS: usize = 200;
    for kind in [v1::PeerFailureKind::Unavailable, v1::PeerFailureKind::Overloaded] {
        let site = Site::new().await;
        site.peers[0]
            .does(move |_| Some(PeerResult::Failure(v1::PeerFailure { kind: kind.into(), message: "no".into() })));
        site.peers[1].does(|_| Some(nothing()));
        for id in 0..READS as i64 {
            let read = Operation::Read(Box::new(multi_get("all", id..id + 1, Consistency::Quorum)));
            assert_eq!(value_of(&site.ask(read, LONG).await), None);
        }
        let refused = site.peers[0].peer.asked.lock().len();
        assert!((1..READS / 3).contains(&refused), "{kind:?}: it was asked for {refused} of {READS}");
    }
}

/// A node whose own replica has partition 1 only on a disk that hangs. Its peers answer at once.
async fn site_with_hung_disk() -> (Site, tokio::sync::OwnedMutexGuard<()>) {
    let site = Site::new().await;
    let acknowledged = || PeerResult::Acknowledged(v1::Acknowledged {});
    for peer in &site.peers {
        peer.does(move |op| Some(if matches!(op, Op::Read(_)) { nothing() } else { acknowledged() }));
    }
    assert!(matches!(site.ask(site::write("all", 1, Consistency::All), LONG).await, Answer::Write(_)));
    site.lane.shared().replica.flush(None).unwrap();
    let hung = site.disk.clone().lock_owned().await;
    (site, hung)
}

#[tokio::test]
async fn local_one_waits_100_ms_for_its_zone_and_then_asks_another() {
    let (site, _hung) = site_with_hung_disk().await;
    let began = clock::now();
    assert_eq!(value_of(&site.ask(read(Consistency::LocalOne), LONG).await), None, "a peer answered");
    assert!(clock::now().since_us(began) >= 100_000);
}
