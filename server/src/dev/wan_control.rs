//! `trefoild dev wan`: shows, cuts and mends the links of a running development cluster.
//!
//! The cluster listens on loopback and writes the port and a random token to `DIR/wan-control.json`, which only its
//! user can read. A command therefore reaches no other cluster. Each connection carries one request and one response,
//! both JSON.

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, Shutdown};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::regions::Regions;
use super::wan::{ACCEPT_PAUSE, Wan};
use super::{DevError, io_error, say};

const FILE: &str = "wan-control.json";

/// The size limit of a request or response.
const MESSAGE_BYTES_MAX: u64 = 1 << 20;

/// The time limit of an exchange.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The command line of `trefoild dev wan`.
#[derive(Debug, Clone, Args)]
pub struct WanCommand {
    #[command(subcommand)]
    action: Action,
    /// Print the links as JSON.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Clone, Subcommand, Serialize, Deserialize)]
enum Action {
    /// Show the bytes that each link has carried since the cluster started.
    Status,
    /// Cut a region off from all others. Clients still reach its nodes.
    Cut {
        /// The region.
        region: String,
    },
    /// End all cuts.
    Mend,
}

/// The content of [`FILE`].
#[derive(Serialize, Deserialize)]
struct Contact {
    port: u16,
    token: String,
}

#[derive(Serialize, Deserialize)]
struct Request {
    token: String,
    action: Action,
}

/// The links after the action, or why it was refused.
type Response = Result<Links, String>;

#[derive(Serialize, Deserialize)]
struct Links {
    rtt_ms: u64,
    links: Vec<Link>,
}

#[derive(Serialize, Deserialize)]
struct Link {
    from: String,
    to: String,
    cut: bool,
    bytes: u64,
}

/// Answers commands until it is dropped.
pub(super) struct Control {
    file: PathBuf,
    task: JoinHandle<()>,
}

impl Control {
    /// Listens for commands to the cluster in `directory`.
    pub(super) async fn serve(directory: &Path, regions: Regions, wan: Arc<Wan>) -> Result<Control, DevError> {
        let file = directory.join(FILE);
        let (listener, token) = listen(&file).await.map_err(io_error("create", &file))?;
        let task = tokio::spawn(async move {
            loop {
                match listener.accept().await {
                    // The command reports a failed exchange.
                    Ok((socket, _)) => drop(timeout(TIMEOUT, answer(socket, &token, &regions, &wan)).await),
                    Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
                }
            }
        });
        Ok(Control { file, task })
    }
}

impl Drop for Control {
    fn drop(&mut self) {
        self.task.abort();
        // A stale file does no harm: no other cluster accepts its token.
        let _ = fs::remove_file(&self.file);
    }
}

async fn listen(file: &Path) -> io::Result<(TcpListener, String)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    let contact = Contact { port: listener.local_addr()?.port(), token: format!("{:032x}", rand::random::<u128>()) };
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(file)?;
    file.write_all(&serde_json::to_vec(&contact)?)?;
    Ok((listener, contact.token))
}

async fn answer(mut socket: TcpStream, token: &str, regions: &Regions, wan: &Wan) -> io::Result<()> {
    let mut bytes = Vec::new();
    (&mut socket).take(MESSAGE_BYTES_MAX).read_to_end(&mut bytes).await?;
    let request: Request = serde_json::from_slice(&bytes)?;
    let response = if request.token == token { act(request.action, regions, wan) } else { Err(not_running()) };
    socket.write_all(&serde_json::to_vec(&response)?).await
}

fn act(action: Action, Regions { names, wan_rtt_ms }: &Regions, wan: &Wan) -> Response {
    match action {
        Action::Status => {}
        Action::Cut { region } if names.contains(&region) => wan.cut(&region),
        Action::Cut { region } => {
            return Err(format!("there is no region {region:?}; the regions are {}", names.join(", ")));
        }
        Action::Mend => wan.mend(),
    }
    let mut links = Vec::new();
    for from in names {
        for to in names.iter().filter(|to| *to != from) {
            links.push(Link {
                from: from.clone(),
                to: to.clone(),
                cut: wan.is_cut(from, to),
                bytes: wan.bytes(from, to),
            });
        }
    }
    Ok(Links { rtt_ms: *wan_rtt_ms, links })
}

fn not_running() -> String {
    "no cluster with several regions is running there; start one with `trefoild dev --regions us,eu`, or pass its --dir"
        .to_owned()
}

impl WanCommand {
    /// Sends the command to the cluster in `directory`, and prints its links.
    pub fn run(&self, directory: &Path) -> Result<(), DevError> {
        let text = self.send(directory).and_then(|links| match self.json {
            true => Ok(serde_json::to_string(&links)?),
            false => Ok(table(&links)),
        });
        let text = text.map_err(|error| match error.kind() {
            ErrorKind::NotFound | ErrorKind::ConnectionRefused => io::Error::other(not_running()),
            _ => error,
        });
        say(&text.map_err(io_error("control the WAN of the cluster in", directory))?);
        Ok(())
    }

    fn send(&self, directory: &Path) -> io::Result<Links> {
        let Contact { port, token } = serde_json::from_slice(&fs::read(directory.join(FILE))?)?;
        let mut socket = std::net::TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.write_all(&serde_json::to_vec(&Request { token, action: self.action.clone() })?)?;
        socket.shutdown(Shutdown::Write)?;
        let mut bytes = Vec::new();
        socket.take(MESSAGE_BYTES_MAX).read_to_end(&mut bytes)?;
        serde_json::from_slice::<Response>(&bytes)?.map_err(io::Error::other)
    }
}

fn table(Links { rtt_ms, links }: &Links) -> String {
    let width = links.iter().map(|link| link.from.len()).fold("from".len(), usize::max);
    let row = |from: &str, to: &str, state: &str, bytes: &str| {
        format!("\n{from:width$}  {to:width$}  {state:5}  {bytes:>13}")
    };
    let mut text = format!("round trip {rtt_ms} ms") + &row("from", "to", "state", "bytes");
    for Link { from, to, cut, bytes } in links {
        text += &row(from, to, if *cut { "cut" } else { "up" }, &bytes.to_string());
    }
    text
}
