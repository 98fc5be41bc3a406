//! Compares costs at a tenth of the counts and at the full counts.
//!
//! Printed lines start with `cost: `. `.ci/run soak` gathers those of all tests into one table.

/// How a cost may grow when the counts grow tenfold.
#[derive(Debug, Clone, Copy)]
pub enum Growth {
    /// Its job stays the same.
    Flat,
    /// Its job stays the same, but it updates a tree that has grown deeper.
    #[allow(dead_code, reason = "the cluster suite has no such cost")]
    Logarithmic,
    /// Its job grows with the counts, and may include sorting.
    Linear,
    /// It is a time, and only printed.
    Unchecked,
}

impl Growth {
    fn ratio_max(self) -> Option<f64> {
        match self {
            Growth::Flat => Some(1.3),
            Growth::Logarithmic => Some(2.0),
            Growth::Linear => Some(15.0),
            Growth::Unchecked => None,
        }
    }
}

/// The measurements at one size.
#[derive(Default)]
pub struct Readings(Vec<Reading>);

struct Reading {
    cost: &'static str,
    unit: &'static str,
    growth: Growth,
    value: f64,
}

impl Readings {
    pub fn push(&mut self, cost: &'static str, unit: &'static str, growth: Growth, value: f64) {
        self.0.push(Reading { cost, unit, growth, value });
    }
}

/// One reading at both sizes.
struct Comparison {
    tenth: f64,
    full: Reading,
}

impl Comparison {
    /// Less than one unit counts as one, so that a cost of nothing has a ratio.
    fn ratio(&self) -> f64 {
        self.full.value.max(1.0) / self.tenth.max(1.0)
    }

    fn is_exceeded(&self) -> bool {
        self.full.growth.ratio_max().is_some_and(|limit| self.ratio() > limit)
    }

    fn line(&self) -> String {
        let Reading { cost, unit, growth, value } = self.full;
        let limit = growth.ratio_max().map_or_else(String::new, |limit| limit.to_string());
        let (tenth, full, ratio) =
            (format!("{:.1}", self.tenth), format!("{value:.1}"), format!("{:.2}", self.ratio()));
        line([cost, unit, &tenth, &full, &ratio, &limit, if self.is_exceeded() { "EXCEEDED" } else { "" }])
    }
}

fn line([cost, unit, tenth, full, ratio, limit, verdict]: [&str; 7]) -> String {
    let line = format!("cost:   {cost:<30} {unit:<26} {tenth:>13} {full:>13} {ratio:>7} {limit:>5} {verdict}");
    format!("{}\n", line.trim_end())
}

/// Readings that have been printed, and can now be asserted.
pub struct Report(Vec<Comparison>);

impl Report {
    /// Prints readings that were taken in the same order at both sizes. `caption` describes the full size.
    pub fn print(caption: &str, tenth: Readings, full: Readings) -> Report {
        assert_eq!(tenth.0.len(), full.0.len());
        let rows: Vec<_> =
            tenth.0.into_iter().zip(full.0).map(|(tenth, full)| Comparison { tenth: tenth.value, full }).collect();
        let lines: String = rows.iter().filter(|row| row.tenth + row.full.value > 0.0).map(Comparison::line).collect();
        println!("\n{}cost: {caption}\n{lines}", line(["", "per operation", "a tenth", "full", "ratio", "limit", ""]));
        Report(rows)
    }

    /// Fails if a cost whose name starts with `prefix` has grown too fast.
    #[track_caller]
    pub fn assert_within_limits(&self, prefix: &str) {
        let rows = || self.0.iter().filter(|row| row.full.cost.starts_with(prefix));
        assert!(rows().next().is_some(), "no cost named {prefix:?} was measured");
        let describe = |row: &Comparison| {
            let Reading { cost, unit, value, .. } = row.full;
            format!("{cost}: {unit} grew from {:.1} to {value:.1}", row.tenth)
        };
        let exceeded: Vec<String> = rows().filter(|row| row.is_exceeded()).map(describe).collect();
        assert!(exceeded.is_empty(), "too expensive at ten times the counts:\n{}", exceeded.join("\n"));
    }
}
