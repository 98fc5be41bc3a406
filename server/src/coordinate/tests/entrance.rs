//! What admission charges, and how running scans share a lane.

use std::cell::{Cell, RefCell};
use std::num::NonZeroU32;

use futures_util::future::{join, join_all};
use tonic::Code;
use trefoil_meta::metadata::{Entry, LimitChange, Quota, Subject};
use trefoil_proto::v1;
use trefoil_proto::v1::Consistency;
use trefoil_proto::v1::pipe_answer::Result as Answer;
use trefoil_proto::v1::pipe_operation::Op as Operation;

use super::LONG;
use super::site::{self, Site, error_of};

#[tokio::test]
async fn a_batch_above_the_guardrail_counts_as_one_request() {
    let site = Site::new().await;
    let quota = Quota { rate: NonZeroU32::new(10), concurrency: None };
    site.apply(&Entry::Limits(LimitChange::SetQuota(Subject::Table("all".into(), "t".into()), quota)));
    let mutations = vec![site::mutation("all", 1, "v"); site.lane.shared().guardrails.batch_mutations_max as usize + 1];
    let batch = v1::BatchRequest { options: site::options(Consistency::One), mutations };
    let answer = site.ask(Operation::Batch(Box::new(batch)), LONG).await;
    assert_eq!(error_of(&answer), (Code::InvalidArgument, v1::Outcome::NotApplied));
    let answer = site.ask(site::write("all", 1, Consistency::One), LONG).await;
    assert!(matches!(answer, Answer::Write(_)), "{answer:?}");
}

#[tokio::test]
async fn other_tasks_run_between_any_two_steps_of_scans() {
    const SCANS: usize = 8;
    let (site, round, steps) = (Site::new().await, Cell::new(0), RefCell::new(Vec::new()));
    let scans = join_all((0..SCANS).map(|_| site.lane.continue_scan(|| steps.borrow_mut().push(round.get()))));
    let other = async {
        while steps.borrow().len() < SCANS {
            round.set(round.get() + 1);
            tokio::task::yield_now().await;
        }
    };
    join(scans, other).await;
    assert!(steps.borrow().is_sorted_by(|a, b| a < b), "{steps:?}");
}
