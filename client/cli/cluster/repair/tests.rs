//! The words of reports, and the verdict of a night.
#![allow(clippy::unwrap_used, reason = "tests")]

use serde_json::json;
use trefoil_proto::v1::{
    RepairExtent, RepairJob, RepairMode, RepairRows, RepairState, RepairTableInFull, StartRepairRequest,
};

use super::night::Night;
use super::report::{as_json, as_text, verdict};

/// A proven audit of 4 vnodes, with the traits that `words` names.
fn job(id: u64, words: &str) -> RepairJob {
    let has = |word: &str| words.split(' ').any(|it| it == word);
    let mode = if has("reconcile") { RepairMode::Reconcile } else { RepairMode::Audit };
    let parameters = StartRepairRequest {
        mode: mode.into(),
        regions: if has("us") { vec!["us".to_owned()] } else { Vec::new() },
        dry_run: has("dry"),
        incremental: has("incremental"),
        ..StartRepairRequest::default()
    };

    let healed = if has("healed") { 3 } else { 0 };
    let state = if has("failed") {
        RepairState::NotProven
    } else if has("cancelled") {
        RepairState::Cancelled
    } else {
        RepairState::Proven
    };
    RepairJob {
        id,
        parameters: Some(parameters),
        state: state.into(),
        skipped: has("skipped"),
        ended_at_us: Some(1),
        tables: 1,
        vnodes: 4,
        vnodes_checked: if has("failed") { 1 } else { 4 },
        vnodes_deferred: if has("deferred") { 12 } else { 0 },
        rows: Some(RepairRows { compared: 10, differing: healed, healed }),
        ..RepairJob::default()
    }
}

#[test]
fn a_proof_names_each_of_its_limits_in_any_combination() {
    let phrases = [
        ("incremental", "in the rows written since the last proof"),
        ("deferred", "in the 4 vnodes that fit into the window"),
        ("us", "no other replicas were checked"),
        ("dry", "dry run"),
        ("healed", "after healing 3 rows"),
    ];
    for chosen in 0..1 << phrases.len() {
        let is_chosen = |index: usize| chosen & (1 << index) != 0;
        let words: Vec<&str> = (0..phrases.len()).filter(|at| is_chosen(*at)).map(|at| phrases[at].0).collect();
        let text = verdict(&job(1, &words.join(" ")));

        for (index, (_, phrase)) in phrases.iter().enumerate() {
            assert_eq!(text.contains(phrase), is_chosen(index), "{words:?}: {text}");
        }
        assert_eq!(text.contains("all replicas"), !(0..3).any(is_chosen), "{words:?}: {text}");
    }

    assert_eq!(
        verdict(&job(1, "reconcile us")),
        "proven: the replicas in us have received the same writes; no other replicas were checked"
    );
}

#[test]
fn a_report_states_what_it_covered() {
    let in_full = vec![RepairTableInFull { table: "app.kv".to_owned(), vnodes: 2 }];
    let extent = RepairExtent { read_bytes: 120, since_us: Some(0), tables_in_full: 3, in_full };
    let covered = RepairJob { extent: Some(extent), ..job(1, "incremental") };

    let lines = "
  covered     the rows written since each vnode's last proof, the oldest from 1970-01-01T00:00:00.000Z
  in full     app.kv: 2 vnodes
  in full     vnodes of 2 more tables
  read        120 B
";
    assert!(as_text(&covered).contains(lines), "{}", as_text(&covered));
    assert_eq!(
        as_json(&covered)["extent"],
        json!({ "read_bytes": 120, "since_us": 0, "tables_in_full": 3, "in_full": [{ "table": "app.kv", "vnodes": 2 }] })
    );

    let unknown = job(1, "incremental");
    assert!(!as_text(&unknown).contains("covered") && as_json(&unknown)["extent"].is_null());
}

#[test]
fn the_last_job_of_a_night_hides_no_earlier_one() {
    let night = Night { earlier: vec![job(1, "reconcile failed"), job(2, "incremental healed")], newest: job(3, "") };
    assert_eq!(night.unproven().map(|job| job.id), Some(1));

    let text = night.as_text();
    assert!(text.contains(": job 1 not proven, job 2 proven, job 3 proven; 3 rows healed\n"), "{text}");
    assert!(night.earlier.iter().all(|job| text.contains(&as_text(job))), "{text}");

    let partial = Night { earlier: Vec::new(), newest: RepairJob { vnodes_deferred: 9, ..job(3, "") } };
    assert!(partial.as_text().contains(": job 3 proven in part; "), "{}", partial.as_text());

    let mut all = night.as_json();
    let whole = all.as_object_mut().unwrap().remove("night").unwrap();
    assert_eq!(all, as_json(&night.newest));
    assert!(whole["proven"] == false && whole["healed"] == 3 && whole["jobs"][2] == all, "{whole}");
}

#[test]
fn a_cancelled_job_fails_its_night_unless_the_cluster_has_skipped_it() {
    let night = |words| Night { earlier: vec![job(1, words)], newest: job(2, "") };
    assert!(night("incremental cancelled").unproven().is_some());
    assert!(night("incremental cancelled skipped").unproven().is_none());
}
