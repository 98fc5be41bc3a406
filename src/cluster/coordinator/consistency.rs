//! Consistency levels: how many replicas must have acknowledged, and which ones count.

use std::fmt;

/// A set of replicas of one vnode, by their index in the ring's list: bit i is replica i.
pub type ReplicaMask = u64;

/// The most replicas one vnode can have: what fits a [`ReplicaMask`].
pub const REPLICAS_MAX: usize = 64;

/// The consistency level of a request. `docs/consistency.md` states what each level guarantees.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Consistency {
    /// One replica, anywhere.
    One,
    /// Two replicas, anywhere.
    Two,
    /// Three replicas, anywhere.
    Three,
    /// More than half of all replicas of all regions.
    Quorum,
    /// Every replica.
    All,
    /// One replica of the coordinator's region.
    LocalOne,
    /// More than half of the replicas of the coordinator's region.
    #[default]
    LocalQuorum,
    /// More than half of the replicas of each region.
    EachQuorum,
}

impl Consistency {
    /// All levels.
    pub const EVERY: [Consistency; 8] = [
        Consistency::One,
        Consistency::Two,
        Consistency::Three,
        Consistency::Quorum,
        Consistency::All,
        Consistency::LocalOne,
        Consistency::LocalQuorum,
        Consistency::EachQuorum,
    ];

    /// The level's name in upper case, such as `LOCAL_QUORUM`.
    pub fn name(self) -> &'static str {
        match self {
            Consistency::One => "ONE",
            Consistency::Two => "TWO",
            Consistency::Three => "THREE",
            Consistency::Quorum => "QUORUM",
            Consistency::All => "ALL",
            Consistency::LocalOne => "LOCAL_ONE",
            Consistency::LocalQuorum => "LOCAL_QUORUM",
            Consistency::EachQuorum => "EACH_QUORUM",
        }
    }

    /// Parses the name of a level, ignoring case.
    pub fn from_name(name: &str) -> Option<Consistency> {
        Consistency::EVERY.into_iter().find(|level| level.name().eq_ignore_ascii_case(name))
    }
}

impl fmt::Display for Consistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The acknowledgements that a level requires from one vnode's replicas: a minimum number from each of one or more
/// groups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Requirement {
    first: Group,
    /// Further groups, as for EACH_QUORUM or while a vnode is in the Joint phase.
    more: Vec<Group>,
    replicas: ReplicaMask,
}

/// A set of replicas, `members`, of which `needed` must answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Group {
    members: ReplicaMask,
    needed: u32,
    /// Whether the request needs this group in addition to its level.
    is_extra: bool,
}

impl Requirement {
    /// The requirement of `level`. `regions[i]` is the region of replica i, and `local` that of the coordinator; the
    /// caller numbers the regions. There may be at most [`REPLICAS_MAX`] replicas. Without replicas, no level can be
    /// met.
    pub fn new(level: Consistency, regions: &[u16], local: u16) -> Requirement {
        Requirement::among(level, regions, local, mask_where(regions, |_| true))
    }

    /// The requirement of `level` on both the `old` and the `new` replicas of a moving vnode. Other replicas do not
    /// count. A local level therefore works in a new region only after the Joint phase, since until then an abort may
    /// remove the region.
    pub(crate) fn joint(
        level: Consistency,
        regions: &[u16],
        local: u16,
        old: ReplicaMask,
        new: ReplicaMask,
    ) -> Requirement {
        let mut requirement = Requirement::among(level, regions, local, new);
        if old != new {
            let before = Requirement::among(level, regions, local, old);
            requirement.more.extend(before.groups());
            requirement.replicas |= old;
        }
        requirement
    }

    /// Requires both `self` and `other`. Errors report the counts of `self`.
    pub(crate) fn and(mut self, other: Requirement) -> Requirement {
        self.more.extend(other.groups().map(|group| Group { is_extra: true, ..*group }));
        self.replicas |= other.replicas;
        self
    }

    /// Additionally requires `needed` of `members`. These are chosen first, so that they also count for the level.
    pub(crate) fn including(mut self, members: ReplicaMask, needed: u32) -> Requirement {
        self.more.push(std::mem::replace(&mut self.first, Group { members, needed, is_extra: true }));
        self
    }

