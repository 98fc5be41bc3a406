//! `import` and `export` destroy no file that they were not asked to, and agree on what a file's name means.

use std::fs::{self, File, Permissions};
use std::io::Read;
use std::os::unix::fs::{FileTypeExt, PermissionsExt, symlink};
use std::path::Path;

use flate2::read::MultiGzDecoder;

use super::{Cli, always, texts};

const HEADER: &str = "origin,year,day,flight,tail\n";

fn row(flight: &str, tail: &str) -> String {
    format!("JFK,2013,2013-01-01,{flight},{tail}\n")
}

fn name(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// The text of a file, decompressed if its name says so.
fn read(path: &Path) -> String {
    let (mut file, mut text) = (File::open(path).unwrap(), String::new());
    match name(path).ends_with(".gz") {
        true => MultiGzDecoder::new(file).read_to_string(&mut text).unwrap(),
        false => file.read_to_string(&mut text).unwrap(),
    };
    text
}

async fn with_one_row() -> Cli {
    let cli = Cli::start(always).await;
    cli.ok(&["import", "demo.flights", name(&cli.file("in.csv", &(HEADER.to_owned() + &row("1", "x"))))]).await;
    cli
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_reject_file_that_is_the_input_is_refused_under_any_name() {
    let cli = Cli::start(always).await;
    let content = HEADER.to_owned() + &row("bad", "x");
    let input = cli.file("in.csv", &content);
    symlink(&input, cli.path("soft.csv")).unwrap();
    fs::hard_link(&input, cli.path("hard.csv")).unwrap();
    fs::create_dir(cli.path("sub")).unwrap();
    for reject in ["in.csv", "soft.csv", "hard.csv", "sub/../in.csv"].map(|reject| cli.path(reject)) {
        let (code, error) =
            cli.fails(&["import", "demo.flights", name(&input), "--max-errors", "1", "--reject", name(&reject)]).await;
        assert_eq!(read(&input), content, "{reject:?}");
        assert!(code == 2 && error.contains("is the input file"), "{error}");
    }
    let mut piped = tokio::process::Command::new(env!("CARGO_BIN_EXE_trefoil"));
    piped.args(["import", "demo.flights", "-", "--format", "csv", "--max-errors", "1", "--reject", name(&input)]);
    piped.env("TREFOIL_ENDPOINT", format!("http://{}", cli.cluster.address())).stdin(File::open(&input).unwrap());
    assert_eq!((piped.output().await.unwrap().status.code(), read(&input)), (Some(2), content));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_continued_import_has_each_bad_line_once_in_its_reject_file() {
    let cli = Cli::start(always).await;
    let (first, second) = (row("first", "x"), row("second", "x"));
    let input = cli.file("in.csv", &[HEADER, &first, &row("1", "refuse me"), &second, &row("2", "x")].concat());
    for reject in ["bad.csv", "bad.csv.gz"].map(|reject| cli.file(reject, "of another import\n")) {
        let options = ["--max-errors", "5", "--reject", name(&reject)];
        let import = [&["import", "demo.flights", name(&input)], &options[..]].concat();
        let (_, error) = cli.fails(&import).await;
        assert!(error.contains("skip it with --skip-lines 3"), "{error}");
        cli.ok(&[&import[..], &["--skip-lines", "3"]].concat()).await;
        assert_eq!(read(&reject), format!("{HEADER}{first}{second}"));
        cli.fails(&[&["import", "demo.flights", name(&cli.path("missing.csv"))], &options[..]].concat()).await;
        assert_eq!(read(&reject), format!("{HEADER}{first}{second}"), "an import that cannot start leaves it alone");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_export_has_the_format_that_import_expects_of_its_name() {
    let cli = with_one_row().await;
    let (jsonl, csv) = ("{\"origin\":", "origin,");
    let cases = [("a.jsonl", jsonl), ("a.jsonl.gz", jsonl), ("a.ndjson", jsonl), ("a.JSON", jsonl), ("a.csv.gz", csv)];
    for (file, start) in cases {
        let file = cli.path(file);
        cli.ok(&["export", "demo.flights", name(&file)]).await;
        assert!(read(&file).starts_with(start), "{file:?}: {}", read(&file));
        assert!(cli.ok(&["import", "demo.flights", name(&file)]).await.starts_with("1 row"));
    }
    let (unknown, overridden) = (cli.path("a.txt"), cli.path("b.jsonl"));
    cli.ok(&["export", "demo.flights", name(&unknown)]).await;
    cli.ok(&["export", "demo.flights", name(&overridden), "--format", "csv"]).await;
    assert!(read(&unknown).starts_with(csv) && read(&overridden).starts_with(csv));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_export_replaces_only_its_file_and_only_when_it_succeeds() {
    let cli = with_one_row().await;
    let (file, part) = (cli.file("out.csv", "before"), cli.file("out.csv.part", "the user's"));
    fs::set_permissions(&file, Permissions::from_mode(0o640)).unwrap();
    let link = cli.path("link.csv");
    symlink("out.csv", &link).unwrap();
    let files = || fs::read_dir(cli.directory.path()).unwrap().count();
    let before = files();
    cli.fails(&["export", "demo.missing", name(&file)]).await;
    assert_eq!((read(&file).as_str(), files()), ("before", before));
    cli.ok(&["export", "demo.flights", name(&link)]).await;
    assert!(link.is_symlink() && read(&file).starts_with("origin,"));
    assert_eq!((read(&part).as_str(), files()), ("the user's", before));
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o640);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn only_their_owner_can_read_new_files_with_rows() {
    let cli = with_one_row().await;
    let exported = cli.path("new.csv");
    cli.ok(&["export", "demo.flights", name(&exported)]).await;

    let input = cli.file("bad-line.csv", &format!("{HEADER}{}", row("many", "N1")));
    let rejected = cli.path("rejected.csv");
    cli.ok(&["import", "demo.flights", name(&input), "--max-errors", "1", "--reject", name(&rejected)]).await;

    for file in [exported, rejected] {
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600, "{file:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_export_never_replaces_a_special_file() {
    let cli = with_one_row().await;
    let socket = cli.path("socket");
    let _listener = std::os::unix::net::UnixListener::bind(&socket).unwrap();
    cli.fails(&["export", "demo.flights", name(&socket)]).await;
    assert!(fs::metadata(&socket).unwrap().file_type().is_socket());
    let (rows, summary) = texts(&cli.run(&["export", "demo.flights", "-"]).await);
    assert!(rows.lines().count() == 2 && summary.starts_with("1 row"), "{rows}{summary}");
}
