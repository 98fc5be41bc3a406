//! An operator on call, who types the page's commands and reads the tables that they print.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval};

use super::PAGE;
use crate::cluster::Cluster;
use crate::topology::{operate, shell};
use crate::wait::until;

const ROLE: &str = "oncall";
const PASSWORD: &str = "paged-at-night";

/// The most commands that the page may need for one trouble.
const COMMANDS_MAX: usize = 2;

/// The interval between two attempts. Each starts processes, and history grows only every ten seconds.
const PACE: Duration = Duration::from_secs(2);

/// The cells of a printed row, by heading.
pub type Row<'a> = BTreeMap<&'a str, &'a str>;

pub struct Operator<'a> {
    cluster: &'a Cluster,
    /// The commands that have not run yet, by heading.
    sections: BTreeMap<&'static str, Vec<&'static str>>,
}

impl<'a> Operator<'a> {
    /// Creates a role with the rights that the page asks for.
    pub async fn new(cluster: &'a Cluster) -> Operator<'a> {
        // The restart of a node may have left the metadata log without a leader.
        let client = cluster.client().await;
        until("the role is created", async || client.create_role(ROLE, Some(PASSWORD), true).await).await;
        operate(cluster, &format!("role grant {ROLE} monitor")).await;
        operate(cluster, &format!("role grant {ROLE} read --on *")).await;
        let with_commands = |section: &'static str| {
            let blocks = section.split("```console\n").skip(1).filter_map(|rest| rest.split("```").next());
            let commands = blocks.flat_map(str::lines).filter_map(|line| line.strip_prefix("$ "));
            (section.lines().next().unwrap(), commands.collect::<Vec<_>>())
        };
        let sections = PAGE.split("\n## ").map(with_commands).filter(|(_, commands)| !commands.is_empty()).collect();
        Operator { cluster, sections }
    }

    /// Repeats the commands under a heading until all nodes have answered, and `judge` accepts the output of each
    /// command.
    pub async fn follow(&mut self, heading: &str, judge: impl Fn(&[String]) -> Result<(), &'static str>) {
        let commands = self.sections.remove(heading).unwrap_or_else(|| panic!("no commands under `{heading}`"));
        assert!(commands.len() <= COMMANDS_MAX, "{heading}: {commands:?}");
        let (cluster, mut pace) = (self.cluster, interval(PACE));
        pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
        until(&format!("`{heading}` finds the culprit"), async || {
            pace.tick().await;
            let mut outputs: Vec<String> = Vec::new();
            for command in &commands {
                // The password takes precedence over the harness's certificate.
                let login = format!("export TREFOIL_USER={ROLE} TREFOIL_PASSWORD={PASSWORD}");
                outputs.push(shell(cluster, &format!("{login}\n{command} 2>&1 || echo 'error: it failed'")).await);
            }
            let is_complaint = |line: &str| line.starts_with("warning: ") || line.starts_with("error: ");
            let is_complete = !outputs.iter().flat_map(|output| output.lines()).any(is_complaint);
            let verdict = require(is_complete, "the commands succeed on all nodes").and_then(|()| judge(&outputs));
            verdict.map_err(|claim| format!("expected that {claim}:\n{}", outputs.join("\n")))
        })
        .await;
    }

    /// Checks that all commands of the page have run.
    pub fn finish(self) {
        assert!(self.sections.is_empty(), "not tried: {:?}", self.sections);
    }
}

/// Fails with the claim unless it holds.
pub fn require(holds: bool, claim: &'static str) -> Result<(), &'static str> {
    if holds { Ok(()) } else { Err(claim) }
}

/// The rows of the first table whose title or headings contain `text`. There is at least one.
pub fn table<'a>(output: &'a str, text: &str) -> Result<Vec<Row<'a>>, &'static str> {
    // Two spaces separate cells, so a title is one cell.
    let cells = |line: &'a str| line.split("  ").map(str::trim).filter(|cell| !cell.is_empty()).collect::<Vec<_>>();
    let lines = output.lines().skip_while(|line| !line.contains(text)).take_while(|line| !line.is_empty());
    let mut lines = lines.map(cells).skip_while(|cells| cells.len() == 1);
    let headings = lines.next().unwrap_or_default();
    let rows: Vec<Row<'a>> = lines.map(|cells| headings.iter().copied().zip(cells).collect()).collect();
    require(!rows.is_empty(), "the table is printed").map(|()| rows)
}

/// The number in a cell, without its unit; 0 if it was not measured.
pub fn number(row: &Row<'_>, heading: &str) -> f64 {
    match row[heading] {
        "-" => 0.0,
        cell => cell.split(' ').next().unwrap().parse().unwrap_or_else(|_| panic!("{heading}: {row:?}")),
    }
}

/// The cells under `name` of the rows that have at least `threshold` under `heading`.
pub fn at_least<'a>(rows: &[Row<'a>], heading: &str, threshold: f64, name: &str) -> Vec<&'a str> {
    rows.iter().filter(|row| number(row, heading) >= threshold).map(|row| row[name]).collect()
}
