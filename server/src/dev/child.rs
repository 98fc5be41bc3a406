//! One node as a child process.

use std::fs::{self, OpenOptions};
use std::future::Future;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::AsyncWriteExt;
use tokio::process::{self, ChildStdin, Command};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use super::log_relay::LogRelay;
use super::shape::Place;
use super::{DevError, Wan, io_error};
use crate::runtime::erased::spawn;

/// The environment variables that a node gets in addition to those of the parent.
#[cfg(feature = "dev-s3")]
const VARIABLES: [(&str, &str); 3] = [
    ("AWS_ACCESS_KEY_ID", super::bucket::ACCESS_KEY),
    ("AWS_SECRET_ACCESS_KEY", super::bucket::SECRET_KEY),
    // A proxy could not reach the bucket on loopback.
    ("NO_PROXY", "127.0.0.1"),
];
#[cfg(not(feature = "dev-s3"))]
const VARIABLES: [(&str, &str); 0] = [];

/// Lines of a log that are shown when its node did not start.
const TAIL_LINES: usize = 10;

/// The most event log lines that wait for one node. Further ones reach the log through the other nodes.
pub(super) const NOTES_MAX: usize = 64;

/// A stuttering node is frozen for this long, and then runs for as long.
const STUTTER_PHASE: Duration = Duration::from_secs(4);

/// An action of `trefoil chaos` on a process.
pub(super) enum Action {
    Kill,
    Stop,
    Pause,
    Stutter,
    StallLog,
    Heal,
}

/// A running node. Dropping it makes the node stop, and resumes it if it is paused.
pub(super) struct Child {
    /// The node's number, zone, ports and directory.
    pub place: Place,
    /// The process ID.
    pub pid: u32,
    /// The command that starts this node again.
    pub again: String,
    /// Lines for its standard input, which is closed with this channel.
    notes: mpsc::Sender<String>,
    actions: mpsc::Sender<(Action, oneshot::Sender<()>)>,
}

impl Child {
    /// Passes a line for the event log to the node.
    pub(super) fn note(&self, line: &str) {
        let _ = self.notes.try_send(line.to_owned());
    }

    /// Acts on the node, unless it has ended.
    pub(super) async fn act(&self, action: Action) {
        let (sent, is_sent) = oneshot::channel();
        if self.actions.send((action, sent)).await.is_ok() {
            let _ = is_sent.await;
        }
    }
}

/// The arguments with which a new spare joins.
pub(super) struct Join {
    pub seeds: Vec<String>,
    pub token: String,
}

/// How a node ended.
pub(super) struct Ended {
    /// The number of the node.
    pub number: u32,
    /// The exit status, as text.
    pub status: String,
    /// Whether the exit code was 0.
    pub clean: bool,
}

/// Starts a node, behind its WAN links if there are any. The future completes when the node has exited.
pub(super) fn start(
    program: &Path,
    place: Place,
    wan: Option<&Wan>,
    join: Option<Join>,
    relays_log: bool,
) -> Result<(Child, impl Future<Output = Ended> + use<>), DevError> {
    let own = VARIABLES.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    let ports = place.cql.variable().into_iter().chain(place.variables.iter().cloned());
    let variables: Vec<(String, String)> = own.chain(wan.map(|wan| wan.routes(place.number))).chain(ports).collect();

    let log_file = place.log();
    let open = || OpenOptions::new().create(true).append(true).open(&log_file);
    let (log, log_too) = open().and_then(|log| Ok((open()?, log))).map_err(io_error("open", &log_file))?;
    let (relay, stderr) = if relays_log {
        let (relay, stderr) = LogRelay::new(log_too).map_err(io_error("relay the log to", &log_file))?;
        (Some(relay), stderr)
    } else {
        (None, Stdio::from(log_too))
    };

    let settings = place.settings();
    let mut command = Command::new(program);
    // These sections place a node in its cluster, so they must not come from the environment that all children share.
    // Two settings are exceptions, so that an application can be tested under the same rules as in production.
    let placing = crate::config::variables_of(&["cluster", "node", "backup", "tls", "auth"]);
    let is_kept = |name: &str| name.ends_with("_AUTH_CASSANDRA_RIGHTS") || name.ends_with("_CQL_REQUIRES_PASSWORD");
    for name in placing.iter().filter(|name| !is_kept(name)) {
        command.env_remove(name);
    }
    command.arg("serve").env_remove("TREFOIL_JOIN");
    if let Some(Join { seeds, token }) = join {
        command.arg("--join").arg(seeds.join(",")).env("TREFOIL_JOIN_TOKEN", token);
    }

    let mut child = command
        .arg("--config")
        .arg(&settings)
        .arg("--until-input-ends")
        .envs(variables.iter().cloned())
        .stdin(Stdio::piped())
        .stdout(log)
        .stderr(stderr)
        .process_group(0)
        .spawn()
        .map_err(io_error("start", program))?;

    let variables: String = variables.iter().map(|(name, value)| format!("{name}={value} ")).collect();
    let again = format!("{variables}{} serve --config {}", quoted(program), quoted(&settings));
    let number = place.number;

    let ((notes, lines), (actions, asked)) = (mpsc::channel(NOTES_MAX), mpsc::channel(1));
    spawn(feed(child.stdin.take(), lines));
    let started = Child { place, pid: child.id().unwrap_or(0), again, notes, actions };
    Ok((started, supervise(number, child, relay, asked)))
}

