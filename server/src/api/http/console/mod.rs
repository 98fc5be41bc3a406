//! The web console: its files, and the JSON that its script fetches. The page itself is in `server/console`.
//!
//! ```text
//!   request ─► origin ─► Auth::authenticate ─┬─► files
//!                                            ├─► cluster, jobs ─► Admin    (the monitor right)
//!                                            └─► statements ─► a lane      (the statement's rights)
//! ```
//!
//! An error is an HTTP status with a line of plain text.

mod certificates;
mod change_streams;
mod cluster;
mod files;
mod jobs;
mod links;
pub(super) mod origin;
mod settings;
mod statements;
mod statistics;
mod traces;
mod workload;

use std::sync::{Arc, OnceLock};

use axum::extract::{ConnectInfo, DefaultBodyLimit, Query, Request, State};
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE};
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post};
use axum::{Extension, Router};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{Code, Status};
use trefoil_meta::metadata::{Object, Right};

use super::guard::refuse;
use super::{Condition, Health};
use crate::admin::Admin;
use crate::api::statements::PreparedCache;
use crate::auth::{Auth, Call, Login};
use crate::coordinate::Lane;
use crate::metrics::outcome_name;
use crate::net::remote::Remote;

/// The largest request body, in bytes.
const BODY_BYTES_MAX: usize = 1 << 20;

/// The most requests of all consoles that the node works on at a time.
const REQUESTS_MAX: usize = 32;

/// Sent with every response. The page loads only its own files, cannot be framed, and cannot turn text into markup.
const HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
         trusted-types 'none'",
    ),
    ("x-frame-options", "DENY"),
    ("x-content-type-options", "nosniff"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("cache-control", "no-store"),
];

/// The parts of a serving node that the console uses.
#[derive(Clone)]
pub(crate) struct Backend {
    pub(crate) admin: Arc<Admin>,
    pub(crate) prepared: Arc<PreparedCache>,
    /// The lane that runs the console's statements, and its runtime.
    pub(crate) lane: Arc<Lane>,
    pub(crate) runtime: Handle,
}

/// The console of one node.
pub(crate) struct Console {
    health: Arc<Health>,
    auth: Arc<Auth>,
    /// The `host:port` of the HTTP port, if it is not the listen address.
    address: Option<String>,
    backend: OnceLock<Backend>,
    requests: Arc<Semaphore>,
}

/// Why a request failed.
struct Failure(StatusCode, String);

impl Console {
    /// A console that also answers to the host name in `address`.
    pub(crate) fn new(health: Arc<Health>, auth: Arc<Auth>, address: Option<String>) -> Console {
        Console { health, auth, address, backend: OnceLock::new(), requests: Arc::new(Semaphore::new(REQUESTS_MAX)) }
    }

    /// Connects the console to the node, once that has started.
    pub(crate) fn attach(&self, backend: Backend) {
        // A node starts once.
        let _ = self.backend.set(backend);
    }

    /// Adds the console's routes to `pages`, whose layers do not apply to them.
    pub(crate) fn add_to(self: Arc<Self>, pages: Router) -> Router {
        let routes = Router::new()
            .route("/", get(files::page))
            .route("/console/{file}", get(files::file))
            .route("/console/api/session", get(session))
            .route("/console/api/traces", get(traces::list))
            .route("/console/api/traces/{id}", get(traces::show))
            .route("/console/api/certificates", get(certificates::list))
            .route("/console/api/cluster", monitored("GET /console/api/cluster", cluster::status))
            .route("/console/api/statements", queried("GET /console/api/statements", workload::statements))
            .route("/console/api/clients", queried("GET /console/api/clients", workload::clients))
            .route("/console/api/backups", monitored("GET /console/api/backups", jobs::backups))
            .route("/console/api/settings", monitored("GET /console/api/settings", settings::report))
            .route("/console/api/history", queried("GET /console/api/history", statistics::history))
            .route("/console/api/tables", queried("GET /console/api/tables", statistics::tables))
            .route("/console/api/replicas", queried("GET /console/api/replicas", statistics::replicas))
            .route("/console/api/drills", monitored("GET /console/api/drills", jobs::drills))
            .route("/console/api/repairs", monitored("GET /console/api/repairs", jobs::repairs))
            .route("/console/api/events", monitored("GET /console/api/events", jobs::events))
            .route("/console/api/cql", post(statements::execute).layer(DefaultBodyLimit::max(BODY_BYTES_MAX)))
            .route_layer(from_fn_with_state(self.clone(), guard));
        routes.with_state(self).merge(pages)
    }

