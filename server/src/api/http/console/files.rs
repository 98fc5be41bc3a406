//! The console's files, which are compiled into the program.

use axum::extract::Path;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{Html, IntoResponse, Response};

/// The name and the text of a file in a directory of the repository.
macro_rules! embed {
    ($directory:literal, $name:literal) => {
        ($name, include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../", $directory, "/", $name)))
    };
}

const PAGE: (&str, &str) = embed!("server/console", "index.html");

const FILES: &[(&str, &str)] = &[
    embed!("client/third_party/uplot", "uPlot.iife.min.js"),
    embed!("client/assets", "charts.css"),
    embed!("server/console", "console.css"),
    embed!("server/console", "icon.svg"),
    embed!("server/console", "activity.js"),
    embed!("server/console", "api.js"),
    embed!("server/console", "certificates.js"),
    embed!("server/console", "changes.js"),
    embed!("server/console", "charts.js"),
    embed!("server/console", "clients.js"),
    embed!("server/console", "dom.js"),
    embed!("server/console", "explorer.js"),
    embed!("server/console", "format.js"),
    embed!("server/console", "history.js"),
    embed!("server/console", "jobs.js"),
    embed!("server/console", "links.js"),
    embed!("server/console", "listing.js"),
    embed!("server/console", "main.js"),
    embed!("server/console", "members.js"),
    embed!("server/console", "nodes.js"),
    embed!("server/console", "replicas.js"),
    embed!("server/console", "report.js"),
    embed!("server/console", "ring.js"),
    embed!("server/console", "schema.js"),
    embed!("server/console", "settings.js"),
    embed!("server/console", "statements.js"),
    embed!("server/console", "tables.js"),
    embed!("server/console", "traces.js"),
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
