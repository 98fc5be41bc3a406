//! The rules by which `trefoil backup prune` keeps backups: the cluster's, unless options replace them.

use clap::Args;
use trefoil_backup::objects::formats::maintenance::JobSettings;
use trefoil_backup::objects::mark::Retention;

use crate::terminal::error::{Error, Result};

/// The options of `trefoil backup prune` that say what to keep.
#[derive(Debug, Args)]
pub struct RetentionOptions {
    /// Keep backups from the last N days [default: the cluster's backup.keep_days]
    #[arg(long, value_name = "N")]
    keep_days: Option<u32>,
    /// Keep the newest N backups of each scope (full, each keyspace, each table) [default: backup.keep_count]
    #[arg(long, value_name = "N")]
    keep_count: Option<u32>,
    /// Beyond the last N days, keep one backup a week and no logs; 0 thins nothing [default: backup.keep_log_days]
    #[arg(long, value_name = "N")]
    keep_log_days: Option<u32>,
    /// Also keep backups with this tag of the cluster's, such as `restored`; may be repeated
    #[arg(long, value_name = "TAG")]
    keep_tag: Vec<String>,
    /// Let backups with this tag expire like untagged ones; may be repeated
    #[arg(long, value_name = "TAG")]
    expire_tag: Vec<String>,
    /// Delete backups and logs that the cluster's settings would keep
    #[arg(long)]
    accept_shorter_retention: bool,
}

/// The rules of one prune.
pub struct Rules {
    /// Which backups are kept.
    pub retention: Retention,
    /// History older than this many days is thinned; 0 thins nothing.
    pub log_days: u32,
}

impl RetentionOptions {
    /// Each rule comes from its option, or else from the cluster's `settings`.
    pub fn rules(&self, settings: Option<&JobSettings>) -> Result<Rules> {
        let days = self.keep_days.or(settings.map(|settings| settings.keep_days));
        let count = self.keep_count.or(settings.map(|settings| settings.keep_count));
        if days.is_none() && count.is_some() {
            return Err(Error::Usage(
                "this bucket records no retention; pass --keep-days too, or --keep-days 0 to keep by count alone",
            ));
        }

        let log_days = self.keep_log_days.or(settings.map(|settings| settings.keep_log_days)).unwrap_or(0);
        let retention = Retention { days, count, tags: self.keep_tag.clone(), expiring_tags: self.expire_tag.clone() };
        Ok(Rules { retention, log_days })
    }

    /// Fails if an option keeps less than the cluster's setting, without the operator's consent.
    pub fn check_consent(&self, settings: Option<&JobSettings>) -> Result<()> {
        let Some(settings) = settings.filter(|_| !self.accept_shorter_retention) else { return Ok(()) };

        // Logs that are never thinned are kept longest.
        let logs_kept = |days: u32| if days == 0 { u32::MAX } else { days };
        let (name, setting) = if self.keep_days.is_some_and(|days| days < settings.keep_days) {
            ("keep_days", settings.keep_days)
        } else if self.keep_count.is_some_and(|count| count < settings.keep_count) {
            ("keep_count", settings.keep_count)
        } else if self.keep_log_days.is_some_and(|days| logs_kept(days) < logs_kept(settings.keep_log_days)) {
            ("keep_log_days", settings.keep_log_days)
        } else {
            return Ok(());
        };

        let option = name.replace('_', "-");
        Err(Error::Arguments(format!(
            "--{option} keeps less than the cluster's backup.{name} = {setting}; remove the option, change the \
             setting, or pass --accept-shorter-retention"
        )))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        options: RetentionOptions,
    }

    fn options(line: &str) -> RetentionOptions {
        Line::try_parse_from(std::iter::once("prune").chain(line.split_whitespace())).unwrap().options
    }

    fn kept(line: &str, settings: Option<&JobSettings>) -> Option<(Option<u32>, Option<u32>, u32)> {
        let Rules { retention, log_days } = options(line).rules(settings).ok()?;
        Some((retention.days, retention.count, log_days))
    }

    #[test]
    fn an_option_replaces_only_its_own_rule() {
        let settings = JobSettings::new(30, 7, 14, "bucket-default", "");
        for (line, days, count, log_days) in [
            ("", 30, 7, 14),
            ("--keep-tag yearly", 30, 7, 14),
            ("--keep-days 90", 90, 7, 14),
            ("--keep-count 10", 30, 10, 14),
            ("--keep-log-days 0", 30, 7, 0),
        ] {
            assert_eq!(kept(line, Some(&settings)), Some((Some(days), Some(count), log_days)), "{line}");
        }

        assert_eq!(kept("", None), Some((None, None, 0)));
        assert_eq!(kept("--keep-days 90", None), Some((Some(90), None, 0)));
        assert_eq!(kept("--keep-count 10", None), None);
    }

    #[test]
    fn a_shorter_rule_needs_consent() {
        let is_allowed = |line: &str, log_days| {
            options(line).check_consent(Some(&JobSettings::new(365, 7, log_days, "bucket-default", ""))).is_ok()
        };
        for (line, log_days) in
            [("--keep-days 30", 0), ("--keep-count 6", 0), ("--keep-log-days 400", 0), ("--keep-log-days 7", 14)]
        {
            assert!(!is_allowed(line, log_days), "{line}");
            assert!(is_allowed(&format!("{line} --accept-shorter-retention"), log_days), "{line}");
        }
        for line in ["", "--keep-days 365 --keep-count 7", "--keep-log-days 0", "--keep-log-days 14"] {
            assert!(is_allowed(line, 14), "{line}");
        }
    }
}
