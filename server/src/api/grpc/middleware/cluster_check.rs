//! Refuses calls that are meant for another cluster. A client dials the addresses that its cluster advertises, and
//! behind a tunnel or after a restore, this node may listen at one of them.

use axum::extract::{Request, State};
use axum::http::HeaderValue;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use tonic::Code;
use tonic::service::Routes;
use trefoil_proto::{CLUSTER_HEADER, v1};
use uuid::Uuid;

use super::stock_retries;

/// Puts the check before all of `routes`. It must precede the guard, so that a client that has reached the wrong
/// cluster learns that, and not that its password is wrong.
pub(in crate::api::grpc) fn protect(routes: Routes, cluster: Uuid) -> Routes {
    routes.into_axum_router().layer(from_fn_with_state(cluster, check)).into()
}

async fn check(State(cluster): State<Uuid>, request: Request, next: Next) -> Response {
    let Some(wanted) = request.headers().get(CLUSTER_HEADER).cloned() else { return next.run(request).await };
    if let Some(error) = refusal(&wanted, cluster) {
        let mut response: Response = error.into_status().into_http();
        stock_retries::report_outcome(response.headers_mut(), stock_retries::is_retry(request.headers()));
        return response;
    }

    let mut response = next.run(request).await;
    response.headers_mut().insert(CLUSTER_HEADER, wanted);
    response
}

/// The caller is not authenticated yet, so the message says nothing about this cluster.
fn refusal(wanted: &HeaderValue, cluster: Uuid) -> Option<v1::Error> {
    match Uuid::try_parse_ascii(wanted.as_bytes()) {
        Ok(wanted) if wanted == cluster => None,
        Ok(wanted) => {
            let text = format!(
                "this address belongs to another cluster than {wanted}; check the addresses that its nodes advertise, \
                 or reconnect if it was replaced"
            );
            Some(v1::Error::new(Code::Unavailable, text, v1::Outcome::NotApplied))
        }
        Err(_) => {
            let text = format!("the header {CLUSTER_HEADER} must be a cluster ID, as `trefoil status` shows it");
            Some(v1::Error::invalid(v1::InvalidDetail::new(text)))
        }
    }
}
