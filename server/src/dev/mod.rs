//! `trefoild dev`: a development cluster of child processes on one machine.
//!
//! ```text
//!   DIR/dev.toml            zones, nodes and port; fixed once the cluster has bootstrapped
//!   DIR/regions.toml        with `--regions`: their names, also fixed
//!   DIR/spares.toml         with `--spares`: the zones of the nodes that join
//!   DIR/wan-control.json    while such a cluster runs: how `trefoild dev wan` reaches it
//!   DIR/chaos-control.json  while any cluster runs: how `trefoil chaos` reaches it
//!   DIR/node-1/node.toml    settings; written once, so edits are kept
//!             /node.log     the node's log, appended to by every run
//!             /data         its data directory
//!   DIR/certs               with `--tls`: a CA, and the certificates of the nodes and the client `admin`
//!   DIR/schemas             with `--schema`: the statements that were applied, which later starts skip
//!   DIR/s3                  the backup bucket, served by the parent process
//!   DIR/s3-REGION           instead of that, with `--bucket-per-region`
//! ```
//!
//! Each child runs `trefoild serve` in its own process group, so Ctrl-C reaches only the parent. The parent stops its
//! children by closing their standard input, so they exit with it even if it is killed. A child that exits is reported
//! and restarted only by `trefoil chaos heal`: a developer who kills a node wants to see the effect.

#[cfg(feature = "dev-s3")]
mod bucket;
mod chaos;
mod child;
mod children;
mod connection;
mod control;
mod cql;
mod demo;
mod directory;
mod expose;
mod log_relay;
mod next_steps;
mod ports;
mod readiness;
mod regions;
mod schema;
mod shape;
mod spares;
mod stores;
#[cfg(test)]
mod tests;
mod tls;
mod wan;
mod wan_control;
#[cfg(feature = "dev-s3")]
mod write_back;

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::Args;
use rustix::process::{Signal, getpid, kill_process};
use trefoil_model::VnodeBits;

use children::{Cluster, Links, Setup};
use control::Control;
use ports::{Marks, Reservation};
use regions::Regions;
use schema::SchemaFile;
use shape::{Place, Shape};
use stores::Stores;
pub use wan::Wan;
pub use wan_control::WanCommand;

use crate::config::TransportError;
use crate::signal::StopSignals;

/// The client port of the first node, and the default endpoint of `trefoil`.
const DEFAULT_PORT: u16 = 9440;

/// How long the nodes may take until they serve.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// How often a node that is not ready yet is asked again.
const READY_POLL: Duration = Duration::from_millis(20);

/// The pause before a failed request is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Set by `--json`, which reserves standard output for one line.
static IS_QUIET: AtomicBool = AtomicBool::new(false);

/// The command line of `trefoild dev`.
#[derive(Debug, Clone, Args)]
#[cfg_attr(test, derive(Default))]
pub struct DevOptions {
    /// Directory for the settings, logs and data of all nodes.
    #[arg(long, global = true, value_name = "DIR", default_value = "trefoil-dev")]
    pub dir: PathBuf,
    /// Number of zones in each region; each holds one replica of all data.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=26))]
    pub zones: u16,
    /// Number of nodes in each zone.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=100))]
    pub nodes_per_zone: u16,
    /// Client port of the first node. Its peer port is PORT+1 and its HTTP port PORT+2; each further node adds 10. The
    /// local S3 server for backups listens on PORT+9. 0 picks free ports at the first start.
    #[arg(long, default_value_t = DEFAULT_PORT)]
    pub port: u16,
    /// Load 3,007 sample flights into the table demo.flights.
    #[arg(long)]
    pub demo: bool,
    /// Region of all nodes, such as the datacenter that a Cassandra schema names. Fixed at the first start [default:
    /// local]
    #[arg(long, value_name = "NAME", value_parser = region_name)]
    pub region: Option<String>,
    /// Two or more regions, separated by commas, with simulated WAN links between them. Fixed at the first start.
    #[arg(long, value_name = "NAMES", value_parser = region_name, value_delimiter = ',', conflicts_with = "region")]
    pub regions: Vec<String>,
    /// Round trip between regions, from 0ms to 500ms [default: that of the first start, else 100ms]
    #[arg(long, value_name = "TIME", value_parser = regions::parse_round_trip)]
    pub wan_rtt: Option<Duration>,
    /// Give each region its own local S3 server for backups, nine ports above its first node. Fixed at the first start.
    #[arg(long)]
    pub bucket_per_region: bool,
    /// Require TLS and authentication, with certificates that are created in DIR/certs. Fixed at the first start.
    #[arg(long)]
    pub tls: bool,
    /// Join this many nodes that own nothing, spread over the zones. Those of earlier starts are kept, and count.
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u16).range(..=100))]
    pub spares: u16,
    /// Put these spares into one region, which may be new: for `trefoil region add`.
    #[arg(long, value_name = "NAME", value_parser = region_name, requires = "spares")]
    pub spare_region: Option<String>,
    /// CQL port of all nodes, or 0 for none. Node N listens on 127.0.0.N [default: that of the first start, else 9042,
    /// or PORT+3 with another --port]
    #[arg(long, value_name = "PORT")]
    pub cql_port: Option<u16>,
    /// Number of vnodes, a power of two. Fewer make ring changes cheaper. Fixed at the first start [default: 1024]
    #[arg(long, value_name = "N", value_parser = vnodes)]
    pub vnodes: Option<VnodeBits>,
    /// Relay the traffic between nodes, and their logs, so that `trefoil chaos` can disturb them. Adds latency.
    #[arg(long)]
    pub chaos: bool,
    /// Let the first node serve gRPC, CQL and the console on all interfaces, as a container needs. It is then the only
    /// node with CQL. Without --tls, anyone who reaches these ports has full access.
    #[arg(long)]
    pub expose: bool,
    /// Also stop when standard input closes. For programs that start a cluster as a child process.
    #[arg(long = "exit-with-stdin")]
    pub until_input_ends: bool,
    /// Use a new directory under TMPDIR, and remove it with all data at exit.
    #[arg(long, conflicts_with = "dir")]
    pub temporary: bool,
    /// Print only one line of JSON with the directory and all addresses, once the cluster and its schema are ready.
    #[arg(long)]
    pub json: bool,
    /// Apply this file of CQL schema statements, unless an earlier start has; may be repeated. Each keyspace gets one
    /// replica in every zone, whichever datacenters and factors it names.
    #[arg(long, value_name = "FILE")]
    pub schema: Vec<PathBuf>,
}

