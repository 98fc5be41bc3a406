//! The decoder of a node's results of restore drills.

use trefoil_backup::drill::DrillLedger;

use super::{bytes, framed};

pub fn drill_ledger(data: &[u8]) {
    for file in [data, &framed(b"TRFLDRL1", 4, data)] {
        if let Ok(ledger) = DrillLedger::decode(bytes(file)) {
            assert_eq!(ledger.encode(), file, "accepted, and not as it is written");
        }
    }
}
