//! `trefoil migrate check`: reports the problems that a migration would have, and changes nothing.

use clap::{Args, value_parser};
use serde::Deserialize;
use serde_json::json;
use trefoil_meta::cql::SCRIPT_MAX_BYTES;
use trefoil_meta::cql::spelling::quoted;
use trefoil_model::cold::ColdSort;

use super::clusters::Clusters;
use super::ddl::find;
use super::guesses::GuessReport;
use super::options::{SchemaOptions, SourceOptions};
use super::policies::PolicyOptions;
use super::report::{Finding, Level, print};
use super::roles::{self, RoleOptions};
use super::schema::Review;
use super::source::catalog::{TableRow, is_system};
use super::statement_file::{Entry, StatementFile};
use super::statements;
use super::survey::Survey;
use crate::connection::global::Global;
use crate::formats::cql_file;
use crate::terminal::error::{Error, Result};
use crate::terminal::output::{self, count};

/// The order in which findings are printed. The most serious come last, so that they stay on the screen.
const LEVELS: [Level; 5] = [Level::Note, Level::Warning, Level::Pause, Level::Omitted, Level::Problem];
/// The number of tokens.
const RING: f64 = u64::MAX as f64;

/// Arguments of `trefoil migrate check`.
#[derive(Debug, Args)]
#[command(after_help = "\
Changes neither cluster. It exits with 1 if it finds a problem, or something that would be omitted.
Statements can be prepared only after `migrate copy --schema-only` has created their tables.
docs/migration.md describes the whole procedure.")]
pub struct CheckCommand {
    #[command(flatten)]
    source: SourceOptions,
    /// The application's statements, separated by semicolons; each is prepared on this cluster
    #[arg(long, value_name = "FILE.cql")]
    statements: Option<String>,
    /// The keyspace of unqualified names in that file, until its first USE
    #[arg(long, short, requires = "statements", value_name = "KS")]
    keyspace: Option<String>,
    /// The rows of each table in which guesses are counted
    #[arg(long, default_value_t = 1_000, value_parser = value_parser!(u32).range(1..=1 << 30), value_name = "ROWS")]
    sample_rows: u32,
    #[command(flatten)]
    policies: PolicyOptions,
    #[command(flatten)]
    schema: SchemaOptions,
    #[command(flatten)]
    roles: RoleOptions,
}

/// A row of `system.size_estimates`.
#[derive(Debug, Deserialize)]
pub struct Estimate {
    range_start: String,
    range_end: String,
    partitions_count: Option<i64>,
    mean_partition_size: Option<i64>,
}

impl CheckCommand {
    pub(super) async fn run(&self, global: &Global) -> Result<()> {
        self.policies.check_time()?;
        let script = self.statements.as_deref().map(|file| cql_file::read(file, SCRIPT_MAX_BYTES)).transpose()?;
        let clusters = Clusters::connect(global, &self.source).await?;
        self.policies.check_names(&clusters.catalog)?;

        let Review { mut findings, missing, .. } = Review::new(&clusters, &self.schema).await?;
        findings.extend(missing);
        let mut surveys = Vec::new();
        for table in &clusters.catalog.tables {
            let mut survey = Survey::new(&clusters, table, self.policies.policy(table), self.sample_rows).await?;
            findings.append(&mut survey.findings);
            surveys.push(survey);
        }
        findings.extend(roles::findings(&clusters, &self.roles, self.schema.drop_masks).await);
        let statements = match &script {
            Some(script) => self.check_statements(&clusters, script, &mut findings).await?,
            None => 0,
        };

        let mut bytes = 0_u64;
        let mut guesses = GuessReport::default();
        for survey in surveys {
            bytes = bytes.saturating_add(print_size(global, &clusters, &survey, &findings).await?);
            guesses.add(survey.table.name(), survey.guesses);
        }
        guesses.print(global.json, &format!("the first {} of each table", count(self.sample_rows, "row")))?;

        findings.cold_sort_by_key(|finding| LEVELS.iter().position(|level| *level == finding.level));
        findings.iter().try_for_each(|finding| finding.print(global.json))?;

        let problems = findings.iter().filter(|it| matches!(it.level, Level::Problem | Level::Omitted)).count();
        let version = &clusters.version;
        let tables = clusters.catalog.tables.len();
        let json = json!({
            "source_version": version, "tables": tables, "bytes": bytes, "statements": statements, "problems": problems,
        });
        let size = format!("{}, about {} per replica", count(tables, "table"), output::bytes(bytes));
        print(global.json, &json, &format!("version {version}: {size}; {} checked", count(statements, "statement")))?;
        if problems == 0 { Ok(()) } else { Err(Error::Faults(problems)) }
    }

