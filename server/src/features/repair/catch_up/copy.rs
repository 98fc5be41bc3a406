//! Copies the data of a vnode between replicas, performing the reads and writes that [`Copying`] asks for.
//!
//! ```text
//!   Copying ─► read pages from the sources and this node ─► merge ─┬─► log the data that is missing here ─┬─► Copying
//!                                                                  └─► send each source the data it lacks ┘
//! ```

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;
use trefoil_cluster::coordinator::{Digest, REPLICAS_MAX};
use trefoil_cluster::repair::{Copying, Ground, PageAnswer, PageRound, Step, record_batches};
use trefoil_convert::peer as convert;
use trefoil_meta::metadata::ClusterState;
use trefoil_model::codec::{CheckedRecord, RecordKind};
use trefoil_model::{KeyspaceId, Mutation, NodeId, Page, ReadCommand, Stamp, TableId, Vnode};
use trefoil_proto::v1;
use trefoil_proto::v1::replication_call::Call;
use trefoil_storage::received::Slice;
use trefoil_storage::store::Access;

use super::error::{CopyError, ServeError};
use crate::cluster::Cluster;
use crate::replication::IntakeError;

/// How long one page may take.
const PAGE_TIMEOUT: Duration = Duration::from_secs(20);

/// The replicas and tables of a keyspace vnode in `state`, on which a copy depends; `None` if the keyspace was dropped.
pub(super) fn ground(state: &ClusterState, slice: Slice) -> Option<Ground> {
    let replicas = state.ring().holders_of(state.schema().keyspace(slice.0)?, slice.1).replicas;
    let tables =
        state.schema().stored_tables().filter(|table| table.keyspace == slice.0).map(|table| table.id).collect();
    Some(Ground { replicas, tables })
}

/// Copies page after page until all data is here.
pub(super) async fn copy(cluster: &Cluster, slice: Slice, copying: &mut Copying) -> Result<(), CopyError> {
    let replication = &cluster.shared.replication;
    while let Step::Read(nodes, command) = copying.next() {
        let throttle = replication.throttle_of(&cluster.state(), Some(command.table));
        let _room = throttle.reserve().await;
        copying.observe_reconciled(replication.exchange.lock().reconciled(slice));

        let round = copying.page_round(&nodes);
        let pages = read_pages(cluster, round, &command, copying.is_fill()).await?;
        if let Step::Write(lacking) = copying.read(pages)? {
            write(cluster, slice, copying, lacking).await?;
        }
    }
    Ok(())
}

/// Reads one page of each replica, within the throughput limit.
async fn read_pages(
    cluster: &Cluster,
    mut round: PageRound,
    command: &ReadCommand,
    is_fill: bool,
) -> Result<Vec<Page>, CopyError> {
    let replication = &cluster.shared.replication;
    let mut bytes = 0;
    while let Some((nodes, known)) = round.next_requests() {
        let answers = join_all(nodes.iter().map(|node| page_of(cluster, *node, command, &known, is_fill))).await;
        for (node, answer) in nodes.into_iter().zip(answers) {
            let table = || table_name(cluster, command.table);
            let answer =
                answer.map_err(|cause| CopyError::ReadPage { table: table(), node, cause: Box::new(cause) })?;
            if let PageAnswer::Page(page) = &answer {
                bytes += page.entries.len() as u64;
            }
            round.take(node, answer)?;
        }
    }

    replication.counts.compared_bytes.fetch_add(bytes, Ordering::Relaxed);
    replication.throttle_of(&cluster.state(), Some(command.table)).observe(bytes);
    replication.throttle.pay(bytes).await;
    Ok(round.into_pages())
}

