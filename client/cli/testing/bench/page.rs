//! Renders a run as one HTML page that fetches nothing.
//!
//! Figures and tables are plain HTML. `page.js` draws the charts from the runs, which the page embeds as JSON. Names,
//! errors and events come from the cluster or from a file, so all text is escaped.

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use trefoil_charts::{STYLE as CHART_STYLE, UPLOT, UPLOT_LICENCE};

use super::summary::{Event, Settings, Summary};
use super::tally::Totals;
use crate::terminal::output::{self, count};

/// The start tag of the element that holds the run.
pub const RUN_ELEMENT: &str = r#"<script type="application/json" id="run">"#;

const SCRIPT: &str = include_str!("page.js");
const STYLE: &str = include_str!("page.css");

/// The page of a run, with a comparison if there is an earlier one.
pub fn render(run: &Summary, earlier: Option<&Summary>) -> String {
    let hash = |script: &str| format!("'sha256-{}'", STANDARD.encode(digest(&SHA256, script.as_bytes())));
    let policy = format!("default-src 'none'; style-src 'unsafe-inline'; script-src {} {}", hash(UPLOT), hash(SCRIPT));

    let started = escape(&run.started);
    let seconds = run.elapsed_ms as f64 / 1e3;
    let verdict = verdict(run);
    let figures = figures(run);
    let load = escape(&describe(&run.settings));
    let tables: String = run.breakdowns().map(|(heading, rows)| breakdown(heading, rows)).collect();
    let comparison = earlier.map(|earlier| comparison(run, earlier)).unwrap_or_default();
    let events = events(&run.events);
    let run = embed(Some(run));
    let earlier = embed(earlier);

    format!(
        r#"<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta http-equiv="Content-Security-Policy" content="{policy}">
<title>Trefoil load report, {started}</title>
<style>{CHART_STYLE}{STYLE}</style>
</head>
<body>
<header><h1>Trefoil load report</h1><p>{started}, {seconds:.1} s<br>{load}</p></header>
{verdict}
{figures}
<main id="charts"><noscript>The charts need JavaScript.</noscript></main>
{comparison}
{events}
{tables}
<footer>Latencies cover successful operations; in an open loop they count from the scheduled start. An operation counts
in the interval in which it ended, and in the zone of the node that answered it or was tried last. Shed operations were
never sent, or were abandoned at the end.</footer>
{RUN_ELEMENT}{run}</script>
<script type="application/json" id="earlier">{earlier}</script>
<!-- uPlot: {UPLOT_LICENCE} -->
<script>{UPLOT}</script>
<script type="module">{SCRIPT}</script>
</body>
</html>
"#
    )
}

/// JSON that cannot end its script element.
fn embed(run: Option<&Summary>) -> String {
    serde_json::to_string(&run).expect("a summary has no maps").replace('<', "\\u003c")
}