    /// Returns the number of statements that were checked against the target, including USE.
    async fn check_statements(&self, clusters: &Clusters, script: &str, findings: &mut Vec<Finding>) -> Result<usize> {
        let Clusters { client, catalog, .. } = clusters;
        let file = StatementFile::read(script, self.keyspace.as_deref().unwrap_or_default());
        findings.extend(file.problems);

        let present = client.schema().await?;
        let missing = catalog.tables.iter().find(|table| find(&present, table).is_none());
        if let Some(table) = missing {
            let text = "no statement was prepared, because the table is missing; run `migrate copy --schema-only`";
            findings.push(Finding::new(Level::Problem, table.name(), text));
        }

        let is_list = |table: &str, column: &str| {
            let mut named = catalog.columns.iter().filter(|it| it.column_name == column && it.ty.starts_with("list<"));
            named.any(|it| format!("{}.{}", it.keyspace_name, it.table_name) == table)
        };
        let mut checked = 0;
        for Entry { text, place, keyspace, is_use } in file.entries {
            findings.extend(statements::findings(text, &place, &keyspace, is_list));
            if missing.is_some() {
                continue;
            }

            let problem = if is_use {
                let exists = is_system(&keyspace) || present.keyspaces.iter().any(|it| it.name == keyspace);
                (!exists).then(|| format!("keyspace {keyspace} does not exist in this cluster"))
            } else {
                client.prepare_in(&keyspace, text).await.err().map(|error| error.to_string())
            };
            findings.extend(problem.map(|text| Finding::new(Level::Problem, place, text)));
            checked += 1;
        }
        Ok(checked)
    }
}

/// Prints the line of one table, and returns its estimated bytes.
async fn print_size(global: &Global, clusters: &Clusters, survey: &Survey<'_>, findings: &[Finding]) -> Result<u64> {
    let name = survey.table.name();
    let needs_pause = findings.iter().any(|it| it.level == Level::Pause && it.subject == name);
    let size = estimate(clusters, survey.table).await;
    let (partitions, bytes) = size.unzip();

    let size = size.map_or_else(
        || "no size estimate".to_owned(),
        |(partitions, bytes)| format!("about {}, {}", count(partitions, "partition"), output::bytes(bytes)),
    );
    let json = json!({
        "table": name, "partitions": partitions, "bytes": bytes, "needs_pause": needs_pause,
        "sampled_rows": survey.rows, "guesses": survey.guesses.json(),
    });
    print(global.json, &json, &format!("{name}: {size}{}", if needs_pause { "; needs a pause" } else { "" }))?;
    Ok(bytes.unwrap_or(0))
}

/// The estimated partitions and bytes of a table. Errors are ignored: a role may be unable to read the estimates, and
/// the migration does not need them.
async fn estimate(clusters: &Clusters, table: &TableRow) -> Option<(u64, u64)> {
    let keyspace = quoted(&table.keyspace_name);
    let table = quoted(&table.table_name);
    let selection = format!("* FROM system.size_estimates WHERE keyspace_name = {keyspace} AND table_name = {table}");
    let estimates: Vec<Estimate> = clusters.source.json(&selection).await.ok().flatten()?;
    extrapolate(&estimates)
}

/// The partitions and bytes of a table, from one node's estimates for its own token ranges.
pub fn extrapolate(estimates: &[Estimate]) -> Option<(u64, u64)> {
    let mut tokens = 0.0;
    let mut partitions = 0.0;
    let mut bytes = 0.0;

    for estimate in estimates {
        let start = estimate.range_start.parse::<i64>().ok()?;
        let end = estimate.range_end.parse::<i64>().ok()?;
        tokens += if start == end { RING } else { end.wrapping_sub(start) as u64 as f64 };
        let count = estimate.partitions_count.unwrap_or(0) as f64;
        partitions += count;
        bytes += count * estimate.mean_partition_size.unwrap_or(0) as f64;
    }

    let scaled = |sum: f64| (sum * RING / tokens).round() as u64;
    (!estimates.is_empty()).then(|| (scaled(partitions), scaled(bytes)))
}
