//! Runs one statement at a time, prints its result, and keeps the settings that statements change.

use std::io::IsTerminal;
use std::time::Duration;

use clap::Args;
use tonic::Code;
use trefoil_driver::{Client, Consistency, Outcome, Query, QueryPage, ResultKind, SerialConsistency};
use trefoil_meta::cql::{lexer, spelling};

use super::directive::{self, Directive};
use super::editor::{Editor, Input};
use super::render::Page;
use super::split::Statement;
use crate::args::time_span;
use crate::connection::global::Global;
use crate::terminal::error::{Error, Result};
use crate::terminal::{output, trace};

/// Rows per page when output does not pause between pages. It is also the upper limit of the PAGING command.
const PAGE_ROWS: u32 = 5_000;

/// The options of both commands.
#[derive(Debug, Args)]
pub struct Options {
    /// Run the statements of this file; - reads stdin
    #[arg(long, short, value_name = "FILE")]
    pub file: Option<String>,
    /// The keyspace of unqualified names, until the first USE
    #[arg(long, short, value_name = "KS")]
    keyspace: Option<String>,
    /// Print one column per line instead of a table
    #[arg(long, short = 'x')]
    expand: bool,
    /// Print the steps of each statement to stderr, with their nodes and times
    #[arg(long)]
    trace: bool,
    /// How long to wait for a statement, or for a page of its result
    #[arg(long, default_value = "60s", value_parser = time_span::duration, value_name = "TIME")]
    timeout: Duration,
}

/// Whether the session continues after a statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flow {
    /// Run the next statement.
    Continue,
    /// End the session.
    Exit,
}

/// A connection and its settings.
pub struct Session {
    /// The connection.
    pub client: Client,
    /// The keyspace of unqualified names. USE changes it.
    pub keyspace: Option<String>,
    consistency: Consistency,
    /// The consistency level of serial reads. If set, it replaces `consistency`.
    serial_reads: Option<SerialConsistency>,
    serial_consistency: SerialConsistency,
    timeout: Duration,
    /// Rows between the shell's pauses; 0 never pauses.
    pause_rows: u32,
    is_expanded: bool,
    is_traced: bool,
    is_json: bool,
}

impl Session {
    /// Connects, and checks that the keyspace exists.
    pub async fn open(global: &Global, options: &Options) -> Result<Session> {
        let session = Session {
            client: global.connect().await?,
            keyspace: options.keyspace.clone(),
            consistency: global.consistency,
            serial_reads: None,
            serial_consistency: SerialConsistency::Serial,
            timeout: options.timeout,
            pause_rows: directive::PAUSE_ROWS,
            is_expanded: options.expand,
            is_traced: options.trace,
            is_json: global.json,
        };

        if let Some(keyspace) = &session.keyspace {
            session.client.query(format!("USE {}", spelling::name(keyspace))).timeout(session.timeout).send().await?;
        }

        Ok(session)
    }

    /// Runs a statement or a shell command. With a `pager`, it asks before it fetches a further page.
    pub async fn run(&mut self, statement: Statement<'_>, pager: Option<&Editor>) -> Result<Flow> {
        if let Some(directive) = directive::parse(statement.text)? {
            return self.run_directive(directive);
        }

        let pager = pager.filter(|_| self.pause_rows > 0);
        let query = self.client.query(statement.text).keyspace(self.keyspace.clone().unwrap_or_default());
        let query =
            query.consistency(self.consistency).serial_consistency(self.serial_consistency).timeout(self.timeout);
        let query = self.serial_reads.into_iter().fold(query, Query::serial);
        let query = query.page_rows(if pager.is_some() { self.pause_rows } else { PAGE_ROWS });
        let query = if self.is_traced { query.traced() } else { query };

        let page = first_page(statement, &query).await?;
        for warning in &page.warnings {
            warn(self.is_json, warning);
        }

        match &page.kind {
            ResultKind::Keyspace(keyspace) => self.keyspace = Some(keyspace.clone()),
            ResultKind::Rows(_) => {
                return self.print_pages(statement, &query, page, pager).await.map(|()| Flow::Continue);
            }
            _ => {}
        }

        self.print_trace(&page).await;
        Ok(Flow::Continue)
    }

