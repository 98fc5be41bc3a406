//! `trefoil backup deletions`: when backups in a versioned bucket were deleted or overwritten.

use clap::Args;
use serde_json::json;
use trefoil_model::Stamp;
use trefoil_s3::{Destruction, Limits, S3};

use super::bucket::{Bucket, explain};
use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output::{self, Align};

/// Arguments of `trefoil backup deletions`.
#[derive(Debug, Args)]
#[command(after_help = "\
Lists every version in the bucket, and prints a line for each period in which SSTables, log chunks
or manifests were deleted or overwritten. Prunes appear too. Pass the last column as --as-of to read
the backups as they were before that period. It needs s3:ListBucketVersions. See docs/object-stores.md.")]
pub struct Deletions {
    #[command(flatten)]
    bucket: Bucket,
}

impl Deletions {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let (location, cluster) = self.bucket.locate(global).await?;
        let store = S3::connect(location.clone(), Limits::default(), None).await?.patient();
        let prefix = cluster.map(|cluster| format!("{cluster}/")).unwrap_or_default();
        let periods = store.destructions(&prefix).await.map_err(|error| explain(error, &location))?;

        let before = |period: &Destruction| Stamp(period.first.0.saturating_sub(1));
        if global.json {
            return periods.iter().try_for_each(|period| {
                let line = json!({
                    "first_us": period.first.0, "last_us": period.last.0, "deleted": period.deleted,
                    "overwritten": period.overwritten, "as_of_us": before(period).0,
                });
                output::line(&line.to_string())
            });
        }
        if periods.is_empty() {
            return output::line("no earlier version of a backup is hidden; only a versioned bucket keeps any");
        }

        let columns = [
            ("from", Align::Left),
            ("to", Align::Left),
            ("deleted", Align::Right),
            ("overwritten", Align::Right),
            ("--as-of", Align::Left),
        ];
        let cells = |period: &Destruction| {
            let Destruction { first, last, deleted, overwritten, .. } = period;
            vec![
                first.to_string(),
                last.to_string(),
                deleted.to_string(),
                overwritten.to_string(),
                before(period).exact(),
            ]
        };
        output::line(&output::table(&columns, periods.iter().map(cells).collect()))
    }
}
