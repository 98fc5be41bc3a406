//! Stages, tenants, wide rows, verification and the report of `trefoil bench`.

use std::collections::BTreeMap;

use serde_json::Value as Json;
use tonic::Code;
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::pipe_operation::Op;
use trefoil_proto::v1::{self, Outcome};

use super::{Cli, Cluster, Reply, always, json, texts};

const HOSTILE: &str = "</script><script>alert(1)</script><!--&amp;";

async fn start(zones: &[&str], reply: impl Fn(u32, &Op, u64) -> Reply + Send + Sync + 'static) -> Cli {
    Cli { cluster: Cluster::start(zones, reply).await, directory: tempfile::tempdir().unwrap() }
}

/// The exit code, standard output and standard error of `trefoil bench`, run in the test's directory.
async fn bench(cli: &Cli, words: &str) -> (i32, String, String) {
    let words = format!("bench {words}").replace("DIR", cli.directory.path().to_str().unwrap());
    let output = cli.run(&words.split(' ').collect::<Vec<_>>()).await;
    let (out, err) = texts(&output);
    (output.status.code().unwrap(), out, err)
}

/// The sum of these fields over the objects of an array.
fn sum(array: &Json, fields: &[&str]) -> u64 {
    array.as_array().unwrap().iter().flat_map(|item| fields.iter().map(|field| item[field].as_u64().unwrap())).sum()
}

/// The operations that were due, by name. A busy machine may shed some.
fn due(totals: &Json) -> Vec<(&str, u64)> {
    let due = |item: &Json| ["ops", "shed", "unfinished"].iter().map(|field| item[field].as_u64().unwrap()).sum();
    totals.as_array().unwrap().iter().map(|item| (item["name"].as_str().unwrap(), due(item))).collect()
}