    /// The requirement of `level` on the replicas in `all`.
    fn among(level: Consistency, regions: &[u16], local: u16, all: ReplicaMask) -> Requirement {
        debug_assert!(regions.len() <= REPLICAS_MAX, "the metadata log refuses such a topology");
        let own = all & mask_where(regions, |region| region == local);

        let (members, needed) = match level {
            Consistency::One => (all, 1),
            Consistency::Two => (all, 2),
            Consistency::Three => (all, 3),
            Consistency::Quorum => (all, quorum(all)),
            Consistency::All => (all, all.count_ones().max(1)),
            Consistency::LocalOne => (own, 1),
            Consistency::LocalQuorum => (own, quorum(own)),
            Consistency::EachQuorum => return Requirement::each_quorum(regions, all),
        };
        Requirement { first: Group { members, needed, is_extra: false }, more: Vec::new(), replicas: all }
    }

    /// Requires a quorum in each region.
    fn each_quorum(regions: &[u16], all: ReplicaMask) -> Requirement {
        let mut groups = regions.iter().enumerate().filter_map(|(at, region)| {
            let members = all & mask_where(regions, |other| other == *region);
            let is_first = members.trailing_zeros() as usize == at;
            is_first.then(|| Group { members, needed: quorum(members), is_extra: false })
        });
        let first = groups.next().unwrap_or(Group { members: 0, needed: 1, is_extra: false });
        Requirement { first, more: groups.collect(), replicas: all }
    }

    fn groups(&self) -> impl Iterator<Item = &Group> {
        std::iter::once(&self.first).chain(&self.more)
    }

    /// All replicas, including those outside a local level's region. Learners are not among them.
    pub fn replicas(&self) -> ReplicaMask {
        self.replicas
    }

    /// Whether answers from these replicas meet the requirement.
    pub fn met_by(&self, replicas: ReplicaMask) -> bool {
        self.groups().all(|group| (replicas & group.members).count_ones() >= group.needed)
    }

    /// The total number of acknowledgements required. A replica that is in both sets of a moving vnode counts twice.
    pub fn required(&self) -> u32 {
        self.groups().map(|group| group.needed).sum()
    }

    /// The number of required acknowledgements that `replicas` provide. It equals the required number exactly if the
    /// level is met, because a surplus in one region does not make up for a shortfall in another.
    pub fn counted(&self, replicas: ReplicaMask) -> u32 {
        self.groups().map(|group| (replicas & group.members).count_ones().min(group.needed)).sum()
    }

    /// The counts for an error: how many replicas the level needs, and how many of `replicas` count. They describe the
    /// one region or replica set that lacks the most, because a sum would count some replicas twice and others not at
    /// all. They are equal if the level itself is met.
    pub(crate) fn shortfall(&self, replicas: ReplicaMask) -> (u32, u32) {
        let counted = |group: &Group| (replicas & group.members).count_ones().min(group.needed);
        let of_level = self.groups().filter(|group| !group.is_extra);
        let worst = of_level.max_by_key(|group| group.needed - counted(group)).unwrap_or(&self.first);
        (worst.needed, counted(worst))
    }

    /// The replicas that can count. For a local level, these are only those in the coordinator's region (B109).
    pub fn scope(&self) -> ReplicaMask {
        self.groups().fold(0, |scope, group| scope | group.members)
    }

    /// Chooses the fewest `candidates` (best first) that meet the requirement together with `have`. If they do not
    /// suffice, all that can count are chosen.
    pub fn choose(&self, candidates: &[usize], have: ReplicaMask) -> ReplicaMask {
        let mut chosen = have;
        for group in self.groups() {
            for &replica in candidates {
                if (chosen & group.members).count_ones() >= group.needed {
                    break;
                }
                chosen |= group.members & bit(replica);
            }
        }
        chosen & !have
    }
}

/// The mask of one replica.
pub fn bit(replica: usize) -> ReplicaMask {
    1 << replica
}

/// The indices in a mask, ascending.
pub fn indices(mut mask: ReplicaMask) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let lowest = (mask != 0).then(|| mask.trailing_zeros() as usize)?;
        mask &= mask - 1;
        Some(lowest)
    })
}

fn quorum(members: ReplicaMask) -> u32 {
    members.count_ones() / 2 + 1
}

fn mask_where(regions: &[u16], admit: impl Fn(u16) -> bool) -> ReplicaMask {
    regions.iter().enumerate().filter(|(_, region)| admit(**region)).fold(0, |mask, (at, _)| mask | bit(at))
}
