//! A cluster of three zones, through the Rust client, beside the echo of the same round.

use std::path::Path;
use std::time::Duration;

use clap::ValueEnum;
use trefoil_client::{Client, Consistency};

use super::grpc::USUAL_IN_FLIGHT;
use super::subject::{ALL_MIB, MANY_IN_FLIGHT, SYNCED, Subject, WRITTEN, put};
use crate::Result;
use crate::cluster::load::Load;
use crate::cluster::{self, Settings, connections};
use crate::plan::Plan;
use crate::report::{Goal, Report};
use crate::sample::{Series, Spread};
use crate::yardstick::echo::{self, EchoThread};

/// Operations that are offered to the client at once.
const OFFERED: u64 = 20_000;

/// The smallest memtables there are: flushed at half of this.
const SMALL_MIB: u64 = 32;

/// A cache for all that is written here: some two million rows, the more the faster they are written.
const CACHE_MIB: u64 = 1024;

const CACHE_BYTES: &str = "trefoil_cache_bytes";
const CACHE_MISSES: &str = "trefoil_cache_misses_total";

/// Writes and reads at QUORUM.
pub fn measure(plan: &Plan, report: &mut Report) -> Result<()> {
    let binary = cluster::binary()?;
    let echo = EchoThread::start()?;
    in_memory(plan, &binary, &echo, report)?;
    with_flushes(plan, &binary, &echo, report)
}

/// What a round is measured against.
fn echo_again(plan: &Plan, echo: &EchoThread, series: &mut Series) -> Result<()> {
    series.0.push(echo::pipe(echo, USUAL_IN_FLIGHT, plan.warm_up, plan.echo_window)?);
    Ok(())
}

const TITLE: &str =
    "Cluster: 3 zones, 3 replicas, QUORUM, client and nodes together, one row per partition, 100 random bytes";

/// What was measured while nothing was flushed, and after everything was.
struct Found {
    echoes: Series,
    /// Of the rounds in which files were read.
    echoes_of_files: Series,
    written: Load,
    written_many: Load,
    synced: Load,
    synced_many: Load,
    memory: Load,
    memory_many: Load,
    cached: Load,
    cached_many: Load,
}

impl Found {
    fn nothing() -> Result<Found> {
        Ok(Found {
            echoes: Series::default(),
            echoes_of_files: Series::default(),
            written: Load::new()?,
            written_many: Load::new()?,
            synced: Load::new()?,
            synced_many: Load::new()?,
            memory: Load::new()?,
            memory_many: Load::new()?,
            cached: Load::new()?,
            cached_many: Load::new()?,
        })
    }

    fn compare(&self, report: &mut Report) {
        let echoes = &self.echoes;
        let cpu = |what: &str, load: &Load, echoes| {
            (format!("QUORUM {what} ÷ bidi echo, CPU, 256 in flight"), load.series.cpu_over(echoes))
        };
        let (what, ratio) = cpu("write, periodic, no flush", &self.written, echoes);
        report.goals(what, ratio, [20.0, 12.0].map(Goal::AtMost));
        let (what, ratio) = cpu("write, commit, no flush", &self.synced, echoes);
        report.ratio(what, ratio);
        let (what, ratio) = cpu("read from memtables", &self.memory, echoes);
        report.goals(what, ratio, [18.0, 10.0].map(Goal::AtMost));
        let (what, ratio) = cpu("read from cached blocks", &self.cached, &self.echoes_of_files);
        report.goals(what, ratio, [30.0, 18.0].map(Goal::AtMost));
        let rate = self.synced.series.rate_over(&self.written.series);
        report.goals("commit ÷ periodic, writes/s, 256 in flight".into(), rate, [0.4, 0.55].map(Goal::AtLeast));
        let rate = self.synced_many.series.rate_over(&self.written_many.series);
        report.goals("commit ÷ periodic, writes/s, 1024 in flight".into(), rate, [0.6, 0.75].map(Goal::AtLeast));
        for (what, load) in [("write, periodic", &self.written), ("read from memtables", &self.memory)] {
            let share = Spread::of(load.client_share.iter().copied());
            report.ratio(format!("client's share of the CPU of a {what}, 256 in flight"), share);
        }
    }

