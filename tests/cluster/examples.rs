//! Runs the commands of README.md, docs/cli.md and every `--help` against `trefoild dev --demo`.
//!
//! Each page or help text is one script, run with bash in a directory of its own. Tables that a script creates are
//! dropped after it, so no example can rely on another text. Only ports, directories and the placeholders in
//! [`Shell::learn`] are substituted. Commands after [`STOP`] run last, once the cluster has stopped.

mod runbooks;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Instant;

use serde_json::Value as Json;
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::time::timeout;
use uuid::Uuid;

use crate::process::{free_run, signal};
use crate::wait::{PATIENCE, SOAK_PATIENCE, until_within};

const TREFOILD: &str = env!("CARGO_BIN_EXE_trefoild");

/// The only commands that are not run: they build or test the workspace, which has built and is running this test.
const NOT_RUN: [&str; 5] = ["cargo build", "cargo install", "cargo test", "tests/run", ".ci/run"];

/// The ways in which examples call `trefoild`, up to its arguments.
const SERVER_CALLS: [&str; 3] = ["trefoild ", "target/debug/trefoild ", "cargo build && target/debug/trefoild "];

/// The comment that precedes examples for a stopped node.
const STOP: &str = "# Stop the cluster first.";

/// The default client port of the first node, and the offset of the S3 port from it.
const DEFAULT_PORT: u16 = 9440;
const S3_OFFSET: u16 = 9;

/// Ports that a `dev` cluster of up to six nodes uses.
const PORTS: u16 = 53;

/// The commands of one page or help text.
struct Script {
    source: String,
    examples: Vec<Example>,
}

struct Example {
    command: String,
    /// The output that the page shows, which must match; empty if it shows none.
    shown: Vec<String>,
}

impl Example {
    fn new(command: &str) -> Example {
        Example { command: command.trim().to_owned(), shown: Vec::new() }
    }

    /// The arguments of `trefoild`, if this example starts a `dev` cluster.
    fn dev_arguments(&self) -> Option<Vec<&str>> {
        let command = self.command.split(" #").next()?;
        let arguments = SERVER_CALLS.into_iter().find_map(|call| command.strip_prefix(call))?;
        arguments.starts_with("dev").then(|| arguments.split_whitespace().collect())
    }
}

fn page(path: &str) -> Script {
    script(path, &fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)).unwrap())
}

/// The commands in a text of a page: all lines of `sh` and unlabelled blocks, and the `$ ` lines of `console` blocks.
fn script(path: &str, text: &str) -> Script {
    let mut examples: Vec<Example> = Vec::new();
    for block in text.replace("\\\n", "").split("```").skip(1).step_by(2) {
        let (language, body) = block.split_once('\n').unwrap();
        for line in body.lines().filter(|line| !line.trim().is_empty()) {
            match (language, line.strip_prefix("$ ")) {
                ("console", Some(command)) => examples.push(Example::new(command)),
                ("console", None) => examples.last_mut().unwrap().shown.push(line.to_owned()),
                ("" | "sh" | "bash" | "shell", _) => examples.push(Example::new(line)),
                _ => assert!(!line.starts_with("trefoil "), "{path}: a command in a `{language}` block: {line}"),
            }
        }
    }
    Script { source: path.to_owned(), examples }
}

/// The README's commands for the cluster of its "Quick start".
///
/// Their output has IDs and depends on untouched data. tests/manual/readme.py compares it, and runs the second cluster.
fn readme() -> Script {
    let mut readme = page("README.md");
    let has_regions = |example: &Example| example.dev_arguments().is_some_and(|words| words.contains(&"--regions"));
    let at = readme.examples.iter().position(has_regions).expect("the README starts a cluster with regions");
    readme.examples.truncate(at);

    for example in &mut readme.examples {
        example.shown.clear();
    }
    readme
}

/// The indented lines under a heading of a help text.
fn section<'a>(help: &'a str, heading: &str) -> impl Iterator<Item = &'a str> {
    let below = help.lines().skip_while(|line| !line.to_lowercase().starts_with(heading)).skip(1);
    below.take_while(|line| line.starts_with("  ")).collect::<Vec<_>>().into_iter()
}

