//! `trefoil undo` of a TRUNCATE and of a DROP TABLE, while the application writes and nodes are killed. Afterwards the
//! tables are as if neither had happened.

use super::ledger::{Application, Key, TABLE, Write, now_us};
use super::operator::{COORDINATOR, persist};
use super::reader::{JOURNAL, TABLES};
use super::scene::{BACKING_UP, CREATE_JOURNAL, FINISHING, LOADING, PLANNING, Scene, victims};
use crate::restore_refusals::expect;
use crate::topology::{operate, prints};

/// Tables that are dropped too. The second is created again with other columns.
const SIDE_TABLES: [&str; 2] = [
    "CREATE TABLE shop.gone (k bigint PRIMARY KEY, a bigint)",
    "CREATE TABLE shop.other (k bigint PRIMARY KEY, a bigint)",
];

/// The ID of the event whose text has `part`, in lower case.
async fn event(scene: &Scene, part: &str) -> String {
    persist(&format!("the event \"{part}\" is listed"), async || {
        let listed = scene.operator.run("events --topic command --limit 0").await?.remove(0);
        let mut events = listed["events"].as_array().unwrap().iter();
        let found = events.find(|event| event["text"].as_str().unwrap().to_lowercase().contains(part));
        found.map(|event| event["id"].as_str().unwrap().to_owned()).ok_or_else(|| listed.to_string())
    })
    .await
}

/// Takes an undo through its steps. Returns a time at which it was loading. The command may be repeated after a
/// failure, because merging the same rows again changes nothing.
async fn undo(scene: &mut Scene, event: &str, planning_victim: Option<u32>, kills_all: bool) -> i64 {
    scene.command = format!("undo {event} --yes");
    let (operator, command) = (scene.operator.clone(), scene.command.clone());
    let start_us = now_us();
    let steps = async {
        scene.interrupt(PLANNING, planning_victim).await;
        // The plan reads SSTables too, to compare the rows.
        let client = scene.site.cluster.client().await;
        let is_loading = async || {
            client
                .restore_report(None)
                .await
                .is_ok_and(|report| report.catching_up.iter().any(|it| it.began_us > start_us))
        };
        scene.gate.hold_from(LOADING.1, "the undo has begun", is_loading).await;
        scene.interrupt(LOADING, None).await;
        let loading_us = now_us();
        if kills_all {
            prints(&scene.site.cluster, &format!("scan {TABLE}"), &["account"]).await;
            println!("-- killing all nodes while they load");
            scene.site.cluster.kill_all();
            scene.restart().await;
        }
        scene.take_down(FINISHING, None).await;
        scene.interrupt(BACKING_UP, None).await;
        scene.gate.release();
        loading_us
    };
    let (loading_us, result) = tokio::join!(steps, operator.repeat(&command));
    assert_eq!(result["state"], "done", "{}", scene.story());
    loading_us
}

/// The history must show something: each table has old rows that were left alone, updated and deleted later.
fn check_coverage(application: &Application, (from_us, to_us): (i64, i64)) {
    for table in TABLES {
        let last_before = |key: Key, us: i64| {
            application.history.iter().rfind(|write| write.table == table && write.key == key && write.sent_us < us)
        };
        let old = application.history.iter().filter(|write| write.table == table && write.sent_us < from_us);
        let old = old.filter(|write| last_before(write.key, from_us).is_some_and(|last| last.row.is_some()));
        let last: Vec<&Write> = old.filter_map(|write| last_before(write.key, i64::MAX)).collect();
        let untouched = last.iter().filter(|write| write.sent_us < from_us).count();
        let updated = last.iter().filter(|write| write.sent_us > to_us && write.row.is_some()).count();
        let deleted = last.iter().filter(|write| write.sent_us > to_us && write.row.is_none()).count();
        assert!(untouched.min(updated).min(deleted) > 0, "{table}: {untouched}, {updated} and {deleted}");
    }
}

