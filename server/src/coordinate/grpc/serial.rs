//! Resolves conditional writes, serial reads and logged batches, and encodes their results.

use prost::Message;
use trefoil_cluster::requests::{
    Failure, ReadRequest, ReadTarget, SerialLevel, SerialRequest, SerialResult, WriteRequest,
};
use trefoil_convert::{level, read};
use trefoil_cql::conditional::Program;
use trefoil_model::{ReadCost, Stamp, Target};
use trefoil_proto::v1::conditional_write_result::Result as Decision;
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::{self, InvalidDetail};

use super::outcome::{encode_failure, encode_written};
use super::read::{Presentation, encode_read_failure};
use super::request::{Arrival, Reply};
use super::write::Destination;
use super::{guards, table};
use crate::coordinate::guardrails::Guardrails;
use crate::coordinate::host::SerialCallback;
use crate::coordinate::workload::{Rpc, serial_cost};
use crate::metrics::labels::Kind;

impl Arrival<'_> {
    /// Resolves a conditional write. Answers an invalid one and returns `None`.
    pub(super) fn conditional_write(
        &self,
        mut request: v1::ConditionalWriteRequest,
        reply: Reply,
    ) -> Option<(SerialRequest, SerialCallback)> {
        let options = request.options.take().unwrap_or_default();
        let admitted = self.open(Kind::Conditional, &options, reply)?;
        let ((serial, presentation), mut admitted) = admitted.with(self.resolve_conditional(request, &options))?;
        admitted.describe(Rpc::ConditionalWrite, &serial.read.table);

        let read = serial.read.clone();
        let callback: SerialCallback = Box::new(move |lane, result| {
            let cost = serial_cost(&result);
            let answer = match decision(&lane.shared.guardrails(), &read, presentation, result) {
                Ok(decision) => Answer::Conditional(Box::new(v1::ConditionalWriteResult { result: Some(decision) })),
                Err(error) => Answer::Error(Box::new(error)),
            };
            admitted.finish_with_cost(answer, &cost);
        });
        Some((serial, callback))
    }

    fn resolve_conditional(
        &self,
        request: v1::ConditionalWriteRequest,
        options: &v1::Options,
    ) -> Result<(SerialRequest, Presentation), v1::Error> {
        let Some(v1::Mutation { table, partition, changes }) = request.mutation else {
            return Err(v1::Error::invalid(InvalidDetail::new("the request has no mutation")));
        };

        let serial = serial_level(request.serial_consistency)?;
        let Destination { table, key, .. } = self.destination(table.as_ref(), partition)?;
        let resolve = || {
            if options.default_timestamp_us.is_some() {
                return Err(InvalidDetail::new("a conditional write cannot have a timestamp; the server assigns it"));
            }
            if changes.is_empty() {
                return Err(InvalidDetail::new("the mutation has no changes"));
            }

            let guards = guards::resolve(request.guards, &table.table)?;
            let program =
                Program { guards, changes: self.resolve_changes(changes, &table.table)?, ..Program::default() };
            let level = level::to_model(options.consistency)?;
            let observed = Stamp(options.observed_stamp);
            let read =
                program.read(&table, key, level, self.deadline, observed, self.shared.guardrails().of_reads())?;

            let value_form = request.value_form;
            let omit_columns = request.omit_columns;
            let projection =
                read::projection(v1::Projection { value_form, omit_columns, ..Default::default() }, &table.table)?;
            Ok((SerialRequest { read, serial, program: Some(program.encode()) }, Presentation::new(projection)))
        };
        resolve().map_err(|detail| table::invalid(&table, detail))
    }

    /// Resolves a serial read. Answers an invalid one and returns `None`.
    pub(super) fn serial_read(
        &self,
        request: v1::SerialReadRequest,
        reply: Reply,
    ) -> Option<(SerialRequest, SerialCallback)> {
        let mut wire = request.read.unwrap_or_default();
        let options = wire.options.take().unwrap_or_default();
        let admitted = self.open(Kind::SerialRead, &options, reply)?;
        let resolved = self.resolve_read(wire, &options).and_then(|(read, presentation)| {
            if !matches!(read.targets[..], [ReadTarget { target: Target::Partition(_), .. }]) {
                let reason = "a serial read needs the key of one partition, and ranges that begin before they end";
                return Err(table::invalid(&read.table, InvalidDetail::new(reason)));
            }
            Ok((SerialRequest { read, serial: serial_level(request.serial_consistency)?, program: None }, presentation))
        });

        let ((serial, presentation), mut admitted) = admitted.with(resolved)?;
        admitted.describe(Rpc::SerialRead, &serial.read.table);
        let read = serial.read.clone();

        let callback: SerialCallback = Box::new(move |lane, result| {
            let guardrails = &lane.shared.guardrails();
            let cost = serial_cost(&result);
            let result = result.map_err(|failure| encode_read_failure(guardrails, &read.table, failure));
            let typed_bytes = &mut admitted.typed_bytes;
            let encoded = result.and_then(|result| {
                presentation.encode(guardrails, &read, &ReadCost::default(), result.page, typed_bytes)
            });
            match encoded {
                Ok(page) => admitted.finish_with_cost(Answer::Page(page), &cost),
                Err(error) => admitted.finish_with_cost(Answer::Error(Box::new(error)), &cost),
            }
        });
        Some((serial, callback))
    }

    /// Resolves a logged batch. One invalid mutation refuses all. Answers an invalid batch and returns `None`.
    pub(super) fn logged_batch(
        &self,
        request: v1::BatchRequest,
        reply: Reply,
    ) -> Option<(Vec<WriteRequest>, SerialCallback)> {
        let bytes = request.encoded_len();
        let options = request.options.unwrap_or_default();
        let admitted = self.open(Kind::Batch, &options, reply)?;
        let resolved = self.check_batch(request.mutations.len(), bytes).and_then(|warnings| {
            let parts = self.group_by_partition(request.mutations).0.into_iter();
            let parts = parts.map(|(destination, changes)| self.changes(destination?, changes, options.clone()));
            Ok((parts.collect::<Result<Vec<_>, _>>()?, warnings))
        });

        let ((parts, warnings), mut admitted) = admitted.with(resolved)?;
        if let Some(first) = parts.first() {
            admitted.describe(Rpc::LoggedBatch, &first.table);
        }

        let callback: SerialCallback = Box::new(move |_, result| match result.map(|result| result.written) {
            Ok(Some(mut written)) => {
                written.warnings.extend(warnings);
                admitted.finish_write(Ok(written));
            }
            Ok(None) => {
                let text = "internal error: the logged batch ended without a result";
                admitted.fail(v1::Error::new(tonic::Code::Internal, text, v1::Outcome::Unknown));
            }
            Err(failure) => admitted.fail(encode_failure(failure)),
        });
        Some((parts, callback))
    }
}

fn serial_level(code: i32) -> Result<SerialLevel, v1::Error> {
    Ok(level::serial_to_model(code).map_err(v1::Error::invalid)?.unwrap_or(SerialLevel::Serial))
}

fn decision(
    guardrails: &Guardrails,
    read: &ReadRequest,
    presentation: Presentation,
    result: Result<SerialResult, Failure>,
) -> Result<Decision, v1::Error> {
    let SerialResult { written, page } =
        result.map_err(|failure| encode_read_failure(guardrails, &read.table, failure))?;
    Ok(match written {
        Some(written) => Decision::Applied(encode_written(written)),
        None => Decision::Current(*presentation.encode(guardrails, read, &ReadCost::default(), page, &mut 0)?),
    })
}