    fn list(&self, report: &mut Report) {
        let table = report.table(TITLE);
        table.make_headline();
        table.row("bidi echo, 256 in flight".into(), &self.echoes);
        for (what, load) in [
            ("write, periodic, 256 in flight", &self.written),
            ("write, periodic, 1024 in flight", &self.written_many),
            ("write, commit, 256 in flight", &self.synced),
            ("write, commit, 1024 in flight", &self.synced_many),
            ("read from memtables, 256 in flight", &self.memory),
            ("read from memtables, 1024 in flight", &self.memory_many),
            ("read from cached blocks, 256 in flight", &self.cached),
            ("read from cached blocks, 1024 in flight", &self.cached_many),
        ] {
            table.row_with_latency(what.into(), &load.series, load.percentiles());
        }
    }
}

/// Nothing is flushed while it is measured; then everything is, and read again.
fn in_memory(plan: &Plan, binary: &Path, echo: &EchoThread, report: &mut Report) -> Result<()> {
    let runtime = echo::single_threaded()?;
    let settings = Settings { memtable_mib: ALL_MIB, cache_mib: Some(CACHE_MIB), ..Settings::default() };
    let mut subject = Subject::start_with(plan, binary, &runtime, &settings)?;
    let mut found = Found::nothing()?;
    for _ in 0..plan.rounds {
        echo_again(plan, echo, &mut found.echoes)?;
        subject.write(WRITTEN, USUAL_IN_FLIGHT, &mut found.written)?;
        subject.write(SYNCED, USUAL_IN_FLIGHT, &mut found.synced)?;
        subject.write(WRITTEN, MANY_IN_FLIGHT, &mut found.written_many)?;
        subject.write(SYNCED, MANY_IN_FLIGHT, &mut found.synced_many)?;
        subject.read(USUAL_IN_FLIGHT, &mut found.memory)?;
        subject.read(MANY_IN_FLIGHT, &mut found.memory_many)?;
    }
    offer_many(&subject, report)?;
    subject.flush_and_warm()?;
    let missed_before = subject.cluster.metric(CACHE_MISSES)?;
    for _ in 0..plan.rounds {
        echo_again(plan, echo, &mut found.echoes_of_files)?;
        subject.read(USUAL_IN_FLIGHT, &mut found.cached)?;
        subject.read(MANY_IN_FLIGHT, &mut found.cached_many)?;
    }
    let missed = subject.cluster.metric(CACHE_MISSES)? - missed_before;
    let held_mib = subject.cluster.metric(CACHE_BYTES)? / f64::from(1 << 20);
    report.fact(format!(
        "reads from cached blocks missed the cache {missed} times; the three caches held {held_mib:.0} MiB"
    ));
    found.compare(report);
    found.list(report);
    Ok(())
}

/// What a cluster is kept busy with for a profiler.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum Busy {
    /// Writes, periodic.
    Write,
    /// Writes, commit.
    WriteCommit,
    /// Reads from memtables.
    Read,
    /// Reads from cached blocks.
    ReadFiles,
}

/// Keeps a cluster busy with one thing for about a window, and tells the processes as soon as they are.
pub fn keep_busy(plan: &Plan, busy: Busy, in_flight: usize, nodes_per_zone: usize) -> Result<()> {
    let runtime = echo::single_threaded()?;
    let mut subject = Subject::start(plan, &cluster::binary()?, &runtime, (nodes_per_zone, ALL_MIB))?;
    let mut load = Load::new()?;
    if let Busy::Read | Busy::ReadFiles = busy {
        subject.plan.cluster_window = Duration::from_secs(3);
        subject.write(WRITTEN, in_flight, &mut load)?;
        subject.plan = *plan;
        load = Load::new()?;
    }
    if let Busy::ReadFiles = busy {
        subject.flush_and_warm()?;
    }
    println!("client {}, nodes {:?}", std::process::id(), subject.cluster.pids());
    match busy {
        Busy::Write => subject.write(WRITTEN, in_flight, &mut load)?,
        Busy::WriteCommit => subject.write(SYNCED, in_flight, &mut load)?,
        Busy::Read | Busy::ReadFiles => subject.read(in_flight, &mut load)?,
    }
    let (cpu_us, rate) = (load.series.cpu_us().median, load.series.per_second().median);
    println!("{cpu_us:.1} µs of CPU an operation, {rate:.0} a second, {:?} of it the client's", load.client_share);
    Ok(())
}

