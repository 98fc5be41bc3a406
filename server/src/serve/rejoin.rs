//! `trefoild serve --rejoin`: erases the data directory of a retired node, so that it can join again.
//!
//! ```text
//!   lock ─► ask the seeds ─► judge ─┬─ a member, or no answer ─► start as usual
//!                                   ├─ being replaced ─────────► wait
//!                                   ├─ may be a last copy ─────► refuse
//!                                   └─ retired ────────────────► erase ─► join
//! ```
//!
//! Only an answer erases anything. The mark `removed` is not enough, because a peer also expels a node whose vnodes
//! have yet to be rebuilt. A node's retirement is final, so an answer from outdated metadata can only be too cautious.

mod erase;
mod verdict;

use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::select_ok;
use tokio::time::{Instant, sleep, timeout};
use trefoil_meta::metadata::JoinToken;
use trefoil_model::NodeId;
use trefoil_proto::v1::{self, NodeFate};

use super::removal;
use crate::config::Sources;
use crate::join;
use crate::net::seed::Failure;
use crate::recover::StoppedNode;

pub(super) use erase::{ENTRIES, FORMER_SNAPSHOTS, is_interrupted};
use verdict::Verdict;

/// How long the seeds may delay the start of a node that is probably a member.
const START_DELAY_MAX: Duration = Duration::from_secs(3);

/// How long one round of questions may take otherwise.
const ASK_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause between two rounds.
const ASK_PAUSE: Duration = Duration::from_secs(2);

/// A data directory, and the means to ask a cluster about its node.
pub(super) struct Rejoin {
    pub(super) directory: PathBuf,
    pub(super) seeds: Vec<String>,
    /// An error matters only to a node that has been removed.
    pub(super) token: Result<JoinToken, String>,
}

/// A node that the cluster has not called removed, and that starts as usual.
pub(super) struct Unconfirmed {
    rejoin: Rejoin,
    node: NodeId,
}

impl Rejoin {
    /// Erases the directory if its node is gone. Returns the node if it starts without an answer.
    pub(super) async fn prepare(self, sources: &Sources) -> Result<Option<Unconfirmed>, String> {
        let _lock = join::lock_directory(&self.directory)?;
        if join::has_identity(&self.directory) {
            return self.check_identity(sources).await;
        }

        if is_interrupted(&self.directory) {
            tracing::info!("continuing to erase the data of a retired node");
            erase::finish(&self.directory)?;
        } else if let Some(public_key) = join::unused_key(&self.directory) {
            // The node of an unfinished join may have been removed. It has no data.
            let record = self.ask(0, &public_key, ASK_TIMEOUT).await;
            if record.is_ok_and(|record| record.fate() == NodeFate::Retired) {
                erase::finish(&self.directory)?;
            }
        }
        Ok(None)
    }

