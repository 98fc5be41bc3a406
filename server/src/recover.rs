//! `trefoild recover`: restarts the metadata log from stopped data directories, after most of its voters were lost.

use std::fs::OpenOptions;
use std::io::{self, IsTerminal, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use clap::Subcommand;
use trefoil_cluster::topology::last_copies::check_recovery;
use trefoil_meta::metadata::{Applied, ClusterState, ForcedRecovery, Survivor};
use trefoil_meta::ring::NodeState;
use trefoil_model::{Error, NodeId, Result};
use trefoil_storage::store::Stopped;
use trefoil_storage::vfs::disk::{DiskVfs, ReadOnlyDiskVfs};
use trefoil_storage::vfs::{Lock, Vfs};

use crate::metadata_log::Files;

/// The largest survivor or recovery file that is read, in bytes.
const FILE_BYTES_MAX: u64 = 128 << 20;

/// The steps of a forced recovery, in their order.
#[derive(Debug, Subcommand)]
pub enum RecoverCommand {
    /// Show the metadata of a stopped node, and save them for `plan`.
    Inspect {
        /// The node's data directory.
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
        /// Write a survivor file here. It contains the password hashes of roles.
        #[arg(long, value_name = "FILE")]
        output: Option<PathBuf>,
    },
    /// Choose the latest metadata of all survivors and write the recovery file. Changes no node.
    Plan {
        /// One file from each surviving node, spares included. Nodes without one are declared down.
        #[arg(required = true, value_name = "SURVIVOR_FILE")]
        survivors: Vec<PathBuf>,
        /// Where to write the recovery file.
        #[arg(long, value_name = "FILE")]
        output: PathBuf,
    },
    /// Apply the recovery file to a stopped survivor. This cannot be undone, but is safe to repeat.
    Apply {
        /// The file from `plan`; the same on every survivor.
        #[arg(value_name = "RECOVERY_FILE")]
        recovery: PathBuf,
        /// The node's data directory.
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
        /// Check the directory and show the recovery, without changing anything.
        #[arg(long)]
        dry_run: bool,
        /// Do not ask for confirmation.
        #[arg(long, conflicts_with = "dry_run")]
        yes: bool,
    },
}

impl RecoverCommand {
    /// Runs the step, and prints its result. With `accepts_loss`, a plan may discard the last copies of moving vnodes.
    pub fn run(&self, accepts_loss: bool) -> Result<()> {
        match self {
            RecoverCommand::Inspect { data_dir, output } => inspect(data_dir, output.as_deref()),
            RecoverCommand::Plan { survivors, output } => plan(survivors, output, accepts_loss),
            RecoverCommand::Apply { recovery, data_dir, dry_run, yes } => apply(recovery, data_dir, *dry_run, *yes),
        }
    }
}

/// Locks a data directory that has metadata, for the lifetime of the result. A node takes this lock before it opens the
/// metadata, long before it locks its store. File systems that cannot lock a directory get no lock.
pub(crate) fn lock_metadata(data_dir: &Path) -> Result<Option<Box<dyn Lock>>> {
    match ReadOnlyDiskVfs.lock(&data_dir.join("metadata")) {
        Err(error @ Error::Locked { .. }) => Err(error),
        lock => Ok(lock.ok()),
    }
}

/// A locked data directory, on which no node is running or can start.
pub(crate) struct StoppedNode {
    pub(crate) files: Files,
    _locks: (Option<Box<dyn Lock>>, Option<Stopped>),
}

impl StoppedNode {
    pub(crate) fn open(data_dir: &Path) -> Result<StoppedNode> {
        if !DiskVfs.exists(&data_dir.join("metadata").join("state"))? {
            let reason = "it has no metadata/state; pass the node.data_dir of a node that was part of the cluster";
            return Err(Error::invalid(data_dir.display().to_string(), reason));
        }

        let metadata = lock_metadata(data_dir)?;
        // A node of the first release, or in its first run, locks only its store.
        let store = data_dir.join("store");
        let store = Stopped::is_at(&DiskVfs, &store)?.then(|| Stopped::open(Arc::new(ReadOnlyDiskVfs), &store));
        let locks = (metadata, store.transpose()?);
        Ok(StoppedNode { files: Files::open(Arc::new(DiskVfs), data_dir)?, _locks: locks })
    }
}

fn inspect(data_dir: &Path, output: Option<&Path>) -> Result<()> {
    let survivor = StoppedNode::open(data_dir)?.files.survivor()?;
    let state = &survivor.state;
    let members = state.ring().nodes().map(|node| node.id).filter(|node| !state.is_expelled(*node));

    print_line(&format!(
        "{}\nnode:      {}\nepoch:     {}\nmembers:   {}\nvoters:    {}",
        cluster_line(state),
        names(state, [survivor.node]),
        state.epoch(),
        names(state, members),
        names(state, state.voters().iter().copied())
    ))?;

    output.map_or(Ok(()), |output| write(output, &survivor.encode()))
}

fn plan(files: &[PathBuf], output: &Path, accepts_loss: bool) -> Result<()> {
    let survivors = files.iter().map(|file| read(file, Survivor::decode)).collect::<Result<Vec<_>>>()?;
    let recovery = ForcedRecovery::plan(&survivors)?;
    print_line(&summary(&recovery))?;
    let latest = survivors.iter().map(|survivor| &survivor.state).max_by_key(|state| state.epoch());
    if let Some(latest) = latest {
        for warning in check_recovery(latest, &recovery, accepts_loss)? {
            print_line(&format!("warning: {warning}"))?;
        }
    }

    let voters = latest.map(|state| state.voters().clone()).unwrap_or_default();
    if 2 * voters.intersection(recovery.survivors()).count() > voters.len() {
        print_line(
            "warning: a majority of the voters has survived; start them and use `trefoil node replace` instead",
        )?;
    }
    write(output, &recovery.encode())
}

fn apply(file: &Path, data_dir: &Path, dry_run: bool, yes: bool) -> Result<()> {
    let recovery = read(file, ForcedRecovery::decode)?;
    let stopped = StoppedNode::open(data_dir)?;
    let survivor = stopped.files.survivor()?;
    let node = survivor.node.0;
    let is_needed = recovery.check(&survivor)? == Applied::Changed;

    print_line(&summary(&recovery))?;
    if dry_run {
        let verdict = if is_needed { "can apply" } else { "has already applied" };
        return print_line(&format!("node {node} {verdict} this recovery; nothing was changed"));
    }

    if is_needed && !yes {
        confirm(&format!("Recover node {node}? The lost nodes can never return."))?;
    }
    match stopped.files.force(&recovery)? {
        Applied::Changed => print_line(&format!("recovered node {node}; start it once all survivors are recovered")),
        Applied::AlreadySo => print_line(&format!("node {node} has already applied this recovery")),
    }
}

fn summary(recovery: &ForcedRecovery) -> String {
    let state = recovery.state();
    let ring = recovery.state().ring();
    let lost = ring.nodes().filter(|node| node.state == NodeState::Down).map(|node| node.id);
    let mut text = format!(
        "{}\nnew epoch: {} (cluster level {})\nsurvivors: {}\nlost:      {}\nvoters:    {}",
        cluster_line(state),
        state.epoch(),
        state.level(),
        names(state, recovery.survivors().iter().copied()),
        names(state, lost),
        names(state, state.voters().iter().copied())
    );

    for keyspace in state.schema().keyspaces() {
        let replicas = ring.vnodes().map(|vnode| ring.replicas_of(keyspace, vnode));
        let gone = replicas.filter(|it| it.nodes.iter().all(|replica| state.is_expelled(replica.node))).count();
        if gone > 0 {
            let name = keyspace.name.escape_debug();
            let all = ring.vnode_bits().count();
            text += &format!("\nwarning: {gone} of {all} vnodes of keyspace {name} have no surviving replica");
        }
    }

    text
}

fn cluster_line(state: &ClusterState) -> String {
    format!("cluster:   {} ({})", state.name().escape_debug(), state.cluster())
}

/// Formats nodes with their zones.
fn names(state: &ClusterState, nodes: impl IntoIterator<Item = NodeId>) -> String {
    let nodes = nodes.into_iter().filter_map(|id| state.ring().node(id));
    let names: Vec<_> = nodes.map(|node| format!("{} ({})", node.id.0, node.zone.to_string().escape_debug())).collect();
    if names.is_empty() { "none".to_owned() } else { names.join(", ") }
}

fn read<T>(path: &Path, decode: fn(Bytes) -> Result<T>) -> Result<T> {
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    let invalid = |reason: String| Error::invalid(path.display().to_string(), reason);
    if read.map_err(|error| Error::io("read", path, error))? as u64 > FILE_BYTES_MAX {
        return Err(invalid(format!("it is larger than the limit of {} MiB", FILE_BYTES_MAX >> 20)));
    }
    decode(bytes.into()).map_err(|error| invalid(error.to_string()))
}

/// Never overwrites: the path may be that of a recovery file that some nodes have applied.
fn write(path: &Path, bytes: &[u8]) -> Result<()> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let written = file.and_then(|mut file| file.write_all(bytes).and_then(|()| file.sync_all()));
    written.map_err(|error| Error::io("create", path, error))?;
    print_line(&format!("wrote {}", path.display()))
}

fn print_line(text: &str) -> Result<()> {
    writeln!(io::stdout(), "{text}").map_err(|error| Error::io("write to", Path::new("standard output"), error))
}

fn confirm(question: &str) -> Result<()> {
    if !io::stdin().is_terminal() {
        let reason = "stdin is not a terminal; review the lines above, then pass --yes";
        return Err(Error::invalid("cannot ask for confirmation", reason));
    }

    print_line(&format!("{question} [y/N]"))?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).map_err(|error| Error::io("read", Path::new("standard input"), error))?;
    match answer.trim() {
        "y" | "Y" | "yes" => Ok(()),
        _ => Err(Error::invalid("not confirmed", "nothing was changed")),
    }
}
