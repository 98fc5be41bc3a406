//! Keeps other web sites out of the console.
//!
//! A browser sends a site's requests with the operator's certificate or password, and from the operator's machine,
//! where a node on loopback asks for neither. So these checks apply with and without authentication.

use std::net::IpAddr;

use axum::http::HeaderMap;
use axum::http::header::{HOST, ORIGIN};
use axum::http::uri::Authority;

/// Another site can set a header only after a CORS preflight, which the node never grants.
const SCRIPT_HEADER: &str = "x-trefoil-console";

/// Refuses DNS rebinding, in which a site points its own name at the node and so becomes the console's origin.
///
/// Over TLS any name is accepted, because the browser has checked it against the node's certificate.
pub(in crate::api::http) fn check_host(
    headers: &HeaderMap,
    is_encrypted: bool,
    address: Option<&str>,
) -> Result<(), &'static str> {
    let is_own = |host: &str| {
        let advertised = address.and_then(|address| address.parse::<Authority>().ok());
        host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || host.eq_ignore_ascii_case("localhost")
            || advertised.is_some_and(|address| address.host().eq_ignore_ascii_case(host))
    };

    let host = headers.get(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    if host.is_some_and(|host| is_encrypted || is_own(host.host())) {
        return Ok(());
    }
    Err("the console does not answer to this host name; use an IP address, localhost, or the name in node.http_address")
}

/// Refuses a request that the console's own script did not send.
pub(super) fn check_same_origin(headers: &HeaderMap) -> Result<(), &'static str> {
    let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    // Browsers send Sec-Fetch-Site only over TLS and to loopback. Unlike Origin, it stays correct behind a proxy.
    let is_same_origin = match (text("sec-fetch-site"), text(ORIGIN.as_str())) {
        (Some(site), _) => site == "same-origin",
        (None, Some(origin)) => origin.split_once("://").is_some_and(|(_, host)| Some(host) == text(HOST.as_str())),
        (None, None) => true,
    };

    if !is_same_origin {
        return Err("the console does not answer requests from other sites");
    }
    if !headers.contains_key(SCRIPT_HEADER) {
        return Err("the request lacks the header X-Trefoil-Console");
    }
    Ok(())
}
