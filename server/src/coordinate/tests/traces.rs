//! Traces of statements whose replicas differ, are late or stay silent.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use trefoil_cluster::coordinator::Consistency;
use trefoil_cluster::overload::Caller;
use trefoil_cql::native::{Parameters, consistency};
use trefoil_proto::v1;
use trefoil_proto::v1::peer_operation::Op;
use trefoil_proto::v1::peer_reply::Result as PeerResult;
use trefoil_proto::v1::pipe_answer::Result as Answer;

use crate::coordinate::workload::Shaped;
use tokio::sync::oneshot;

use super::site::{self, OWN, Site};
use crate::clock;
use crate::coordinate::Reply;
use crate::coordinate::cql::{self, GrpcReply, Work};
use crate::coordinate::traces::TraceStore;
use crate::memory::Meter;

const SELECT: &str = "SELECT value FROM \"all\".t WHERE id = 1";

/// Runs copies of a statement that arrive together, of which one is traced. Returns the texts of its steps.
async fn steps(site: &Site, text: &str, level: Consistency, timeout: Duration, is_traced: &[bool]) -> Vec<String> {
    let (shared, store, mut receivers) = (site.lane.shared(), TraceStore::default(), Vec::new());
    let recording = store.begin(OWN, Caller::default(), None, "a query", clock::now());
    let prepared = Arc::new(Shaped::prepare(&shared.cluster.load(), None, text).unwrap());
    let incoming = is_traced.iter().map(|is_traced| {
        let (sender, receiver) = oneshot::channel::<Answer>();
        receivers.push(receiver);
        let mut reply = GrpcReply::new(Reply::Unary(sender), None);
        reply.recording = is_traced.then(|| recording.clone());
        let mut options = shared.cql_options(Parameters::default(), level);
        options.deadline = clock::after(timeout);
        let (work, reply) = (Work::Statement(prepared.clone()), cql::Reply::grpc(reply, Vec::new()));
        cql::Incoming { work, options, consistency: consistency::number(level), bytes: text.len(), reply }
    });
    site.lane.begin_statements(&Caller::default(), Meter::default().account(shared.admission.memory()), incoming);
    for receiver in receivers {
        site::answer(receiver).await;
    }
    let query = v1::TraceQuery { ids: vec![recording.id.to_string()], limit: 1, ..Default::default() };
    store.find(&query, None, clock::now()).traces.remove(0).steps.into_iter().map(|step| step.text).collect()
}

fn count(steps: &[String], beginning: &str) -> usize {
    steps.iter().filter(|step| step.starts_with(beginning)).count()
}

#[tokio::test]
async fn a_trace_shows_its_own_read_repair_and_nothing_of_the_reads_beside_it() {
    let site = Site::new().await;
    for peer in &site.peers {
        let page = site.page(1, 2, "v");
        peer.does(move |op| {
            let digest = v1::ReplicaPage { digest: vec![7; 16].into(), ..v1::ReplicaPage::default() };
            Some(match op {
                Op::Read(read) => PeerResult::Page(Box::new(if read.digest_only { digest } else { page.clone() })),
                Op::Sync(_) => PeerResult::Synced(v1::Synced {}),
                _ => PeerResult::Acknowledged(v1::Acknowledged {}),
            })
        });
    }
    let steps = steps(&site, SELECT, Consistency::All, site::PATIENCE, &[false, true, false]).await;
    for once in [
        "Reading all.t at ALL",
        "Node 2 returned a digest",
        "Digest mismatch",
        "Asking node 2 for data",
        "Read repair",
        "The local replica acknowledged",
        "Read 1 live row and 0 tombstones",
        "Answering the client",
    ] {
        assert_eq!(count(&steps, once), 1, "{once}: {steps:#?}");
    }
    let traced = site.peers[0].peer.asked.lock().iter().filter(|operation| operation.trace_us != 0).count();
    assert_eq!(traced, count(&steps, "Asking node 2"), "{steps:#?}");
}

#[tokio::test]
async fn a_trace_shows_a_speculative_read() {
    let (site, has_ignored) = (Site::new().await, Arc::new(AtomicBool::new(false)));
    for peer in &site.peers {
        let has_ignored = has_ignored.clone();
        peer.does(move |_| has_ignored.swap(true, Ordering::SeqCst).then(|| PeerResult::Page(Box::default())));
    }
    let steps = steps(&site, SELECT, Consistency::Quorum, site::PATIENCE, &[true]).await;
    let counts = ["A replica is late", "Asking node", "Answering the client"].map(|step| count(&steps, step));
    assert_eq!(counts, [1, 2, 1], "{steps:#?}");
}

#[tokio::test]
async fn the_trace_of_a_write_that_times_out_names_the_silent_replicas() {
    let (site, insert) = (Site::new().await, "INSERT INTO \"all\".t (id) VALUES (1)");
    let steps = steps(&site, insert, Consistency::All, Duration::from_millis(50), &[true]).await;
    let counts = ["Sending the write to node 3", "Node 3", "Storing a hint for node 3", "Failed: "];
    assert_eq!(counts.map(|step| count(&steps, step)), [1, 0, 1, 1], "{steps:#?}");
}
