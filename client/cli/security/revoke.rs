//! `trefoil certs revoke`, `reinstate` and `list`: the commands about certificates that need a cluster.

use std::path::PathBuf;

use clap::Args;
use serde_json::{Value as Json, json};
use trefoil_driver::certs::format_time;
use trefoil_proto::v1::certificate_name::Name;
use trefoil_proto::v1::{CertificateChanged, ListCertificatesResponse, RevokedCertificate, SeenCertificate};

use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output::{self, Align};

/// The ways to name certificates.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct Which {
    /// A PEM file, or a directory that holds tls.crt
    pub(super) path: Option<PathBuf>,
    /// A serial number, as `trefoil certs list` and the nodes' logs show it
    #[arg(long, value_name = "HEX")]
    serial: Option<String>,
    /// The SHA-256 fingerprint of a certificate that a node has seen
    #[arg(long, value_name = "HEX")]
    fingerprint: Option<String>,
    /// All certificates of this role or superuser that were issued until now
    #[arg(long, value_name = "NAME")]
    role: Option<String>,
}

impl Which {
    /// The name in the options, if it is not a file.
    pub(super) fn name(self) -> Option<Name> {
        self.serial.map(Name::Serial).or(self.fingerprint.map(Name::Fingerprint)).or(self.role.map(Name::Role))
    }
}

/// Prints the result of `revoke` or `reinstate`.
pub(super) fn report(global: &Global, verb: &str, changed: CertificateChanged) -> Result<()> {
    let CertificateChanged { revocation, nodes_behind } = changed;
    if global.json {
        let revocation = revocation.as_ref().map(revoked_json);
        return output::line(&json!({ "revocation": revocation, "nodes_behind": nodes_behind }).to_string());
    }

    let Some(revocation) = revocation else { return output::line("nothing to reinstate") };
    let holder = holder(&revocation.role, revocation.node);
    let serial = &revocation.serial;
    output::line(&match revocation.kind.as_str() {
        "key" => format!("{verb} the certificate {serial} of {holder}, and all others with its key"),
        "serial" => format!("{verb} the certificate {serial}"),
        _ => format!("{verb} the certificates of {holder} issued until {}", format_time(revocation.revoked_s)),
    })?;

    if !nodes_behind.is_empty() {
        let nodes = output::nodes(&nodes_behind);
        output::note(&format!(
            "warning: not confirmed by {nodes}; a node that runs but is cut off applies the previous revocations until \
             it reconnects"
        ));
    }
    Ok(())
}

pub(super) async fn list(global: &Global) -> Result<()> {
    let ListCertificatesResponse { revoked, seen, unreachable } =
        global.connect_for_status().await?.certificates().await?;
    if global.json {
        let revoked: Vec<Json> = revoked.iter().map(revoked_json).collect();
        let seen: Vec<Json> = seen.iter().map(seen_json).collect();
        return output::line(&json!({ "revoked": revoked, "seen": seen, "unreachable": unreachable }).to_string());
    }

    let columns =
        ["holder", "serial", "expires", "last connected", "from", "open", "state"].map(|name| (name, Align::Left));
    output::line(&match seen.is_empty() {
        true => "no certificates seen".to_owned(),
        false => output::table(&columns, seen.iter().map(seen_row).collect()),
    })?;

    let columns = ["revoked", "holder", "serial", "at", "by", "kept until"].map(|name| (name, Align::Left));
    output::line(&match revoked.is_empty() {
        true => "\nno revocations".to_owned(),
        false => format!("\n{}", output::table(&columns, revoked.iter().map(revoked_row).collect())),
    })?;

    if !unreachable.is_empty() {
        output::note(&format!("warning: the certificates seen by {} are missing", output::nodes(&unreachable)));
    }
    Ok(())
}

fn holder(role: &str, node: u32) -> String {
    match (role, node) {
        ("", 0) => "unknown".to_owned(),
        (_, 0) => format!("client {}", role.escape_debug()),
        _ => format!("node {node}"),
    }
}

/// Formats a time in seconds since 1970; `None` for 0, which stands for no time.
fn time(seconds: i64) -> Option<String> {
    (seconds != 0).then(|| format_time(seconds))
}

fn seen_row(it: &SeenCertificate) -> Vec<String> {
    let state = match (it.revoked, it.in_use) {
        (true, _) => "revoked",
        (false, true) => "installed",
        (false, false) => "",
    };
    let expires = format_time(it.expires_s);
    let last_seen = time(it.last_seen_s).unwrap_or_default();
    let from = it.last_address.clone();
    let open = it.connections.to_string();
    vec![holder(&it.role, it.node), it.serial.clone(), expires, last_seen, from, open, state.to_owned()]
}

fn revoked_row(it: &RevokedCertificate) -> Vec<String> {
    let at = format_time(it.revoked_s);
    let until = time(it.kept_until_s).unwrap_or_default();
    let by = it.revoked_by.escape_debug().to_string();
    vec![it.kind.clone(), holder(&it.role, it.node), it.serial.clone(), at, by, until]
}

fn text(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}

fn seen_json(it: &SeenCertificate) -> Json {
    json!({
        "serial": it.serial, "fingerprint": it.fingerprint, "role": text(&it.role),
        "node": (it.node != 0).then_some(it.node), "issued": time(it.issued_s), "expires": time(it.expires_s),
        "last_seen": time(it.last_seen_s), "last_address": text(&it.last_address), "connections": it.connections,
        "in_use": it.in_use, "revoked": it.revoked,
    })
}

fn revoked_json(it: &RevokedCertificate) -> Json {
    json!({
        "kind": it.kind, "serial": text(&it.serial), "fingerprint": text(&it.fingerprint), "role": text(&it.role),
        "node": (it.node != 0).then_some(it.node), "revoked": time(it.revoked_s), "revoked_by": text(&it.revoked_by),
        "kept_until": time(it.kept_until_s),
    })
}
