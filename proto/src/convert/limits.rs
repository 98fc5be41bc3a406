//! Traffic limits. Names and ranges are checked by [`trefoil_meta::metadata::LimitChange::check`].

use std::num::NonZeroU32;

use trefoil_meta::metadata::{AdaptiveLimit, Quota, Subject, TrafficLimits};

use super::Result;
use crate::v1::quota_subject::Kind;
use crate::v1::{self, InvalidDetail};

/// The wire form of all limits.
pub fn limits(limits: &TrafficLimits) -> v1::TrafficLimits {
    let quotas = limits.quotas.iter().map(|(subject, limit)| quota(subject, *limit)).collect();
    v1::TrafficLimits { adaptive: limits.adaptive.map(adaptive), quotas }
}

/// The limits that a message describes.
pub fn limits_to_model(limits: v1::TrafficLimits) -> Result<TrafficLimits> {
    let quotas = limits.quotas.into_iter().map(quota_to_model).collect::<Result<_>>()?;
    Ok(TrafficLimits { adaptive: limits.adaptive.map(adaptive_to_model), quotas })
}

/// The wire form of an adaptive limit.
pub fn adaptive(AdaptiveLimit { target_us, floor, ceiling }: AdaptiveLimit) -> v1::AdaptiveLimit {
    v1::AdaptiveLimit { target_us, floor, ceiling }
}

/// The adaptive limit that a message describes.
pub fn adaptive_to_model(v1::AdaptiveLimit { target_us, floor, ceiling }: v1::AdaptiveLimit) -> AdaptiveLimit {
    AdaptiveLimit { target_us, floor, ceiling }
}

/// The wire form of a quota.
pub fn quota(of: &Subject, Quota { rate, concurrency }: Quota) -> v1::Quota {
    let number = |limit: Option<NonZeroU32>| limit.map_or(0, NonZeroU32::get);
    v1::Quota { subject: Some(subject(of)), rate: number(rate), concurrency: number(concurrency) }
}

/// The quota that a message describes.
pub fn quota_to_model(v1::Quota { subject, rate, concurrency }: v1::Quota) -> Result<(Subject, Quota)> {
    Ok((subject_to_model(subject)?, Quota { rate: NonZeroU32::new(rate), concurrency: NonZeroU32::new(concurrency) }))
}

/// The wire form of a quota's subject.
pub fn subject(subject: &Subject) -> v1::QuotaSubject {
    let kind = match subject.clone() {
        Subject::Role(name) => Kind::Role(name),
        Subject::EachRole => Kind::EachRole(true),
        Subject::Address(address) => Kind::Address(address.to_string()),
        Subject::EachAddress => Kind::EachAddress(true),
        Subject::Table(keyspace, name) => Kind::Table(v1::TableRef { keyspace, name, ..v1::TableRef::default() }),
    };
    v1::QuotaSubject { kind: Some(kind) }
}

/// The subject that a required field describes.
pub fn subject_to_model(subject: Option<v1::QuotaSubject>) -> Result<Subject> {
    match subject.and_then(|subject| subject.kind) {
        Some(Kind::Role(name)) => Ok(Subject::Role(name)),
        Some(Kind::EachRole(true)) => Ok(Subject::EachRole),
        Some(Kind::Address(text)) => text.parse().map(Subject::Address).map_err(|_| {
            InvalidDetail::new("the address of a quota must be one IPv4 or IPv6 address, without a port or a prefix")
        }),
        Some(Kind::EachAddress(true)) => Ok(Subject::EachAddress),
        Some(Kind::Table(table)) => Ok(Subject::Table(table.keyspace, table.name)),
        Some(Kind::EachRole(false) | Kind::EachAddress(false)) | None => {
            Err(InvalidDetail::new("a quota needs a subject: a role, each role, an address, each address or a table"))
        }
    }
}
