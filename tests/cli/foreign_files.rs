//! Files as other tools write them: what `import` stores and says, and how text reaches files and terminals.

use tonic::Code;
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::pipe_operation::Op;
use trefoil_proto::v1::{self, Outcome};

use super::fake_cluster::{Cluster, Reply};
use super::{Cli, always, json, texts};

const SCHEMA: &str = "
CREATE KEYSPACE n;
CREATE TYPE n.place (street text, zip int);
CREATE TABLE n.kv (id int PRIMARY KEY, note text);
CREATE TABLE n.mix (id int PRIMARY KEY, ok boolean, seen timestamp, words list<text>, nums set<int>,
    score map<text, int>, pair tuple<int, text>, home frozen<place>, raw blob, price decimal, ratio float);
CREATE TABLE n.phones (id text PRIMARY KEY, note text);
CREATE TABLE n.hits (page int PRIMARY KEY, views counter);";
const CQLSH: &str = "--dialect cqlsh --missing-times now";

async fn with_tables(cli: Cli) -> Cli {
    cli.ok(&["schema", "apply", cli.file("schema.cql", SCHEMA).to_str().unwrap()]).await;
    cli
}

/// Imports a file. Returns whether that succeeded, and the standard error.
async fn import(cli: &Cli, table: &str, name: &str, content: &str, options: &str) -> (bool, String) {
    let file = cli.file(name, content);
    let mut arguments = vec!["import", table, file.to_str().unwrap()];
    arguments.extend(options.split_whitespace());
    let output = cli.run(&arguments).await;
    (output.status.success(), texts(&output).1)
}

/// The values of a table that are not null, in the order of their rows, as one JSON array.
async fn values(cli: &Cli, table: &str) -> serde_json::Value {
    let mut values = Vec::new();
    for line in cli.ok(&["scan", table]).await.lines() {
        let row = json(line).as_object().unwrap().clone();
        values.extend(row.into_iter().filter(|(name, value)| name != "id" && !value.is_null()).map(|(_, value)| value));
    }
    values.into()
}