    async fn print_pages(
        &self,
        statement: Statement<'_>,
        query: &Query,
        mut page: QueryPage,
        pager: Option<&Editor>,
    ) -> Result<()> {
        let mut warned = page.warnings.clone();
        let mut printed = 0;

        while let ResultKind::Rows(heading) = &page.kind {
            let rows = Page::new(heading, &page.rows)?;
            let has_rows = !page.rows.is_empty();
            if self.is_json {
                if has_rows {
                    output::line(&rows.json())?;
                }
            } else if let Some(text) = rows.statements().filter(|_| statement.begins_with("DESCRIBE DESC")) {
                output::line(&text)?;
                self.print_trace(&page).await;
                return Ok(());
            } else if has_rows || (printed == 0 && page.paging_state.is_none()) {
                output::line(&rows.text(self.is_expanded, printed))?;
            }
            printed += page.rows.len() as u64;

            let Some(state) = page.paging_state.take() else { break };
            self.print_trace(&page).await;

            if let Some(editor) = pager.filter(|_| has_rows)
                && !wants_more(editor)?
            {
                self.note(&format!("(stopped after {})", output::count(printed, "row")));
                return Ok(());
            }

            page = query.clone().paging_state(state).send().await?;
            for new in page.warnings.iter().filter(|new| !warned.contains(new)) {
                warn(self.is_json, new);
            }
            warned.clone_from(&page.warnings);
        }

        self.note(&format!("({})", output::count(printed, "row")));
        self.print_trace(&page).await;
        Ok(())
    }

    /// Fetches and prints the page's trace, if it has one. The statement has succeeded, so a failed fetch only causes a
    /// warning.
    async fn print_trace(&self, page: &QueryPage) {
        let Some(id) = &page.trace_id else { return };
        match self.client.trace(id).await {
            Ok(found) if self.is_json => {
                output::note(&serde_json::json!({ "trace": trace::to_json(&found) }).to_string());
            }
            Ok(found) => output::note(&trace::text(&found)),
            Err(error) => warn(self.is_json, &format!("cannot fetch trace {id}: {error}")),
        }
    }

    fn run_directive(&mut self, directive: Directive) -> Result<Flow> {
        let note = match directive {
            Directive::Consistency(level) => {
                if let Some(level) = level {
                    (self.consistency, self.serial_reads) = (level, None);
                }
                let plain = self.consistency.as_str_name().trim_start_matches("CONSISTENCY_");
                format!("consistency level: {}", self.serial_reads.map_or(plain, serial_name))
            }
            Directive::SerialReads(level) => {
                self.serial_reads = Some(level);
                return self.run_directive(Directive::Consistency(None));
            }
            Directive::SerialConsistency(level) => {
                self.serial_consistency = level.unwrap_or(self.serial_consistency);
                format!("serial consistency level: {}", serial_name(self.serial_consistency))
            }
            Directive::Paging(rows) => {
                self.pause_rows = rows.unwrap_or(self.pause_rows).min(PAGE_ROWS);
                match self.pause_rows {
                    0 => "paging: off".to_owned(),
                    rows => format!("paging: {}", output::count(rows, "row")),
                }
            }
            Directive::Expand(is_on) => {
                self.is_expanded = is_on.unwrap_or(self.is_expanded);
                format!("expanded output: {}", if self.is_expanded { "on" } else { "off" })
            }
            Directive::Tracing(is_on) => {
                self.is_traced = is_on.unwrap_or(self.is_traced);
                format!("tracing: {}", if self.is_traced { "on" } else { "off" })
            }
            Directive::Help => directive::HELP.to_owned(),
            Directive::Exit => return Ok(Flow::Exit),
        };

        self.note(&note);
        Ok(Flow::Continue)
    }

    fn note(&self, text: &str) {
        // With --json, scripts parse stderr.
        if !self.is_json || std::io::stderr().is_terminal() {
            output::note(text);
        }
    }
}

/// Prints a warning.
pub fn warn(is_json: bool, warning: &str) {
    let json = || serde_json::json!({ "warning": warning }).to_string();
    output::note(&if is_json { json() } else { format!("warning: {warning}") });
}

async fn first_page(statement: Statement<'_>, query: &Query) -> Result<QueryPage> {
    let has = |keyword| lexer::words(statement.text).any(|word| word.is(keyword));
    match query.clone().send().await {
        // ORDER BY with IN on the partition key cannot be paged, so retry without paging. If the statement has any
        // other mistake, the retry fails too.
        Err(error) if error.code() == Code::InvalidArgument && statement.only_reads() && has("ORDER") && has("IN") => {
            Ok(query.clone().unpaged().send().await?)
        }
        Err(error) if error.outcome() == Outcome::Unknown && !statement.only_reads() => {
            Err(Error::Cql(format!("{error}; the statement may have been applied")))
        }
        result => Ok(result?),
    }
}

fn serial_name(level: SerialConsistency) -> &'static str {
    level.as_str_name().trim_start_matches("SERIAL_CONSISTENCY_")
}

fn wants_more(editor: &Editor) -> Result<bool> {
    let answer = editor.read("-- more: Enter continues, q stops: ", None)?;
    Ok(matches!(answer, Input::Line(line) if line.trim().is_empty()))
}
