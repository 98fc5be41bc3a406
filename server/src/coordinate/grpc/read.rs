//! Resolves reads and encodes their pages.

use bytes::Bytes;
use prost::Message;
use tokio::sync::oneshot;
use trefoil_cluster::coordinator::{PagingState, ResultRow};
use trefoil_cluster::requests::{Allowance, Cause, Effect, Failure, ReadRequest, ReadTarget, ResultPage, TableView};
use trefoil_convert::answer::Projector;
use trefoil_convert::read::{Metadata, ProjectionParts, read};
use trefoil_convert::{level, peer};
use trefoil_model::{PartitionKey, ReadCommand, ReadCost, Stamp, Token};
use trefoil_proto::convert::value;
use trefoil_proto::v1;
use trefoil_proto::v1::error_detail::Kind as Detail;
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::read_request::Target;

use super::outcome::encode_failure;
use super::pipe::ANSWER_BYTES_MAX;
use super::request::{Arrival, Reply, Request};
use super::{position, table};
use crate::coordinate::guardrails::{Guardrails, KEY_SHOWN_BYTES_MAX, show_partition};
use crate::coordinate::workload::Rpc;
use crate::metrics::labels::Kind;

/// A page whose stored rows are larger is measured before it is sent, because it may exceed a message.
const MEASURED_ABOVE_BYTES: u64 = 4 << 20;

/// The encoded rows of a page, unless it has only one. Stock gRPC clients refuse a message of more than 4 MiB; the rest
/// is for the columns and the paging state.
const PAGE_ROWS_BYTES_MAX: usize = (4 << 20) - (512 << 10);

/// The most bytes that a row takes in a page besides its own: its field header and its marker.
const ROW_OVERHEAD_BYTES: usize = 36;

/// The receiver of a read in flight.
pub(in crate::coordinate) struct Reader(pub(super) Receiver);

#[allow(clippy::large_enum_variant, reason = "a box would cost every client's read")]
pub(super) enum Receiver {
    /// A client, and how to present its page.
    Client(Request, Presentation),
    /// A task that reads before it writes, and the memory that it may use.
    Task(oneshot::Sender<Result<ResultPage, Failure>>, Allowance),
}

/// How a page is encoded.
pub(super) struct Presentation {
    projection: ProjectionParts,
    /// Warnings about the request itself.
    warnings: Vec<String>,
    /// Whether the page reports its cost.
    is_traced: bool,
    /// Whether the client can ask for a further page.
    is_paged: bool,
}

impl Arrival<'_> {
    /// Resolves a read. Answers an invalid one and returns `None`.
    pub(super) fn read(&self, mut request: v1::ReadRequest, reply: Reply) -> Option<(ReadRequest, Reader)> {
        let options = request.options.take().unwrap_or_default();
        let admitted = self.open(Kind::Read, &options, reply)?;
        let ((read, presentation), mut request) = admitted.with(self.resolve_read(request, &options))?;
        request.describe(if read.is_scan() { Rpc::Scan } else { Rpc::Read }, &read.table);
        Some((read, Reader(Receiver::Client(request, presentation))))
    }

    #[inline]
    pub(super) fn resolve_read(
        &self,
        mut request: v1::ReadRequest,
        options: &v1::Options,
    ) -> Result<(ReadRequest, Presentation), v1::Error> {
        let limits = &self.shared.limits;
        let guardrails = &self.shared.guardrails();
        let level = level::to_model(options.consistency).map_err(v1::Error::invalid)?;
        let table = table::resolve(self.state, request.table.as_ref())?;

        let ranges = match &request.target {
            Some(Target::Slice(slice)) => slice.ranges.len(),
            Some(Target::Scan(scan)) => scan.ranges.len(),
            Some(Target::MultiGet(_)) | None => 0,
        };
        guardrails.check_ranges(ranges).map_err(|invalid| table::invalid(&table, invalid.into()))?;

        let paging_state = std::mem::take(&mut request.paging_state);
        let page_rows = if request.page_rows == 0 { limits.page_rows_default } else { request.page_rows };
        let page_bytes = if request.page_bytes == 0 { u32::MAX } else { request.page_bytes };
        let resolved = read(request, &table.table);
        let (parts, warnings) = resolved.map_err(|detail| table::invalid(&table, detail))?;

        let mut read = ReadRequest {
            table,
            targets: parts.targets,
            direction: parts.direction,
            limit: parts.limit,
            per_partition_limit: parts.per_partition_limit,
            page_rows,
            page_bytes: page_bytes.min(limits.page_bytes_default),
            paging: None,
            guards: guardrails.of_reads(),
            level,
            deadline: self.deadline,
            observed: Stamp(options.observed_stamp),
        };

        if !paging_state.is_empty() {
            let paging = PagingState::decode(&paging_state, fingerprint(&read));
            let paging = paging.map_err(|error| table::invalid(&read.table, v1::InvalidDetail::from_core(&error)))?;
            read.paging = Some(Box::new(paging));
        }
        Ok((read, Presentation { projection: parts.projection, warnings, is_traced: options.trace, is_paged: true }))
    }
}

