//! What replicas tell each other about who has what.

use trefoil_model::codec::varint::Reader;
use trefoil_model::{KeyspaceId, MutationId, NodeId, Stamp, Vnode};
use trefoil_storage::received::ReceivedSet;
use trefoil_storage::received::report::{Report, ReportNumber, SliceReport};
use trefoil_storage::received::reported_state::{IncarnationWatermarks, Reconciled, ReportedState};

use crate::kept::golden;

fn watermarks() -> IncarnationWatermarks {
    let mut watermarks = IncarnationWatermarks::default();
    watermarks.raise(NodeId(1), 1_760_000_000_000_000);
    watermarks.raise(NodeId(3), 1_750_000_000_000_000);
    watermarks
}

fn reported() -> ReportedState {
    let mut set = ReceivedSet::default();
    for sequence in [1, 2, 3, 7, 8, 300] {
        set.add(MutationId { origin: NodeId(2), incarnation: 1_755_000_000_000_000, sequence });
    }
    ReportedState::new(set, watermarks())
}

fn report() -> Report {
    Report {
        number: ReportNumber { incarnation: 1_765_000_000_000_000, number: 812 },
        base: 810,
        acked: Some(ReportNumber { incarnation: 1_766_000_000_000_000, number: 12 }),
        closed_through: Stamp(1_766_000_000_123_456),
        slices: vec![
            ((KeyspaceId(1), Vnode(30)), SliceReport { placement: 2, reported: Some(reported()) }),
            ((KeyspaceId(1), Vnode(1023)), SliceReport { placement: 300, reported: None }),
        ],
    }
}

#[test]
fn a_report_is_kept() {
    let report = report();
    let bytes = golden("report", &report.encode());
    assert_eq!(Report::decode(bytes).expect("a report"), report);
}

#[test]
fn a_report_of_nothing_new_is_kept() {
    let number = ReportNumber { incarnation: 1_765_000_000_000_000, number: 1 };
    let report = Report { number, base: 0, acked: None, closed_through: Stamp(-1), slices: Vec::new() };
    let bytes = golden("report-empty", &report.encode());
    assert_eq!(Report::decode(bytes).expect("a report"), report);
}

#[test]
fn what_is_reconciled_is_kept() {
    let reconciled = Reconciled { through: Stamp(1_766_000_000_123_456), watermarks: watermarks() };
    let mut encoded = Vec::new();
    reconciled.encode(&mut encoded);
    let mut reader = Reader::new("reconciled", golden("reconciled", &encoded));
    assert_eq!(Reconciled::decode(&mut reader).expect("what was written"), reconciled);
    reader.end().expect("nothing behind it");
}

#[test]
fn a_range_of_retired_nodes_is_kept() {
    let entries = [0_u32, 4, 6, 1, 90, 0].into_iter().flat_map(u32::to_le_bytes);
    let bytes: Vec<u8> = [100, 2].into_iter().chain(entries).collect();
    let reconciled = Reconciled::decode(&mut Reader::new("reconciled", bytes.into())).expect("valid");
    assert_eq!([1, 3, 4, 6, 7].map(|id| reconciled.watermarks.of(NodeId(id))), [90, 0, u64::MAX, u64::MAX, 0]);

    let mut encoded = Vec::new();
    reconciled.encode(&mut encoded);
    golden("v5/reconciled-retired", &encoded);
}

#[test]
fn the_example_of_the_documentation_is_the_kept_report() {
    let page = include_str!("../../docs/formats.md");
    let (_, example) = page.split_once("The sample `report`").expect("the example");
    let lines = example.split("```").nth(1).expect("its drawing").lines().skip(1);
    let digits: Vec<&str> = lines.filter_map(|line| line.split("  ").next()).flat_map(str::split_whitespace).collect();
    let expected: Vec<String> = report().encode().iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(digits, expected);
}
