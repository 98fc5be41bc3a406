//! How fast files come into the bucket and a table comes back, beside the same objects put and got by the library alone.
//!
//! Rows are written, and files made of them. Then all files are taken out of the bucket, and a backup is made: it asks for each file
//! and uploads what is not there. That ends with the last file, as the server dates it.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};

use trefoil_client::Client;
use trefoil_proto::v1::restore_request::{What, When};
use trefoil_proto::v1::{RestorePlan, RestoreRequest, TableRef};
use uuid::Uuid;

use super::bucket::{Bucket, Stored};
use super::plain::Plain;
use super::{KEYSPACE, LOOK_AGAIN, Options, Side, TABLE, await_backup, begin_backup, foreground};
use crate::cluster::load::{Load, LoopPlan};
use crate::report::{Goal, Grid, Report};
use crate::sample::Spread;
use crate::{Result, cpu, data};

/// Three nodes with eight files each under way, to the bucket or from it.
const AT_ONCE: usize = 24;

/// Callers that write what is to be uploaded.
const WRITERS: usize = 256;

/// How long a restore may take.
const RESTORE_PATIENCE: Duration = Duration::from_secs(120);

/// One transfer: of ours, and of the library.
struct Transfer {
    bytes: u64,
    ours: Duration,
    plain_bytes: u64,
    plain: Duration,
    /// CPU of the nodes.
    cpu: Duration,
}

impl Transfer {
    fn rate(&self) -> f64 {
        self.bytes as f64 / 1e6 / self.ours.as_secs_f64().max(1e-9)
    }

    fn plain_rate(&self) -> f64 {
        self.plain_bytes as f64 / 1e6 / self.plain.as_secs_f64().max(1e-9)
    }

    fn ratio(&self) -> f64 {
        self.rate() / self.plain_rate()
    }
}

/// Rounds of uploads.
pub(super) fn uploads(options: &Options, bucket: &Bucket, kept: &mut Side, report: &mut Report) -> Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let plain = Plain::new(bucket, AT_ONCE);
    let load = LoopPlan {
        in_flight: WRITERS,
        warm_up: Duration::ZERO,
        window: Duration::from_secs(1),
        pause: Duration::ZERO,
        nodes: kept.cluster.pids(),
    };
    let wanted = kept.rows.load(Ordering::Relaxed) + options.rows;
    while kept.rows.load(Ordering::Relaxed) < wanted {
        foreground::write_for(kept, &load, &mut Load::new()?)?;
    }
    kept.flush()?;
    let mut uploads = Vec::new();
    for number in 0..options.transfers {
        let (mut upload, objects) = upload(bucket, kept)?;
        upload.plain = runtime.block_on(plain.put(&objects, &format!("plain-{number}")))?;
        upload.plain_bytes = objects.iter().map(|object| object.bytes).sum();
        uploads.push(upload);
    }
    let what = "backup of all files at once";
    let ratio = Spread::of(uploads.iter().map(Transfer::ratio));
    report.goal(format!("{what}, throughput ÷ plain PUT, {AT_ONCE} at once"), ratio, Goal::AtLeast(0.8));
    list("To the bucket", what, &uploads, report);
    Ok(())
}

/// Makes a backup of everything, and answers how its table is asked for.
pub(super) fn backed_up(bucket: &Bucket, kept: &mut Side) -> Result<RestoreRequest> {
    if kept.rows.load(Ordering::Relaxed) == 0 {
        foreground::fill(kept)?;
    }
    let backup = kept.runtime.block_on(begin_backup(&kept.client))?;
    kept.runtime.block_on(await_backup(&kept.client, backup))?;
    Ok(RestoreRequest {
        place: Some(bucket.place()),
        cluster: kept.runtime.block_on(kept.client.status())?.cluster_id,
        what: Some(What::Table(TableRef { keyspace: KEYSPACE.into(), name: TABLE.into(), ..TableRef::default() })),
        when: Some(When::Cut(true)),
        ..RestoreRequest::default()
    })
}

/// Rounds of restores.
pub(super) fn restores(
    options: &Options,
    bucket: &Bucket,
    asked: &RestoreRequest,
    bare: &Side,
    report: &mut Report,
) -> Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let plain = Plain::new(bucket, AT_ONCE);
    let (mut restores, mut firsts, mut synced) = (Vec::new(), Vec::new(), Vec::new());
    for number in 0..options.transfers {
        let (mut restore, first) = restore(asked, bare, &format!("restored_{number}"))?;
        let some = enough(bucket.objects("/obj/")?, restore.bytes);
        (restore.plain, restore.plain_bytes) = runtime.block_on(plain.get(&some, None))?;
        let directory = tempfile::tempdir()?;
        let (took, bytes) = runtime.block_on(plain.get(&some, Some(directory.path())))?;
        synced.push(restore.rate() / (bytes as f64 / 1e6 / took.as_secs_f64()));
        restores.push(restore);
        firsts.push(first.as_secs_f64());
    }
    let what = "restore of a table to three nodes";
    report.goal(
        format!("{what}, throughput ÷ plain GET with fsync, {AT_ONCE} at once"),
        Spread::of(synced),
        Goal::AtLeast(0.8),
    );
    let ratio = Spread::of(restores.iter().map(Transfer::ratio));
    report.ratio(format!("{what}, throughput ÷ plain GET, discarded, {AT_ONCE} at once"), ratio);
    list("From the bucket", what, &restores, report);
    let first = Spread::of(firsts);
    report.fact(format!(
        "first correct read of the table {:.1} s ({:.1} to {:.1}) after the restore request",
        first.median, first.min, first.max
    ));
    Ok(())
}