impl Reader {
    pub(in crate::coordinate) fn allowance(&self) -> Option<Allowance> {
        match &self.0 {
            Receiver::Client(request, _) => Some(request.account()?.allowance(None)),
            Receiver::Task(_, allowance) => Some(allowance.clone()),
        }
    }

    /// Answers the read.
    pub(in crate::coordinate) fn finish(
        self,
        guardrails: &Guardrails,
        read: &ReadRequest,
        cost: &ReadCost,
        result: Result<ResultPage, Failure>,
    ) {
        let (mut request, presentation) = match self.0 {
            Receiver::Client(request, presentation) => (request, presentation),
            Receiver::Task(sender, _) => return drop(sender.send(result)),
        };
        let page = match result {
            Ok(page) => presentation.encode(guardrails, read, cost, page, &mut request.typed_bytes),
            Err(failure) => Err(encode_read_failure(guardrails, &read.table, failure)),
        };
        request.finish_with_cost(page.map_or_else(|error| Answer::Error(Box::new(error)), Answer::Page), cost);
    }
}

/// The error of a request that reads from this table.
pub(super) fn encode_read_failure(guardrails: &Guardrails, table: &TableView, failure: Failure) -> v1::Error {
    match &*failure.cause {
        Cause::TooManyTombstones { partition, found } if failure.effect == Effect::NotApplied => {
            too_many_tombstones(guardrails, table, partition, *found)
        }
        _ => encode_failure(failure),
    }
}

impl Presentation {
    /// A presentation for the rows of a request that is not a read.
    pub(super) fn new(projection: ProjectionParts) -> Presentation {
        Presentation { projection, warnings: Vec::new(), is_traced: false, is_paged: false }
    }

    /// Encodes a page, and sets `typed_bytes` to the memory of its typed values.
    pub(super) fn encode(
        self,
        guardrails: &Guardrails,
        read: &ReadRequest,
        cost: &ReadCost,
        mut page: ResultPage,
        typed_bytes: &mut usize,
    ) -> Result<Box<v1::ReadPage>, v1::Error> {
        let table = &read.table;
        let mut warnings = self.warnings;
        for warning in &mut warnings {
            *warning = format!("{}: {warning}", table.name());
        }
        guardrails.check_page(read, &page, &mut warnings);

        let projector = Projector::new(&table.table, &self.projection, page.now_s);
        let rows = project(&projector, &page.rows, self.is_paged).map_err(|error| {
            let text = format!("stored keys do not match the schema of {}: {error}", table.name());
            v1::Error::new(tonic::Code::DataLoss, text, v1::Outcome::NotApplied)
        })?;
        if projector.converter().is_exceeded() && (rows.is_empty() || !self.is_paged) {
            let text = format!(
                "{}: the answer has more than {} typed elements and fields; ask for VALUE_FORM_RAW, or select fewer \
                 columns",
                table.name(),
                value::TYPED_PARTS_MAX
            );
            return Err(v1::Error::new(tonic::Code::OutOfRange, text, v1::Outcome::NotApplied));
        }
        if rows.len() < page.rows.len() {
            page.rows.truncate(rows.len());
            page.next = Some(position::after(read, &page.rows));
        }

        let has_markers = self.projection.metadata == Metadata::WithElements;
        let encoded = Box::new(v1::ReadPage {
            columns: projector.columns(),
            rows,
            row_markers: if has_markers { markers(&projector, &page.rows) } else { Vec::new() },
            paging_state: page.next.as_ref().map_or_else(Bytes::new, |next| next.encode(fingerprint(read))),
            stamp: page.stamp.0,
            table_version: table.table.version,
            warnings,
            cost: self.is_traced.then(|| v1::ReadCost { commands: page.commands.into(), ..peer::read_cost(cost) }),
        });

        *typed_bytes = projector.converter().typed_bytes();
        match page.bytes > MEASURED_ABOVE_BYTES && encoded.encoded_len() > ANSWER_BYTES_MAX {
            true => Err(page_too_large(&encoded, &page.rows, table)),
            false => Ok(encoded),
        }
    }
}