/// Logs at each replica the rows that it lacks, and waits until they are durable.
async fn write(
    cluster: &Cluster,
    slice: Slice,
    copying: &Copying,
    lacking: Vec<(NodeId, Vec<Mutation>)>,
) -> Result<(), CopyError> {
    let kind = RecordKind::Nameless { composer: cluster.node(), known_through: copying.known_through() };
    for (node, mut mutations) in lacking {
        // A fill may replace the bucket of a restore, and then brings this node its first copy of each value.
        if !copying.is_fill() {
            let state = cluster.state();
            mutations =
                mutations.into_iter().filter_map(|mutation| state.repairs().conflicts().withhold(mutation)).collect();
        }

        let made_at = Stamp(cluster.shared.peers.stamp_us());
        let encode = |mutation| CheckedRecord::encode(kind, slice.0, made_at, mutation);
        for records in record_batches(mutations.iter().map(encode)) {
            let written = match node == cluster.node() {
                true => log_all(cluster, records).await.map_err(CopyError::Log),
                false => send_records(cluster, node, slice, copying.placement(), records).await,
            };
            written.map_err(|cause| CopyError::WritePage { node, cause: Box::new(cause) })?;
        }
    }
    Ok(())
}

/// Counts an answer with records or a page, if `node` is in another region.
pub(super) fn count_import(cluster: &Cluster, node: NodeId) {
    let state = cluster.state();
    let is_remote = state.ring().region_of(node) != state.ring().region_of(cluster.node());
    cluster.shared.replication.imports.fetch_add(u64::from(is_remote), Ordering::Relaxed);
}

pub(super) fn table_name(cluster: &Cluster, table: TableId) -> String {
    cluster.shared.cluster.load().schema().table(table).map_or_else(|| table.to_string(), |table| table.name.clone())
}

/// Reads a page from a replica, which makes it durable first. `known` are the digests of pages that need not be sent.
async fn page_of(
    cluster: &Cluster,
    node: NodeId,
    command: &ReadCommand,
    known: &[Digest],
    is_fill: bool,
) -> Result<PageAnswer, CopyError> {
    let replication = &cluster.shared.replication;
    if node == cluster.node() {
        let throttle = replication.throttle_of(&cluster.state(), Some(command.table));
        let store = replication.store.clone();
        let command = command.clone();
        let read = move || {
            // A fill must also work when it replaces the bucket of an instant restore.
            let page = if is_fill { store.read_local(&command) } else { store.read(&command, Access::Disk) };
            page.and_then(|page| store.sync().map(|_| page))
        };
        let page = throttle.read(read).await.ok_or(CopyError::Aborted)?;
        return Ok(PageAnswer::Page(page?));
    }

    let call = v1::ReplicationCall {
        known_pages: known.iter().map(|digest| Bytes::copy_from_slice(&digest.0)).collect(),
        ..call_about(cluster, Call::Page(convert::read_operation(command)), Some(command.table))
    };
    let page = v1::ReplicaPage::decode(send(cluster, node, call).await?)?;

    count_import(cluster, node);
    match convert::digest(&page)? {
        Some(digest) => Ok(PageAnswer::Known(digest)),
        None => Ok(PageAnswer::Page(convert::page(page)?.0)),
    }
}

/// Sends a source the records that it lacks, and waits until they are durable there.
async fn send_records(
    cluster: &Cluster,
    node: NodeId,
    slice: Slice,
    placement: u64,
    records: Vec<CheckedRecord>,
) -> Result<(), CopyError> {
    let table = records.first().map(CheckedRecord::table);
    let records = records.iter().map(|record| record.bytes().clone()).collect();
    let call = Call::Give(v1::GiveRecords { keyspace: slice.0.0, vnode: slice.1.0, placement, records });
    ask(cluster, node, call, table).await.map(drop)
}

/// Makes a replication call to another node, with the timeout of a page. `table` is the one whose data the call
/// transfers.
pub(super) async fn ask(
    cluster: &Cluster,
    node: NodeId,
    call: Call,
    table: Option<TableId>,
) -> Result<Bytes, CopyError> {
    send(cluster, node, call_about(cluster, call, table)).await
}

