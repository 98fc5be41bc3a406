//! Traffic limits: the adaptive limit, and quotas per role, client address and table.
//!
//! ```text
//!  entry       53 set quota: subject | quota     54 remove quota: subject     55 set adaptive: adaptive?
//!  section 13  adaptive? | count varint | (subject | quota) ...               subjects ascend
//! ```
//!
//! **Invariant:** a quota for a role or table exists only while that object does. Like a grant it holds names, so it
//! survives TRUNCATE, and a later object of the same name does not inherit it.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;
use std::sync::Arc;

use trefoil_model::codec::varint::Reader;
use trefoil_model::codec::wire::Wire;
use trefoil_model::{Result, wire_as, wire_struct};

use crate::metadata::apply::check_room_for_one;
use crate::metadata::roles::{Roles, no_role};
use crate::metadata::schema::Schema;
use crate::metadata::{Applied, ClusterState, Reason, Refusal, Verdict, validate};

const SET_QUOTA: u8 = 53;
const REMOVE_QUOTA: u8 = 54;
const SET_ADAPTIVE: u8 = 55;

/// The entry kinds of limit changes.
pub(in crate::metadata) const KINDS: RangeInclusive<u8> = SET_QUOTA..=SET_ADAPTIVE;

/// The maximum number of quotas per cluster.
const QUOTAS_MAX: usize = 1_000;

/// The highest rate of a quota, in requests per second.
const RATE_MAX: u32 = 10_000_000;

/// The valid target delays, in microseconds.
const TARGET_US: RangeInclusive<u32> = 100..=1_000_000;

/// The highest ceiling of the adaptive limit, in requests.
const CEILING_MAX: u32 = 1_000_000;

/// The limits on client requests. Every node enforces them on its own, so all numbers are per node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TrafficLimits {
    /// `None`: only the fixed setting `limits.requests_in_flight` applies.
    pub adaptive: Option<AdaptiveLimit>,
    /// A request must pass all quotas that match it.
    pub quotas: BTreeMap<Subject, Quota>,
}

/// Limits the length of each tenant's queue on a request thread under overload, by queueing delay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AdaptiveLimit {
    /// How long requests should wait, in microseconds.
    pub target_us: u32,
    /// The lowest limit, in requests.
    pub floor: u32,
    /// The highest limit, in requests.
    pub ceiling: u32,
}

/// The requests that a [`Quota`] applies to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Subject {
    /// Requests of one role.
    Role(String),
    /// Requests of every role without a quota of its own, counted separately per role.
    EachRole,
    /// Requests from one client address. A state holds its canonical form, never an IPv4-mapped IPv6 address.
    Address(IpAddr),
    /// Requests from every address without a quota of its own, counted separately per address.
    EachAddress,
    /// Requests for one table, given by keyspace name and table name.
    Table(String, String),
}

/// The limits of one [`Subject`] on each node. A stored quota has at least one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Quota {
    /// Requests per second; a batch counts once per mutation.
    pub rate: Option<NonZeroU32>,
    /// Requests in flight.
    pub concurrency: Option<NonZeroU32>,
}

/// A change of the [`TrafficLimits`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LimitChange {
    /// Creates or replaces a quota.
    SetQuota(Subject, Quota),
    /// Removes a quota, which must exist.
    RemoveQuota(Subject),
    /// Replaces the adaptive limit, or turns it off.
    SetAdaptive(Option<AdaptiveLimit>),
}

impl Default for AdaptiveLimit {
    fn default() -> AdaptiveLimit {
        AdaptiveLimit { target_us: 2_000, floor: 2, ceiling: 4_096 }
    }
}

impl AdaptiveLimit {
    fn check(&self) -> Result<(), Refusal> {
        let AdaptiveLimit { target_us, floor, ceiling } = *self;
        let explanation = if !TARGET_US.contains(&target_us) {
            format!("the target delay must be between 100µs and 1s, not {}", delay_text(target_us))
        } else if floor == 0 || ceiling > CEILING_MAX {
            format!("the floor and the ceiling must be between 1 and {CEILING_MAX}, not {floor} and {ceiling}")
        } else if floor > ceiling {
            format!("the floor ({floor}) must not be above the ceiling ({ceiling})")
        } else {
            return Ok(());
        };
        Err(Refusal::new(Reason::BadOption, "adaptive limit", explanation))
    }
}

impl Subject {
    fn canonical(&self) -> Subject {
        match self {
            Subject::Address(address) => Subject::Address(address.to_canonical()),
            other => other.clone(),
        }
    }

