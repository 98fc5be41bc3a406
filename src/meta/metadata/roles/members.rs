//! Memberships: a member has all rights of the roles that are granted to it, and of theirs.
//!
//! **Invariant:** both roles of a membership exist, and no role is a member of itself, directly or through others.

use std::collections::BTreeSet;

use super::{Role, Roles, no_role};
use crate::metadata::apply::check_room_for_one;
use crate::metadata::{Reason, Refusal, validate};

/// The maximum number of memberships of all roles together.
const MEMBERSHIPS_MAX: usize = 10_000;

impl Roles {
    /// The role `member`, called `name`, after it is granted the role `granted`.
    pub(super) fn with_membership(&self, name: &str, member: &Role, granted: &str) -> Result<Role, Refusal> {
        validate::role_name(granted)?;
        self.get(granted).ok_or_else(|| no_role(granted))?;

        let subject = format!("role {name}");
        let mut member = member.clone();
        if self.reaches(granted, name) {
            let explanation = format!("{granted} is a member of {name}, so granting it would form a cycle");
            return Err(Refusal::new(Reason::BadOption, subject, explanation));
        }

        if member.member_of.insert(granted.to_owned()) {
            let count = self.by_name.values().map(|role| role.member_of.len()).sum();
            check_room_for_one(count, MEMBERSHIPS_MAX, "memberships", subject)?;
        }
        Ok(member)
    }

    /// Whether `from` is `to` or inherits it. The index cannot answer this, because it is outdated within an entry.
    fn reaches(&self, from: &str, to: &str) -> bool {
        let mut seen = BTreeSet::from([from]);
        let mut pending = vec![from];
        while let Some(name) = pending.pop() {
            pending.extend(self.get(name).into_iter().flat_map(Role::member_of).filter(|next| seen.insert(*next)));
        }
        seen.contains(to)
    }

    /// Checks the invariant in the file's header.
    pub(super) fn check_memberships(&self) -> Result<(), Refusal> {
        if let Some(missing) = self.by_name.values().flat_map(Role::member_of).find(|name| self.get(name).is_none()) {
            return Err(no_role(missing));
        }
        match self.index.role_in_cycle() {
            Some(name) => Err(Refusal::new(Reason::BadOption, format!("role {name}"), "is a member of itself")),
            None => Ok(()),
        }
    }
}

/// The role `member`, called `name`, after the role `revoked` is taken from it.
pub(super) fn without_membership(name: &str, member: &Role, revoked: &str) -> Result<Role, Refusal> {
    validate::role_name(revoked)?;
    let mut member = member.clone();
    if !member.member_of.remove(revoked) {
        let explanation = format!("{name} is not a member of {revoked}, or only through another role");
        return Err(Refusal::new(Reason::BadOption, format!("role {name}"), explanation));
    }
    Ok(member)
}