/// One row for each result, up to the limit of typed values; if `is_paged`, only as many as fit into a page.
fn project(projector: &Projector<'_>, results: &[ResultRow], is_paged: bool) -> trefoil_model::Result<Vec<v1::Row>> {
    let mut rows = Vec::with_capacity(results.len());
    let mut bytes = 0;
    let mut partition: Option<(&PartitionKey, Vec<v1::Value>)> = None;
    for result in results {
        if partition.as_ref().is_none_or(|(key, _)| **key != result.partition) {
            partition = Some((&result.partition, projector.partition(&result.partition)?));
        }
        let Some((_, values)) = &partition else { continue };
        let row = match (&result.clustering, &result.static_row) {
            (Some(key), static_row) => projector.row(values, key, &result.row, static_row.as_deref())?,
            (None, static_row) => projector.static_row(values, &static_row.clone().unwrap_or_default())?,
        };

        if projector.converter().is_exceeded() {
            break;
        }
        if is_paged && results.len() > 1 {
            bytes += row.encoded_len() + ROW_OVERHEAD_BYTES;
            if bytes > PAGE_ROWS_BYTES_MAX && !rows.is_empty() {
                break;
            }
        }
        rows.push(row);
    }
    Ok(rows)
}

/// One marker for each row of [`project`].
fn markers(projector: &Projector<'_>, results: &[ResultRow]) -> Vec<v1::Cell> {
    results.iter().map(|result| projector.marker(&result.row)).collect()
}

/// A hash of the parts of a read that must stay the same from page to page: the targets, their order and the limits.
/// Paging states that clients hold contain it, so its bytes must not change.
fn fingerprint(read: &ReadRequest) -> u64 {
    let mut bytes = Vec::new();
    for ReadTarget { target, slices } in &read.targets {
        let command = ReadCommand {
            table: read.table.table.id,
            target: target.clone(),
            slices: slices.clone(),
            direction: read.direction,
            after: None,
            now_s: 0,
            limit_rows: read.per_partition_limit.unwrap_or(0),
            limit_bytes: 0,
        };
        bytes.extend_from_slice(&peer::read_operation(&command).encode_length_delimited_to_vec());
    }

    bytes.extend_from_slice(&read.limit.unwrap_or(0).to_le_bytes());
    Token::of(&bytes).0 as u64
}

/// Counts a read that scanned too many tombstones, and returns its error.
pub(in crate::coordinate) fn too_many_tombstones(
    guardrails: &Guardrails,
    view: &TableView,
    partition: &PartitionKey,
    found: u64,
) -> v1::Error {
    let message = guardrails.refuse_tombstones(view, partition, found);
    // A long key would not fit in the HTTP headers that carry a gRPC status.
    let fits = partition.bytes().len() <= KEY_SHOWN_BYTES_MAX;
    let components = partition.decode(view.table.partition_types()).ok().filter(|_| fits).unwrap_or_default();
    let values = components.into_iter().zip(view.table.partition_key());

    let detail = v1::LimitDetail {
        guardrail: "tombstones_max".to_owned(),
        keyspace: view.keyspace.name.clone(),
        table: view.table.name.clone(),
        partition: values.map(|(bytes, column)| value::from_bytes(bytes, &column.ty, v1::ValueForm::Typed)).collect(),
        found,
        limit: guardrails.tombstones_max,
    };
    v1::Error::with(tonic::Code::FailedPrecondition, message, v1::Outcome::NotApplied, Detail::Limit(detail))
}

/// The error of a page that exceeds a message. `results` are the rows from which it was projected.
fn page_too_large(page: &v1::ReadPage, results: &[ResultRow], view: &TableView) -> v1::Error {
    let largest = page.rows.iter().map(Message::encoded_len).zip(results).max_by_key(|(bytes, _)| *bytes);
    let (bytes, partition) =
        largest.map_or_else(Default::default, |(bytes, row)| (bytes, show_partition(&row.partition, &view.table)));
    let advice = match bytes > ANSWER_BYTES_MAX {
        true => "Select only its smaller columns, or delete or overwrite the large ones",
        false => "Ask for fewer rows per page, or select fewer columns",
    };

    let message = format!(
        "{}: a row of {bytes} bytes in {partition} makes the answer exceed the {ANSWER_BYTES_MAX} bytes of a \
         message. {advice}",
        view.name()
    );
    v1::Error::new(tonic::Code::OutOfRange, message, v1::Outcome::NotApplied)
}
