//! Notices that a mirror's source has stopped. A restored cluster has a new ID, and a job that names the old one would
//! keep succeeding.

use clap::Args;
use trefoil_s3::repository::Repository;

use super::bucket::now;
use crate::terminal::error::{Error, Result};

const HOUR_US: i64 = 3_600 * 1_000_000;

/// Twice the highest `backup.log_every_s`.
const DEFAULT_MAX_AGE_H: u32 = 2;

/// The option of `trefoil backup mirror`.
#[derive(Debug, Args)]
pub struct SourceAge {
    /// Copy, but then fail if the cluster has archived nothing for this many hours; 0 accepts any age
    #[arg(long, env = "TREFOIL_MIRROR_MAX_AGE_H", value_name = "HOURS", default_value_t = DEFAULT_MAX_AGE_H)]
    max_age_h: u32,
}

impl SourceAge {
    /// Fails if the newest log chunk of `source` is too old.
    pub async fn check(&self, source: &Repository) -> Result<()> {
        if self.max_age_h == 0 {
            return Ok(());
        }

        let oldest_us = now().0.saturating_sub(i64::from(self.max_age_h).saturating_mul(HOUR_US));
        match source.maintenance().last_archived().await? {
            Some(last) if last.0 < oldest_us => Err(Error::SourceStopped { cluster: source.cluster(), last }),
            _ => Ok(()),
        }
    }
}
