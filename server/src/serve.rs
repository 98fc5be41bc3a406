//! `trefoild serve`: runs one node, from reading its settings to its clean shutdown.
//!
//! ```text
//!   settings ─► log, metrics ─► HTTP port (starting: ...) ─► Node::start ─► serving ─► signal ─► Node::stop ─► exit 0
//! ```

mod fail_stop;
mod input;
mod options;
pub(crate) mod privacy;
mod rejoin;
mod removal;
mod warnings;

use std::io::IsTerminal;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::OptionFuture;
use metrics_exporter_prometheus::PrometheusHandle;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tracing::Level;
use tracing_subscriber::EnvFilter;
use trefoil_storage::snapshot::TableLabel;
use trefoil_storage::vfs::cached::CachedVfs;
use trefoil_storage::vfs::disk::DiskVfs;

use crate::api::http::console::Console;
use crate::api::http::{self, Check, Condition, Diagnosis, Health};
use crate::auth::Auth;
use crate::config::{Config, ConfigError, LogConfig, LogFormat};
use crate::coordinate::Shared;
use crate::descriptors::Budget;
use crate::features::status::admin::alarms;
use crate::features::status::admin::availability::{
    UNAVAILABLE, WAITING, client_obstacle, healing_obstacle, restart_obstacle,
};
use crate::features::status::metrics;
use crate::log_output::LOG;
use crate::memory::pressure::{Monitor, Plan};
use crate::net::connections;
use crate::net::transport::Transport;
use crate::node::{Node, NodeSettings, StartError};
use crate::runtime::erased::spawn;
use crate::settings::{Catalog, on_log_level};
use crate::signal::StopSignals;
use crate::{huge_pages, recover, sstable_file, systemd};

pub(crate) use input::Note;
pub use options::ServeOptions;
use rejoin::Unconfirmed;
pub(crate) use removal::is_removed;

/// Threads of the runtime that everything but the data path runs on.
const CONTROL_THREADS: usize = 2;

/// How long an exiting process waits for the tasks that are still running.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// The event that stops a node, in addition to signals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopWhen {
    /// Only signals stop the node.
    Signalled,
    /// The end of standard input: the parent process has exited or has closed it.
    InputEnds,
}

