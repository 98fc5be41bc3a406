//! Unlogged batches: one write per partition, and one answer for all of them.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message;
use trefoil_cluster::requests::WriteRequest;
use trefoil_model::{PartitionKey, TableId};
use trefoil_proto::v1;
use trefoil_proto::v1::pipe_answer::Result as Answer;

use super::request::{Arrival, Reply, Request};
use super::traced::Traced;
use super::write::Destination;
use crate::coordinate::workload::Rpc;
use crate::metrics::labels::Kind;

/// The changes for one partition, or the reason why its table or key is invalid.
type Part = (Result<Destination, v1::Error>, Vec<v1::Change>);

/// A batch whose parts are in flight.
pub struct Batch {
    state: Mutex<State>,
}

struct State {
    request: Option<Request>,
    /// The part of each mutation of the request.
    parts: Vec<usize>,
    results: Vec<Option<v1::batch_item::Result>>,
    /// Warnings about the batch as a whole.
    warnings: Vec<String>,
    unanswered: usize,
}

impl Arrival<'_> {
    /// Resolves a batch, and adds its valid parts to `writes`.
    pub(super) fn batch(&self, request: v1::BatchRequest, reply: Reply, writes: &mut Vec<(WriteRequest, Request)>) {
        let bytes = request.encoded_len();
        let options = request.options.unwrap_or_default();
        let Some(admitted) = self.open(Kind::Batch, &options, reply) else { return };
        let checked = self.check_batch(request.mutations.len(), bytes);
        let Some((warnings, mut admitted)) = admitted.with(checked) else { return };

        let (parts, part_of) = self.group_by_partition(request.mutations);
        if let Some((Ok(first), _)) = parts.first() {
            admitted.describe(Rpc::Batch, &first.table);
        }
        let traced = admitted.traced.as_deref().map(Traced::of_part);
        let batch = Batch::new(admitted, part_of, warnings);

        for (number, (destination, changes)) in parts.into_iter().enumerate() {
            let reply = Reply::Part(batch.clone(), number);
            let mut part = Request::new(Kind::Mutate, reply, options.request_id.clone(), None);
            part.traced = traced.as_deref().map(Traced::of_part);
            if let Ok(destination) = &destination {
                part.describe(Rpc::Mutate, &destination.table);
            }
            writes.extend(part.with(destination.and_then(|to| self.changes(to, changes, options.clone()))));
        }
    }

    /// Applies the guardrails on a batch as a whole, and returns their warnings.
    pub(super) fn check_batch(&self, mutations: usize, bytes: usize) -> Result<Vec<String>, v1::Error> {
        let checked = match mutations {
            0 => Err(v1::InvalidDetail::new("the batch has no mutations")),
            _ => self.shared.guardrails().check_batch(mutations, bytes).map_err(Into::into),
        };
        checked.map_err(v1::Error::invalid)
    }

    /// Joins the mutations of each partition, however they name it. Also returns the part of each mutation.
    pub(super) fn group_by_partition(&self, mutations: Vec<v1::Mutation>) -> (Vec<Part>, Vec<usize>) {
        let mut parts: Vec<Part> = Vec::with_capacity(mutations.len());
        let mut by_key: HashMap<(TableId, PartitionKey), usize> = HashMap::new();
        let mut part_of = Vec::with_capacity(mutations.len());

        for v1::Mutation { table, partition, changes } in mutations {
            let destination = self.destination(table.as_ref(), partition);
            let key = destination.as_ref().ok().map(|to| (to.table.table.id, to.key.clone()));
            let part = key.map_or(parts.len(), |key| *by_key.entry(key).or_insert(parts.len()));
            part_of.push(part);
            match parts.get_mut(part) {
                Some((_, joined)) => joined.extend(changes),
                None => parts.push((destination, changes)),
            }
        }
        (parts, part_of)
    }
}

impl Batch {
    /// A batch whose mutations belong to these parts.
    pub fn new(request: Request, parts: Vec<usize>, warnings: Vec<String>) -> Arc<Batch> {
        let count = parts.iter().max().map_or(0, |last| last + 1);
        let results = (0..count).map(|_| None).collect();
        let state = State { request: Some(request), parts, results, warnings, unanswered: count };
        Arc::new(Batch { state: Mutex::new(state) })
    }

    pub(super) fn finish_part(&self, part: usize, answer: Answer) {
        let mut state = self.state.lock();
        state.results[part] = Some(match answer {
            Answer::Write(write) => v1::batch_item::Result::Write(write),
            Answer::Error(error) => v1::batch_item::Result::Error(*error),
            Answer::Batch(_) | Answer::Page(_) | Answer::Executed(_) | Answer::Prepared(_) | Answer::Conditional(_) => {
                let text = "a part of a batch got the wrong kind of answer";
                v1::batch_item::Result::Error(v1::Error::new(tonic::Code::Internal, text, v1::Outcome::Unknown))
            }
        });

        state.unanswered -= 1;
        if state.unanswered > 0 {
            return;
        }

        let parts = std::mem::take(&mut state.parts);
        let item = |part: usize| {
            let result = state.results[part].clone();
            // Only a part's first mutation carries its warnings; repeating them could exceed the message size.
            if let Some(v1::batch_item::Result::Write(write)) = &mut state.results[part] {
                write.warnings.clear();
            }
            v1::BatchItem { result }
        };
        let items = parts.into_iter().map(item).collect();
        let warnings = std::mem::take(&mut state.warnings);

        if let Some(request) = state.request.take() {
            drop(state);
            request.finish(Answer::Batch(v1::BatchResult { items, warnings }));
        }
    }
}
