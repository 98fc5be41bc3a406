//! Metrics of this node's restore drills: one series per drilled table, and four others.

use metrics::{Unit, describe_gauge, gauge};

use crate::coordinate::Shared;
use crate::features::drill::job::results;

const DAMAGED: &str = "trefoil_backup_drill_damaged";
const PROVEN: &str = "trefoil_backup_drill_proven_at_seconds";
const RESTORE: &str = "trefoil_backup_drill_restore_seconds";
const DIFFERENT: &str = "trefoil_backup_drill_tables_different";
const OVERDUE: &str = "trefoil_backup_drill_tables_overdue";

pub(super) fn collect_metrics(shared: &Shared) {
    let Some(archive) = &shared.archive else { return };
    let tables = results::tables(shared);
    gauge!(DIFFERENT).set(tables.iter().filter(|table| table.difference.is_some()).count() as f64);
    gauge!(OVERDUE).set(tables.iter().filter(|table| table.is_overdue).count() as f64);
    for table in tables {
        let proven_s = table.proven.map_or(0, |proven| proven.seconds());
        gauge!(PROVEN, "table" => table.name).set(proven_s as f64);
    }

    let ledger = archive.drills.lock();
    gauge!(DAMAGED).set(f64::from(u8::from(ledger.damage.is_some())));
    gauge!(RESTORE).set(ledger.restore_s.unwrap_or(0) as f64);
}

pub(super) fn describe() {
    describe_gauge!(DAMAGED, "1 if this node's drill met a missing or damaged object of the backup");
    describe_gauge!(PROVEN, Unit::Seconds, "Unix time of this node's last drill that proved a `table`; 0 if none");
    describe_gauge!(RESTORE, Unit::Seconds, "Estimated time to restore this node's data; 0 before the first drill");
    describe_gauge!(DIFFERENT, "Tables whose restored sample differs from this replica");
    describe_gauge!(OVERDUE, "Tables that no drill has proven for three times backup.drill_every_h");
}