/// Why a node did not start, or did not stop cleanly.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The settings are wrong.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A basic resource of the process, such as a thread, could not be set up.
    #[error("cannot {what}: {source}")]
    Process {
        /// The action that failed.
        what: &'static str,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The HTTP port could not be opened.
    #[error("cannot listen on {address} (node.http_address or node.http_listen): {source}")]
    Http {
        /// The configured address.
        address: std::net::SocketAddr,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The node did not start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The memtables could not be flushed. The commit log still holds their data.
    #[error("the node did not stop cleanly: {0}; the next start replays the commit log")]
    Stop(#[source] trefoil_model::Error),
    /// A second signal interrupted the shutdown.
    #[error("a second signal interrupted the shutdown; the next start replays the commit log")]
    Hurried,
}

/// Runs a node until it is stopped.
pub fn serve(options: &ServeOptions, stop_when: StopWhen) -> Result<(), ServeError> {
    privacy::restrict_new_files();
    let (sources, unconfirmed) = options.prepare()?;
    let (config, variables) = sources.load()?;
    privacy::restrict_directory(&config.node.data_dir)
        .map_err(|source| ServeError::Process { what: "make the data directory private", source })?;
    removal::check(&config.node.data_dir)?;

    LOG.start(std::io::stderr()).map_err(|source| ServeError::Process { what: "start threads", source })?;
    start_log(&config.log);
    fail_stop::install();

    sources.environment().warn_of_ignored();
    if !variables.is_empty() {
        tracing::info!(variables = variables.join(", "), "using settings from the environment");
    }
    config.log_sizes();

    huge_pages::choose(&config.storage);
    let handle =
        metrics::install().map_err(|source| ServeError::Process { what: "install the metrics recorder", source })?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(CONTROL_THREADS)
        .thread_name("control")
        .enable_all()
        .build()
        .map_err(|source| ServeError::Process { what: "start threads", source })?;

    let served = runtime.block_on(run(&config, sources.catalog(&config), &handle, stop_when, unconfirmed));
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    LOG.drain();
    served
}

/// Logs to standard error, at a level that can change later.
fn start_log(config: &LogConfig) {
    let log = tracing_subscriber::fmt().with_writer(|| &LOG);
    // A reload fails only once the subscriber is gone, and the global one never is.
    match config.format {
        LogFormat::Text => {
            let log = log.with_ansi(std::io::stderr().is_terminal());
            let log = log.with_env_filter(log_filter(config.level)).with_filter_reloading();
            let filter = log.reload_handle();
            on_log_level(move |level| filter.reload(log_filter(level)).unwrap_or_default());
            log.init();
        }
        LogFormat::Json => {
            let log = log.json().with_env_filter(log_filter(config.level)).with_filter_reloading();
            let filter = log.reload_handle();
            on_log_level(move |level| filter.reload(log_filter(level)).unwrap_or_default());
            log.init();
        }
    }
}

/// Passes Trefoil's events at `level` or above, and those of libraries at warning level or above. Raft is silent unless
/// `level` is more verbose than info, because it logs an error for every message to an unreachable node.
fn log_filter(level: Level) -> EnvFilter {
    let of_libraries = if level == Level::ERROR { "error" } else { "warn" };
    let of_raft = if level > Level::INFO { of_libraries } else { "off" };
    let own = level.as_str().to_ascii_lowercase();
    EnvFilter::new(format!("{of_libraries},openraft={of_raft},trefoil={own},trefoil_server={own}"))
}

async fn run(
    config: &Config,
    catalog: Catalog,
    handle: &PrometheusHandle,
    stop_when: StopWhen,
    unconfirmed: Option<Unconfirmed>,
) -> Result<(), ServeError> {
    let mut signals =
        StopSignals::take_over().map_err(|source| ServeError::Process { what: "install signal handlers", source })?;

    let vfs = Arc::new(limit_descriptors(config));
    let health = Health::starting();
    let parts = Arc::new(OnceLock::new());
    let transport = Transport::open(&config.transport(), &config.cluster.name).map_err(StartError::from)?;

    let settings = NodeSettings { catalog, ..NodeSettings::new(config) };
    warnings::log(config, &settings.auth);
    let mut input = input::follow(stop_when, settings.auth.events.clone());

    let console = Arc::new(Console::new(health.clone(), settings.auth.clone(), config.network.http_address.clone()));
    let stop_http = start_http(config, &transport, &settings.auth, handle, &health, &parts, &console).await?;

    let _lock = recover::lock_metadata(&config.node.data_dir).map_err(StartError::from)?;
    // The default is inside the data directory, which may not exist yet.
    if config.auth.audit_dir.is_some() {
        settings.auth.open_audit_log().map_err(StartError::Audit)?;
    }

    let progress = |text: &str| {
        health.set(Condition::Starting(text.to_owned()));
        systemd::report_status(text);
    };
    progress("contacting the other members, then replaying the commit log");
    let removed = async {
        tokio::select! {
            reason = removal::expelled(&config.node.data_dir) => reason,
            Some(reason) = OptionFuture::from(unconfirmed.as_ref().map(Unconfirmed::removed)) => reason,
        }
    };
    let started = tokio::select! {
        started = Node::launch(transport, settings, vfs, &progress) => started?,
        signal = signals.next_signal() => {
            tracing::info!(signal, "stopped during startup");
            return Ok(());
        }
        () = &mut input => return Ok(()),
        reason = removed => return Err(StartError::from(trefoil_model::Error::invalid("cannot start", reason)).into()),
    };

    let _monitor = watch_memory(config, started.shared())?;

    // Set once, here.
    let _ = parts.set(started.shared().clone());
    if let Some(backend) = started.console_backend() {
        console.attach(backend);
    }
    health.set(Condition::Serving);
    systemd::report_status("serving");
    tracing::info!(
        node = started.shared().identity.node.0,
        client_address = %config.advertised_client_address(),
        cql_address = config.network.cql.as_ref().map(|cql| cql.advertised.as_str()),
        http_address = %config.node.http_address,
        "serving"
    );

    tokio::select! {
        signal = signals.next_signal() => tracing::info!(signal, "stopping"),
        () = &mut input => tracing::info!("standard input was closed; stopping"),
        reason = removal::expelled(&config.node.data_dir) => tracing::error!("stopping: {reason}"),
    }

    health.set(Condition::Stopping);
    systemd::report_status("stopping");
    tokio::select! {
        stopped = started.stop() => stopped.map_err(ServeError::Stop)?,
        _ = signals.next_signal() => return Err(ServeError::Hurried),
    }

    // The send fails only if the HTTP server has already ended.
    let _ = stop_http.send(());
    systemd::report_status("stopped");
    tracing::info!("stopped");
    Ok(())
}

/// Holds the process to its memory budget, until the result is dropped.
fn watch_memory(config: &Config, shared: &Shared) -> Result<Monitor, ServeError> {
    let bytes = |mib: u64| usize::try_from(mib << 20).unwrap_or(usize::MAX);
    let store = bytes(config.storage.cache_mib + config.storage.memtable_mib);
    let plan = Plan { budget: bytes(config.enforced_mib()), store };

    let store = shared.replica.store().clone();
    Monitor::start(plan, shared.admission.memory().clone(), move || store.cache_and_memtable_bytes() as usize)
        .map_err(|source| ServeError::Process { what: "start threads", source })
}

/// Gives each port its share of the file descriptors, and returns the file system with the share for SSTables.
fn limit_descriptors(config: &Config) -> CachedVfs {
    let budget = Budget::claim(config);
    let cql_connections = if config.network.cql.is_some() { budget.client_connections / 2 } else { 0 };
    connections::CLIENT.limit_to(budget.client_connections - cql_connections);
    connections::CQL.limit_to(cql_connections);
    connections::PEER.limit_to(budget.peer_connections);
    connections::HTTP.limit_to(budget.http_connections);

    let mode = config.storage.disk_access_mode;
    CachedVfs::with_opener(Arc::new(DiskVfs), budget.sstables as usize, move |path| sstable_file::open(path, mode))
}

async fn start_http(
    config: &Config,
    transport: &Transport,
    auth: &Arc<Auth>,
    handle: &PrometheusHandle,
    health: &Arc<Health>,
    parts: &Arc<OnceLock<Arc<Shared>>>,
    console: &Arc<Console>,
) -> Result<oneshot::Sender<()>, ServeError> {
    let address = config.node.http_address;
    let listener = TcpListener::bind(address).await.map_err(|source| ServeError::Http { address, source })?;

    let (stop, stopped) = oneshot::channel::<()>();
    let asked = handle.clone();
    let shown = parts.clone();
    let looked = parts.clone();
    let render = Arc::new(move || metrics::render(&asked, &shown));
    let diagnosis = Arc::new(move || looked.get().map(|shared| diagnose(shared)).unwrap_or_default());
    let pages = http::protected_pages(health.clone(), diagnosis, render, auth.clone(), config.network.allow_insecure);
    let pages = if config.network.is_console_off { pages } else { console.clone().add_to(pages) };

    let served = http::serve(transport.clone(), listener, pages, async { drop(stopped.await) });
    spawn(async move {
        if let Err(error) = served.await {
            tracing::error!(%error, "the HTTP server failed");
        }
    });
    Ok(stop)
}

/// Collects the problems of a serving node, for the health check.
fn diagnose(shared: &Shared) -> Diagnosis {
    let store = shared.replica.store();
    let quarantined = store.quarantines().quarantined().into_iter().map(|file| {
        let TableLabel { keyspace, table, .. } = &file.label;
        format!("{} of {keyspace}.{table} is quarantined: {}", file.path.display(), file.reason)
    });
    let fatal = shared.write_failure();
    let alarms = alarms::active(shared).into_iter().map(|alarm| format!("alarm {}: {}", alarm.name, alarm.message));
    let waiting = restart_obstacle(shared).map(|obstacle| format!("{WAITING}: {obstacle}"));
    let unavailable = client_obstacle(shared).map(|obstacle| format!("{UNAVAILABLE}: {obstacle}"));
    let healing = healing_obstacle(&shared.cluster.load(), shared.identity.node, &shared.peers.alive());
    let clock = shared.peers.own_clock_off().map(|off_us| {
        let ms = off_us.unsigned_abs() / 1_000;
        format!("the clock differs from the other nodes' by {ms} ms, so this node coordinates no writes; correct it")
    });

    let lagging = shared.replication.catch_up_warning().into_iter().chain(waiting);
    let others = clock.into_iter().chain(alarms).chain(shared.storage_failure()).chain(quarantined);
    let mut warnings: Vec<_> = lagging.map(|line| (Some(Check::CaughtUp), line)).collect();
    warnings.extend(others.map(|line| (None, line)));
    warnings.extend(healing.map(|line| (Some(Check::Healed), line)));
    warnings.extend(unavailable.map(|line| (Some(Check::Quorum), line)));

    let is_removable = shared.cluster.load().sizing().parked().contains(&shared.identity.node);
    Diagnosis { fatal, warnings, is_removable }
}
