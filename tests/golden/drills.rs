//! The file of a node's restore drills.

use bytes::Bytes;
use trefoil_backup::drill::{DrillLedger, Summary, TableRecord, Verdict};
use trefoil_model::{Stamp, TableId};
use uuid::Uuid;

use crate::kept::golden;

#[test]
fn the_results_of_drills() {
    let (id, started) = (Uuid::from_u128(0xd1), Stamp(1_700_000_000_000_000));
    let verdicts = [
        Verdict::Equal,
        Verdict::Different { reason: "lost".to_owned() },
        Verdict::NotProven { reason: "é".to_owned() },
    ];
    let table = |(verdict, number): (Verdict, u8)| {
        let record = TableRecord {
            drill: id,
            proven: (verdict == Verdict::Equal).then_some(started),
            verdict,
            rows: 300,
            sample_bytes: 1 << 30,
            table_bytes: 4 << 40,
            since: Stamp(1_600_000_000_000_000),
            cursor: u64::MAX >> number,
            narrowing: number,
        };
        (TableId(Uuid::from_u128(u128::from(number) + 1)), record)
    };
    let failure = Some("stopped".to_owned());
    let ledger = DrillLedger {
        last: Some(Summary { id, started, backup: Uuid::from_u128(0xb1), fetched_bytes: 5_000, failure }),
        last_full: Some((started, true)),
        damage: Some("object obj/00 is missing".to_owned()),
        restore_s: Some(7_200),
        tables: verdicts.into_iter().zip(0..).map(table).collect(),
    };
    let file = golden("v3/drill-ledger", &ledger.encode());
    assert_eq!(DrillLedger::decode(file.clone()).expect("a ledger"), ledger);
    for at in 0..file.len() {
        let mut flipped = file.to_vec();
        flipped[at] ^= 1;
        assert!(DrillLedger::decode(Bytes::from(flipped)).is_err(), "flipped at {at}");
        assert!(DrillLedger::decode(file.slice(..at)).is_err(), "cut at {at}");
    }
}
