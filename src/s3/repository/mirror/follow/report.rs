//! Reports the target's restorable time to the caller, and records it in the source for the cluster's gauge.
//!
//! The record holds that time and not an age, so the gauge keeps growing if the follower dies.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::Instant;
use trefoil_model::Stamp;

use super::reach::Reach;
use super::{FollowEvent, Follower, next_view};
use crate::{Class, Result};

/// The shortest pause between two writes of the record: every second round.
const RECORD_PAUSE: Duration = Duration::from_secs(15);

/// The pause after a write that was denied. A follower may be allowed only to read its source.
const DENIED_PAUSE: Duration = Duration::from_secs(600);

pub(super) async fn run(follower: &Follower<'_>) -> Infallible {
    let mut views = follower.view.subscribe();
    let mut reach = Reach::new(follower);
    let mut reported = None;
    let mut recorded = None;
    let mut record_at = Instant::now();
    loop {
        let view = next_view(&mut views).await;
        let restorable = match reach.update(view.regions).await {
            Ok(restorable) => restorable,
            Err(error) => {
                follower.warn("read the mirror's restorable time", error);
                continue;
            }
        };

        if reported.replace(restorable) != Some(restorable) {
            (follower.options.report)(FollowEvent::Restorable(restorable));
        }
        if recorded == Some(restorable) || Instant::now() < record_at {
            continue;
        }

        match record(follower, restorable).await {
            Ok(()) => {
                recorded = Some(restorable);
                record_at = Instant::now() + RECORD_PAUSE;
            }
            Err(error) => {
                record_at = Instant::now() + if error.class == Class::Denied { DENIED_PAUSE } else { RECORD_PAUSE };
                follower.warn("record the mirror's age in the source's maintenance/run/", error);
            }
        }
    }
}

async fn record(follower: &Follower<'_>, restorable: Option<Stamp>) -> Result<()> {
    let options = follower.options;
    let maintenance = follower.source.maintenance();
    maintenance.record_follower(&options.job, restorable, options.alarm_after_h, &options.target).await
}