/// The JSON that a report embeds under this ID.
fn embedded(page: &str, id: &str) -> Json {
    json(page.split_once(&format!(" id=\"{id}\">")).unwrap().1.split_once("</script>").unwrap().0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn stages_and_tenants_divide_a_load_of_wide_rows() {
    let cli = Cli::start(always).await;
    let load = "--rate 40,40..200 --duration 1s --tenant big=3,small --columns 100 --value-bytes 8";
    let (code, out, err) = bench(&cli, &format!("write {load} --json")).await;
    assert_eq!(code, 0, "{err}");
    let measured = json(&out);
    assert_eq!(due(&measured["stages"]), [("40", 20), ("40..200", 60)]);
    assert_eq!(due(&measured["tenants"]), [("big", 60), ("small", 20)]);
    assert_eq!((&measured["rate"], &measured["rates"]), (&80.into(), &"40,40..200".into()));
    let mut written = BTreeMap::new();
    for (_, op) in cli.cluster.seen() {
        let Op::Mutate(request) = op else { panic!("{op:?}") };
        *written.entry(format!("{:?}", request.mutation.unwrap().table)).or_insert(0) += 1;
    }
    assert_eq!(written.len(), 2, "{written:?}");
    assert!(written.values().sum::<u64>() >= measured["ops"].as_u64().unwrap(), "{written:?}");
    let row = json(cli.ok(&["scan", "bench.big_wide100"]).await.lines().next().unwrap());
    let values: Vec<&str> = row.as_object().unwrap().values().filter_map(Json::as_str).collect();
    assert!(values.len() == 100 && values[0] != values[1], "{row}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn verification_finds_acknowledged_writes_that_were_lost() {
    let verify = "--verify --keys 10 --columns 3 --in-flight 8 --duration 300ms --json";
    let (code, out, err) = bench(&Cli::start(always).await, &format!("mixed {verify}")).await;
    let found = &json(&out)["verified"];
    assert!(code == 0 && found["violations"] == 0 && found["reads"].as_u64() >= Some(10), "{out}{err}");

    // The first ten writes fill the table.
    let forgetful = |_, op: &Op, nth| match op {
        Op::Mutate(_) if nth >= 10 => Reply::Answer(Answer::Write(v1::WriteResult::default())),
        _ => Reply::Apply,
    };
    let cli = start(&["a"], forgetful).await;
    let (code, out, err) = bench(&cli, &format!("mixed {verify}")).await;
    assert!(code == 1 && json(&out)["verified"]["stale"].as_u64() > Some(0), "{out}");
    assert!(err.contains("of bench.wide3 is older than an acknowledged write"), "{err}");

    let (code, _, err) = bench(&cli, &format!("write {verify} --tenant new")).await;
    assert!(code == 1 && err.contains("of bench.new_wide3 is missing after an acknowledged write"), "{err}");
    let (code, out, _) = bench(&cli, &format!("write {verify} --tenant new --consistency ONE")).await;
    assert!(code == 0 && json(&out)["verified"]["missing"].as_u64() > Some(0), "ONE allows it: {out}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn rows_that_cannot_be_read_back_fail_the_verification() {
    let refusal = || Reply::error(v1::Error::new(Code::Internal, "no reads", Outcome::NotApplied));
    let cli = start(&["a"], move |_, op, _| if matches!(op, Op::Mutate(_)) { Reply::Apply } else { refusal() }).await;
    let (code, out, err) = bench(&cli, "write --verify --keys 1 --in-flight 1 --duration 300ms").await;
    assert!(code == 1 && out.contains("1 not read back") && err.contains("read back: no reads"), "{out}{err}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_report_has_each_zone_and_the_earlier_run_and_keeps_text_as_text() {
    let refusal = || Reply::error(v1::Error::new(Code::Internal, HOSTILE, Outcome::NotApplied));
    let cli = start(&["a", HOSTILE], move |node, _, _| if node == 2 { refusal() } else { Reply::Apply }).await;
    let report = async |more: &str| {
        let (code, out, err) = bench(&cli, &format!("write --duration 1s --json --html DIR/run.html {more}")).await;
        assert_eq!(code, 0, "{err}");
        (json(&out), std::fs::read_to_string(cli.path("run.html")).unwrap())
    };
    let (first, page) = report("--rate 200").await;
    let zones = first["zones"].as_array().unwrap();
    let zones: Vec<_> =
        zones.iter().map(|zone| (zone["name"].as_str().unwrap(), &zone["ops"], &zone["errors"])).collect();
    let none = Json::from(0);
    assert_eq!(zones, [(&*format!("local/{HOSTILE}"), &none, &first["errors"]), ("local/a", &first["ops"], &none)]);
    let timeline = &embedded(&page, "run")["timeline"];
    assert_eq!(sum(&timeline["total"]["points"], &["ops", "errors", "shed"]), 200, "{timeline}");
    assert_eq!(first["errors"], sum(&timeline["zones"][0]["points"], &["errors"]), "{timeline}");
    assert!(!page.contains("<h2>Comparison") && embedded(&page, "earlier").is_null());

    let (_, page) = report("--rate 100 --compare DIR/run.html").await;
    assert_eq!(embedded(&page, "earlier")["total"]["ops"], first["ops"]);
    assert!(page.contains("It had a different load: write, 200 per second"), "{page}");
    assert!(page.contains("Last error: &lt;/script&gt;") && !page.contains("<script>alert"), "{page}");
    assert!(page.contains("default-src 'none'") && !page.contains(" src=") && !page.contains("<link"), "{page}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn mistakes_are_reported_before_any_load() {
    let cli = Cli::start(always).await;
    cli.file("notes.html", "<p>notes</p>");
    cli.file("cut.html", r#"<script type="application/json" id="run">{"started": </script>"#);
    for (options, code, expected) in [
        ("--rate 5..", 2, "a ramp like 0..5000"),
        ("--tenant a;b", 2, "a-z, 0-9 and _"),
        ("--tenant a=0", 2, "a weight from 1"),
        ("--tenant a,b,a=2", 2, "names a twice"),
        ("--tenant a --tenant-logins DIR", 1, "cannot read the login"),
        ("--columns 1000 --value-bytes 1001", 2, "lower --columns or --value-bytes"),
        ("--verify --value-bytes 15", 2, "at least 16"),
        ("--verify --keys 50000001 --tenant a,b", 2, "lower --keys"),
        ("--verify --no-fill", 2, "cannot be used with"),
        ("--html DIR/absent/run.html", 1, "cannot create"),
        ("--html DIR", 2, "needs a regular file"),
        ("--html -", 2, "needs a regular file"),
        ("--compare DIR/notes.html", 2, "--html"),
        ("--html DIR/run.html --compare DIR/absent.html", 1, "cannot read"),
        ("--html DIR/run.html --compare DIR/notes.html", 2, "contains no results"),
        ("--html DIR/run.html --compare DIR/cut.html", 2, "results are damaged"),
    ] {
        let (found, _, err) = bench(&cli, &format!("write {options}")).await;
        assert!(found == code && err.contains(expected), "{options}: {found}, {err}");
    }
    assert!(cli.cluster.seen().is_empty() && !cli.path("run.html").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn every_output_warns_of_unoptimized_builds() {
    let cli = Cli::start(always).await;
    let load = "write --keys 10 --in-flight 1 --duration 100ms";
    let (_, out, err) = bench(&cli, &format!("{load} --html DIR/first.html")).await;
    let (_, measured, _) = bench(&cli, &format!("{load} --json --html DIR/next.html --compare DIR/first.html")).await;
    let page = std::fs::read_to_string(cli.path("next.html")).unwrap();
    let visible = page.split_once("<script").unwrap().0;

    for text in [out.as_str(), &err, visible, &json(&measured)["build_warning"].to_string()] {
        assert!(text.contains("1 node is not optimized") && text.contains("cargo build --release"), "{text}");
        assert_eq!(text.contains("this program and"), cfg!(debug_assertions), "{text}");
    }
    assert!(visible.contains("It used a build that was not optimized."));
}
