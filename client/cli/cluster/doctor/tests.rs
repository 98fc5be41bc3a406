//! Each check's verdict on a healthy cluster, and on one with a single fault.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::os::unix::fs::PermissionsExt;

use trefoil_driver::certs::{Authority, Validity, now_s};
use trefoil_proto::v1::{Alarm, ArchiveStanding, Node, NodeReport, NodeStatus, PeerView, StatusResponse};

use super::finding::Severity::{self, Failed, Warning};
use super::{Finding, cluster, host};

const NOW_S: i64 = 1_800_000_000;
const NOW_US: i64 = NOW_S * 1_000_000;

fn healthy() -> StatusResponse {
    let report = NodeReport {
        version: "1.0".to_owned(),
        level_max: 7,
        clock_us: NOW_US + 400_000,
        peers: vec![PeerView { state: "alive".to_owned(), clock_ahead_us: Some(-90_000), ..PeerView::default() }],
        open_files_max: Some(65_536),
        disk_free_bytes: Some(21 << 30),
        disk_total_bytes: Some(100 << 30),
        certificate_expires_s: Some(NOW_S + 31 * 86_400),
        archive: Some(ArchiveStanding::default()),
        ..NodeReport::default()
    };
    let node = |id| NodeStatus {
        node: Some(Node { id, alive: true, ..Node::default() }),
        report: Some(report.clone()),
        vnodes: 1,
    };
    StatusResponse { nodes: vec![node(1), node(2)], metadata_leader: 1, level: 7, ..StatusResponse::default() }
}

fn problems(findings: Vec<Finding>) -> Vec<(&'static str, String, Severity)> {
    let bad = findings.into_iter().filter(|finding| finding.severity != Severity::Ok);
    bad.map(|finding| (finding.check, finding.subject, finding.severity)).collect()
}

/// The call takes half a second.
fn judged(status: &StatusResponse) -> Vec<(&'static str, String, Severity)> {
    problems(cluster::judge(status, NOW_US, NOW_US + 500_000))
}

#[test]
fn each_fault_of_a_node_is_found_by_its_check_alone() {
    assert_eq!(judged(&healthy()), []);
    type Fault = fn(&mut NodeReport);
    let cases: [(Fault, &str, Severity); 10] = [
        (|report| report.open_files_max = Some(65_535), "descriptors", Warning),
        (|report| report.disk_free_bytes = Some(19 << 30), "disk", Warning),
        (|report| report.disk_free_bytes = Some(1 << 29), "disk", Failed),
        (|report| report.certificate_expires_s = Some(NOW_S + 86_400), "certificate", Warning),
        (|report| report.certificate_expires_s = Some(NOW_S), "certificate", Failed),
        (|report| report.peers[0].clock_ahead_us = Some(-101_000), "clock", Warning),
        (|report| report.clock_us = NOW_US - 101_000, "clock", Warning),
        (|report| report.clock_us = NOW_US + 601_000, "clock", Warning),
        (|report| report.alarms.push(Alarm::default()), "state", Warning),
        (|report| report.log_failure = "EIO".to_owned(), "state", Failed),
    ];
    for (fault, check, severity) in cases {
        let mut status = healthy();
        fault(status.nodes[1].report.as_mut().unwrap());
        assert_eq!(judged(&status), [(check, "node 2".to_owned(), severity)]);
    }
}

#[test]
fn faults_of_the_cluster_are_found() {
    let mut silent = healthy();
    silent.nodes[0].report = None;
    silent.metadata_leader = 0;
    assert_eq!(judged(&silent), [("state", "node 1".to_owned(), Failed), ("metadata", "cluster".to_owned(), Failed)]);

    let mut mixed = healthy();
    let unfinished = StatusResponse { level: 6, ..healthy() };
    mixed.nodes[0].report.as_mut().unwrap().level_max = 6;
    for status in [mixed, unfinished] {
        assert_eq!(judged(&status), [("versions", "cluster".to_owned(), Warning)]);
    }
}

#[test]
fn a_bucket_must_work_on_every_node() {
    let mut nodes = healthy().nodes;
    assert_eq!(cluster::archives(&nodes), None);
    nodes[0].report.as_mut().unwrap().archive.as_mut().unwrap().troubles.push("AccessDenied".to_owned());
    assert_eq!(cluster::archives(&nodes), Some((Failed, "uploads fail: AccessDenied".to_owned())));
    for (node, severity) in [(0, Failed), (1, Warning)] {
        nodes[node].report.as_mut().unwrap().archive = None;
        assert_eq!(cluster::archives(&nodes).unwrap().0, severity);
    }
}

#[test]
fn certificate_files_are_checked() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::generate("test", Validity::days(365)).unwrap();
    let issue = |from_s, until_s| {
        authority.client("ada", Validity { from_s: now_s() + from_s, until_s: now_s() + until_s }).unwrap()
    };
    let check = |certificate: &str, key: &str, mode| {
        for (name, text) in [("ca.crt", authority.certificate()), ("tls.crt", certificate), ("tls.key", key)] {
            fs::write(directory.path().join(name), text).unwrap();
        }
        fs::set_permissions(directory.path().join("tls.key"), fs::Permissions::from_mode(mode)).unwrap();
        problems(host::certificates(directory.path())).into_iter().map(|found| found.2).collect::<Vec<_>>()
    };
    let year_s = 300 * 86_400;
    let (good, expired, early) = (issue(-60, year_s), issue(-120, -60), issue(3_600, year_s));
    assert_eq!(check(&good.certificate, &good.key, 0o640), []);
    assert_eq!(check(&good.certificate, &good.key, 0o644), [Warning]);
    assert_eq!(check(&good.certificate, &expired.key, 0o600), [Failed]);
    assert_eq!(check(&expired.certificate, &expired.key, 0o600), [Failed]);
    assert_eq!(check(&early.certificate, &early.key, 0o600), [Failed]);
    assert_eq!(check("", &good.key, 0o600), [Failed]);
}

#[test]
fn the_disk_check_leaves_nothing_and_fails_without_its_directory() {
    let directory = tempfile::tempdir().unwrap();
    assert_eq!(host::disk(directory.path()).len(), 2);
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    assert_eq!(problems(host::disk(&directory.path().join("missing"))), [("disk", "this host".to_owned(), Failed)]);
}