    async fn check_identity(self, sources: &Sources) -> Result<Option<Unconfirmed>, String> {
        // The start reports a directory that is damaged or in use.
        let Ok(stopped) = StoppedNode::open(&self.directory) else { return Ok(None) };
        let Ok(Some(own)) = stopped.files.read_state() else { return Ok(None) };
        let node = own.node;

        let shown = self.directory.display();
        let token = self.token.clone().and_then(|token| match token.cluster == own.state.cluster() {
            true => Ok(token),
            false => Err(format!("the join token belongs to another cluster than {shown}")),
        });
        let rejoin = Rejoin { token, directory: self.directory.clone(), seeds: self.seeds.clone() };

        let give_up = Instant::now() + join::JOIN_TIMEOUT;
        let mut logged = String::new();
        loop {
            let is_removed = removal::is_removed(&self.directory);
            let answer = rejoin.ask(node.0, &[], if is_removed { ASK_TIMEOUT } else { START_DELAY_MAX }).await;
            let judged = answer.map(|record| (verdict::judge(node, &own.state, &record), record));

            let reason = match judged {
                Ok((Verdict::Erase, record)) => return rejoin.erase(sources, &record).map(|()| None),
                Ok((Verdict::Keep(cause), _)) => {
                    return Err(format!(
                        "node {} has been removed, but {shown} may have the last copy of some writes, because {cause}; \
                         nothing was erased: copy what you need (see docs/recovery.md), then empty the directory",
                        node.0
                    ));
                }
                Ok((Verdict::Wait, _)) => {
                    removal::mark(&self.directory, "it has been declared down");
                    "the cluster has not rebuilt its vnodes elsewhere yet; see `trefoil ring status`".to_owned()
                }
                Ok((Verdict::Start, _)) if is_removed => "the seed still lists it as a member".to_owned(),
                Ok((Verdict::Start, _)) => return Ok(None),
                Err(Unanswered { reason, .. }) if !is_removed => {
                    tracing::warn!(reason, "cannot ask whether this node has been removed; starting it as usual");
                    return Ok(Some(Unconfirmed { rejoin, node }));
                }
                Err(Unanswered { reason, is_final: true }) => return Err(kept(node, &reason)),
                Err(Unanswered { reason, .. }) => reason,
            };

            if Instant::now() >= give_up {
                return Err(format!("{}, and it is safe to retry", kept(node, &reason)));
            }
            if reason != logged {
                tracing::warn!(node = node.0, reason, "this node has been removed, but cannot rejoin yet; retrying");
                logged = reason;
            }
            sleep(ASK_PAUSE).await;
        }
    }

    fn erase(&self, sources: &Sources, record: &v1::NodeRecord) -> Result<(), String> {
        // The settings that name the zone may be among the erased files.
        join::require_zone(sources)?;
        let (config, _) = sources.load().map_err(|error| error.to_string())?;

        tracing::warn!(node = record.node, "the cluster has retired this node; erasing its data to join as a new node");
        erase::prune_snapshots(&self.directory, record.time_us, config.snapshots.dropped_kept_days);
        removal::mark(&self.directory, "it has retired");
        erase::begin(&self.directory)?;
        erase::finish(&self.directory)
    }

    /// Asks all seeds at once about a node, or about the one with this key if `node` is 0. Returns the first answer.
    async fn ask(&self, node: u32, public_key: &[u8], limit: Duration) -> Result<v1::NodeRecord, Unanswered> {
        let token = self.token.as_ref().map_err(|reason| Unanswered { reason: reason.clone(), is_final: true })?;
        let question = v1::NodeInquiry { node, public_key: public_key.to_vec().into() };
        let ask = async |seed: &String| {
            join::ask_about(seed, token, question.clone()).await.map_err(|failure| {
                let (is_final, reason) = match failure {
                    Failure::Final(reason) => (true, reason),
                    Failure::Transient(reason) => (false, reason),
                };
                Unanswered { reason: format!("through {seed}: {reason}"), is_final }
            })
        };

        match timeout(limit, select_ok(self.seeds.iter().map(|seed| Box::pin(ask(seed))))).await {
            Ok(first) => first.map(|(record, _)| record),
            Err(_) => Err(Unanswered { reason: format!("no answer within {} s", limit.as_secs()), is_final: false }),
        }
    }
}

/// Why no seed has answered.
struct Unanswered {
    reason: String,
    is_final: bool,
}

fn kept(node: NodeId, reason: &str) -> String {
    format!("node {} has been removed, but its data is kept: {reason}", node.0)
}

impl Unconfirmed {
    /// Waits until a seed says that the node has been removed, which no peer does if all that it knows are gone.
    pub(super) async fn removed(&self) -> &'static str {
        loop {
            sleep(ASK_PAUSE).await;
            match self.rejoin.ask(self.node.0, &[], ASK_TIMEOUT).await {
                Ok(record) if matches!(record.fate(), NodeFate::Down | NodeFate::Retired) => break,
                Err(Unanswered { is_final: false, .. }) => {}
                Ok(_) | Err(_) => std::future::pending().await,
            }
        }

        let reason = "this node has been removed from the cluster; the next start rejoins it";
        removal::mark(&self.rejoin.directory, reason);
        reason
    }
}