/// Imports a file into an empty table, and checks the values and that the standard error has `notice` or is empty.
async fn check(table: &str, name: &str, content: &str, options: &str, expected: &str, notice: &str) {
    let cli = with_tables(Cli::empty(always).await).await;
    let (is_ok, said) = import(&cli, table, name, content, options).await;
    assert!(is_ok && said.contains(notice) && said.is_empty() == notice.is_empty(), "{content:?}: {said}");
    assert_eq!(values(&cli, table).await, json(expected), "{content:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn files_of_cqlsh_and_dsbulk_are_read() {
    let escaped = "id,note\r\n1,a \\\"b\\\"\r\n2,D:\\\\\\\\new\r\n3,x\\\\ny\r\n";
    check("n.kv", "a.csv", escaped, CQLSH, r#"["a \"b\"", "D:\\new", "x\ny"]"#, "").await;
    let stored = r#"["a \\\"b\\\"", "D:\\\\\\\\new", "x\\\\ny"]"#;
    check("n.kv", "a.csv", escaped, "--dialect standard", stored, "").await;
    for options in [CQLSH, "--columns id,note"] {
        check("n.kv", "a.csv", "1,a\r\n2,b\r\n", options, r#"["a", "b"]"#, "").await;
    }
    let literals = "id,ok,seen,words,nums,score,pair,home\r\n1,False,,,,,,\r\n2,,2020-02-03 04:05:06.000+0000,,,,,\r\n\
                    3,,,\"['a', 'b']\",,,,\r\n4,,,,\"{3, 4}\",,,\r\n5,,,,,{'a': 5},,\r\n6,,,,,,\"(6, 'a')\",\r\n\
                    7,,,,,,,\"{street: 'Oak', zip: 7}\"\r\n";
    let expected = r#"[false, "2020-02-03T04:05:06Z", ["a","b"], [3,4], {"a":5}, [6,"a"], {"street":"Oak","zip":7}]"#;
    for options in ["", CQLSH] {
        check("n.mix", "a.csv", literals, options, expected, "").await;
    }
    let dsbulk = "id,ok,raw,words\n1,0,,\n2,,yv4=,\n3,,,\"[\\\"a\\\"]\"\n";
    check("n.mix", "a.csv", dsbulk, "--dialect dsbulk --missing-times now", r#"[false, "0xcafe", ["a"]]"#, "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_file_of_cassandra_is_not_guessed_at() {
    let cli = with_tables(Cli::empty(always).await).await;
    for (content, options, expected) in [
        ("id,note\n1,D:\\\\new\n", "", "--dialect standard"),
        ("id,note\r\n1,a\r\n", "--dialect cqlsh --max-errors 9", "no write times and no TTLs"),
        ("id,note,writetime(note)\n1,a,5\n", "--dialect dsbulk", "no TTLs"),
        ("id,note,ttl(note)\n1,a,5\n", "--dialect dsbulk", "--missing-times now"),
    ] {
        let (is_ok, said) = import(&cli, "n.kv", "a.csv", content, options).await;
        assert!(!is_ok && said.contains(expected), "{content:?}: {said}");
    }
    assert_eq!(values(&cli, "n.kv").await, json("[]"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn files_of_spreadsheets_are_read() {
    let values = "id,ok,seen\r\n1,FALSE,\r\n2,,2020-02-03 04:05:06\r\n,,\r\n";
    check("n.mix", "a.csv", values, "", r#"[false, "2020-02-03T04:05:06Z"]"#, "read as UTC; --time-zone").await;
    check("n.mix", "a.csv", values, "--time-zone +01:00", r#"[false, "2020-02-03T03:05:06Z"]"#, "").await;
    check("n.kv", "a.csv", "\u{feff}id;note\r\n1;a\r\n", "", r#"["a"]"#, "").await;
    check("n.kv", "a.csv", "Id,NOTE\r\n1,a\r\n", "", r#"["a"]"#, "").await;
    let titled = "Notes,\r\nid,note\r\n1,a\r\n";
    check("n.kv", "a.csv", titled, "", r#"["a"]"#, "skipped line 1 above the header: \"Notes,\"").await;
    check("n.kv", "a.csv", titled, "--skip-lines 1", r#"["a"]"#, "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn only_floats_are_rounded_and_never_to_zero() {
    check("n.mix", "a.jsonl", "{\"id\":1,\"price\":0.10}", "", r#"["0.10"]"#, "").await;
    let content = "id,ratio,seen\n1,1e-50,\n2,16777217,\n3,,2015-06-30T23:59:60Z\n";
    for notice in ["line 2: column ratio: \"1e-50\" would be rounded to zero", "is a leap second"] {
        check("n.mix", "a.csv", content, "--max-errors 2", "[16777216.0]", notice).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_reject_file_is_imported_with_the_same_options_once_it_is_fixed() {
    let cli = with_tables(Cli::empty(always).await).await;
    let (input, reject) = (cli.path("in.csv"), cli.path("bad.csv"));
    std::fs::write(&input, b"Title\nID;note\n1;a\nx;\xe9\n").unwrap();
    let [input, name] = [&input, &reject].map(|path| path.to_str().unwrap());
    cli.ok(&["import", "n.kv", input, "--encoding", "cp1252", "--max-errors", "1", "--reject", name]).await;
    let fixed = std::fs::read_to_string(&reject).unwrap().replace('x', "2");
    assert_eq!(import(&cli, "n.kv", "bad.csv", &fixed, "--encoding cp1252").await, (true, String::new()));
    assert_eq!(values(&cli, "n.kv").await, json(r#"["a", "é"]"#));
}

/// The error of an import that must fail.
async fn refusal(name: &str, content: &str, options: &str) -> String {
    let (is_ok, said) = import(&with_tables(Cli::empty(always).await).await, "n.mix", name, content, options).await;
    assert!(!is_ok, "{content:?} was imported");
    said
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_key_that_a_spreadsheet_has_rounded_is_refused_but_not_in_an_export() {
    let cli = with_tables(Cli::empty(always).await).await;
    let rounded = "id,note\r\n4.91711E+11,a\r\n";
    let (is_ok, said) = import(&cli, "n.phones", "a.csv", rounded, "").await;
    assert!(!is_ok && said.contains("column id: the key") && said.contains("--dialect standard"), "{said}");

    check("n.phones", "a.csv", rounded, "--dialect standard", r#"["a"]"#, "").await;
    check("n.phones", "a.csv", &rounded.replace('\r', ""), "", r#"["a"]"#, "").await;
    check("n.phones", "a.csv", "id,note\r\n+49,1E+11\r\n", "", r#"["1E+11"]"#, "").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn names_and_options_that_promise_something_else_are_refused() {
    let cli = with_tables(Cli::empty(always).await).await;
    for name in ["out.xlsx", "out.csv.zst"] {
        let output = cli.run(&["export", "n.kv", cli.path(name).to_str().unwrap()]).await;
        let said = texts(&output).1;
        assert!(!output.status.success() && said.contains("cannot write a ."), "{name}: {said}");
        assert!(!cli.path(name).exists() && !cli.path(&format!("{name}.part")).exists());
    }

    let (is_ok, said) = import(&cli, "n.kv", "a.csv", "id,note\n1,a\n", "--exported-at now").await;
    assert!(!is_ok && said.contains("--exported-at has no effect"), "{said}");
    let (is_ok, said) = import(&cli, "n.kv", "a.csv", "id,note,ttl(note)\n1,a,500\n", "--exported-at now").await;
    assert!(is_ok, "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_tsv_file_is_read_and_written_with_tabs() {
    let cli = with_tables(Cli::empty(always).await).await;
    assert_eq!(import(&cli, "n.kv", "a.tsv", "id\tnote\n1\ttea\n", "").await, (true, String::new()));
    cli.ok(&["export", "n.kv", cli.path("b.tsv").to_str().unwrap()]).await;
    assert_eq!(std::fs::read_to_string(cli.path("b.tsv")).unwrap(), "id\tnote\n1\ttea\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn numbers_that_may_be_thousands_stop_the_import() {
    let thousands = "id;ratio\n1;1.234\n2;12.500\n";
    for options in ["", "--dialect excel"] {
        assert!(refusal("a.csv", thousands, options).await.contains("is ambiguous; pass --decimal-mark"));
    }
    check("n.mix", "a.csv", thousands, "--dialect standard", "[1.234, 12.5]", "").await;
    check("n.mix", "a.csv", thousands, "--decimal-mark comma", "[1234.0, 12500.0]", "").await;
    check("n.mix", "a.csv", thousands, "--decimal-mark point", "[1.234, 12.5]", "").await;
    check("n.mix", "a.csv", &thousands.replace(';', ","), "", "[1.234, 12.5]", "").await;
    check("n.mix", "a.csv", "id;ratio\n1;0.5\n2;1.234\n", "", "[0.5, 1.234]", "").await;
    for options in ["", "--max-errors 9"] {
        let said = refusal("a.csv", "id,ratio\n1,1.234\n2,\"12,5\"\n", options).await;
        assert!(said.contains("start again at line 1") && !said.contains("--skip-lines"), "{said}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_refused_value_names_the_option_that_accepts_it() {
    for (name, content, options, notice) in [
        ("a.csv", "id,seen\n1,1709547630\n", "--epoch-unit s", ""),
        ("a.csv", "id,seen\n1,1709547630000000\n", "--epoch-unit us", ""),
        ("a.jsonl", r#"{"id":1,"seen":1709547630000}"#, "--epoch-unit ms", ""),
        ("a.csv", "id,seen\n1,2024-03-04 10:20:30.000999+00:00\n", "--round", ""),
        ("a.jsonl", r#"{"id":1,"x":true,"Seen":"2024-03-04T10:20:30Z"}"#, "--ignore-unknown", "ignoring \"x\", which"),
        ("a.csv", "id;x;seen\n1;2;2024-03-04T10:20:30Z\n", "--ignore-unknown", "ignoring \"x\", which"),
        ("a.csv", ",id,seen\n0,1,2024-03-04T10:20:30Z\n", "--ignore-unknown", "ignoring \"\", which"),
    ] {
        let said = refusal(name, content, "").await;
        assert!(said.contains(options.split(' ').next().unwrap()) && !said.contains("1970-"), "{said}");
        check("n.mix", name, content, options, r#"["2024-03-04T10:20:30Z"]"#, notice).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn json_numbers_may_be_quoted_or_end_in_a_zero_fraction() {
    let cli = with_tables(Cli::empty(always).await).await;
    assert_eq!(import(&cli, "n.kv", "a.jsonl", "{\"id\":1.0}\n{\"id\":\"2\"}\n", "").await, (true, String::new()));
    assert_eq!(cli.ok(&["export", "n.kv"]).await, "id,note\n1,\n2,\n");
    assert!(refusal("a.jsonl", r#"{"id":1.5}"#, "").await.contains("not a valid int"));
}

const HOSTILE: &str = "{\"id\":1,\"note\":\"=2*3\"}\n{\"id\":2,\"note\":\"@a\"}\n\
                       {\"id\":3,\"note\":\"\\u001b[1m\\u009b\\u202e\"}\n";

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn pipes_are_exact_but_spreadsheets_and_messages_get_only_text() {
    let cli = with_tables(Cli::empty(always).await).await;
    assert!(import(&cli, "n.kv", "a.jsonl", HOSTILE, "").await.0);
    assert_eq!(cli.ok(&["export", "n.kv"]).await, "id,note\n1,=2*3\n2,@a\n3,\u{1b}[1m\u{9b}\u{202e}\n");
    let excel = cli.ok(&["export", "n.kv", "--dialect", "excel"]).await;
    assert!(excel.starts_with("\u{feff}id,note\r\n1,'=2*3\r\n2,'@a\r\n"), "{excel:?}");
    let stored = values(&cli, "n.kv").await.to_string();
    check("n.kv", "a.csv", &excel, "--dialect excel", &stored, "").await;
    for content in [excel.clone(), excel.replace('\r', ""), excel.replace('\u{feff}', "")] {
        let (is_ok, said) = import(&cli, "n.kv", "a.csv", &content, "").await;
        assert!(!is_ok && said.contains("pass --dialect excel"), "{content:?}: {said}");
    }

    let (_, in_name) = import(&cli, "n.kv", "a.jsonl", "{\"\\u001b[2J\\n\\u009b\":1}", "").await;
    assert!(in_name.contains("column \\u001b[2J\\u000a\\u009b: no such column"), "{in_name:?}");
    let (code, in_argument) = cli.fails(&["scan", "\u{9b}2J"]).await;
    assert!(code == 2 && in_argument.contains("\\u009b2J"), "{in_argument:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs `script` of util-linux, for a terminal"]
async fn a_terminal_gets_no_control_characters_from_data() {
    let cli = with_tables(Cli::empty(always).await).await;
    assert!(import(&cli, "n.kv", "a.jsonl", HOSTILE, "").await.0);
    for command in ["scan n.kv", "get n.kv '{\"id\":3}'", "export n.kv 2>/dev/null"] {
        let mut script = tokio::process::Command::new("script");
        script.args(["-qec", &format!("\"$TREFOIL\" {command}"), "/dev/null"]).kill_on_drop(true);
        script.env("TREFOIL", env!("CARGO_BIN_EXE_trefoil")).env("TREFOIL_ENDPOINT", cli.cluster.address());
        let (shown, _) = texts(&script.output().await.unwrap());
        assert!(shown.contains("\\u001b[1m\\u009b\\u202e"), "{command}: {shown:?}");
    }
}

/// A cluster that answers each increment by its amount, and records all attempts.
async fn counting(reply: fn(i64, u64) -> Option<(Code, Outcome)>) -> Cli {
    let cluster = Cluster::start(&["a"], move |_, op, nth| match reply(amount(op), nth) {
        Some((code, outcome)) => Reply::error(v1::Error::new(code, "it failed", outcome)),
        None => Reply::Answer(Answer::Write(v1::WriteResult::default())),
    });
    with_tables(Cli { cluster: cluster.await, directory: tempfile::tempdir().unwrap() }).await
}

fn amount(op: &Op) -> i64 {
    let Op::Increment(request) = op else { panic!("expected an increment") };
    request.adds[0].add
}

fn attempts(cli: &Cli, line: i64) -> usize {
    cli.cluster.seen().iter().filter(|(_, op)| amount(op) == line).count()
}

/// A file in which each line adds its own number.
fn counters(last_line: i64) -> String {
    (2..=last_line).fold("page,views\n".to_owned(), |file, line| file + &format!("{line},{line}\n"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_stopped_import_of_counters_names_the_doubtful_lines_and_resumes_without_adding_twice() {
    let cli = counting(|line, _| match line {
        3 => Some((Code::Unavailable, Outcome::Unknown)),
        5 => Some((Code::InvalidArgument, Outcome::NotApplied)),
        _ => None,
    })
    .await;
    let (is_ok, said) = import(&cli, "n.hits", "a.csv", &counters(500), "--in-flight 8").await;
    assert!(!is_ok && said.contains("may or may not have been added (check their counters): 3\n"), "{said}");
    assert!(said.contains("were not added (import them separately): 5\n"), "{said}");
    let resume = said.split_once("resume with ").unwrap().1;
    assert!(import(&cli, "n.hits", "a.csv", &counters(500), resume).await.0);
    assert!((2..=500).all(|line| attempts(&cli, line) == 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_import_offers_to_skip_a_line_only_if_the_line_is_at_fault() {
    let invalid = counting(|line, _| (line == 3).then_some((Code::InvalidArgument, Outcome::NotApplied))).await;
    let denied = counting(|line, _| (line == 3).then_some((Code::PermissionDenied, Outcome::NotApplied))).await;

    for (cli, is_at_fault) in [(invalid, true), (denied, false)] {
        let (is_ok, said) = import(&cli, "n.hits", "a.csv", &counters(3), "--in-flight 1").await;
        assert!(!is_ok && said.contains("resume with --skip-lines 2"), "{said}");
        assert_eq!(said.contains("skip it"), is_at_fault, "{said}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_increment_that_was_certainly_not_applied_is_retried() {
    let cli = counting(|_, nth| (nth < 12).then_some((Code::Unavailable, Outcome::NotApplied))).await;
    let (is_ok, said) = import(&cli, "n.hits", "a.csv", &counters(2), "").await;
    assert!(is_ok && said.contains("counts it twice"), "{said}");
    assert_eq!(attempts(&cli, 2), 13);
}