/// A backup of all files, from the order to the last of them.
fn upload(bucket: &Bucket, kept: &Side) -> Result<(Transfer, Vec<Stored>)> {
    kept.cluster.await_rest(&["trefoil_backup_files_waiting"])?;
    bucket.remove("/obj/")?;
    let (begun, cpu_before) = (SystemTime::now(), cpu::of_processes(&kept.cluster.pids())?);
    kept.runtime.block_on(async {
        let backup = begin_backup(&kept.client).await?;
        await_backup(&kept.client, backup).await
    })?;
    let cpu = cpu::of_processes(&kept.cluster.pids())? - cpu_before;
    let objects = bucket.objects("/obj/")?;
    let ended = objects.iter().map(|object| object.at).max().ok_or("nothing was uploaded")?;
    let bytes = objects.iter().map(|object| object.bytes).sum();
    let ours = ended.duration_since(begun)?;
    Ok((Transfer { bytes, ours, plain_bytes: 0, plain: Duration::ZERO, cpu }, objects))
}

/// The table under another name in a cluster that does not back up; and how long it took until a row was read.
fn restore(asked: &RestoreRequest, to: &Side, name: &str) -> Result<(Transfer, Duration)> {
    to.cluster.await_rest(&[])?;
    let asked = RestoreRequest { table_as: name.to_owned(), ..asked.clone() };
    let (client, pids) = (to.client.clone(), to.cluster.pids());
    to.runtime
        .block_on(async {
            let (started, cpu_before) = (Instant::now(), cpu::of_processes(&pids)?);
            let began = client.run_restore(asked).await?;
            let first = first_read(&client, &format!("{KEYSPACE}.{name}"), started).await?;
            let restore = Uuid::from_slice(&began.restore)?;
            ended(&client, restore).await?;
            let (ours, cpu) = (started.elapsed(), cpu::of_processes(&pids)? - cpu_before);
            let RestorePlan { fetched_bytes: bytes, .. } = began.plan.unwrap_or_default();
            Ok((Transfer { bytes, ours, plain_bytes: 0, plain: Duration::ZERO, cpu }, first))
        })
        .map_err(|error| to.reported(error))
}

/// Waits until a restore is over.
pub(super) async fn ended(client: &Client, restore: Uuid) -> Result<()> {
    while !client.restores(Some(restore)).await?.is_empty() {
        tokio::time::sleep(LOOK_AGAIN).await;
    }
    Ok(())
}

async fn first_read(client: &Client, table: &str, started: Instant) -> Result<Duration> {
    loop {
        let read = client.select(table).key("k", 0_i64).one().await;
        match read {
            Ok(Some(row)) if row.bytes("v")? == Some(data::value(0)) => return Ok(started.elapsed()),
            Ok(other) => return Err(format!("row 0 of {table} came back as {other:?}").into()),
            Err(error) if started.elapsed() > RESTORE_PATIENCE => return Err(error.into()),
            Err(_) => tokio::time::sleep(LOOK_AGAIN).await,
        }
    }
}

/// The newest objects that have so many bytes together.
fn enough(mut objects: Vec<Stored>, bytes: u64) -> Vec<Stored> {
    objects.sort_by_key(|object| std::cmp::Reverse(object.at));
    let mut sum = 0;
    let taken = objects.into_iter().take_while(|object| {
        let is_wanted = sum < bytes;
        sum += object.bytes;
        is_wanted
    });
    taken.collect()
}

fn list(title: &str, what: &str, all: &[Transfer], report: &mut Report) {
    let columns = vec!["MB a second", "plain, MB a second", "MB", "seconds", "CPU of the nodes, seconds"];
    let of = |figure: fn(&Transfer) -> f64| Spread::of(all.iter().map(figure));
    let figures = vec![
        of(Transfer::rate),
        of(Transfer::plain_rate),
        of(|one| one.bytes as f64 / 1e6),
        of(|one| one.ours.as_secs_f64()),
        of(|one| one.cpu.as_secs_f64()),
    ];
    let mut grid = Grid::new(title.to_owned(), columns);
    grid.row(what, figures);
    report.grid(grid);
}