    fn check_names(&self) -> Result<(), Refusal> {
        match self {
            Subject::Role(name) => validate::role_name(name),
            Subject::Table(keyspace, table) => validate::keyspace_name(keyspace).and(validate::table_name(table)),
            Subject::EachRole | Subject::Address(_) | Subject::EachAddress => Ok(()),
        }
    }

    fn refuse(&self, explanation: impl Into<String>) -> Refusal {
        Refusal::new(Reason::BadOption, self.to_string(), explanation)
    }
}

impl Quota {
    fn check(&self, subject: &Subject) -> Result<(), Refusal> {
        subject.check_names()?;
        match (self.rate, self.concurrency) {
            (None, None) => Err(subject.refuse("a quota needs a rate, a concurrency or both")),
            (Some(rate), _) if rate.get() > RATE_MAX => {
                Err(subject.refuse(format!("the rate must be at most {RATE_MAX} requests per second, not {rate}")))
            }
            _ => Ok(()),
        }
    }
}

impl LimitChange {
    /// Refuses names and numbers that are invalid in any state.
    pub fn check(&self) -> Result<(), Refusal> {
        match self {
            LimitChange::SetQuota(subject, quota) => quota.check(subject),
            LimitChange::RemoveQuota(subject) => subject.check_names(),
            LimitChange::SetAdaptive(adaptive) => adaptive.iter().try_for_each(AdaptiveLimit::check),
        }
    }
}

impl TrafficLimits {
    pub(in crate::metadata) fn apply(
        self: &mut Arc<Self>,
        schema: &Schema,
        roles: &Roles,
        change: &LimitChange,
    ) -> Verdict {
        change.check()?;

        let mut next = TrafficLimits::clone(self);
        match change {
            LimitChange::SetQuota(subject, quota) => {
                find_subject(schema, roles, subject)?;
                if next.quotas.insert(subject.canonical(), *quota).is_none() {
                    check_room_for_one(self.quotas.len(), QUOTAS_MAX, "quotas", subject.to_string())?;
                }
            }
            // Not `AlreadySo`: after a misspelled name, the intended quota would still be in force.
            LimitChange::RemoveQuota(subject) => {
                let removed = next.quotas.remove(&subject.canonical());
                removed.ok_or_else(|| subject.refuse("has no quota; see `trefoil limits`"))?;
            }
            LimitChange::SetAdaptive(adaptive) => next.adaptive = *adaptive,
        }

        if next == **self {
            return Ok(Applied::AlreadySo);
        }
        *self = Arc::new(next);
        Ok(Applied::Changed)
    }

    /// Removes the quotas whose role or table no longer exists.
    pub(in crate::metadata) fn forget_orphaned_quotas(self: &mut Arc<Self>, schema: &Schema, roles: &Roles) {
        let is_orphaned = |subject: &&Subject| find_subject(schema, roles, subject).is_err();
        let orphaned: Vec<Subject> = self.quotas.keys().filter(is_orphaned).cloned().collect();
        for subject in orphaned {
            Arc::make_mut(self).quotas.remove(&subject);
        }
    }

    /// Checks that a sequence of valid entries could have produced these limits.
    pub(in crate::metadata) fn check(&self, schema: &Schema, roles: &Roles) -> Result<(), Refusal> {
        self.adaptive.iter().try_for_each(AdaptiveLimit::check)?;
        for (count, (subject, quota)) in self.quotas.iter().enumerate() {
            quota.check(subject)?;
            find_subject(schema, roles, subject)?;
            check_room_for_one(count, QUOTAS_MAX, "quotas", subject.to_string())?;
            if subject.canonical() != *subject {
                return Err(subject.refuse("is not in its canonical form"));
            }
        }
        Ok(())
    }
}

impl ClusterState {
    /// The traffic limits. From one state to the next, the `Arc` is replaced only if they have changed.
    pub fn traffic_limits(&self) -> &Arc<TrafficLimits> {
        &self.limits
    }
}

/// Refuses a role or table that does not exist.
fn find_subject(schema: &Schema, roles: &Roles, subject: &Subject) -> Result<(), Refusal> {
    match subject {
        Subject::Role(name) => roles.get(name).map(drop).ok_or_else(|| no_role(name)),
        Subject::Table(keyspace, table) => schema.find_table(keyspace, table).map(drop),
        Subject::EachRole | Subject::Address(_) | Subject::EachAddress => Ok(()),
    }
}