    /// Admits one request to the node.
    fn admit(&self) -> Result<(Backend, OwnedSemaphorePermit), Failure> {
        let unavailable = |text| Failure(StatusCode::SERVICE_UNAVAILABLE, text);
        let backend = match (self.health.condition(), self.backend.get()) {
            (Condition::Serving, Some(backend)) => backend.clone(),
            (Condition::Starting(reason), _) => return Err(unavailable(format!("the node is starting: {reason}"))),
            _ => return Err(unavailable("the node is stopping".to_owned())),
        };

        let permit = self.requests.clone().try_acquire_owned().map_err(|_| {
            let text = format!("this node is working on {REQUESTS_MAX} console requests; retry, or use another node");
            Failure(StatusCode::TOO_MANY_REQUESTS, text)
        })?;
        Ok((backend, permit))
    }
}

async fn guard(State(console): State<Arc<Console>>, request: Request, next: Next) -> Response {
    let mut response = identify(&console, request, next).await;
    for (name, value) in HEADERS {
        response.headers_mut().insert(HeaderName::from_static(name), HeaderValue::from_static(value));
    }
    response
}

/// Checks where a request comes from and who sends it, and passes it on with its [`Call`].
async fn identify(console: &Console, mut request: Request, next: Next) -> Response {
    let remote = request.extensions().get::<ConnectInfo<Remote>>().map(|info| info.0.clone()).unwrap_or_default();

    let path = request.uri().path();
    let operation = if path == "/console/api/cql" { "POST /console/api/cql" } else { "GET /console" };
    let mut checked = origin::check_host(request.headers(), remote.is_encrypted, console.address.as_deref());
    if path.starts_with("/console/api/") {
        checked = checked.and_then(|()| origin::check_same_origin(request.headers()));
    }
    if let Err(reason) = checked {
        return Failure(StatusCode::FORBIDDEN, reason.to_owned()).into_response();
    }

    let login = request.headers_mut().remove(AUTHORIZATION).map(|header| Login::basic(header.as_bytes()));
    match console.auth.authenticate(operation, &remote, login).await {
        Ok(call) => {
            request.extensions_mut().insert(Arc::new(call));
            next.run(request).await
        }
        Err(denial) => refuse(&denial),
    }
}

/// Reports the caller's role, so that the page asks only for what the role may see.
async fn session(Extension(call): Extension<Arc<Call>>) -> Response {
    let role = call.role().map(|role| &**role);
    json_response(&json!({ "role": role, "may_monitor": call.may(Right::Monitor, Object::Cluster) }))
}

/// A route that needs the monitor right, and is audited like the RPCs that show the same.
fn monitored<F>(operation: &'static str, view: fn(Arc<Admin>) -> F) -> MethodRouter<Arc<Console>>
where
    F: Future<Output = Result<Value, Status>> + Send + 'static,
{
    get(move |State(console): State<Arc<Console>>, Extension(caller): Extension<Arc<Call>>| async move {
        let call = caller.begin(operation);
        call.require(Right::Monitor, Object::Cluster).map_err(Status::from)?;
        let (backend, _permit) = console.admit()?;

        let record = call.record(None);
        let viewed = view(backend.admin).await;
        record.finish(outcome_name(viewed.as_ref().map_or_else(Status::code, |_| Code::Ok)));
        Ok::<_, Failure>(json_response(&viewed?))
    })
}

/// Like [`monitored`], for a view that depends on the caller and the query string.
fn queried<P, F>(operation: &'static str, view: fn(Arc<Admin>, Arc<Call>, P) -> F) -> MethodRouter<Arc<Console>>
where
    P: DeserializeOwned + Send + 'static,
    F: Future<Output = Result<Value, Status>> + Send + 'static,
{
    get(
        move |State(console): State<Arc<Console>>,
              Extension(caller): Extension<Arc<Call>>,
              Query(parameters): Query<P>| async move {
            let call = Arc::new(caller.begin(operation));
            call.require(Right::Monitor, Object::Cluster).map_err(Status::from)?;
            let (backend, _permit) = console.admit()?;

            let record = call.record(None);
            let viewed = view(backend.admin, call.clone(), parameters).await;
            record.finish(outcome_name(viewed.as_ref().map_or_else(Status::code, |_| Code::Ok)));
            Ok::<_, Failure>(json_response(&viewed?))
        },
    )
}

fn json_response(value: &Value) -> Response {
    ([(CONTENT_TYPE, "application/json")], value.to_string()).into_response()
}

impl Failure {
    fn new(code: Code, message: String) -> Failure {
        let status = match code {
            Code::InvalidArgument | Code::OutOfRange | Code::NotFound => StatusCode::BAD_REQUEST,
            Code::AlreadyExists | Code::FailedPrecondition | Code::Aborted => StatusCode::CONFLICT,
            Code::PermissionDenied | Code::Unauthenticated => StatusCode::FORBIDDEN,
            Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Failure(status, message)
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Failure {
        Failure::new(status.code(), status.message().to_owned())
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (self.0, self.1 + "\n").into_response()
    }
}

/// The name of a protobuf enum's value, for display: `REPAIR_STATE_NOT_PROVEN` becomes `not proven`.
fn label(name: &str, prefix: &str) -> String {
    name.trim_start_matches(prefix).replace('_', " ").to_lowercase()
}
