//! The middleware in front of every RPC: identifies the caller, applies the RPC's rule, and records the call.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::HeaderMap;
use axum::http::header::{AUTHORIZATION, USER_AGENT};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http_body::Frame;
use tonic::service::Routes;
use tonic::{Code, Status};
use trefoil_proto::v1;

use super::rules::{Need, Rule};
use super::stock_retries;
use crate::auth::{Auth, Call, Denial, Login};
use crate::memory::Busy;
use crate::metrics::outcome_name;
use crate::net::remote::Remote;

/// The version of the package `trefoil.v1`.
const API_VERSION: u32 = 1;

/// Puts all of `routes` behind the guard.
pub(in crate::api::grpc) fn protect(routes: Routes, auth: Arc<Auth>) -> Routes {
    routes.into_axum_router().layer(from_fn_with_state(auth, guard)).into()
}

/// Splits a request that has passed the guard into its caller and its message.
pub(crate) fn open<T>(request: tonic::Request<T>) -> Result<(Arc<Call>, T), Status> {
    let (_, mut extensions, message) = request.into_parts();
    let call = extensions.remove().ok_or_else(|| Status::internal("the caller was not identified"))?;
    Ok((call, message))
}

async fn guard(State(auth): State<Arc<Auth>>, request: Request, next: Next) -> Response {
    let is_retry = stock_retries::is_retry(request.headers());
    let mut response = admit(auth, request, next).await.unwrap_or_else(Status::into_http);
    stock_retries::report_outcome(response.headers_mut(), is_retry);
    response
}

async fn admit(auth: Arc<Auth>, mut request: Request, next: Next) -> Result<Response, Status> {
    let rule = Rule::of(request.uri().path());
    if rule.is_some_and(|rule| rule.need == Need::Nothing) {
        return Ok(next.run(request).await);
    }

    let remote = request.extensions().get::<Remote>().cloned().unwrap_or_default();
    remote.meter.client.record_handshake(API_VERSION, || user_agent(request.headers()));
    remote.meter.client.count_requests(1);

    let login = request.headers_mut().remove(AUTHORIZATION).map(|header| Login::basic(header.as_bytes()));
    let busy = Busy::new(&remote.meter);
    let call = Arc::new(auth.authenticate(rule.map_or("unknown", |rule| rule.name), &remote, login).await?);
    drop(busy);

    remote.meter.client.identify(call.role());
    request.extensions_mut().insert(call.clone());

    let Some(rule) = rule else {
        return if auth.is_required() {
            Err(Status::unimplemented("no such RPC"))
        } else {
            Ok(next.run(request).await)
        };
    };
    rule.check(&call)?;

    let record = rule.is_audited.then(|| call.record(None));
    let response = next.run(request).await;
    // A call that fails before its first message has its status in the headers.
    let failure = response.headers().get(Status::GRPC_STATUS).map(|code| Code::from_bytes(code.as_bytes()));
    record.into_iter().for_each(|record| record.finish(outcome_name(failure.unwrap_or(Code::Ok))));

    if !rule.is_stream || failure.is_some() || call.is_unrestricted() {
        return Ok(response);
    }
    let revoked = async move { call.revoked(|call| rule.check(call)).await }.boxed();
    Ok(response.map(|body| Body::new(Revocable(Some((body, revoked))))))
}

fn user_agent(headers: &HeaderMap) -> String {
    headers.get(USER_AGENT).map(|agent| String::from_utf8_lossy(agent.as_bytes()).into_owned()).unwrap_or_default()
}

/// A response stream that ends with a denial as soon as there is one. Every frame of tonic holds whole messages.
struct Revocable(Option<(Body, BoxFuture<'static, Denial>)>);

impl http_body::Body for Revocable {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Some((body, revoked)) = &mut self.0 else { return Poll::Ready(None) };
        let Poll::Ready(denial) = revoked.poll_unpin(context) else { return Pin::new(body).poll_frame(context) };

        self.0 = None;
        let denial = v1::Error::from(denial);
        // Operations that a Pipe had started may still be applied.
        let status = v1::Error::new(denial.status_code(), denial.message, v1::Outcome::Unknown).into_status();
        let mut trailers = HeaderMap::new();
        Poll::Ready(Some(
            status.add_header(&mut trailers).map(|()| Frame::trailers(trailers)).map_err(axum::Error::new),
        ))
    }
}
