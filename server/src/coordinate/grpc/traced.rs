//! The trace context and the trace of a `Data` operation.

use std::sync::Arc;

use trefoil_convert::level;
use trefoil_proto::v1;
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::pipe_operation::Op as Operation;

use crate::coordinate::traceparent::TraceParent;
use crate::coordinate::traces::Recording;
use crate::coordinate::workload::Subject;

/// Starts a trace for the caller, unless the request is internal.
pub(crate) type BeginTrace<'a> = &'a dyn Fn() -> Option<Arc<Recording>>;

/// The trace context and the trace of an operation that has either. Boxed, so that other operations stay small.
pub(super) struct Traced {
    pub(super) parent: Option<TraceParent>,
    pub(super) recording: Option<Arc<Recording>>,
    consistency: i32,
}

impl Traced {
    /// Reads the options of an operation, and starts its trace if they ask for one.
    pub(super) fn begin(operation: &mut Operation, begin_trace: BeginTrace<'_>) -> Option<Box<Traced>> {
        let options = options_of(operation)?.as_mut().filter(|it| it.trace || !it.traceparent.is_empty())?;

        // Taken, because each part of a batch copies the options.
        let parent = TraceParent::parse(&std::mem::take(&mut options.traceparent));
        let recording = options.trace.then(begin_trace).flatten().inspect(|recording| recording.set_parent(parent));
        Some(Box::new(Traced { parent, recording, consistency: options.consistency }))
    }

    /// The context for a part of a batch, whose answer does not end the trace.
    pub(super) fn of_part(&self) -> Box<Traced> {
        Box::new(Traced { recording: None, ..*self })
    }

    /// Ends the trace.
    pub(super) fn finish(&self, subject: &Subject, answer: &Answer) {
        let Some(recording) = &self.recording else { return };
        let level = level::to_model(self.consistency).map(|level| level.to_string());
        recording.describe(&subject.shape().text, level.unwrap_or_default());

        recording.finish_operation(match answer {
            Answer::Error(error) => Some(error),
            Answer::Batch(batch) => batch.items.iter().find_map(|item| match &item.result {
                Some(v1::batch_item::Result::Error(error)) => Some(error),
                _ => None,
            }),
            _ => None,
        });
    }
}

/// The field that holds the options of an operation. Statements have none.
pub(crate) fn options_of(operation: &mut Operation) -> Option<&mut Option<v1::Options>> {
    Some(match operation {
        Operation::Mutate(request) => &mut request.options,
        Operation::Increment(request) => &mut request.options,
        Operation::Batch(request) | Operation::LoggedBatch(request) => &mut request.options,
        Operation::Read(request) => &mut request.options,
        Operation::ConditionalWrite(request) => &mut request.options,
        Operation::SerialRead(request) => &mut request.read.as_mut()?.options,
        Operation::Execute(_) | Operation::Prepare(_) => return None,
    })
}