/// Does what most requests are made of, for a compiler that is to know it.
pub fn train(plan: &Plan) -> Result<()> {
    let (binary, runtime) = (cluster::binary()?, echo::single_threaded()?);
    for memtable_mib in [ALL_MIB, SMALL_MIB] {
        let mut subject = Subject::start(plan, &binary, &runtime, (1, memtable_mib))?;
        let mut load = Load::new()?;
        for in_flight in [USUAL_IN_FLIGHT, MANY_IN_FLIGHT] {
            subject.write(WRITTEN, in_flight, &mut load)?;
            subject.write(SYNCED, in_flight, &mut load)?;
            subject.read(in_flight, &mut load)?;
        }
        subject.flush_and_warm()?;
        subject.read(USUAL_IN_FLIGHT, &mut load)?;
        subject.cluster.end()?;
    }
    Ok(())
}

/// Small memtables: each node flushes all the time.
fn with_flushes(plan: &Plan, binary: &Path, echo: &EchoThread, report: &mut Report) -> Result<()> {
    let runtime = echo::single_threaded()?;
    let mut subject = Subject::start(plan, binary, &runtime, (1, SMALL_MIB))?;
    let mut echoes = Series::default();
    let mut written = Load::new()?;
    for _ in 0..plan.rounds {
        echo_again(plan, echo, &mut echoes)?;
        subject.write(WRITTEN, USUAL_IN_FLIGHT, &mut written)?;
    }
    let status = subject.runtime.block_on(subject.client.status())?;
    let files: u64 = status.nodes.iter().filter_map(|node| node.report.as_ref()).map(|report| report.sstables).sum();
    report.fact(format!("writes with flush and compaction left {files} SSTables on the three nodes"));
    let what = "QUORUM write, periodic, with flush and compaction ÷ bidi echo, CPU, 256 in flight";
    report.goals(what.into(), written.series.cpu_over(&echoes), [35.0, 20.0].map(Goal::AtMost));
    let what = format!("write, periodic, 256 in flight, flushed at {} MiB", SMALL_MIB / 2);
    report.table(TITLE).row_with_latency(what, &written.series, written.percentiles());
    Ok(())
}

/// Operations beyond all measure do not end a connection: the nodes have the same ones before and behind.
fn offer_many(subject: &Subject<'_>, report: &mut Report) -> Result<()> {
    let servers: Vec<_> = subject.cluster.client_addresses().collect();
    let (before, answered, after) = subject.runtime.block_on(async {
        let client = client_for_many(&servers).await?;
        put(client.clone(), WRITTEN, 0).await?;
        let before = connections::to(&servers)?;
        let writes = (0..OFFERED).map(|number| put(client.clone(), WRITTEN, number));
        let answered = futures_util::future::join_all(writes).await.iter().filter(|write| write.is_ok()).count();
        Ok::<_, Box<dyn std::error::Error + Send + Sync>>((before, answered, connections::to(&servers)?))
    })?;
    report.fact(format!(
        "{OFFERED} writes offered at once to one client with no in-flight limit: {answered} acknowledged; \
         {} connections at the nodes before, {} of them still there, {} new",
        before.len(),
        before.intersection(&after).count(),
        after.difference(&before).count()
    ));
    if before == after { Ok(()) } else { Err("a connection under many operations was lost".into()) }
}

async fn client_for_many(servers: &[std::net::SocketAddr]) -> Result<Client> {
    let endpoints = servers.iter().map(|address| address.to_string());
    let builder = Client::builder(endpoints).region("local").zone("a").consistency(Consistency::Quorum);
    Ok(builder.in_flight_max(OFFERED as usize).connect().await?)
}
