//! Decides whether a node may write its archive.

/// The facts by which a node decides whether to become the writer.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Evidence {
    /// The same directory was the writer at this site, and no other has been since.
    pub(super) is_restart: bool,
    /// No node has archived a log here.
    pub(super) is_unused: bool,
    /// The last writer had another address.
    pub(super) has_moved: bool,
    /// The directory has seen another cluster write the archive, in this run or an earlier one.
    pub(super) has_seen_other: bool,
    /// This node's log has not grown for so long that it can have no running writer.
    pub(super) is_own_silent: bool,
    /// The same holds for the logs of all nodes.
    pub(super) is_all_silent: bool,
    /// A linked peer is a writer, so this node's cluster owns the archive.
    pub(super) is_vouched: bool,
    /// One was, at some time since this node began to wait. In a rolling restart it may have stopped since.
    pub(super) was_vouched: bool,
    /// An operator has asked this node to take over.
    pub(super) has_consent: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Admit,
    Wait,
    Refuse,
}

impl Evidence {
    pub(super) fn verdict(&self) -> Verdict {
        let is_suspect = self.has_seen_other || self.has_moved;
        let is_admitted = self.is_restart
            || self.is_unused
            || (self.is_vouched && (self.is_own_silent || !is_suspect))
            || (self.was_vouched && self.is_own_silent && !self.has_seen_other)
            || (self.is_all_silent && (self.has_consent || !is_suspect));

        if is_admitted {
            Verdict::Admit
        } else if self.has_seen_other || (self.has_moved && self.is_own_silent) {
            Verdict::Refuse
        } else {
            Verdict::Wait
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Admit, Refuse, Wait};
    use super::*;

    #[test]
    fn only_the_cluster_that_owns_the_archive_is_admitted() {
        let new = Evidence::default();
        let silent = Evidence { is_own_silent: true, is_all_silent: true, ..new };
        let clone = Evidence { has_seen_other: true, ..new };
        let idle_clone = Evidence { has_seen_other: true, ..silent };

        for (case, evidence, verdict) in [
            ("a restart", Evidence { is_restart: true, ..new }, Admit),
            ("a clone with its own prefix", Evidence { is_unused: true, ..clone }, Admit),
            ("one node is rolled back or rebooted", Evidence { is_vouched: true, ..new }, Admit),
            ("all nodes are, or it is a clone", new, Wait),
            ("all nodes were", silent, Admit),
            ("its original is down, but others may run", Evidence { is_own_silent: true, ..new }, Wait),
            ("a clone of a running cluster", clone, Refuse),
            ("the original has stopped since", idle_clone, Refuse),
            ("a clone of a stopped cluster", Evidence { has_moved: true, ..silent }, Refuse),
            ("the operator cannot displace a writer", Evidence { has_consent: true, ..clone }, Refuse),
            ("the operator replaces a silent one", Evidence { has_consent: true, ..idle_clone }, Admit),
            ("its peers follow", Evidence { is_vouched: true, ..idle_clone }, Admit),
            ("a peer cannot displace a writer", Evidence { is_vouched: true, ..clone }, Refuse),
            ("a node has moved, or was copied", Evidence { is_vouched: true, has_moved: true, ..new }, Wait),
            ("its peers have moved since", Evidence { was_vouched: true, has_moved: true, ..silent }, Admit),
            ("its cluster has lost the archive since", Evidence { was_vouched: true, ..idle_clone }, Refuse),
            ("it had moved", Evidence { is_vouched: true, has_moved: true, ..silent }, Admit),
        ] {
            assert_eq!(evidence.verdict(), verdict, "{case}");
        }
    }
}