/// A delay in the largest unit that it fills: `99µs`, `1.5ms`, `1s`.
fn delay_text(delay_us: u32) -> String {
    match delay_us {
        ..1_000 => format!("{delay_us}µs"),
        1_000..1_000_000 => format!("{}ms", f64::from(delay_us) / 1e3),
        _ => format!("{}s", f64::from(delay_us) / 1e6),
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Subject::Role(name) => write!(f, "role {name}"),
            Subject::EachRole => f.write_str("each role"),
            Subject::Address(address) => write!(f, "address {address}"),
            Subject::EachAddress => f.write_str("each address"),
            Subject::Table(keyspace, table) => write!(f, "table {keyspace}.{table}"),
        }
    }
}

impl fmt::Display for Quota {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rate = self.rate.map_or_else(|| "unlimited".to_owned(), |rate| format!("{rate}/s"));
        let concurrency = self.concurrency.map_or_else(|| "unlimited".to_owned(), |most| most.to_string());
        write!(f, "rate {rate}, concurrency {concurrency}")
    }
}

impl fmt::Display for AdaptiveLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "target delay {}, floor {}, ceiling {}", delay_text(self.target_us), self.floor, self.ceiling)
    }
}

impl fmt::Display for LimitChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LimitChange::SetQuota(subject, quota) => write!(f, "{}: {quota}", subject.canonical()),
            LimitChange::RemoveQuota(subject) => write!(f, "{}: no quota", subject.canonical()),
            LimitChange::SetAdaptive(Some(adaptive)) => write!(f, "adaptive limit: {adaptive}"),
            LimitChange::SetAdaptive(None) => f.write_str("adaptive limit: off"),
        }
    }
}

/// Appends the kind and the body of an entry.
pub(in crate::metadata) fn put_change(out: &mut Vec<u8>, change: &LimitChange) {
    let (kind, body) = match change {
        LimitChange::SetQuota(subject, quota) => (SET_QUOTA, [subject.to_wire(), quota.to_wire()].concat()),
        LimitChange::RemoveQuota(subject) => (REMOVE_QUOTA, subject.to_wire()),
        LimitChange::SetAdaptive(adaptive) => (SET_ADAPTIVE, adaptive.to_wire()),
    };
    out.push(kind);
    out.extend(body);
}

/// Reads the body of an entry whose kind is in [`KINDS`].
pub(in crate::metadata) fn read_change(kind: u8, reader: &mut Reader) -> Result<LimitChange> {
    Ok(match kind {
        SET_QUOTA => LimitChange::SetQuota(Wire::read(reader)?, Wire::read(reader)?),
        REMOVE_QUOTA => LimitChange::RemoveQuota(Wire::read(reader)?),
        _ => LimitChange::SetAdaptive(Wire::read(reader)?),
    })
}

pub(in crate::metadata) fn put_section(out: &mut Vec<u8>, state: &ClusterState) {
    if *state.limits != TrafficLimits::default() {
        state.limits.put(out);
    }
}

pub(in crate::metadata) fn read_section(reader: &mut Reader, state: &mut ClusterState) -> Result<()> {
    state.limits = Arc::new(Wire::read(reader)?);
    Ok(())
}

wire_struct!(TrafficLimits { adaptive, quotas });
wire_struct!(AdaptiveLimit { target_us, floor, ceiling });
wire_as!(
    Quota,
    |quota, out| (quota.rate.map_or(0, NonZeroU32::get), quota.concurrency.map_or(0, NonZeroU32::get)).put(out),
    |reader| <(u32, u32)>::read(reader)
        .map(|(rate, concurrency)| Quota { rate: NonZeroU32::new(rate), concurrency: NonZeroU32::new(concurrency) })
);

/// The tags are in the same order as the subjects.
impl Wire for Subject {
    fn put(&self, out: &mut Vec<u8>) {
        let (tag, body) = match self {
            Subject::Role(name) => (1, name.to_wire()),
            Subject::EachRole => (2, Vec::new()),
            Subject::Address(IpAddr::V4(address)) => (3, address.octets().to_vec()),
            Subject::Address(IpAddr::V6(address)) => (4, address.octets().to_vec()),
            Subject::EachAddress => (5, Vec::new()),
            Subject::Table(keyspace, table) => (6, [keyspace.to_wire(), table.to_wire()].concat()),
        };
        out.push(tag);
        out.extend(body);
    }

    fn read(reader: &mut Reader) -> Result<Subject> {
        Ok(match reader.u8()? {
            1 => Subject::Role(reader.text()?),
            2 => Subject::EachRole,
            3 => Subject::Address(reader.array::<4>()?.into()),
            4 => Subject::Address(reader.array::<16>()?.into()),
            5 => Subject::EachAddress,
            6 => Subject::Table(reader.text()?, reader.text()?),
            other => return Err(reader.corrupt(format!("unknown subject of a quota {other}")).into()),
        })
    }
}
