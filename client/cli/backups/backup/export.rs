//! `trefoil backup export` and `get`: read rows as of a point in time, directly from the bucket.

mod changes;
mod directory;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use clap::{ArgGroup, Args};
use serde_json::json;
use tokio::runtime::Handle;
use tokio::time::Instant;
use trefoil_backup::objects::{RequiredRegions, Scope};
use trefoil_backup::restore::hazards::{Consent, Hazard, HazardKind, Recovery};
use trefoil_convert::hazard::hazard_to_proto;
use trefoil_meta::events::removal::{Before, EVENT_SKEW_US_MAX, Removal};
use trefoil_model::codec::EncodedRow;
use trefoil_model::{
    Bound, Direction, Fragment, Merge, Order, PartitionKey, Stamp, Stream, Table, Token, TokenRange, Type, Value,
};
use trefoil_s3::repository::{Moment, Past, Reading, Repository, TableAt, Wanted, When};
use trefoil_storage::sstable::FragmentStream;
use uuid::Uuid;

use super::bucket::Bucket;
use super::events;
use crate::args::point_in_time;
use crate::args::table_name::TableName;
use crate::backups::emptied::Emptied;
use crate::backups::waiting::{ARCHIVE_POLL_INTERVAL, ARCHIVE_WAIT_MAX};
use crate::connection::global::Global;
use crate::data::export::ExportOptions;
use crate::formats::destination::Destination;
use crate::formats::merged;
use crate::formats::rows::{Form, Format};
use crate::formats::sink::{Encoding, Expiry, Selection, TimeOptions};
use crate::terminal::error::{Error, Result};
use crate::terminal::fault::Fault;
use crate::terminal::output;
use crate::values::json;

/// Arguments of `trefoil backup export`.
#[derive(Debug, Args)]
#[command(after_help = "\
Merges all replicas of the newest suitable backup with the archived commit logs. A time that the
logs do not cover is refused. TTLs are evaluated as of that time. The logs are read once per table
and per 256 MiB of their records.

All tables are exported as of the same time. So are all parts, given the same --at or --backup.

Examples (CUT_TIME is a `cut` from the list):
  export AWS_ACCESS_KEY_ID=trefoil AWS_SECRET_ACCESS_KEY=trefoil-dev
  trefoil backup create --wait
  trefoil backup list
  trefoil backup export demo.flights --at CUT_TIME --output flights.jsonl.gz
  trefoil backup export demo.flights --at CUT_TIME --part 2/8 > flights-2.jsonl
  trefoil backup export demo.flights --latest --format parquet --directory lake")]
pub struct ExportBackup {
    /// The tables, by their names at that time; several need --directory
    #[arg(value_name = "KS.TABLE", required = true)]
    tables: Vec<TableName>,
    #[command(flatten)]
    moment: At,
    /// Output file, replaced only when complete and compressed if its name ends in .gz [default: stdout]
    #[arg(long, short, value_name = "FILE[.gz]")]
    output: Option<PathBuf>,
    /// Write each table to DIR/KS.TABLE/part-I-of-N.FORMAT
    #[arg(long, value_name = "DIR", conflicts_with = "output")]
    directory: Option<PathBuf>,
    /// Output format [default: from the file extension, else jsonl]
    #[arg(long)]
    format: Option<Format>,
    #[command(flatten)]
    options: ExportOptions,
}

/// Arguments of `trefoil backup get`.
#[derive(Debug, Args)]
pub struct GetBackup {
    /// The table's name at that time
    #[arg(value_name = "KS.TABLE")]
    table: TableName,
    /// The full partition key, followed by any prefix of the clustering columns
    #[arg(value_name = "JSON-KEY", value_parser = json::object)]
    key: String,
    /// Show the rows that differ from this earlier time instead: + added, - removed or expired, ~ changed
    #[arg(long, value_name = "TIME", value_parser = point_in_time::parse)]
    since: Option<Stamp>,
    #[command(flatten)]
    moment: At,
}