async fn check_side_tables(scene: &Scene) {
    let (cluster, other) = (&scene.site.cluster, event(scene, "shop.other was dropped").await);
    expect(cluster, &format!("undo {other} --yes"), 1, &["lacks column a bigint"]).await;
    expect(cluster, "undo 0 --plan", 1, &["there is no event"]).await;
    let gone = event(scene, "shop.gone was dropped").await;
    expect(cluster, &format!("undo {gone} --yes"), 0, &["is complete"]).await;
    expect(cluster, r#"get shop.gone {"k":1}"#, 0, &[r#""a":2"#]).await;
}

/// Reads the table as it was before the TRUNCATE, which happened between the two times.
async fn check_before_event(scene: &Scene, history: &[Write], event: &str, (from_us, to_us): (i64, i64)) {
    let option = format!("--before-event {event}");
    let late = scene.operator.repeat(&format!("restore plan --table {TABLE} --as late --at {to_us}")).await;
    assert!(late["warnings"].to_string().contains(&option), "{late}");
    let mut writes: Vec<Write> = history.iter().copied().filter(|write| write.sent_us < to_us).collect();
    writes.iter_mut().for_each(|write| write.is_acknowledged &= write.sent_us < from_us);
    let ((account, _), (amount, _)) = scene.expect_copy("formerly", &option, &writes).await.pop_first().unwrap();
    let get = format!(r#"backup get {TABLE} {{"account":{account}}} {option}"#);
    expect(&scene.site.cluster, &get, 0, &[&amount.to_string()]).await;
}

/// The merged rows are in no commit log, so a backup from before the undo needs their origin.
async fn check_backups(scene: &Scene, history: &[Write], first_backup: &str, (loading_us, end_us): (i64, i64)) {
    let plan = format!("restore plan --table {TABLE} --as again");
    // A time during the undo has the old rows, although no node had loaded them. The last write may have come later.
    let mut writes: Vec<Write> = history.iter().copied().filter(|write| write.sent_us < loading_us).collect();
    writes.last_mut().unwrap().is_acknowledged = false;
    scene.expect_copy("during", &format!("--backup {first_backup} --at {loading_us}"), &writes).await;
    let cut_us = persist("a later backup has the table", async || {
        let plan = scene.operator.run(&plan).await?.remove(0);
        plan["cut_us"].as_i64().filter(|cut_us| *cut_us > loading_us).ok_or_else(|| plan.to_string())
    })
    .await;
    scene.expect_copy("again", &format!("--at {}", cut_us.max(end_us)), history).await;
}

async fn undo_both(victim: Option<u32>) {
    let (mut scene, mut application) = Scene::begin(victim, &SIDE_TABLES).await;
    operate(&scene.site.cluster, r#"put shop.gone {"k":1,"a":2}"#).await;
    let other = "CREATE TABLE shop.other (k bigint PRIMARY KEY, b text)";
    scene.apply(&["DROP TABLE shop.gone", "DROP TABLE shop.other", other]).await;
    let from_us = now_us();
    let mistakes = async {
        scene.apply(&["TRUNCATE shop.ledger", "DROP TABLE shop.journal", CREATE_JOURNAL]).await;
        // A hurried repair, which leaves the right to read and the quota to the undo.
        operate(&scene.site.cluster, &format!("role grant shop write --on {JOURNAL}")).await;
    };
    application.during(mistakes).await;
    let to_us = now_us();
    application.write(60).await;
    let denial = application.rows(JOURNAL).await.unwrap_err().to_string();
    assert!(denial.starts_with("0x2100"), "{denial}");

    let recovery = async {
        let truncated = event(&scene, &format!("{TABLE} was truncated")).await;
        let dropped = event(&scene, &format!("{JOURNAL} was dropped")).await;
        let rights = scene.operator.repeat(&format!("undo {dropped} --plan")).await["rights"].to_string();
        assert!(rights.contains("role shop: read on") && rights.contains("quota of"), "{rights}");
        // The event of the call stands for that of the removal.
        let plan = scene.operator.repeat(&format!("undo {} --plan", event(&scene, ": truncate").await)).await;
        assert!(plan["event"] == truncated && plan["merged_tables"][0] == TABLE, "{plan}");
        let loading_us = undo(&mut scene, &truncated, None, true).await;
        undo(&mut scene, &dropped, Some(COORDINATOR), false).await;
        (truncated, plan, loading_us)
    };
    let (truncated, plan, loading_us) = application.during(recovery).await;
    let end_us = now_us();
    check_coverage(&application, (from_us, to_us));
    scene.expect(&mut scene.reader().await, &application.history).await;

    check_backups(&scene, &application.history, plan["backup"].as_str().unwrap(), (loading_us, end_us)).await;
    check_before_event(&scene, &application.history, &truncated, (from_us, to_us)).await;
    check_side_tables(&scene).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_truncate_and_a_drop_are_undone_and_later_writes_win_with_kills_at_each_step() {
    for victim in victims() {
        Box::pin(undo_both(victim)).await;
    }
}
