//! The console's files, which are compiled into the program.

use axum::extract::Path;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{Html, IntoResponse, Response};

/// The name and the text of a file in `server/console`.
macro_rules! embed {
    ($name:literal) => {
        ($name, include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/console/", $name)))
    };
}

const PAGE: (&str, &str) = embed!("index.html");

const FILES: &[(&str, &str)] = &[
    ("uPlot.iife.min.js", trefoil_charts::UPLOT),
    ("charts.css", trefoil_charts::STYLE),
    embed!("console.css"),
    embed!("icon.svg"),
    embed!("activity.js"),
    embed!("api.js"),
    embed!("certificates.js"),
    embed!("changes.js"),
    embed!("charts.js"),
    embed!("clients.js"),
    embed!("dom.js"),
    embed!("explorer.js"),
    embed!("format.js"),
    embed!("history.js"),
    embed!("jobs.js"),
    embed!("links.js"),
    embed!("listing.js"),
    embed!("main.js"),
    embed!("members.js"),
    embed!("nodes.js"),
    embed!("replicas.js"),
    embed!("report.js"),
    embed!("ring.js"),
    embed!("schema.js"),
    embed!("settings.js"),
    embed!("statements.js"),
    embed!("tables.js"),
    embed!("traces.js"),
];

pub(super) async fn page() -> Html<&'static str> {
    Html(PAGE.1)
}

pub(super) async fn file(Path(wanted): Path<String>) -> Response {
    let Some((name, text)) = FILES.iter().find(|(name, _)| *name == wanted) else {
        return (StatusCode::NOT_FOUND, "the console has no such file\n").into_response();
    };
    let media_type = match name.rsplit('.').next() {
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    ([(CONTENT_TYPE, media_type)], *text).into_response()
}