/// Which time, of which backups.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("when").args(["at", "latest", "before_event", "backup"]).required(true).multiple(true))]
struct At {
    /// The point in time, inclusive: RFC 3339 (2026-03-01T12:00:00.250Z), microseconds since 1970, or '10m ago'
    #[arg(long, value_name = "TIME", value_parser = point_in_time::parse)]
    at: Option<Stamp>,
    /// The present, or the latest time that the archive of --cluster or --bucket covers
    #[arg(long, conflicts_with = "at")]
    latest: bool,
    /// Just before this entry of `trefoil events`; the cluster must be running
    #[arg(long, value_name = "EVENT_ID", conflicts_with_all = ["at", "latest"])]
    before_event: Option<String>,
    /// Require only these regions of the backup to reach that time; writes acknowledged elsewhere may be missing
    #[arg(long, value_name = "REGION,...", value_delimiter = ',')]
    from_regions: Vec<String>,
    /// The base backup [default: the newest suitable one]; without --at or --latest, the time is its cut
    #[arg(long, value_name = "ID")]
    backup: Option<Uuid>,
    /// Also read values that may be corrupted, because the replicas were in conflict over them, and list them
    #[arg(long)]
    skip_damaged: bool,
    #[command(flatten)]
    bucket: Bucket,
}

/// A table as of the point in time.
struct Source {
    name: TableName,
    table: Arc<Table>,
    data: Arc<TableAt>,
    /// The writes that may be missing or are left out, and the values that may be corrupted.
    warnings: Vec<String>,
}

impl ExportBackup {
    /// Runs the command.
    pub async fn run(mut self, global: &Global) -> Result<()> {
        self.options.style.follow_name(self.format, self.output.as_deref());
        if self.tables.len() > 1 && self.directory.is_none() {
            return Err(Error::Usage("several tables need a file each; add --directory"));
        }

        self.encoding()?;
        let (at, sources) = self.moment.open(&self.tables, global).await?;
        if self.moment.latest && self.options.part.of > 1 {
            return Err(Error::Arguments(format!(
                "with --latest each part would choose its own time; pass --at {} to all of them",
                at.exact()
            )));
        }

        if let Some(directory) = &self.directory {
            self.tables.iter().try_for_each(|name| self.check_no_other_run(&directory.join(name.to_string()), at))?;
        }

        let is_json = global.json;
        blocking(move || sources.into_iter().try_for_each(|source| self.export(&source, at, is_json))).await
    }

    fn format(&self) -> Format {
        Format::for_output(self.format, self.output.as_deref(), Format::Jsonl)
    }

    fn encoding(&self) -> Result<Encoding<'_>> {
        let file = self.directory.as_ref().map(|directory| directory.join(self.part_name()));
        Encoding::new(self.format(), &self.options.style, file.as_deref().or(self.output.as_deref()))
    }

    fn part_name(&self) -> String {
        format!("part-{:05}{}", self.options.part.number, self.part_suffix())
    }

    /// The end of the names of all parts.
    fn part_suffix(&self) -> String {
        let extension = match self.format() {
            Format::Jsonl => "jsonl",
            Format::Csv => "csv",
            Format::Parquet => "parquet",
        };
        format!("-of-{:05}.{extension}", self.options.part.of)
    }

    fn export(&self, source: &Source, at: Stamp, is_json: bool) -> Result<()> {
        let Source { name, table, data, warnings } = source;
        if !is_json {
            warn(warnings);
        }

        let mut file = self.output.clone();
        if let Some(directory) = &self.directory {
            let directory = directory.join(name.to_string());
            self.prepare_directory(&directory, at)?;
            file = Some(directory.join(self.part_name()));
        }

        let rows: FragmentStream = match self.options.part.tokens(data.moment().vnode_bits()) {
            Some(range) => data.rows(range),
            // A part without vnodes still gets its file.
            None => Box::new(Merge::new(Vec::<FragmentStream>::new(), Direction::Forward)),
        };
        let selection = Selection::new(table, None, self.options.times)?.at_time(at);
        let out = Destination::open(file.as_deref())?;
        let count = merged::print(&selection, rows, self.encoding()?, at.seconds(), out)?;

        let (sstable_bytes, _) = data.fetched();
        let text = format!(
            "{} as of {}, from cluster {}",
            output::count(count, "row"),
            at.pasteable(),
            data.moment().manifest.cluster
        );
        output::note(&match (is_json, &self.directory) {
            (true, _) => json!({
                "rows": count, "at_us": at.0, "table": name.to_string(), "sstable_bytes": sstable_bytes,
                "warnings": warnings, "cluster": data.moment().manifest.cluster.to_string(),
            })
            .to_string(),
            (false, Some(_)) => format!("{name}: {text}"),
            (false, None) => text,
        });
        Ok(())
    }
}

