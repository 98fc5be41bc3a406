//! The gRPC service `Changes`: checks a request, and sends the batches of its feed.
//!
//! ```text
//!   jobs::feed ─► reader ─┬─► rereads  the changed rows, for the view of rows ─┬─► encoder ─► events
//!                         └─► pages    snapshots, and pulled mutations ────────┘
//! ```
//!
//! A task drives the feed, so that a revocation or a shutdown ends it even while its consumer does not read.

mod backlog;
mod encoder;
mod pages;
mod prepared;
mod read_slots;
mod reader;
mod rereads;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use trefoil_cluster::feed::cursor::Cursor;
use trefoil_meta::metadata::{Object, Right};
use trefoil_model::{TableId, Type};
use trefoil_proto::v1::changes_server::Changes;
use trefoil_proto::v1::{self, ChangeView, ValueForm};

use crate::admin::Admin;
use crate::api::grpc::health::HealthService;
use crate::api::grpc::middleware::guard;
use crate::api::grpc::service::{apply, service};
use crate::auth::Call;
use crate::clock;
use crate::coordinate::Lane;
use crate::coordinate::consumers::Consumer;
use crate::coordinate::fragments::FragmentReader;
use crate::features::changes::feed::{Feed, FeedOptions};
use crate::features::status::admin::availability::client_obstacle;
use crate::memory::{Account, Buffered, ChangeMemory};
use crate::metadata_log::latest_state;
use crate::runtime::erased::spawn;

use backlog::Backlog;
use reader::{TableReader, newest_epoch};

/// The longest name of a consumer, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// How long a call waits for metadata that other nodes have, and how often it checks.
const METADATA_TIMEOUT: Duration = Duration::from_secs(2);
const METADATA_POLL: Duration = Duration::from_millis(10);

type Batches = BoxStream<'static, Result<v1::ChangeBatch, Status>>;

/// A batch that the connection has not taken yet, with the reservation of its memory.
type Unsent = (v1::ChangeBatch, Buffered);

/// The service, for the connections of one lane.
pub(crate) struct ChangesService {
    pub(crate) lane: Arc<Lane>,
    pub(crate) admin: Arc<Admin>,
    pub(crate) health: HealthService,
}

#[apply(service!)]
impl Changes for ChangesService {
    type ReadChangesStream = Batches;

    async fn read_changes(&self, request: Request<v1::ChangesRequest>) -> Result<Response<Batches>, Status> {
        let (call, mut request) = guard::open(request)?;
        let object = Object::Table(&request.keyspace, &request.table);
        call.about(object);
        call.require(Right::Read, object)?;

        validate(&request)?;
        self.await_metadata(&request.cursors).await?;
        let (sender, receiver) = mpsc::channel::<Unsent>(1);
        let delivery = self.open(&call, &mut request, sender)?;

        let task = spawn(delivery.run(call, request, self.health.clone()));
        let end = stream::once(async move { Err(task.await.unwrap_or_else(|_| stopping())) });
        let batches: Batches = ReceiverStream::new(receiver).map(|(batch, _)| Ok(batch)).chain(end).boxed();
        Ok(Response::new(batches))
    }
}

impl ChangesService {
    /// Waits until this node has the newest known metadata. Clients give up at a missing table or stream, so that
    /// answer must not be based on old metadata.
    async fn await_metadata(&self, cursors: &[Bytes]) -> Result<(), Status> {
        let cluster = &self.admin.cluster;
        let mut newest = newest_epoch(&cluster.shared).max(cluster.log.state().epoch());

        // Either this node has missed the cursor's metadata, or a rollback of all nodes has lost it.
        if cursors.iter().any(|bytes| Cursor::decode(bytes.clone()).is_ok_and(|cursor| cursor.epoch > newest)) {
            let Ok(latest) = latest_state(&*cluster.log, METADATA_TIMEOUT).await else {
                let message = "this node's metadata is older than the cursor; try again, or call another node";
                return Err(Status::unavailable(message));
            };
            newest = latest.epoch();
        }

        let deadline = clock::after(METADATA_TIMEOUT);
        while cluster.state().epoch() < newest {
            if clock::now() >= deadline {
                return Err(Status::unavailable("this node's metadata is behind; call another node"));
            }
            tokio::time::sleep(METADATA_POLL).await;
        }
        Ok(())
    }