/// Text for the content of an element.
fn escape(text: &str) -> String {
    output::escaped(text).replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

fn describe(settings: &Settings) -> String {
    let Settings { kind, keys, columns, value_bytes, durability, consistency, tenants, .. } = settings;
    let pace = match &settings.rates {
        Some(rates) => format!("{rates} per second"),
        None => format!("{} in flight", settings.in_flight.unwrap_or(0)),
    };

    let rows = format!("{} of {} × {value_bytes} B", count(grouped(*keys), "row"), count(columns, "column"));
    let tenants = if tenants.is_empty() { String::new() } else { format!(" · tenants {}", tenants.join(", ")) };
    format!("{kind}, {pace} · {rows} · {consistency}, durability {durability}{tenants}")
}

fn verdict(run: &Summary) -> String {
    let Totals { ops, errors, shed, unfinished, .. } = run.total;
    let mut lines = vec![match run.total.unsuccessful() {
        0 => format!("All {} succeeded.", count(grouped(ops), "operation")),
        _ => {
            let [ops, errors, shed, unfinished] = [ops, errors, shed, unfinished].map(grouped);
            format!("Operations: {ops} succeeded, {errors} failed, {shed} shed, {unfinished} unfinished.")
        }
    }];

    lines.extend(run.last_error.as_ref().map(|error| format!("Last error: {error}")));
    lines.extend(run.verified.as_ref().map(|findings| format!("Verified {}.", findings.text())));
    let violation = run.verified.as_ref().and_then(|findings| findings.first_violation.as_ref());
    lines.extend(violation.map(|violation| format!("Verification failed: {violation}")));
    lines.extend(run.build_warning.as_ref().map(|warning| format!("Warning: {warning}.")));

    let class = if run.total.unsuccessful() == 0 && violation.is_none() { "good" } else { "bad" };
    let lines: Vec<String> = lines.iter().map(|line| escape(line)).collect();
    format!(r#"<p id="verdict" class="{class}">{}</p>"#, lines.join("<br>"))
}

/// A headline figure of a run.
struct Figure {
    name: &'static str,
    value: f64,
    text: String,
}

/// The first figure is better when it is higher, all others when they are lower.
fn headline(run: &Summary) -> [Figure; 7] {
    let total = &run.total;
    let time = |name, us: u64| Figure { name, value: us as f64, text: latency(us) };
    let number = |name, number: u64| Figure { name, value: number as f64, text: grouped(number) };
    [
        Figure { value: total.ops_per_s, ..number("operations per second", total.ops_per_s.round() as u64) },
        time("p50", total.p50_us),
        time("p99", total.p99_us),
        time("p99.9", total.p999_us),
        time("maximum", total.max_us),
        number("failed or shed", total.unsuccessful()),
        number("retries", run.retries),
    ]
}

fn figures(run: &Summary) -> String {
    let figures = headline(run).map(|Figure { name, text, .. }| format!("<div><dt>{name}</dt><dd>{text}</dd></div>"));
    format!("<dl>{}</dl>", figures.concat())
}

fn comparison(run: &Summary, earlier: &Summary) -> String {
    /// A change below this percentage is not coloured.
    const NOISE: f64 = 5.0;

    let row = |(index, (now, before)): (usize, (Figure, Figure))| {
        let percent = if now.value == before.value { 0.0 } else { (now.value / before.value - 1.0) * 100.0 };
        let class = match percent.abs() < NOISE {
            true => "",
            false if (percent > 0.0) == (index == 0) => "good",
            false => "bad",
        };
        let change = if percent.is_finite() { format!("{percent:+.1} %") } else { "new".to_owned() };
        format!(r#"<tr><td>{}<td>{}<td>{}<td class="{class}">{change}"#, now.name, before.text, now.text)
    };
    let rows: String = headline(run).into_iter().zip(headline(earlier)).enumerate().map(row).collect();

    let mut note = match describe(&earlier.settings) {
        load if load == describe(&run.settings) => "It had the same load.".to_owned(),
        load => format!("It had a different load: {load}."),
    };
    if earlier.build_warning.is_some() {
        note += " It used a build that was not optimized.";
    }
    let seconds = earlier.elapsed_ms as f64 / 1e3;
    let note = escape(&format!("The earlier run started at {} and took {seconds:.1} s. {note}", earlier.started));

    section("Comparison", &format!("<p>{note}</p>{}", table("numbers", &["", "earlier", "this run", "change"], &rows)))
}

fn breakdown(heading: &str, rows: &[Totals]) -> String {
    let row = |row: &Totals| {
        let counts = [row.ops, row.ops_per_s.round() as u64, row.errors, row.shed + row.unfinished].map(grouped);
        let times = [row.p50_us, row.p99_us, row.p999_us, row.max_us].map(latency);
        format!("<tr><td>{}<td>{}<td>{}", escape(&row.name), counts.join("<td>"), times.join("<td>"))
    };
    let columns = [heading, "operations", "per second", "errors", "shed", "p50", "p99", "p99.9", "maximum"];
    section(&format!("By {heading}"), &table("numbers", &columns, &rows.iter().map(row).collect::<String>()))
}

fn events(events: &Result<Vec<Event>, String>) -> String {
    let row = |(number, Event { at_s, topic, text, cause }): (u32, &Event)| {
        format!(
            "<tr><td>{number}<td>{at_s:.1}&nbsp;s<td>{}",
            [topic, text, cause].map(|text| escape(text)).join("<td>")
        )
    };

    let content = match events {
        Ok(events) if events.is_empty() => return String::new(),
        Ok(events) => {
            table("", &["mark", "time", "topic", "event", "cause"], &(1..).zip(events).map(row).collect::<String>())
        }
        Err(reason) => format!("<p>The event log could not be read: {}</p>", escape(reason)),
    };
    section("Events", &content)
}

fn section(title: &str, content: &str) -> String {
    format!("<section><h2>{title}</h2>{content}</section>\n")
}

fn table(class: &str, columns: &[&str], rows: &str) -> String {
    format!(r#"<table class="{class}"><thead><tr><th>{}<tbody>{rows}</table>"#, columns.join("<th>"))
}

fn grouped(number: u64) -> String {
    indicatif::HumanCount(number).to_string()
}

fn latency(us: u64) -> String {
    match us {
        0 => "–".to_owned(),
        1..1_000 => format!("{us} µs"),
        1_000..100_000 => format!("{:.1} ms", us as f64 / 1e3),
        100_000..1_000_000 => format!("{} ms", us / 1_000),
        _ => format!("{:.2} s", us as f64 / 1e6),
    }
}