fn vnodes(text: &str) -> Result<VnodeBits, String> {
    let count = text.parse::<u32>().ok().filter(|count| count.is_power_of_two());
    let bits = count.and_then(|count| VnodeBits::new(count.trailing_zeros() as u8));
    bits.ok_or_else(|| format!("must be a power of two from 1 to {}", 1u32 << VnodeBits::MAX))
}

fn region_name(text: &str) -> Result<String, &'static str> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if (1..=64).contains(&text.len()) && text.chars().all(is_allowed) {
        return Ok(text.to_owned());
    }
    Err("a region name has 1 to 64 letters, digits, '-', '_' and '.'")
}

/// An error in starting, running or stopping a development cluster.
#[derive(Debug, thiserror::Error)]
pub enum DevError {
    /// The directory holds a cluster of another shape.
    #[error(
        "{} holds a cluster created with {found}, not {asked}; use the same options, or choose another --dir",
        directory.display()
    )]
    Shape {
        /// The directory.
        directory: PathBuf,
        /// The shape of the existing cluster.
        found: Shape,
        /// The requested shape.
        asked: Shape,
    },
    /// The directory holds a cluster in another region.
    #[error(
        "{} holds a cluster in region {found}, not {asked}; omit --region, or choose another --dir",
        directory.display()
    )]
    Region {
        /// The directory.
        directory: PathBuf,
        /// The region of its nodes.
        found: String,
        /// The requested region.
        asked: String,
    },
    /// The cluster would need ports above 65535.
    #[error("with --port {port} the cluster needs ports up to {last}, but the highest is 65535; choose a lower --port")]
    Ports {
        /// The number of nodes.
        nodes: u32,
        /// The first port.
        port: u16,
        /// The last port.
        last: u32,
    },
    /// A node's port is in use by another program.
    #[error(
        "port {port} is in use ({what} of node {node}): {source}; stop the program that uses it, or pick free ports \
         with --port 0"
    )]
    Taken {
        /// The port.
        port: u16,
        /// The purpose of the port.
        what: &'static str,
        /// The number of the node.
        node: u32,
        /// The operating system's error.
        source: io::Error,
    },
    /// The port of the S3 server is in use by another program.
    #[error(
        "port {port} is in use (S3 for backups): {source}; stop the program that uses it, or pick free ports with \
         --port 0"
    )]
    BucketTaken {
        /// The port.
        port: u16,
        /// The operating system's error.
        source: io::Error,
    },
    /// An operation on a file or a process failed.
    #[error("cannot {what} {}: {source}", path.display())]
    Io {
        /// The operation, as a verb phrase.
        what: &'static str,
        /// The path that it was applied to.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A node exited during startup.
    #[error("node {node} exited during startup ({status}); its log {} ends with:\n{tail}", log.display())]
    Ended {
        /// The number of the node.
        node: u32,
        /// Its exit status.
        status: String,
        /// The path of its log.
        log: PathBuf,
        /// The last lines of its log.
        tail: String,
    },
    /// A node did not start serving in time.
    #[error("node {node} is not serving after {seconds} s ({reason}); its log {} ends with:\n{tail}", log.display())]
    Slow {
        /// The number of the node.
        node: u32,
        /// The time limit.
        seconds: u64,
        /// The response to its last health check, or the error of that check.
        reason: String,
        /// The path of its log.
        log: PathBuf,
        /// The last lines of its log.
        tail: String,
    },
    /// A node did not stop cleanly.
    #[error("node {node} did not stop cleanly ({status}); see its log {}", log.display())]
    Unclean {
        /// The number of the node.
        node: u32,
        /// Its exit status, or that it is still running.
        status: String,
        /// The path of its log.
        log: PathBuf,
    },
    /// The certificates could not be created.
    #[error(transparent)]
    Certificates(#[from] trefoil_certs::Error),
    /// The certificates of an earlier run cannot be used.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// The sample could not be loaded.
    #[error("the demo failed: {}", .0.message())]
    Demo(#[from] tonic::Status),
    /// The demo read back fewer rows than it wrote.
    #[error("the demo wrote {written} rows and read back {read}")]
    Lost {
        /// The number of rows written.
        written: u64,
        /// The number of rows read.
        read: u64,
    },
}

/// Runs a cluster until a signal stops it.
pub fn run(options: &DevOptions) -> Result<(), DevError> {
    IS_QUIET.store(options.json, Ordering::Relaxed);
    let schemas = options.schema.iter().map(|path| SchemaFile::read(path)).collect::<Result<Vec<_>, _>>()?;

    let built = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = built.map_err(io_error("start the threads of", &program()))?;
    // The handlers are installed before a temporary directory exists, so that no signal leaves it behind.
    let signals = runtime.block_on(async { StopSignals::take_over() });
    let signals = signals.map_err(io_error("install the signal handlers of", &program()))?;
    if options.until_input_ends {
        std::thread::spawn(stop_at_end_of_input);
    }
    // Reserved ports take file descriptors, and each connection through a proxy takes two.
    crate::descriptors::raise_limit();

    let dir = if options.temporary { directory::create_temporary()? } else { directory::absolute(&options.dir)? };
    let result = runtime.block_on(launch(DevOptions { dir: dir.clone(), ..options.clone() }, schemas, signals));
    if options.temporary {
        return result.and(std::fs::remove_dir_all(&dir).map_err(io_error("remove", &dir)));
    }
    result
}

/// Locks the directory, reserves the ports, writes the settings, and runs the nodes.
async fn launch(mut options: DevOptions, mut schemas: Vec<SchemaFile>, signals: StopSignals) -> Result<(), DevError> {
    let directory = options.dir.clone();
    let asked = Shape::new(&options)?;
    let regions = Regions::resolve(&directory, &options, asked.nodes())?;
    let founders = asked.nodes() * regions.as_ref().map_or(1, |regions| regions.names.len() as u32);
    asked.check_ports(founders)?;

    let _lock = directory::lock(&directory)?;
    let earlier = Shape::load(&directory)?;
    let is_new = earlier.is_none();
    let nodes = founders + u32::from(options.spares);
    let _reservation = choose_port(&mut options, earlier, nodes)?;
    let shape = Shape::new(&options)?.with_tls(options.tls).with_vnodes(options.vnodes);
    shape.check(&directory)?;

    let mut all = lay_out(&directory, shape, regions.as_ref(), &options)?;
    let linked = regions.clone().map(|regions| regions.with_nodes(&directory, &all)).transpose()?;

    let marks = Marks::set(&all);
    let explain = |error| explain_conflict(error, &directory, marks.overlap(), is_new);
    all.iter().filter(|place| !place.is_removed()).try_for_each(Place::ports_are_free).map_err(explain)?;
    let stores = Stores::start(&directory, options.port, &all).await.map_err(explain)?;
    cql::assign(&mut all, options.port, options.cql_port)?;
    if options.expose {
        expose::first_node(&mut all, options.tls);
    }

    // Nothing is recorded before this point, so a refused start can be repeated with other ports. The regions come
    // first, because a shape without them means a cluster in one region.
    if let Some(regions) = &regions {
        regions.save(&directory)?;
    }
    shape.settle(&directory)?;
    let (places, spares) = all.split_at(founders as usize);
    all.iter().filter(|place| !place.is_removed()).try_for_each(|place| place.write_settings(&shape, places))?;
    spares::save(&directory, spares)?;
    let access = options.tls.then(|| tls::prepare(&directory, shape::CLUSTER, founders)).transpose()?;

    let (links, _wan_control) = start_links(&directory, linked, &all, options.chaos).await?;
    let (_chaos_control, chaos) = chaos::listen(&directory).await?;
    schemas.retain(|file| !file.is_applied(&directory));
    let setup = Setup { options, schemas, is_new };
    Cluster::new(access, links, all, stores).run(&setup, signals, chaos).await
}

/// Replaces `--port 0` with the port of an earlier start, or else with a free one.
fn choose_port(options: &mut DevOptions, earlier: Option<Shape>, nodes: u32) -> Result<Option<Reservation>, DevError> {
    if options.port != 0 {
        return Ok(None);
    }
    if let Some(earlier) = earlier {
        options.port = earlier.port();
        // If a port is in use, the check of each node's ports names it.
        return Ok(Reservation::at(options.port, nodes).ok());
    }

    let reservation = Reservation::anywhere(nodes).map_err(io_error("find ports for the cluster in", &options.dir))?;
    options.port = reservation.first;
    Ok(Some(reservation))
}

/// The initial members, followed by the spares.
fn lay_out(
    directory: &Path,
    shape: Shape,
    regions: Option<&Regions>,
    options: &DevOptions,
) -> Result<Vec<Place>, DevError> {
    let mut all = match regions {
        Some(regions) => shape.places_in(directory, &regions.names),
        None => {
            let mut places = shape.places(directory);
            shape::settle_region(directory, &mut places, options.region.as_deref())?;
            places
        }
    };
    let spares = spares::resolve(directory, shape, &all, options)?;
    all.extend(spares);

    if regions.is_some_and(|regions| regions.bucket_per_region) {
        // The last node may be the first of its region, so a store may follow its ports.
        shape.check_ports(all.len() as u32 + 1)?;
        stores::assign_per_region(&mut all);
    }

    if options.chaos && all.len() > regions::NODES_MAX {
        let reason = format!("with --chaos a cluster has at most {} nodes, not {}", regions::NODES_MAX, all.len());
        return Err(refusal(directory, &reason));
    }
    Ok(all)
}

/// Names another development cluster as the user of a port, if it is one.
fn explain_conflict(error: DevError, directory: &Path, is_other_cluster: bool, is_new: bool) -> DevError {
    match error {
        DevError::Taken { port, .. } | DevError::BucketTaken { port, .. } if is_other_cluster => {
            // An existing cluster cannot change its ports.
            let advice = if is_new { "pick free ports with" } else { "start a new one with another --dir and" };
            let cause = format!("port {port} is in use by another `trefoild dev`");
            refusal(directory, &format!("{cause}; stop that cluster, or {advice} --port 0"))
        }
        other => other,
    }
}

/// Starts the proxies, if any are needed, and the control socket of those between regions.
async fn start_links(
    directory: &Path,
    regions: Option<Regions>,
    places: &[Place],
    is_complete: bool,
) -> Result<(Option<Links>, Option<Control>), DevError> {
    if regions.is_none() && !is_complete {
        return Ok((None, None));
    }

    let nodes: Vec<_> = places.iter().map(|place| (place.region.clone(), place.peer_address())).collect();
    let round_trip = Duration::from_millis(regions.as_ref().map_or(0, |regions| regions.wan_rtt_ms));
    let wan = Wan::start(&nodes, round_trip, is_complete);
    let wan = Arc::new(wan.map_err(io_error("start the proxies of", directory))?);
    let links = Some(Links { wan: wan.clone(), has_regions: regions.is_some(), is_complete });

    let Some(regions) = regions else { return Ok((links, None)) };
    say(&format!("regions {}: {} ms round trip between them", regions.names.join(", "), regions.wan_rtt_ms));
    Ok((links, Some(wan_control::serve(directory, regions, wan).await?)))
}

fn stop_at_end_of_input() {
    let _ = io::copy(&mut io::stdin(), &mut io::sink());
    let _ = kill_process(getpid(), Signal::TERM);
}

fn program() -> PathBuf {
    std::env::current_exe().unwrap_or_else(|_| PathBuf::from("trefoild"))
}

/// Prints progress, except with `--json`.
fn say(line: &str) {
    if !IS_QUIET.load(Ordering::Relaxed) {
        print(line);
    }
}

/// Prints something unexpected. With `--json` it goes to standard error.
fn warn(line: &str) {
    if IS_QUIET.load(Ordering::Relaxed) {
        let _ = writeln!(io::stderr(), "{line}");
    } else {
        print(line);
    }
}

/// Prints to standard output in one write. A closed output is no reason to stop the cluster.
fn print(line: &str) {
    let mut out = io::stdout().lock();
    let _ = out.write_all(format!("{line}\n").as_bytes()).and_then(|()| out.flush());
}

fn refusal(directory: &Path, reason: &str) -> DevError {
    io_error("start a cluster in", directory)(io::Error::other(reason.to_owned()))
}

fn io_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DevError {
    let path = path.to_owned();
    move |source| DevError::Io { what, path, source }
}
