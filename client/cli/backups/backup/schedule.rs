//! Records when the cluster should expect the next prune or mirror run. After `trefoil backup retire` it expects none.

use clap::Args;
use serde_json::json;
use trefoil_backup::objects::formats::maintenance::LastRun;
use trefoil_s3::repository::Repository;
use trefoil_s3::{Class, Location};

use super::bucket::{Bucket, now};
use crate::connection::global::Global;
use crate::terminal::error::Result;
use crate::terminal::output;

/// The option that prune and mirror share.
#[derive(Debug, Args)]
pub struct Schedule {
    /// The cluster raises an alarm unless another run succeeds within this many hours; 0 expects none
    #[arg(long, value_name = "HOURS", default_value_t = 72)]
    pub(super) alarm_after_h: u32,
}

/// Arguments of `trefoil backup retire`.
#[derive(Debug, Args)]
#[command(after_help = "\
The alarm ends within ten minutes. No backup is changed, and the job's next run turns its alarm on again.")]
pub struct Retire {
    /// `prune`, or a mirror's name as in its alarm
    job: String,
    #[command(flatten)]
    bucket: Bucket,
}

impl Schedule {
    /// Records a successful run. Without the record no alarm shows that the job has stopped, so only a job that wants
    /// none may lack the permission.
    pub async fn record(&self, repository: &Repository, job: &str, target: &Location) -> Result<()> {
        let run = LastRun::new(now(), self.alarm_after_h, target.to_string());
        let Err(mut error) = repository.maintenance().record_run(job, &run).await else { return Ok(()) };
        if self.alarm_after_h == 0 && error.class == Class::Denied {
            return Ok(());
        }

        error.reason.push_str(
            "; the run is complete, but the cluster cannot watch this job; allow writes to maintenance/run/, or pass \
             --alarm-after-h 0",
        );
        Err(error.into())
    }
}

impl Retire {
    /// Runs the command.
    pub async fn run(self, global: &Global) -> Result<()> {
        let repository = self.bucket.open_briefly(global).await?;
        repository.maintenance().retire(&self.job).await?;

        if global.json {
            return output::line(&json!({ "retired": self.job }).to_string());
        }
        output::line(&format!("{} raises no alarm until it runs again", self.job))
    }
}
