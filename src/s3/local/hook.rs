//! Injects HTTP faults into the local server's requests and responses.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderValue, RETRY_AFTER};
use hyper::service::Service;
use hyper::{Method, StatusCode};
use s3s::service::S3Service;
use s3s::{Body, HttpResponse};

/// The properties of a request by which a hook chooses its fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// GET, PUT, ...
    pub method: Method,
    /// `/bucket/key`, without the query.
    pub path: String,
    /// The query string, without the question mark.
    pub query: String,
    /// The body's length according to `Content-Length`, or 0 without that header.
    pub body_bytes: u64,
}

impl Request {
    pub(super) fn of(request: &hyper::Request<Incoming>) -> Request {
        Request {
            method: request.method().clone(),
            path: request.uri().path().to_owned(),
            query: request.uri().query().unwrap_or_default().to_owned(),
            body_bytes: length(request).unwrap_or(0),
        }
    }

    /// Whether it is a PUT of a whole object, or the end of a multipart upload.
    fn completes_object(&self) -> bool {
        self.method == if self.query.contains("uploadId=") { Method::POST } else { Method::PUT }
    }
}

/// A fault to inject into a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HttpFault {
    /// The server does not execute the request, and responds with this HTTP status and S3 error code, for example 503
    /// and `SlowDown`.
    Answers(u16, &'static str),
    /// As `Answers`, with a `Retry-After` header of this many seconds.
    AsksToWait(u16, &'static str, u64),
    /// The connection closes before the request is executed.
    Closes,
    /// The request is executed, and the connection closes before the response.
    AnswerLost,
    /// Half of the response body is sent, then the connection closes.
    CutShort,
    /// Half of the response body is sent, then the response stalls forever.
    Halts,
    /// The server never responds.
    Stalls,
}

/// Chooses the fault for each request. `None` lets the request through.
pub type Hook = dyn Fn(&Request) -> Option<HttpFault> + Send + Sync;

/// Called with the path, `bucket/key`, of each object that has been stored.
pub type OnStored = dyn Fn(&str) + Send + Sync;

/// A server behind a hook.
#[derive(Clone)]
pub(super) struct Hooked {
    pub service: S3Service,
    pub hook: Option<Arc<Hook>>,
    pub on_stored: Option<Arc<OnStored>>,
}

impl Service<hyper::Request<Incoming>> for Hooked {
    type Response = HttpResponse;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<HttpResponse>>;

    fn call(&self, request: hyper::Request<Incoming>) -> Self::Future {
        let seen = Request::of(&request);
        let fault = self.hook.as_ref().and_then(|hook| hook(&seen));
        let service = self.service.clone();
        let on_stored = self.on_stored.clone().filter(|_| seen.completes_object());

        Box::pin(async move {
            let done = async move {
                let response = Service::call(&service, request).await;
                let response = response.map_err(|error| io::Error::other(format!("{error:?}")))?;
                if let Some(on_stored) = on_stored.filter(|_| response.status().is_success()) {
                    on_stored(seen.path.trim_start_matches('/'));
                }
                io::Result::Ok(response)
            };

            match fault {
                None => done.await,
                Some(HttpFault::Answers(status, code)) => refusal(status, code, None),
                Some(HttpFault::AsksToWait(status, code, seconds)) => refusal(status, code, Some(seconds)),
                Some(HttpFault::Closes) => Err(io::ErrorKind::ConnectionReset.into()),
                Some(HttpFault::AnswerLost) => {
                    done.await?;
                    Err(io::ErrorKind::ConnectionReset.into())
                }
                Some(HttpFault::CutShort) => {
                    half(done.await?, stream::iter([Err(io::ErrorKind::ConnectionReset.into())])).await
                }
                Some(HttpFault::Halts) => half(done.await?, stream::pending()).await,
                Some(HttpFault::Stalls) => std::future::pending().await,
            }
        })
    }
}

fn length(request: &hyper::Request<Incoming>) -> Option<u64> {
    request.headers().get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

fn refusal(status: u16, code: &str, wait_s: Option<u64>) -> io::Result<HttpResponse> {
    let text = format!("<?xml version=\"1.0\"?><Error><Code>{code}</Code><Message>by plan</Message></Error>");
    let mut response = HttpResponse::new(Body::from(Bytes::from(text)));
    *response.status_mut() = StatusCode::from_u16(status).map_err(io::Error::other)?;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
    if let Some(seconds) = wait_s {
        response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(seconds));
    }
    Ok(response)
}

/// Replaces the body of `response` by its first half, followed by `rest`.
async fn half(
    response: HttpResponse,
    rest: impl Stream<Item = io::Result<Frame<Bytes>>> + Send + 'static,
) -> io::Result<HttpResponse> {
    let (head, body) = response.into_parts();
    let whole = BodyExt::collect(body).await.map_err(|error| io::Error::other(error.to_string()))?.to_bytes();
    let half = whole.slice(..whole.len() / 2);
    let body = StreamBody::new(stream::iter([Ok(Frame::data(half))]).chain(rest));
    Ok(HttpResponse::from_parts(head, Body::http_body_unsync(body)))
}