impl GetBackup {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let (at, mut sources) = self.moment.open(std::slice::from_ref(&self.table), global).await?;
        let source = sources.remove(0);
        warn(&source.warnings);
        let rows = Rows::named(&self.key, &source.table)?;

        if let Some(since) = self.since {
            return self.print_changes(since, at, source, rows, global).await;
        }

        let Source { table, data, .. } = source;
        let cluster = data.moment().manifest.cluster;
        let count = blocking(move || {
            let only = rows.of(&data);
            let selection =
                Selection::new(&table, None, TimeOptions { write_times: false, expiry: Some(Expiry::Drop) })?;
            merged::print(&selection, only, Encoding::Text(Form::JsonLines), at.seconds(), Destination::open(None)?)
        })
        .await?;

        if !global.json {
            let found = if count == 0 { "no matching row".to_owned() } else { output::count(count, "row") };
            output::note(&format!("{found} as of {}, from cluster {cluster}", at.pasteable()));
        }
        Ok(())
    }
}

impl At {
    /// The point in time, and each of the tables as of then. Fails before any data is read if one is unavailable. Waits
    /// only for the running cluster's archive, because that of a lost cluster would never reach the time.
    async fn open(&self, names: &[TableName], global: &Global) -> Result<(Stamp, Vec<Source>)> {
        if !self.bucket.is_of_running_cluster() {
            return self.open_once(names, global).await;
        }

        let mut needed = Stamp(i64::MIN);
        if self.latest {
            let client = global.connect().await?;
            for name in names {
                if let Some(emptied) = Emptied::find(&client, name).await {
                    return Err(emptied.refusal(name));
                }
            }

            // Those reads have shown a node's clock, unless they failed.
            let now_us = match client.observed_stamp() {
                0 => client.next_timestamp_us(),
                observed_us => observed_us,
            };
            needed = Stamp(now_us.saturating_add(EVENT_SKEW_US_MAX));
        }

        let give_up = Instant::now() + ARCHIVE_WAIT_MAX;
        let mut is_noted = false;
        loop {
            let error = match self.open_once(names, global).await {
                Ok((at, _)) if at < needed => Error::from(Fault::new(format!(
                    "the archive reaches only {at}, so the latest writes would be missing; see `trefoil status`, or \
                     pass --at {at} to do without them",
                    at = at.pasteable()
                ))),
                Err(Error::Bucket(error)) if error.awaits_logs() => Error::Bucket(error),
                result => return result,
            };
            if Instant::now() >= give_up {
                return Err(error);
            }

            // The output of --json has only results and errors.
            if !global.json && !std::mem::replace(&mut is_noted, true) {
                output::note("waiting for the archive to reach that time");
            }
            tokio::time::sleep(ARCHIVE_POLL_INTERVAL).await;
        }
    }

