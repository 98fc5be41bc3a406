//! The standard input of a node that another program has started. Its end stops the node, and each line is an entry for
//! the event log. That is how `trefoild dev` records faults without a call that other clusters would have to refuse.

use std::io::{BufRead, Read};
use std::pin::Pin;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use trefoil_meta::events::{Event, Topic};
use trefoil_model::Stamp;

use super::StopWhen;
use crate::event_queue::EventQueue;

/// Longer lines are ignored.
const LINE_BYTES_MAX: u64 = 8 << 10;

/// One line, as JSON. The event log keeps one copy of equal notes, however many nodes get them.
#[derive(Serialize, Deserialize)]
pub(crate) struct Note {
    pub(crate) at_us: i64,
    pub(crate) text: String,
    pub(crate) cause: String,
}

/// Reads notes from standard input, and returns a future that completes when the input ends. If `stop_when` is
/// `Signalled`, nothing is read and the future never completes.
pub(super) fn follow(stop_when: StopWhen, events: Arc<EventQueue>) -> Pin<Box<dyn Future<Output = ()>>> {
    if stop_when == StopWhen::Signalled {
        return Box::pin(std::future::pending());
    }

    let (ended, end) = oneshot::channel::<()>();
    let reader = std::thread::Builder::new().name("input".to_owned()).spawn(move || {
        let mut input = std::io::stdin().lock();
        let mut line = Vec::new();
        while matches!((&mut input).take(LINE_BYTES_MAX).read_until(b'\n', &mut line), Ok(1..)) {
            if let Ok(Note { at_us, text, cause }) = serde_json::from_slice(&line) {
                events.push(Event::new(Stamp(at_us), Topic::Command, &text, &cause));
            }
            line.clear();
        }
        drop(ended);
    });

    if let Err(error) = reader {
        tracing::error!(%error, "cannot watch standard input; closing it will not stop the node");
        return Box::pin(std::future::pending());
    }
    Box::pin(async { drop(end.await) })
}