/// The examples in the help of a program and of all its subcommands.
fn help_texts(program: &str) -> Vec<Script> {
    let (mut scripts, mut pending) = (Vec::new(), vec![program.to_owned()]);
    while let Some(command) = pending.pop() {
        let mut process = std::process::Command::new(Path::new(TREFOILD).with_file_name(program));
        let output = process.args(command.split(' ').skip(1)).arg("--help").output().unwrap();
        assert!(output.status.success(), "{command} --help: {output:?}");
        let help = String::from_utf8(output.stdout).unwrap().replace("\\\n", "");
        let headings = help.lines().map(str::to_lowercase).filter(|line| line.ends_with("commands:"));
        let commands: Vec<&str> = headings.flat_map(|heading| section(&help, &heading).collect::<Vec<_>>()).collect();
        assert!(command != program || commands.len() > 3, "{program} --help lists no commands");
        let names = commands.iter().filter_map(|line| line[2..].split(' ').next());
        pending.extend(names.filter(|name| !["", "help"].contains(name)).map(|name| format!("{command} {name}")));
        let examples: Vec<Example> = section(&help, "example").map(Example::new).collect();
        let listed = help.lines().filter(|line| line.starts_with(&format!("  {program} "))).count();
        assert!(listed <= examples.len(), "{command} --help has commands outside `Examples:`");
        if !examples.is_empty() {
            scripts.push(Script { source: format!("{command} --help"), examples });
        }
    }
    scripts
}

/// A cluster started by an example. Its nodes exit when it is killed.
struct DevCluster {
    process: Child,
    directory: TempDir,
    port: u16,
}

impl DevCluster {
    /// Runs `trefoild` with its `--port` and `--dir` replaced, and waits until it is ready.
    async fn start(arguments: &[&str]) -> DevCluster {
        let (directory, port) = (tempfile::tempdir().unwrap(), free_run(PORTS));
        let mut command = Command::new(TREFOILD);
        let mut words = arguments.iter();
        while let Some(&word) = words.next() {
            match word {
                "--port" | "--dir" => drop(words.next()),
                _ => drop(command.arg(word)),
            }
        }
        command.args(["--port", &port.to_string()]).current_dir(&directory).env("AWS_EC2_METADATA_DISABLED", "true");
        let log = directory.path().join("output.txt");
        let file = File::create(&log).unwrap();
        command.stdin(Stdio::null()).stdout(file.try_clone().unwrap()).stderr(file).kill_on_drop(true);
        let mut process = command.spawn().unwrap();
        let last_line = if arguments.contains(&"--demo") { "demo: " } else { "ready" };
        until_within(SOAK_PATIENCE, &format!("{arguments:?} is ready"), async || {
            let output = fs::read_to_string(&log).unwrap();
            assert_eq!(process.try_wait().unwrap(), None, "{arguments:?} exited: {output}");
            if output.lines().any(|line| line.starts_with(last_line)) { Ok(()) } else { Err(output) }
        })
        .await;
        DevCluster { process, directory, port }
    }

    async fn stop(&mut self) {
        signal(self.process.id().unwrap(), "INT").unwrap();
        assert!(timeout(PATIENCE, self.process.wait()).await.unwrap().unwrap().success());
    }
}

/// The terminal of a reader who follows one script.
struct Shell {
    source: String,
    directory: TempDir,
    port: u16,
    /// The `export` and `unset` commands so far.
    exports: String,
    substitutions: BTreeMap<String, String>,
}

impl Shell {
    fn open(source: &str, cluster: &DevCluster) -> Shell {
        let directory = tempfile::tempdir().unwrap();
        let data = cluster.directory.path().join("trefoil-dev");
        std::os::unix::fs::symlink(data, directory.path().join("trefoil-dev")).unwrap();
        let ports =
            [0, S3_OFFSET, 10, 20].map(|add| (format!(":{}", DEFAULT_PORT + add), format!(":{}", cluster.port + add)));
        let (source, exports) = (source.to_owned(), String::new());
        Shell { source, directory, port: cluster.port, exports, substitutions: ports.into() }
    }