    async fn open_once(&self, names: &[TableName], global: &Global) -> Result<(Stamp, Vec<Source>)> {
        let required = RequiredRegions::only(self.from_regions.iter().cloned());
        let repository = self.bucket.open(global).await?.with_required_regions(required);
        let repository = repository.lean().avoiding_known_damage().await?;

        let mut when = self.at.map_or(if self.latest { When::Latest } else { When::Cut }, When::At);
        if let (Some(event), Some(name)) = (&self.before_event, names.first()) {
            let wanted = Wanted::Table(name.keyspace.clone(), name.table.clone());
            when = When::At(match events::before(global, event).await? {
                Before::Time(at) => at,
                Before::Removal(removal) if names.len() == 1 => {
                    let moment = Arc::new(repository.moment_before(&wanted, removal.removed, self.backup).await?);
                    return Ok((moment.at, vec![self.source(&repository, &moment, name).await?]));
                }
                Before::Removal(removal) => repository.time_before(&wanted, removal.removed, self.backup).await?,
            });
        }

        let recent = match self.at.filter(|_| self.bucket.is_of_running_cluster()) {
            Some(at) => events::shortly_before(global, at).await,
            None => Vec::new(),
        };

        let mut moments: Vec<Arc<Moment>> = Vec::new();
        let mut at = Stamp(i64::MAX);
        let mut sources = Vec::new();
        // Tables may have different base backups, whose logs reach different times. The first pass finds the earliest.
        for is_final in [false, true] {
            let first_pass = moments.clone();
            moments.retain(|moment| moment.at == at);
            let when = if is_final { When::At(at) } else { when };
            for name in names {
                let moment = match moments.iter().find(|moment| contains(moment, name)) {
                    Some(moment) => moment.clone(),
                    None => {
                        let wanted = Wanted::Table(name.keyspace.clone(), name.table.clone());
                        let moment = Arc::new(match when {
                            When::Latest => self.latest_moment(&repository, &wanted).await?,
                            _ => repository.moment_of(&wanted, when, self.backup).await?,
                        });
                        moments.push(moment.clone());
                        moment
                    }
                };

                at = at.min(moment.at);
                if is_final {
                    let removals =
                        Removal::shortly_before(&recent, (&name.keyspace, &name.table), at, Some(&moment.state));
                    let warnings: Vec<String> = removals.iter().map(Removal::warning).collect();
                    let later = match first_pass.iter().find(|first| contains(first, name)) {
                        Some(first) => self.later_writes(&repository, first, name, at).await?,
                        None => None,
                    };

                    let mut source = self.source(&repository, &moment, name).await.inspect_err(|_| warn(&warnings))?;
                    source.warnings.extend(warnings.into_iter().chain(later));
                    sources.push(source);
                }
            }
        }
        Ok((at, sources))
    }

    /// The latest point in time. It is refused if it would strand archived writes.
    async fn latest_moment(&self, repository: &Repository, wanted: &Wanted) -> Result<Moment> {
        let moment = repository.latest_moment(wanted, self.backup).await?;
        moment.later_writes(moment.at).map_err(|error| hazardous(HazardKind::StrandedWrites, error))?;
        Ok(moment)
    }

    /// The warning about archived writes after `at`, unless the operator has named that time.
    async fn later_writes(
        &self,
        repository: &Repository,
        moment: &Moment,
        name: &TableName,
        at: Stamp,
    ) -> Result<Option<String>> {
        if self.at.is_some() || self.latest || self.before_event.is_some() {
            return moment.left_out(at).map_err(|error| hazardous(HazardKind::StrandedWrites, error));
        }

        let wanted = Wanted::Table(name.keyspace.clone(), name.table.clone());
        Ok(repository.writes_after_cut(&wanted, moment).await.map(|hazard| hazard.to_string()))
    }

    /// Opens a table, unless a hazard forbids it.
    async fn source(&self, repository: &Repository, moment: &Arc<Moment>, name: &TableName) -> Result<Source> {
        let table = moment.state.schema().table_named(&name.keyspace, &name.table).cloned();
        let table = table.ok_or(Error::Missing { what: "table", name: name.to_string() })?;

        let wanted = Wanted::Table(name.keyspace.clone(), name.table.clone());
        let tables = BTreeMap::from([(table.id, name.to_string())]);
        let reading = Reading { command: Recovery::Export, wanted: &wanted, tables, present: None };
        let past = Past::open(repository, moment.clone(), reading).await?;
        let consent = self.skip_damaged.then_some(Consent::SkipDamaged);
        let past = past.clear(consent.as_slice()).map_err(|refused| hazardous(refused.hazard.kind, refused.into()))?;

        let data = past.table(table.id, Handle::current()).await?;
        let warnings = past.warnings().map(Hazard::to_string).collect();
        Ok(Source { name: name.clone(), table, data: Arc::new(data), warnings })
    }
}

