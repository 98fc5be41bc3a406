//! Authentication on the HTTP port. Every page needs the monitor right, except that `/healthz` returns its status code
//! and its first word to any caller. Without authentication, a node on loopback treats a request for a foreign host
//! name likewise, because that is how a web site would reach it. The console has its own guard.

use std::sync::Arc;

use axum::Router;
use axum::body::to_bytes;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::StatusCode;
use axum::http::header::{AUTHORIZATION, HOST, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use trefoil_meta::metadata::{Object, Right};

use super::console::origin::check_host;
use crate::auth::{Auth, Denial, Login};
use crate::net::remote::{Remote, Subject};

/// Puts all of `router` behind a guard, unless the node requires no authentication and `allows_insecure`.
pub(super) fn protect(router: Router, auth: Arc<Auth>, allows_insecure: bool) -> Router {
    if auth.is_required() {
        return router.layer(from_fn_with_state(auth, guard));
    }
    if allows_insecure { router } else { router.layer(from_fn(guard_loopback)) }
}

async fn guard_loopback(request: Request, next: Next) -> Response {
    let is_encrypted = request.extensions().get::<ConnectInfo<Remote>>().is_some_and(|info| info.0.is_encrypted);
    // A browser always names the host.
    if !request.headers().contains_key(HOST) || check_host(request.headers(), is_encrypted, None).is_ok() {
        return next.run(request).await;
    }

    if request.uri().path() == "/healthz" {
        return first_word(next.run(request).await).await;
    }
    let text = "this node does not answer to this host name; use an IP address or localhost, or set \
                node.allow_insecure\n";
    (StatusCode::FORBIDDEN, text).into_response()
}

async fn guard(State(auth): State<Arc<Auth>>, mut request: Request, next: Next) -> Response {
    let remote = request.extensions().get::<ConnectInfo<Remote>>().map(|info| info.0.clone()).unwrap_or_default();
    let login = request.headers_mut().remove(AUTHORIZATION).map(|header| Login::basic(header.as_bytes()));
    let is_anonymous = login.is_none() && !matches!(remote.certificate, Some(Subject::Client(_)));
    let (is_health, operation) = match request.uri().path() {
        "/healthz" => (true, "GET /healthz"),
        "/metrics" => (false, "GET /metrics"),
        _ => (false, "unknown"),
    };

    if is_health && is_anonymous {
        return first_word(next.run(request).await).await;
    }

    let call = auth.authenticate(operation, &remote, login).await;
    match call.and_then(|call| call.require(Right::Monitor, Object::Cluster)) {
        Ok(()) => next.run(request).await,
        Err(_) if is_health => first_word(next.run(request).await).await,
        Err(denial) => refuse(&denial),
    }
}

async fn first_word(response: Response) -> Response {
    let status = response.status();
    let text = to_bytes(response.into_body(), usize::MAX).await.unwrap_or_default();
    let word: String =
        text.iter().take_while(|byte| byte.is_ascii_alphabetic()).map(|byte| char::from(*byte)).collect();
    (status, word + "\n").into_response()
}

pub(super) fn refuse(denial: &Denial) -> Response {
    let text = format!("{denial}\n");
    match denial {
        Denial::Unauthenticated(_) | Denial::WrongLogin => {
            (StatusCode::UNAUTHORIZED, [(WWW_AUTHENTICATE, "Basic realm=\"trefoil\"")], text).into_response()
        }
        Denial::Forbidden(_) => (StatusCode::FORBIDDEN, text).into_response(),
        Denial::Throttled => (StatusCode::TOO_MANY_REQUESTS, [(RETRY_AFTER, "1")], text).into_response(),
        Denial::Starting => (StatusCode::SERVICE_UNAVAILABLE, text).into_response(),
    }
}
