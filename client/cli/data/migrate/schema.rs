//! Checks the source's schema against the target, and creates it there.

use trefoil_driver::{ApplySchemaRequest, Client};
use trefoil_model::Timestamps;
use trefoil_model::cold::CollectMap;

use super::clusters::Clusters;
use super::ddl::{Definition, Plan, find};
use super::existing::Differences;
use super::options::SchemaOptions;
use super::report::{Finding, Level};
use crate::data::cql::split::line_at;
use crate::terminal::error::{Error, Result};

/// The result of checking the source's schema against the target.
#[derive(Default)]
pub struct Review {
    /// For each keyspace that lacks something, the statements that the target accepts.
    scripts: Vec<ApplySchemaRequest>,
    /// The parts of the schema that the target refuses or changes.
    pub findings: Vec<Finding>,
    /// The indexes and views that existing tables lack until [`Review::apply`].
    pub missing: Vec<Finding>,
}

impl Review {
    /// Checks the schema with dry runs, without changing the target.
    pub async fn new(clusters: &Clusters, options: &SchemaOptions) -> Result<Review> {
        let Clusters { client, catalog, .. } = clusters;
        let present = client.latest_schema().await?;
        let mut review = Review::default();

        for table in &catalog.tables {
            let masking = clusters.masking(table).await?;
            review.findings.extend(masking.map(|text| Finding::new(Level::Problem, table.name(), text)));
            let Some(existing) = find(&present, table) else { continue };

            let mut problems = Vec::from_iter(catalog.conflict(table, existing));
            if existing.options.timestamps != Timestamps::Any {
                let name = table.quoted_name();
                problems.push(format!("it refuses old write times; run ALTER TABLE {name} WITH timestamps = 'any'"));
            }
            review.findings.extend(problems.into_iter().map(|text| Finding::new(Level::Problem, table.name(), text)));

            let Differences { findings, missing } = Differences::new(catalog, table, existing);
            review.findings.extend(findings);
            review.missing.extend(missing);
        }

        for keyspace in &catalog.keyspaces {
            let Plan { definitions, findings } = Plan::new(catalog, keyspace, &present, options.drop_masks);
            review.findings.extend(findings);
            review.try_script(client, &keyspace.keyspace_name, definitions, options).await?;
        }

        let is_refused =
            |subject: &str| review.findings.iter().any(|it| it.level == Level::Omitted && it.subject == subject);
        review.missing.retain(|it| !is_refused(&it.subject));
        Ok(review)
    }

    /// Drops the statements that a dry run refuses, until it accepts the rest or refuses an indispensable one.
    async fn try_script(
        &mut self,
        client: &Client,
        keyspace: &str,
        mut definitions: Vec<Definition>,
        options: &SchemaOptions,
    ) -> Result<()> {
        while !definitions.is_empty() {
            let mut text = String::new();
            let mut first_lines = Vec::new();
            let mut line = 1;
            for definition in &definitions {
                first_lines.push(line);
                line += line_at(&definition.text, definition.text.len());
                text += &format!("{};\n", definition.text);
            }

            let regions = options.map_region.iter().cloned().collect_map();
            let script = ApplySchemaRequest { text, regions, any_timestamps: true, ..ApplySchemaRequest::default() };
            let response = client.latest_dry_run(&script).await?;

            if response.problems.is_empty() {
                let notices = response.notices.into_iter();
                self.findings.extend(notices.map(|notice| Finding::new(Level::Note, keyspace, notice)));
                self.scripts.push(script);
                break;
            }

            let mut is_refused = vec![false; definitions.len()];
            for problem in response.problems {
                let at = first_lines.partition_point(|first| *first <= problem.line as usize).saturating_sub(1);
                let definition = &definitions[at];
                self.findings.push(Finding::new(definition.if_refused, &definition.subject, problem.message));
                is_refused[at] = true;
            }

            let (refused, accepted): (Vec<_>, Vec<_>) = definitions.into_iter().zip(is_refused).partition(|it| it.1);
            if refused.iter().any(|(definition, _)| definition.if_refused == Level::Problem) {
                break;
            }
            definitions = accepted.into_iter().map(|(definition, _)| definition).collect();
        }

        Ok(())
    }

    /// Runs the statements that the target has accepted, and returns those that changed something.
    pub async fn apply(self, client: &Client) -> Result<Vec<String>> {
        let mut applied = Vec::new();
        for script in self.scripts {
            let response = client.apply_cql(script).await?;
            let problem = response.problems.into_iter().next().map(|problem| problem.message);
            if let Some(reason) = problem.or(response.failure.map(|failure| failure.message)) {
                return Err(Error::Migration(format!("cannot create the schema: {reason}; run the command again")));
            }
            applied.extend(response.results.into_iter().filter(|it| it.applied).map(|it| it.statement));
        }
        Ok(applied)
    }
}