/// Whether the base backup of a point in time has all data of the table.
fn contains(moment: &Moment, name: &TableName) -> bool {
    moment.state.schema().table_named(&name.keyspace, &name.table).is_some_and(|table| {
        let is_covered = moment.manifest.scope.covers(Scope::Table(table.id), &moment.state);
        is_covered && moment.is_about(table.keyspace) && moment.check_restorable(table.id).is_ok()
    })
}

fn hazardous(kind: HazardKind, error: trefoil_s3::Error) -> Error {
    Error::Hazardous { hazard: hazard_to_proto(kind), error: Box::new(error) }
}

fn warn(warnings: &[String]) {
    for warning in warnings {
        output::note(&format!("warning: {warning}"));
    }
}

/// Runs blocking work that reads the bucket on a separate thread, and waits for it.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| Error::io("run", "the reading thread", std::io::Error::other(error)))?
}

fn encoded(values: &[Value], types: &[Type]) -> Result<Vec<Bytes>> {
    Ok(values.iter().zip(types).map(|(value, ty)| value.encode(ty)).collect::<trefoil_model::Result<_>>()?)
}

/// The rows that a key names.
struct Rows {
    partition: PartitionKey,
    bounds: (Bound, Bound),
}

impl Rows {
    fn named(key: &str, table: &Table) -> Result<Rows> {
        let key = json::read_key(key, table)?;
        let types: Vec<Type> = table.partition_key().map(|column| column.ty.clone()).collect();
        let partition = PartitionKey::encode(&encoded(&key.partition, &types)?, &types)?;

        let clustering: Vec<(Type, Order)> = table.clustering_types();
        let prefix_types: Vec<Type> = clustering.iter().map(|(ty, _)| ty.clone()).collect();
        let prefix = encoded(&key.clustering, &prefix_types)?;
        Ok(Rows { partition, bounds: (Bound::before(&prefix, &clustering)?, Bound::after(&prefix, &clustering)?) })
    }

    /// The fragments of these rows in `data`.
    fn of(&self, data: &Arc<TableAt>) -> RowFilter {
        let token = self.partition.token();
        let stream = data.rows(TokenRange { after: token.0.checked_sub(1).map(Token), up_to: Some(token) });
        RowFilter { stream, partition: self.partition.clone(), rows: self.bounds.clone(), is_inside: false }
    }
}

/// A stream that passes only the rows between two bounds of one partition.
struct RowFilter {
    stream: FragmentStream,
    partition: PartitionKey,
    rows: (Bound, Bound),
    is_inside: bool,
}

impl Stream<EncodedRow> for RowFilter {
    fn next(&mut self) -> trefoil_model::Result<Option<Fragment<EncodedRow>>> {
        while let Some(fragment) = self.stream.next()? {
            match &fragment {
                Fragment::Partition(header) => {
                    self.is_inside = header.key == self.partition;
                    if self.is_inside {
                        return Ok(Some(fragment));
                    }
                }
                Fragment::Row(key, _) => {
                    let first = self.rows.0.bytes();
                    let last = self.rows.1.bytes();
                    if self.is_inside && (first..last).contains(&key.bytes()) {
                        return Ok(Some(fragment));
                    }
                }
                Fragment::Change(..) => {}
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    /// A mark to the second or the millisecond takes in all of that millisecond, a finer one only what lies before it.
    #[test]
    fn b088_a_mark_means_all_of_its_millisecond() {
        let at = |text| point_in_time::parse(text).unwrap().0;
        assert_eq!(at("2026-01-01T00:00:00Z"), 1_767_225_600_000_999);
        assert_eq!(at("2026-01-01T00:00:00.250Z"), 1_767_225_600_250_999);
        assert_eq!(at("2026-01-01T01:00:00.250001+01:00"), 1_767_225_600_250_001);
        assert_eq!(at("1767225600250000"), 1_767_225_600_250_000);
        assert!(point_in_time::parse("yesterday").is_err());
    }
}