fn call_about(cluster: &Cluster, call: Call, table: Option<TableId>) -> v1::ReplicationCall {
    let suspension_count = table.map_or(0, |table| cluster.state().suspensions().suspension_count(table));
    v1::ReplicationCall { call: Some(call), suspension_count, ..v1::ReplicationCall::default() }
}

async fn send(cluster: &Cluster, node: NodeId, call: v1::ReplicationCall) -> Result<Bytes, CopyError> {
    let body = Bytes::from(call.encode_to_vec());
    Ok(cluster.rpc.call(node, v1::CallKind::Replication, body, PAGE_TIMEOUT).await?)
}

/// Appends records to this node's commit log, and waits until they are durable.
pub(super) async fn log_all(cluster: &Cluster, records: Vec<CheckedRecord>) -> Result<(), IntakeError> {
    cluster.intake.log_all(records, |job| cluster.shared.replica.submit(job)).await
}

/// A page for another replica, or its digest if that is among `known`. Its content is made durable first, because this
/// may be the last copy. The busier this node is with requests, the later it answers.
pub(crate) async fn serve_page(
    cluster: &Cluster,
    read: v1::ReadOperation,
    suspension_count: u32,
    known: &[Bytes],
) -> trefoil_model::Result<v1::ReplicaPage> {
    let command = convert::read_command(read)?;
    let table = command.table;
    let known: Vec<Digest> =
        known.iter().take(REPLICAS_MAX).filter_map(|bytes| bytes[..].try_into().ok().map(Digest)).collect();
    let store = cluster.shared.replica.store().clone();
    let foreground = cluster.foreground.clone();
    let throttle = cluster.shared.replication.throttle_of(&cluster.state(), Some(table));

    let read = move || -> trefoil_model::Result<_> {
        let (page, cost) = store.read_with_cost(&command, Access::Disk)?;
        store.sync()?;
        Ok((PageAnswer::of(page, &known), cost))
    };
    let answer = throttle.read(move || foreground.step(read));
    let (answer, cost) = answer.await.unwrap_or(Err(trefoil_model::Error::Stopped))?;

    // After the read, because a suspension may have begun during it.
    check_suspension_count(cluster, table, suspension_count)?;
    Ok(match answer {
        PageAnswer::Page(page) => convert::replica_page(page, &cost),
        PageAnswer::Known(digest) => convert::replica_digest(digest, &cost),
    })
}

/// Backdated data must reach only nodes that have stopped purging its table.
fn check_suspension_count(cluster: &Cluster, table: TableId, senders: u32) -> trefoil_model::Result<()> {
    if cluster.state().suspensions().suspension_count(table) == senders {
        return Ok(());
    }
    Err(trefoil_model::Error::invalid("repair data", "one of the nodes has not learned yet that purging is suspended"))
}

/// Logs the records that another replica has sent because this one lacks them. Returns once they are durable and
/// readable.
pub(crate) async fn accept_records(
    cluster: &Cluster,
    given: v1::GiveRecords,
    suspension_count: u32,
) -> Result<(), ServeError> {
    let slice = (KeyspaceId(given.keyspace), Vnode(given.vnode));
    let replication = &cluster.shared.replication;
    if cluster.shared.cluster.load().ring().placement(slice.1) != given.placement {
        return Err(ServeError::OtherPlacement);
    }
    if !replication.exchange.lock().is_whole(slice) {
        return Err(ServeError::Rebuilding);
    }

    let mut records = Vec::with_capacity(given.records.len());
    for record in given.records {
        let (record, _) = CheckedRecord::check(record)?;
        let vnode = replication.identity.vnode_bits.vnode(record.token());
        if !matches!(record.kind(), RecordKind::Nameless { .. }) || (record.keyspace(), vnode) != slice {
            return Err(ServeError::ForeignRecord);
        }
        check_suspension_count(cluster, record.table(), suspension_count)?;
        records.push(record);
    }

    Ok(log_all(cluster, records).await?)
}
