//! The revoked and the seen certificates. They name roles and addresses, so the route needs the admin right.

use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use serde_json::{Value, json};
use tonic::{Code, Status};
use trefoil_meta::metadata::{Object, Right};
use trefoil_proto::v1;

use super::{Console, Failure, json_response};
use crate::auth::Call;
use crate::metrics::outcome_name;

pub(super) async fn list(
    State(console): State<Arc<Console>>,
    Extension(caller): Extension<Arc<Call>>,
) -> Result<Response, Failure> {
    let call = caller.begin("GET /console/api/certificates");
    call.require_to_view(Right::Admin, Object::Cluster).map_err(Status::from)?;
    let (backend, _permit) = console.admit()?;

    let record = call.record(None);
    let list = backend.admin.certificates.list().await;
    record.finish(outcome_name(Code::Ok));

    let revoked: Vec<Value> = list.revoked.iter().map(revoked).collect();
    let seen: Vec<Value> = list.seen.iter().map(seen).collect();
    Ok(json_response(&json!({ "revoked": revoked, "seen": seen, "unreachable": list.unreachable })))
}

fn revoked(it: &v1::RevokedCertificate) -> Value {
    json!({
        "kind": it.kind, "serial": it.serial, "fingerprint": it.fingerprint, "role": it.role, "node": it.node,
        "revoked_s": it.revoked_s, "revoked_by": it.revoked_by, "kept_until_s": it.kept_until_s,
    })
}

fn seen(it: &v1::SeenCertificate) -> Value {
    json!({
        "serial": it.serial, "fingerprint": it.fingerprint, "role": it.role, "node": it.node,
        "issued_s": it.issued_s, "expires_s": it.expires_s, "last_seen_s": it.last_seen_s,
        "last_address": it.last_address, "connections": it.connections, "in_use": it.in_use, "revoked": it.revoked,
    })
}