    /// Opens the feed, which takes the request's cursors.
    fn open(
        &self,
        call: &Call,
        request: &mut v1::ChangesRequest,
        sender: mpsc::Sender<Unsent>,
    ) -> Result<Delivery, Status> {
        let table = self.find_table(request)?;

        let admission = &self.lane.shared().admission;
        if request.consumer.is_empty() {
            request.consumer = call.role().map_or_else(|| "anonymous".to_owned(), |role| role.to_string());
        }
        let role = call.role().map(ToString::to_string);
        let added = admission.consumers.add(request, role, clock::wall_us());
        let consumer = added.map_err(|full| Status::resource_exhausted(full.to_string()))?;

        let account = call.meter.account(admission.memory()).clone();
        let fragments = FragmentReader { lane: self.lane.clone(), caller: call.sender(), account: account.clone() };
        let backlog = Arc::new(Mutex::new(Backlog::new(account.output())));
        let memory = account.memory.changes.open();
        let reader = Arc::new(TableReader::new(fragments, backlog.clone(), memory.clone(), request));

        let options = FeedOptions {
            table,
            view: request.view(),
            cursors: std::mem::take(&mut request.cursors),
            skip_snapshot: request.skip_snapshot,
            history_only: request.history_only,
            part: request.part,
            parts: request.parts.max(1),
        };

        let feed = Feed::open(self.admin.cluster.clone(), reader.clone(), memory.clone(), options)?;
        if let Some(position) = feed.position() {
            consumer.resume(position.0);
        }

        Ok(Delivery { feed, reader, memory, consumer, account, backlog, sender })
    }

    fn find_table(&self, request: &v1::ChangesRequest) -> Result<TableId, Status> {
        let state = self.admin.cluster.state();
        let table = state.schema().table_named(&request.keyspace, &request.table);
        // A node that is cut off may have missed the CREATE or ALTER.
        if table.is_none_or(|table| state.change_streams().get(table.id).is_none())
            && let Some(obstacle) = client_obstacle(self.lane.shared())
        {
            return Err(Status::unavailable(obstacle));
        }

        let object = Object::Table(&request.keyspace, &request.table);
        let Some(table) = table else {
            return Err(v1::Error::not_found(v1::InvalidDetail::new(format!("there is no {object}"))).into_status());
        };
        if request.view() == ChangeView::Mutations && table.columns.iter().any(|column| column.ty == Type::Counter) {
            return Err(invalid(format!(
                "{object} has counters, so it has no view of mutations; use the view of rows"
            )));
        }
        Ok(table.id)
    }
}

/// Passes the batches of a feed to its connection.
struct Delivery {
    feed: Feed,
    reader: Arc<TableReader>,
    memory: ChangeMemory,
    consumer: Arc<Consumer>,
    account: Arc<Account>,
    backlog: Arc<Mutex<Backlog>>,
    sender: mpsc::Sender<Unsent>,
}

impl Delivery {
    /// Sends batches until the call ends, and returns the status that ends it.
    async fn run(mut self, call: Arc<Call>, request: v1::ChangesRequest, health: HealthService) -> Status {
        let sender = self.sender.clone();
        let check = move |call: &Call| call.require(Right::Read, Object::Table(&request.keyspace, &request.table));
        tokio::select! {
            biased;
            denial = call.revoked(check), if !call.is_unrestricted() => Status::from(denial),
            () = health.stopping() => stopping(),
            () = sender.closed() => consumer_gone(),
            status = self.send_batches() => status,
        }
    }

    async fn send_batches(&mut self) -> Status {
        loop {
            // The feed starts no work while a batch is unsent.
            let slot = tokio::select! {
                biased;
                slot = self.sender.reserve() => slot,
                () = self.memory.until_needed() => return stalled(),
            };
            let Ok(slot) = slot else { return consumer_gone() };

            let batch = match self.feed.next().await {
                Ok(batch) => batch,
                Err(status) => return status,
            };
            self.consumer.advance(&batch, self.feed.snapshots_left());
            self.reader.free_abandoned();

            let bytes = batch.encoded_len();
            self.backlog.lock().remove_batch(bytes, self.feed.holds_pages());
            let mut unsent = self.account.output();
            unsent.resize(bytes);
            slot.send((batch, unsent));
        }
    }
}

/// The checks that need no metadata.
fn validate(request: &v1::ChangesRequest) -> Result<(), Status> {
    let reason = if request.keyspace.is_empty() || request.table.is_empty() {
        "the request must name a keyspace and a table".to_owned()
    } else if ChangeView::try_from(request.view).is_err() {
        format!("this node knows no view with the number {}", request.view)
    } else if request.history_only && request.view() == ChangeView::Rows {
        "a history-only stream needs the view `mutations`, because the view `rows` skips values that are overwritten \
         or deleted before it reads them; to omit only the first snapshot, skip that instead"
            .to_owned()
    } else if ValueForm::try_from(request.value_form).is_err() {
        format!("this node knows no value form with the number {}", request.value_form)
    } else if request.consumer.len() > NAME_BYTES_MAX || request.consumer.contains(char::is_control) {
        format!("the name of a consumer must have at most {NAME_BYTES_MAX} bytes, and no control characters")
    } else {
        return Ok(());
    };
    Err(invalid(reason))
}

fn invalid(reason: String) -> Status {
    v1::Error::invalid(v1::InvalidDetail::new(reason)).into_status()
}

fn stopping() -> Status {
    Status::unavailable("the node is stopping; call another node with the last cursor")
}

fn stalled() -> Status {
    Status::unavailable("the consumer stopped reading, and others needed its memory; call again with the last cursor")
}

fn consumer_gone() -> Status {
    Status::cancelled("the consumer has ended the call")
}