    /// Runs a command, which must succeed, and returns its standard output.
    async fn run(&mut self, command: &str) -> String {
        let line = self.substitutions.iter().fold(command.to_owned(), |line, (from, to)| line.replace(from, to));
        let binaries = PathBuf::from(TREFOILD).with_file_name("");
        let mut bash = Command::new("bash");
        bash.args(["-e", "-o", "pipefail", "-c", &format!("{}{line}", self.exports)]).env_clear().envs([
            ("PATH", format!("{}:{}", binaries.display(), std::env::var("PATH").unwrap())),
            ("HOME", self.directory.path().display().to_string()),
            ("TREFOIL_ENDPOINT", format!("http://127.0.0.1:{}", self.port)),
            ("TREFOIL_HEALTH_ADDRESS", format!("127.0.0.1:{}", self.port + 2)),
            ("AWS_EC2_METADATA_DISABLED", "true".to_owned()),
        ]);
        let started = Instant::now();
        let running = bash.current_dir(&self.directory).stdin(Stdio::null()).kill_on_drop(true).output();
        let patience = if line.contains("--wait") { 4 * PATIENCE } else { PATIENCE };
        let output = timeout(patience, running).await.unwrap_or_else(|_| panic!("{}: `{line}` hangs", self.source));
        let output = output.unwrap();
        let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        assert!(output.status.success(), "{}: `{line}` failed ({}):\n{stdout}{stderr}", self.source, output.status);
        println!("{:5} ms  {line}", started.elapsed().as_millis());
        if line.starts_with("export ") || line.starts_with("unset ") {
            self.exports += &format!("{line}\n");
        }
        self.learn(command, &stdout);
        stdout.into_owned()
    }

    /// Notes the value that a reader would copy from this output into later commands.
    fn learn(&mut self, command: &str, output: &str) {
        let ids = || output.split([' ', '\n', '/', '(', ')']).filter(|word| Uuid::try_parse(word).is_ok());
        let first_id = || ids().next();

        // Each node gives its snapshot another ID.
        if command.starts_with("trefoil snapshot create") {
            self.substitutions.extend(ids().zip(1..).map(|(id, node)| (format!("ID{node}"), id.to_owned())));
        }

        let (placeholder, value) = match command.split(' ').collect::<Vec<_>>()[..] {
            ["trefoil", "backup", "create", ..] => ("BACKUP_ID", first_id()),
            ["trefoil", "backup", "list", "--bucket", ..] => ("CLUSTER_ID", first_id()),
            ["trefoil", "backup", "list"] => ("CUT_TIME", output.lines().last().and_then(|row| row.split(' ').next())),
            _ => return,
        };
        self.substitutions.extend(value.map(|value| (placeholder.to_owned(), value.to_owned())));
    }

    async fn run_all(&mut self, examples: &[Example]) {
        for example in examples {
            let command = &example.command;
            if NOT_RUN.iter().any(|start| command.starts_with(start)) || example.dev_arguments().is_some() {
                continue;
            }
            let output = self.run(command).await;
            let is_as_shown = example.shown.is_empty() || output.lines().eq(&example.shown);
            assert!(is_as_shown, "{}: `{command}` prints something else:\n{output}", self.source);
        }
    }

    /// Drops all tables except the one that `--demo` creates.
    async fn drop_new_tables(&mut self) {
        let schema: Json = serde_json::from_str(&self.run("trefoil schema show --json").await).unwrap();
        for keyspace in schema["keyspaces"].as_array().unwrap() {
            for table in keyspace["tables"].as_array().unwrap() {
                let name = format!("{}.{}", keyspace["name"].as_str().unwrap(), table["name"].as_str().unwrap());
                if name != "demo.flights" {
                    self.run(&format!("echo 'DROP TABLE {name};' | trefoil schema apply -")).await;
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_documented_commands_work_on_the_demo_cluster() {
    let (reference, readme) = (page("docs/cli.md"), readme());
    let helps: Vec<Script> = ["trefoil", "trefoild"].into_iter().flat_map(help_texts).collect();
    let found = (readme.examples.len(), reference.examples.len(), helps.len());
    assert!(found.0 >= 5 && found.1 >= 12 && found.2 >= 20, "too few examples were extracted: {found:?}");
    let demo = readme.examples.iter().find_map(Example::dev_arguments).expect("the README starts a cluster");
    // The reference shows output, so it runs on untouched data. The README drops the table, so it runs last.
    let scripts: Vec<&Script> = [&reference].into_iter().chain(&helps).chain([&readme]).collect();

    let mut cluster = DevCluster::start(&demo).await;
    let mut offline = Vec::new();
    for script in &scripts {
        let stop = script.examples.iter().position(|example| example.command == STOP);
        let (before, after) = script.examples.split_at(stop.unwrap_or(script.examples.len()));
        let mut shell = Shell::open(&script.source, &cluster);
        shell.run_all(before).await;
        shell.drop_new_tables().await;
        offline.push((shell, after));
    }
    cluster.stop().await;
    for (mut shell, examples) in offline {
        shell.run_all(examples).await;
    }

    let clusters = scripts.iter().flat_map(|script| &script.examples).filter_map(Example::dev_arguments);
    for arguments in clusters.filter(|arguments| *arguments != demo) {
        DevCluster::start(&arguments).await.stop().await;
    }
}
