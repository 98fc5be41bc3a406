//! `trefoil rewind partitions`: puts single partitions back as they were.
//!
//! One node does the work for as long as the call lasts. If that node fails, the command continues on another one,
//! after the partitions that were reported as done.

mod tally;

use bytes::Bytes;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use futures_util::TryStreamExt;
use trefoil_driver::Client;
use trefoil_model::Stamp;
use trefoil_proto::convert::schema::table_id;
use trefoil_proto::v1::{PartitionRewindRequest, TableRef};
use uuid::Uuid;

use crate::args::point_in_time;
use crate::args::table_name::TableName;
use crate::backups::call_retry::{CallRetry, ended_early};
use crate::connection::global::Global;
use crate::data::import::keys::KeyFile;
use crate::terminal::error::{Error, Result};
use crate::terminal::output;
use crate::terminal::progress::Progress;
use crate::values::json;
use tally::Tally;

/// Arguments of `trefoil rewind partitions`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each partition is replaced atomically by its rows at that time, with their original expiry times.
Everything written to it since is discarded. A node reads the bucket with its own credentials. If a
node fails, the command waits or continues on another one. It prints how to undo the rewind; if
you repeat it, keep the first undo time. See docs/restore.md.

The command takes up to 250,000 keys and shows up to 100 changed rows. It exits with 1 if a
partition is refused.

Examples (CUT_TIME is a `cut` from the list):
  export AWS_ACCESS_KEY_ID=trefoil AWS_SECRET_ACCESS_KEY=trefoil-dev
  trefoil backup create --wait
  trefoil backup list
  trefoil rewind partitions demo.flights '{\"origin\": \"JFK\", \"year\": 2013, \"month\": 1}' --at CUT_TIME --plan")]
pub struct RewindPartitions {
    /// The table
    #[arg(value_name = "KS.TABLE")]
    table: TableName,
    /// A full partition key
    #[arg(value_name = "JSON-KEY", value_parser = json::object)]
    keys: Vec<String>,
    /// The point in time, inclusive: RFC 3339 (2026-03-01T12:00:00.250Z), microseconds since 1970, or '10m ago'
    #[arg(long, value_name = "TIME", value_parser = point_in_time::parse, required_unless_present = "before_event")]
    at: Option<Stamp>,
    /// Just before this entry of `trefoil events`
    #[arg(long, value_name = "EVENT_ID", value_parser = NonEmptyStringValueParser::new(), conflicts_with = "at")]
    before_event: Option<String>,
    /// Require only these regions of the backup and, with --quorum, of the cluster; writes acknowledged elsewhere may be missing
    #[arg(long, value_name = "REGION,...", value_delimiter = ',')]
    from_regions: Vec<String>,
    /// The base backup [default: the newest suitable one]
    #[arg(long, value_name = "ID")]
    backup: Option<Uuid>,
    /// Show the rows that would change, and change nothing
    #[arg(long, visible_alias = "dry-run", conflicts_with = "yes")]
    plan: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Need only a quorum in each region, not all replicas; a write that only the absent ones have may survive
    #[arg(long)]
    quorum: bool,
    /// Write a partition that exceeds one mutation in several; readers see a mix until the last
    #[arg(long)]
    non_atomic: bool,
    /// Run even if the archive could not undo the rewind
    #[arg(long)]
    no_undo: bool,
    /// Also rewind partitions whose timestamps follow no clock; later writes with such timestamps have no effect
    #[arg(long)]
    accept_lost_writes: bool,
    #[command(flatten)]
    key_file: KeyFile,
}

impl RewindPartitions {
    /// Runs the command.
    pub async fn run(&self, global: &Global) -> Result<()> {
        if self.keys.is_empty() && !self.key_file.is_given() {
            return Err(Error::Usage("name the partitions by their keys, or in a file with --keys"));
        }

        let client = global.connect().await?;
        let view = client.table(&self.table.to_string()).await?;
        let keyspace = self.table.keyspace.clone();
        let name = self.table.table.clone();
        let request = PartitionRewindRequest {
            table: Some(TableRef { keyspace, name, id: table_id(view.table.id), version: 0 }),
            keys: self.key_file.keys(&self.keys, &view.table)?,
            at_us: self.at.map_or(0, |at| at.0),
            before_event: self.before_event.clone().unwrap_or_default(),
            backup: self.backup.map(|id| Bytes::copy_from_slice(id.as_bytes())).unwrap_or_default(),
            from_regions: self.from_regions.clone(),
            quorum: self.quorum,
            non_atomic: self.non_atomic,
            no_undo: self.no_undo,
            accept_lost_writes: self.accept_lost_writes,
            ..PartitionRewindRequest::default()
        };

        if !self.yes {
            let mut plan = Tally::new(self.table.to_string(), self.before_event.clone(), true, global.json);
            follow(&client, request.clone(), &mut plan).await?;
            plan.print(&view.table)?;
            if self.plan || !plan.has_changes() {
                return plan.verdict();
            }
            output::confirm("Rewind?")?;
        }

        let mut rewind = Tally::new(self.table.to_string(), self.before_event.clone(), false, global.json);
        follow(&client, request, &mut rewind).await?;
        rewind.print(&view.table)?;
        rewind.verdict()
    }
}

/// Repeats the call until all partitions are done. Gives up after a while without progress.
async fn follow(client: &Client, mut request: PartitionRewindRequest, tally: &mut Tally) -> Result<()> {
    let progress = Progress::steps();
    let mut retry = CallRetry::default();
    let ended = loop {
        request.skip = tally.done();
        // A rewind that has begun must be finished, even if the failure has also held up the archive.
        request.no_undo |= tally.has_started();
        let Err(error) = call(client, request.clone(), tally, &progress).await else { break Ok(()) };
        if let Err(error) = retry.pause(error, tally.done() > request.skip, &progress).await {
            break Err(error);
        }
    };

    progress.clear();
    if ended.is_err() {
        tally.note_interruption();
    }
    Ok(ended?)
}

async fn call(
    client: &Client,
    request: PartitionRewindRequest,
    tally: &mut Tally,
    progress: &Progress,
) -> trefoil_driver::Result<()> {
    let advice = match (request.quorum, request.from_regions.is_empty()) {
        (false, _) => "; if a node stays down, pass --quorum",
        (true, true) => "; if a region stays down, name the others with --from-regions",
        (true, false) => "",
    };

    let mut updates = client.rewind_partitions(request, tally.is_plan()).await?;
    while let Some(update) = updates.try_next().await? {
        tally.add(update, progress, advice);
        if tally.is_complete() {
            return Ok(());
        }
    }
    Err(ended_early())
}
