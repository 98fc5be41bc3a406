//! The rulings, and the manual's table of them.

use super::*;

const COMMANDS: [Recovery; 6] = [
    Recovery::Restore,
    Recovery::Undo,
    Recovery::TableRewind,
    Recovery::PartitionRewind,
    Recovery::Revert,
    Recovery::Export,
];

fn heading(command: Recovery) -> &'static str {
    match command {
        Recovery::Restore => "restore",
        Recovery::Undo => "undo",
        Recovery::TableRewind => "table rewind",
        Recovery::PartitionRewind => "partition rewind",
        Recovery::Revert => "revert",
        Recovery::Export => "export, get",
    }
}

fn description(hazard: HazardKind) -> &'static str {
    match hazard {
        HazardKind::UnreachedTable => "The chosen regions have no copy of a table.",
        HazardKind::IncompleteTable => "The backup lacks rows that were loaded into a table.",
        HazardKind::AbsentLog => "The archive of a region or node ends early.",
        HazardKind::EarlierLoss => "The cluster had lost data before that time.",
        HazardKind::OpenBatch => "A logged batch may be incomplete.",
        HazardKind::DamagedObject => "An object is damaged, and is not skipped.",
        HazardKind::SkippedDamage => "This command or an earlier load skips damage.",
        HazardKind::Conflict => "A value may be [corrupted](repair.md#conflicts).",
        HazardKind::LaterWrites => {
            "The archive has writes after the latest complete time, or after the cut of `--backup`."
        }
        HazardKind::StrandedWrites => "`--latest` would drop the writes of an outage.",
    }
}

fn cell(ruling: Ruling) -> &'static str {
    match ruling {
        Ruling::Refuse => "refuses",
        Ruling::Needs(Consent::AcceptIncomplete) => "needs `--accept-incomplete`",
        Ruling::Needs(Consent::SkipDamaged) => "needs `--skip-damaged`",
        Ruling::Skip => "skips",
        Ruling::StopOnRead => "stops there",
        Ruling::Warn => "warns",
        Ruling::Harmless => "-",
    }
}

#[test]
fn the_manual_has_the_table_of_rulings() {
    let mut table = format!("| Hazard | {} |\n", COMMANDS.map(heading).join(" | "));
    table += &format!("|{}\n", "---|".repeat(COMMANDS.len() + 1));
    for hazard in HazardKind::ALL {
        let cells = COMMANDS.map(|command| cell(ruling(command, hazard)));
        table += &format!("| {} | {} |\n", description(hazard), cells.join(" | "));
    }

    let manual = include_str!("../../../../docs/restore.md");
    assert!(manual.contains(&format!("\n\n{table}\n")), "put this table into docs/restore.md:\n{table}");
}

#[test]
fn a_consent_accepts_only_its_own_hazards() {
    let hazards = [HazardKind::AbsentLog, HazardKind::IncompleteTable, HazardKind::Conflict];
    let hazards = hazards.map(|kind| Hazard::new(kind, String::new()));
    let refused = |command, consents: &[Consent]| first_refused(command, consents, &hazards).map(|it| it.kind);

    let both = [Consent::AcceptIncomplete, Consent::SkipDamaged];
    assert_eq!(refused(Recovery::Restore, &both[1..]), Some(HazardKind::IncompleteTable));
    assert_eq!(refused(Recovery::Restore, &both[..1]), Some(HazardKind::Conflict));
    assert_eq!(refused(Recovery::Restore, &both), None);
    assert_eq!(refused(Recovery::Undo, &both), Some(HazardKind::IncompleteTable));
}

#[test]
fn a_cell_without_a_key_puts_every_row_of_its_vnode_in_doubt() {
    let key = |byte: u8| PartitionKey::from_bytes(vec![byte].into());
    let token = key(1).token();
    let tokens = TokenRange { after: Some(Token(token.0 - 1)), up_to: Some(token) };

    let cell = DoubtfulCell { column: "v".to_owned(), key: None, tokens };
    assert!(cell.is_in_partition(&key(1)) && cell.is_in_row(None) && !cell.is_in_partition(&key(2)));

    let cell = DoubtfulCell { key: Some((key(2), None)), tokens: TokenRange::ALL, ..cell };
    assert!(cell.is_in_partition(&key(2)) && cell.is_in_row(None) && !cell.is_in_partition(&key(1)));
}
