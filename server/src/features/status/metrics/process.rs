//! The process's use of its host: the standard `process_*` metrics of Prometheus clients, and connections.
//!
//! A value that the platform does not report is left out.

use std::fs;
use std::sync::LazyLock;
use std::time::Duration;

use metrics::{counter, describe_counter, describe_gauge, gauge};
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

use crate::clock;
use crate::net::connections::PORTS;

const CONNECTIONS: &str = "trefoil_connections";
const CONNECTIONS_MAX: &str = "trefoil_connections_max";
const CONNECTIONS_REFUSED: &str = "trefoil_connections_refused_total";

/// Lists the open descriptors of the calling process.
const DESCRIPTORS: &str = if cfg!(target_os = "linux") { "/proc/self/fd" } else { "/dev/fd" };

static START_US: LazyLock<i64> = LazyLock::new(clock::wall_us);

/// Registers the help texts. It must be called when the process starts, because it also records the start time.
pub(super) fn describe() {
    LazyLock::force(&START_US);
    describe_gauge!(CONNECTIONS, "Open incoming connections, by `port`: client, cql, peer or http");
    describe_gauge!(CONNECTIONS_MAX, "Limit on incoming connections, by `port`");
    describe_counter!(CONNECTIONS_REFUSED, "Connections closed for exceeding the limit, by `port`");
}

pub(super) fn collect_connections() {
    for port in PORTS {
        gauge!(CONNECTIONS, "port" => port.name).set(port.open() as f64);
        gauge!(CONNECTIONS_MAX, "port" => port.name).set(port.max() as f64);
        counter!(CONNECTIONS_REFUSED, "port" => port.name).absolute(port.refused());
    }
}

/// The user and system time of all threads.
pub(crate) fn cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// The resident memory, if the platform reports it.
pub(crate) fn resident_bytes() -> Option<u64> {
    status_field(&fs::read_to_string("/proc/self/status").ok()?, "VmRSS:").map(|kib| kib as u64 * 1_024)
}

/// Appends the `process_*` metrics. They bypass the recorder, whose counters cannot hold fractions of a second.
pub(super) fn show(text: &mut String) {
    let cpu_s = cpu_time().as_secs_f64();
    let limit = |resource| getrlimit(resource).current.map(|limit| limit as f64);
    // The listing holds one descriptor itself.
    let open = fs::read_dir(DESCRIPTORS).ok().map(|entries| entries.count().saturating_sub(1) as f64);
    let status = if cfg!(target_os = "linux") { fs::read_to_string("/proc/self/status").ok() } else { None };
    let field = |name| status_field(status.as_deref()?, name);
    let bytes = |name| field(name).map(|kib| kib * 1_024.0);

    for (name, kind, help, value) in [
        ("cpu_seconds_total", "counter", "Total user and system CPU time spent in seconds", Some(cpu_s)),
        ("open_fds", "gauge", "Number of open file descriptors", open),
        ("max_fds", "gauge", "Maximum number of open file descriptors", limit(Resource::Nofile)),
        ("resident_memory_bytes", "gauge", "Resident memory size in bytes", bytes("VmRSS:")),
        ("virtual_memory_bytes", "gauge", "Virtual memory size in bytes", bytes("VmSize:")),
        ("virtual_memory_max_bytes", "gauge", "Maximum amount of virtual memory in bytes", limit(Resource::As)),
        ("threads", "gauge", "Number of OS threads in the process", field("Threads:")),
        ("start_time_seconds", "gauge", "Start time since the Unix epoch in seconds", Some(*START_US as f64 / 1e6)),
    ] {
        if let Some(value) = value {
            *text += &format!("# HELP process_{name} {help}\n# TYPE process_{name} {kind}\nprocess_{name} {value}\n\n");
        }
    }
}

/// The number in a line of `/proc/self/status`.
fn status_field(status: &str, name: &str) -> Option<f64> {
    status.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}
