//! `trefoil schema apply`: checks a file of CQL schema statements, then applies them.

use std::collections::BTreeMap;

use clap::Args;
use serde_json::json;
use trefoil_meta::cql::{Place, Problem, ProblemKind, SCRIPT_MAX_BYTES, Script, Settings};
use trefoil_model::cold::CollectMap;
use trefoil_proto::v1::{ApplySchemaRequest, ApplySchemaResponse};

use crate::connection::global::Global;
use crate::formats::cql_file;
use crate::terminal::error::{Error, Result};
use crate::terminal::output;

/// Arguments of `trefoil schema apply`.
#[derive(Debug, Args)]
#[command(after_help = "\
Accepts CREATE, ALTER, DROP, TRUNCATE and USE as Cassandra and ScyllaDB write them, including the
output of DESCRIBE; docs/cql.md has the syntax. The whole file is first checked against the
current schema. If it has mistakes, up to 100 are reported and nothing is applied.

The command notes what differs from Cassandra, and warns about nodes that have not applied the
changes after ten seconds. A file is not atomic: if the cluster fails midway, the error says how
many statements were applied. After a lost connection, check with `trefoil schema show`.

Examples:
  echo 'CREATE TABLE IF NOT EXISTS kv (key int PRIMARY KEY, value text);' > kv.cql
  trefoil schema apply kv.cql --keyspace demo --dry-run
  trefoil schema apply kv.cql --keyspace demo
  echo 'DROP TABLE demo.kv;' | trefoil schema apply -")]
pub struct Apply {
    /// A file of CQL statements; - reads stdin
    #[arg(value_name = "FILE.cql")]
    file: String,
    /// Only check the statements, and print what they would do
    #[arg(long)]
    dry_run: bool,
    /// The keyspace of unqualified names, until the first USE
    #[arg(long, short, value_name = "KS")]
    keyspace: Option<String>,
    /// Read a datacenter's name as a region of this cluster; may be repeated
    #[arg(long, value_name = "DATACENTER=REGION", value_parser = region_pair)]
    map_region: Vec<(String, String)>,
    /// Create every table with timestamps = 'any', so that imported rows can keep their write times
    #[arg(long)]
    any_timestamps: bool,
    /// Create masked columns without their masks: everyone who may read the table sees their values
    #[arg(long)]
    drop_masks: bool,
    /// Truncate and drop although a quorum of some region is unreachable: writes that it acknowledges meanwhile are lost
    #[arg(long)]
    accept_loss: bool,
}

/// Parses `DATACENTER=REGION`.
pub fn region_pair(text: &str) -> Result<(String, String), &'static str> {
    let pair = text.rsplit_once('=').filter(|(datacenter, region)| !datacenter.is_empty() && !region.is_empty());
    pair.map(|(datacenter, region)| (datacenter.into(), region.into())).ok_or("expected two names, as in dc1=local")
}

impl Apply {
    pub(super) async fn run(self, global: &Global) -> Result<()> {
        let regions: BTreeMap<String, String> = self.map_region.iter().cloned().collect_map();
        if regions.len() < self.map_region.len() {
            return Err(Error::Usage("--map-region names a datacenter twice"));
        }

        let text = cql_file::read(&self.file, SCRIPT_MAX_BYTES)?;
        let settings = Settings {
            keyspace: self.keyspace.clone(),
            any_timestamps: self.any_timestamps,
            drop_masks: self.drop_masks,
            ..Settings::default()
        };
        let script = Script::parse(&text, &settings);
        let is_valid = script.problems.is_empty();
        if script.items.is_empty() && is_valid {
            output::note(&format!("warning: {} contains no schema statements", cql_file::name(&self.file)));
            return Ok(());
        }

        let request = ApplySchemaRequest {
            text,
            keyspace: self.keyspace.clone().unwrap_or_default(),
            regions,
            any_timestamps: self.any_timestamps,
            drop_masks: self.drop_masks,
            accept_loss: self.accept_loss,
            dry_run: self.dry_run || !is_valid,
        };

        if !is_valid {
            let problems = all_problems(global, request).await.unwrap_or(script.problems);
            return Err(self.refusal(global, problems));
        }

        let client = global.connect().await?;
        match client.apply_cql(request).await {
            Ok(response) if response.problems.is_empty() => self.print(global, &script, response),
            Ok(response) => Err(self.refusal(global, problems(response))),
            Err(error) if self.dry_run || error.outcome() == trefoil_driver::Outcome::NotApplied => Err(error.into()),
            Err(error) => Err(Error::Interrupted(Box::new(error))),
        }
    }

    /// Builds the error for a refused script. Several problems are printed first; a single one goes into the error.
    fn refusal(&self, global: &Global, mut problems: Vec<Problem>) -> Error {
        let file = self.file.clone();
        if problems.len() == 1 {
            return Error::Statements { file, error: problems.remove(0).into() };
        }

        for problem in &problems {
            if !global.json {
                output::note(&format!("{file}: {problem}"));
                continue;
            }
            let Problem { place: Place { line, column }, message, .. } = problem;
            if let Err(error) = output::line(&json!({ "line": line, "column": column, "problem": message }).to_string())
            {
                return error;
            }
        }

        Error::Mistakes { file, problems: problems.len() }
    }

    fn print(&self, global: &Global, script: &Script, response: ApplySchemaResponse) -> Result<()> {
        for result in &response.results {
            self.print_result(global, &result.statement, result.applied, &response.nodes_behind)?;
        }
        warn_of_lagging_nodes(global, &response.nodes_behind);

        if let Some(error) = response.failure {
            let done = response.results.len();
            let statement = script.items.get(done).map(|item| item.statement.title()).unwrap_or_default();
            let error =
                trefoil_driver::Error::Refused { outcome: error.outcome(), error: Box::new(error), attempts: 1 };
            return Err(Error::Statement { number: done + 1, statement, error: Box::new(error) });
        }

        for notice in &response.notices {
            output::note(&if global.json {
                json!({ "notice": notice }).to_string()
            } else {
                format!("notice: {notice}")
            });
        }
        Ok(())
    }

    fn print_result(&self, global: &Global, statement: &str, applied: bool, behind: &[u32]) -> Result<()> {
        let (json, done) = match self.dry_run {
            true => (json!({ "statement": statement, "applied": false, "would_apply": applied }), "would be applied"),
            false => (json!({ "statement": statement, "applied": applied, "nodes_behind": behind }), "done"),
        };
        let done = if applied { done } else { "nothing to do" };
        output::line(&if global.json { json.to_string() } else { format!("{}: {done}", output::escaped(statement)) })
    }
}

/// The syntax errors together with the statements that the cluster would refuse, if a node answers at once.
async fn all_problems(global: &Global, request: ApplySchemaRequest) -> Option<Vec<Problem>> {
    let response = global.connect_for_status().await.ok()?.apply_cql(request).await.ok()?;
    Some(problems(response)).filter(|problems| !problems.is_empty())
}

fn problems(response: ApplySchemaResponse) -> Vec<Problem> {
    let problems = response.problems.into_iter();
    let kind = ProblemKind::Invalid;
    problems
        .map(|it| Problem { place: Place { line: it.line, column: it.column }, kind, message: it.message })
        .collect()
}

fn warn_of_lagging_nodes(global: &Global, nodes_behind: &[u32]) {
    if !global.json && !nodes_behind.is_empty() {
        output::note(&format!("warning: not yet applied on {}", output::nodes(nodes_behind)));
    }
}
