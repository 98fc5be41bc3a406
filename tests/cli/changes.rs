//! `trefoil changes` on scripted streams: kills, signals and closed pipes.

use std::fs;
use std::process::Stdio;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use trefoil_model::Type;
use trefoil_proto::convert::types::result_column;
use trefoil_proto::convert::value;
use trefoil_proto::v1;
use trefoil_proto::v1::change_event::Kind;

use super::{Cli, always, json, texts};

/// Waits for the file `go`, or until the test has removed its directory.
const HELD: &str = "echo started >&2; while [ ! -e go ] && [ -e c.lock ]; do sleep 0.02; done; cat >> out";

/// Makes the next call deliver one row, whose key is also the cursor.
fn script(cli: &Cli, key: &'static str) {
    let columns = vec![result_column("k", &Type::Text)];
    let values = vec![value::raw(key.into())];
    let batch = v1::ChangeBatch {
        schema: Some(v1::ChangeSchema { columns, partition_columns: 1, ..v1::ChangeSchema::default() }),
        events: vec![v1::ChangeEvent { kind: Kind::Row.into(), vnode: 3, values, ..v1::ChangeEvent::default() }],
        cursor: key.into(),
        // The node's clock is far behind this host's.
        started_at_us: 1,
        complete_through_us: 2,
        ..v1::ChangeBatch::default()
    };
    let answers = stream::iter([Ok::<_, tonic::Status>(batch)]).chain(stream::pending());
    cli.cluster.feeds.lock().push_back(Box::pin(answers));
}

fn exporter(cli: &Cli, options: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_trefoil"));
    command.args(["changes", "demo.t", "--cursor", "c"]).args(options).current_dir(cli.directory.path());
    command.env("TREFOIL_ENDPOINT", format!("http://{}", cli.cluster.address()));
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

async fn first_note(child: &mut Child) -> String {
    BufReader::new(child.stderr.as_mut().unwrap()).lines().next_line().await.unwrap().unwrap()
}

async fn interruptions() {
    let cli = Cli::empty(always).await;

    // Ctrl-C ends the command too: otherwise that would keep the output open.
    script(&cli, "interrupted");
    let mut child = exporter(&cli, &["--exec", HELD]).spawn().unwrap();
    assert_eq!(first_note(&mut child).await, "started");
    let second = exporter(&cli, &[]).output().await.unwrap();
    assert!(second.status.code() == Some(1) && texts(&second).1.contains("is in use"), "{second:?}");
    kill_process(Pid::from_raw(child.id().unwrap().cast_signed()).unwrap(), Signal::INT).unwrap();
    assert!(child.wait_with_output().await.unwrap().status.success());
    assert!(!cli.path("c").exists());

    // The command of a killed exporter is not overtaken.
    script(&cli, "old");
    let mut child = exporter(&cli, &["--exec", HELD]).spawn().unwrap();
    assert_eq!(first_note(&mut child).await, "started");
    child.kill().await.unwrap();

    script(&cli, "new");
    let mut child = exporter(&cli, &["--exec", "cat >> out", "--until-caught-up"]).spawn().unwrap();
    assert!(first_note(&mut child).await.starts_with("waiting for the command of an earlier run"));
    cli.file("go", "");
    assert!(child.wait().await.unwrap().success());
    let out = fs::read_to_string(cli.path("out")).unwrap();
    let keys: Vec<_> = out.lines().map(|line| json(line.strip_prefix("3\t").unwrap())["after"]["k"].clone()).collect();
    assert_eq!(keys, ["old", "new"]);

    // A closed pipe is no failure, and no delivery.
    script(&cli, "unread");
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let closed = exporter(&cli, &[]).stdout(writer).spawn().unwrap().wait_with_output().await.unwrap();
    assert!(closed.status.success() && closed.stderr.is_empty(), "{closed:?}");

    script(&cli, "last");
    let options = ["--json", "--until-caught-up", "--part", "2/8", "--consumer", "audit"];
    let printed = exporter(&cli, &options).output().await.unwrap();
    assert_eq!(json(&texts(&printed).0)["after"]["k"], "last");
    let (_, request) = cli.cluster.feed_requests.lock().pop().unwrap();
    assert_eq!(request.cursors, ["new"]);
    assert_eq!((request.part, request.parts, request.consumer.as_str()), (1, 8, "audit"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_interrupted_export_loses_and_reorders_nothing() {
    tokio::time::timeout(Duration::from_secs(60), interruptions()).await.unwrap();
}