async fn feed(mut input: Option<ChildStdin>, mut lines: mpsc::Receiver<String>) {
    while let (Some(input), Some(line)) = (&mut input, lines.recv().await) {
        // The node may have ended.
        let _ = input.write_all(line.as_bytes()).await;
    }
}

/// Waits for the end of a node. Only this task signals it: once it is reaped, its ID may belong to another process.
async fn supervise(
    number: u32,
    mut child: process::Child,
    mut relay: Option<LogRelay>,
    mut actions: mpsc::Receiver<(Action, oneshot::Sender<()>)>,
) -> Ended {
    let send = |child: &process::Child, signal| {
        let pid = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        // Sending a signal cannot fail for a child that is not yet reaped.
        let _ = pid.map(|pid| kill_process(pid, signal));
    };

    // While the node stutters: its next signal, which is sent at `due`.
    let mut next_signal: Option<Signal> = None;
    let mut due = Instant::now();
    let mut is_stopping = false;
    let ended = loop {
        let asked = tokio::select! {
            ended = child.wait() => break ended,
            asked = actions.recv(), if !is_stopping => asked,
            Some(()) = async { relay.as_mut()?.copy().await } => continue,
            () = sleep_until(due), if next_signal.is_some() => {
                let signal = next_signal.unwrap_or(Signal::CONT);
                send(&child, signal);
                next_signal = Some(if signal == Signal::STOP { Signal::CONT } else { Signal::STOP });
                due = Instant::now() + STUTTER_PHASE;
                continue;
            }
        };

        is_stopping = asked.is_none();
        let (action, _dropped_when_done) = asked.unzip();
        match action.unwrap_or(Action::Heal) {
            Action::Kill => send(&child, Signal::KILL),
            Action::Stop => {
                next_signal = None;
                if let Some(relay) = &mut relay {
                    relay.resume();
                }
                send(&child, Signal::TERM);
                send(&child, Signal::CONT);
            }
            Action::Pause => {
                next_signal = None;
                send(&child, Signal::STOP);
            }
            Action::Stutter => {
                next_signal = Some(Signal::STOP);
                due = Instant::now();
            }
            Action::StallLog => {
                if let Some(relay) = &mut relay {
                    relay.stall();
                }
            }
            Action::Heal => {
                next_signal = None;
                if let Some(relay) = &mut relay {
                    relay.resume();
                }
                send(&child, Signal::CONT);
            }
        }
    };

    if let Some(relay) = relay {
        relay.finish();
    }
    match ended {
        Ok(status) => Ended { number, status: status.to_string(), clean: status.success() },
        Err(error) => Ended { number, status: error.to_string(), clean: false },
    }
}

/// The last lines of a log.
pub(super) fn tail(log: &Path) -> String {
    let text = fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
}

/// A path, quoted for a shell if necessary.
pub(super) fn quoted(path: &Path) -> String {
    let text = path.to_string_lossy();
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-+@%,:".contains(c);
    if text.chars().all(plain) { text.into_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}
