//! `trefoil snapshot export`: exports a table from snapshot directories, in a format that `import` reads.
//!
//! The files of all given directories are merged by the same rule as in a read. A snapshot has only its node's data,
//! so an export is refused if the manifests show that another node's snapshot is missing.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use clap::Args;
use trefoil_meta::metadata::decode_definition;
use trefoil_model::{Direction, Merge, NodeId, TableId, Vnode};
use trefoil_storage::snapshot::{self, Snapshot, TableInfo};
use trefoil_storage::sstable::{FragmentStream, file_name};
use trefoil_storage::vfs::disk::ReadOnlyDiskVfs;

use crate::args::table_name::TableName;
use crate::connection::global::Global;
use crate::formats::destination::Destination;
use crate::formats::merged;
use crate::formats::rows::Format;
use crate::formats::sink::{Encoding, FormatOptions, Selection, TimeOptions};
use crate::inspect::offline;
use crate::terminal::error::{Error, Result};
use crate::terminal::fault::Fault;
use crate::terminal::output;

/// Arguments of `trefoil snapshot export`.
#[derive(Debug, Args)]
#[command(after_help = "\
Merges the directories as a read would, and prints the rows that are visible now. Pass the snapshot
directory of every node. The nodes may be running.

Examples:
  trefoil snapshot create flights --table demo.flights
  trefoil snapshot export --table demo.flights trefoil-dev/node-*/data/store/snapshots/{ID1,ID2,ID3} --output rows.csv
  trefoil snapshot export --table demo.flights trefoil-dev/node-1/data/store/snapshots/ID1 --schema")]
pub struct Export {
    /// Snapshot directories, or copies of them, from any number of nodes
    #[arg(value_name = "DIR", required = true)]
    directories: Vec<PathBuf>,
    /// The table's name at the time of the snapshot
    #[arg(long, value_name = "KS.TABLE")]
    table: TableName,
    /// Print the CQL definition of the table and its types instead of the rows
    #[arg(long, conflicts_with_all = ["write_times", "expiry"])]
    schema: bool,
    /// Output file, replaced only when complete and compressed if its name ends in .gz [default: stdout]
    #[arg(long, short, value_name = "FILE[.gz]", conflicts_with = "schema")]
    output: Option<PathBuf>,
    /// Output format [default: from the file extension, else csv]
    #[arg(long)]
    format: Option<Format>,
    #[command(flatten)]
    style: FormatOptions,
    #[command(flatten)]
    times: TimeOptions,
    /// Export although rows and deletions may be missing: without some nodes' snapshots, or from an unfinished restore
    #[arg(long, conflicts_with = "schema")]
    accept_incomplete: bool,
}

impl Export {
    /// Runs the command.
    pub fn run(mut self, global: &Global) -> Result<()> {
        self.style.follow_name(self.format, self.output.as_deref());
        let snapshots: Vec<(&Path, Snapshot)> =
            self.directories.iter().map(|path| Ok((path.as_path(), read(path)?))).collect::<Result<_>>()?;
        let info = self.one_table(&snapshots)?;
        let table = offline::table_of(info)?;

        if self.schema {
            return output::line(trefoil_meta::cql::describe_with_types(&info.label.keyspace, &table).trim_end());
        }

        let mut sources = Vec::new();
        for (directory, snapshot) in &snapshots {
            if snapshot.is_of_loading_table() && !self.accept_incomplete {
                return Err(Error::PartialSnapshot { directory: directory.display().to_string() });
            }
            for file in snapshot.files.iter().filter(|file| file.table == info.id) {
                let path = directory.join(file_name(file.id));
                let stream: FragmentStream =
                    offline::open(&path)?.scan_sequentially().map_err(|error| error.in_file(&path, 0))?;
                sources.push(stream);
            }
        }

        if !self.accept_incomplete {
            check_all_nodes(&snapshots, info)?;
        }

        let now_s = jiff::Timestamp::now().as_second();
        let file = self.output.as_deref();
        let encoding = Encoding::new(Format::for_output(self.format, file, Format::Csv), &self.style, file)?;

        let selection = Selection::new(&table, None, self.times)?;
        let merged = Merge::new(sources, Direction::Forward);
        let rows = merged::print(&selection, merged, encoding, now_s, Destination::open(file)?)?;

        let text = format!("{} from {}", output::count(rows, "row"), output::count(snapshots.len(), "snapshot"));
        output::note(&if global.json { serde_json::json!({ "rows": rows }).to_string() } else { text });
        Ok(())
    }

    /// The latest known version of the table, which must have the same ID in all snapshots.
    fn one_table<'a>(&self, snapshots: &'a [(&Path, Snapshot)]) -> Result<&'a TableInfo> {
        let name = self.table.to_string();
        let mut found: Option<&TableInfo> = None;
        for (path, snapshot) in snapshots {
            let is_it = |info: &&TableInfo| format!("{}.{}", info.label.keyspace, info.label.table) == name;
            let here = snapshot
                .tables
                .iter()
                .find(is_it)
                .ok_or_else(|| Error::NotInSnapshot { table: name.clone(), directory: path.display().to_string() })?;

            let ids: Vec<TableId> = found.iter().map(|info| info.id).filter(|id| *id != here.id).collect();
            if let [other] = ids.as_slice() {
                return Err(Error::TwoTables { table: name, ids: [other.to_string(), here.id.to_string()] });
            }
            found = found.filter(|found| found.label.version >= here.label.version).or(Some(here));
        }
        found.ok_or(Error::Usage("a snapshot directory is required"))
    }
}

/// Fails if the snapshot of a replica is missing. Before level 7, that shows only if the replica has coordinated writes
/// or a vnode is in no snapshot.
fn check_all_nodes(snapshots: &[(&Path, Snapshot)], info: &TableInfo) -> Result<()> {
    let mut holders: BTreeMap<Vnode, BTreeSet<NodeId>> = BTreeMap::new();
    let mut origins = BTreeSet::new();
    let mut vnodes = 0;
    for (_, snapshot) in snapshots {
        vnodes = snapshot.owner.vnode_bits.count() as usize;
        for ((_, vnode), set) in snapshot.received.iter().filter(|((keyspace, _), _)| *keyspace == info.keyspace) {
            holders.entry(*vnode).or_default().insert(snapshot.owner.node);
            origins.extend(set.runs().map(|(origin, ..)| origin));
        }
    }

    let (_, replicas) = decode_definition(info.label.definition.clone())?;
    let replicas = replicas.unwrap_or(1) as usize;
    let fewest = holders.values().map(BTreeSet::len).min().unwrap_or(0);

    let absent = origins.into_iter().find(|node| snapshots.iter().all(|(_, snapshot)| snapshot.owner.node != *node));
    let cause = match absent {
        _ if holders.len() < vnodes => format!("the snapshots cover only {} of {vnodes} vnodes", holders.len()),
        Some(node) => format!("the snapshot of node {} is missing, which has taken writes as a replica", node.0),
        None if fewest < replicas => format!("the snapshots have only {fewest} of the {replicas} replicas of a vnode"),
        None => return Ok(()),
    };
    Err(Fault::new(format!(
        "{cause}, so rows and deletions may be missing; name the directory of every node, or pass --accept-incomplete \
         if there are no others"
    ))
    .into())
}

fn read(directory: &Path) -> Result<Snapshot> {
    snapshot::read(&ReadOnlyDiskVfs, directory)?
        .ok_or_else(|| Error::NotASnapshot { directory: directory.display().to_string() })
}
