//! `trefoil backup acknowledge-loss`.

use clap::Args;
use serde_json::json;

use super::bucket::Bucket;
use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output;

/// Arguments of `trefoil backup acknowledge-loss`.
#[derive(Debug, Args)]
#[command(after_help = "\
The alarm ends within 30 seconds, once a new backup is complete. No backup is changed, and a later
loss raises the alarm again.")]
pub struct AcknowledgeLoss {
    #[command(flatten)]
    bucket: Bucket,
}

impl AcknowledgeLoss {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let repository = self.bucket.open_briefly(global).await?;
        let reports = repository.acknowledge_losses().await?;

        if global.json {
            return output::line(&json!({ "acknowledged": reports }).to_string());
        }
        output::line(&match reports {
            0 => "no node has reported a loss that awaits acknowledgement".to_owned(),
            _ => format!("acknowledged {} of lost backups", output::count(reports, "report")),
        })
    }
}
