//! The spans, trace context and metrics of requests.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use parking_lot::Mutex;
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Dispatch, Span};
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::{Layer, Registry};
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::pipe_operation::Op;
use trefoil_proto::v1::{self, TimeoutDetail};

use super::{Reply, connect, insert, items, start, written};
use crate::{Client, Outcome, Repetition};

type Fields = BTreeMap<&'static str, String>;

/// Collects the fields of the requests' spans.
#[derive(Clone, Default)]
struct Spans(Arc<Mutex<Vec<(Id, Fields)>>>);

impl Layer<Registry> for Spans {
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, Registry>) {
        if attributes.metadata().target() == "trefoil_client::request" {
            self.0.lock().push((id.clone(), Fields::new()));
            self.on_record(id, &Record::new(attributes.values()), context);
        }
    }

    fn on_record(&self, id: &Id, record: &Record<'_>, _: Context<'_, Registry>) {
        if let Some((_, fields)) = self.0.lock().iter_mut().rfind(|(known, _)| known == id) {
            record.record(&mut |field: &Field, value: &dyn Debug| {
                fields.insert(field.name(), format!("{value:?}").replace('"', ""));
            });
        }
    }
}

fn timeout() -> v1::Error {
    v1::Error::timeout(TimeoutDetail::default(), Outcome::Unknown)
}

#[tokio::test]
async fn a_request_has_one_span_without_values_and_sends_its_context() {
    // With only one dispatcher, a test on another thread could disable the span's call site for good.
    let _second = Dispatch::new(Registry::default());
    let spans = Spans::default();
    let _guard = tracing::subscriber::set_default(Registry::default().with(spans.clone()));
    let cluster = start(|_, _, nth| if nth == 1 { written() } else { Reply::error(timeout()) }).await;
    let context = |id: Id| id.into_u64().to_string();
    let builder = Client::builder([cluster.address()]).traceparent(move || Span::current().id().map(context));
    let client = builder.connect().await.unwrap();

    insert(&client, 1).value("s", "secret").traced().send().await.unwrap();
    client.query("UPDATE ks.t SET s = 'secret' WHERE p = ?").bind("secret").send().await.unwrap_err();

    let spans = spans.0.lock().clone();
    let [(first, inserted), (second, updated)] = spans.as_slice() else { panic!("{spans:?}") };
    assert!(!format!("{spans:?}").contains("secret"), "{spans:?}");
    let names = ["otel.name", "db.namespace", "db.collection.name", "server.address", "error.type", "trefoil.outcome"];
    let shown = |fields: &Fields| names.map(|name| fields.get(name).cloned().unwrap_or_default());
    assert_eq!(shown(inserted), ["INSERT ks.t", "ks", "t", "127.0.0.1", "", ""]);
    assert_eq!(shown(updated), ["UPDATE ks.t", "ks", "t", "127.0.0.1", "DeadlineExceeded", "UNKNOWN"]);

    let sent = cluster.seen().into_iter().map(|(_, op)| match op {
        Op::Mutate(request) => request.options.map(|options| (options.traceparent, options.trace)).unwrap(),
        Op::Execute(request) => (request.traceparent, request.trace),
        other => panic!("{other:?}"),
    });
    let expected = [(first, true), (first, true), (second, false)].map(|(id, trace)| (context(id.clone()), trace));
    assert_eq!(sent.collect::<Vec<_>>(), expected);
}

#[tokio::test]
async fn the_metrics_count_requests_and_not_attempts() {
    let cluster = start(|_, _, nth| match nth {
        1 => Reply::Answer(Answer::Page(Box::default())),
        4 => items([None, Some(timeout())]),
        5 => items([Some(v1::Error::invalid(v1::InvalidDetail::new("too late")))]),
        _ => Reply::error(timeout()),
    })
    .await;
    let client = connect(&cluster).await;
    let counts = || {
        let metrics = client.metrics();
        [metrics.requests, metrics.errors, metrics.unknown_outcomes, metrics.retries]
    };

    client.select("ks.t").one().await.unwrap();
    assert_eq!(counts(), [1, 0, 0, 1]);
    insert(&client, 1).repetition(Repetition::Unsafe).send().await.unwrap_err();
    assert_eq!(counts(), [2, 1, 1, 1]);
    client.query("SELECT * FROM ks.t").repetition(Repetition::Unsafe).send().await.unwrap_err();
    assert_eq!(counts(), [3, 2, 1, 1]);
    client.batch().with(insert(&client, 1)).with(insert(&client, 2)).send().await.unwrap();
    assert_eq!(counts(), [4, 3, 2, 2]);
    assert!(!client.metrics().mean().unwrap().is_zero());
}
