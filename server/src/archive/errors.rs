//! Turns failures of the bucket into answers to commands, and keeps the key of a damaged object with them.
//!
//! The protocol has no detail for objects, so the key travels as the subject of an `InvalidDetail`, in `column`.

use tonic::Code;
use trefoil_backup::objects::damage::is_backup_object;
use trefoil_backup::restore::hazards::{Hazard, HazardKind, Subject};
use trefoil_convert::hazard::hazard_to_proto;
use trefoil_proto::v1;
use trefoil_proto::v1::error_detail::Kind;
use trefoil_s3::repository::Refused;
use trefoil_s3::{Class, Damage};

/// The answer for a failed request to the bucket.
pub(crate) fn failed(error: trefoil_s3::Error) -> v1::Error {
    let code = match error.class {
        Class::Retry => Code::Unavailable,
        Class::NotFound => Code::NotFound,
        Class::Denied => Code::PermissionDenied,
        Class::Damaged if !error.is_archived() => Code::DataLoss,
        Class::Damaged | Class::Conflict | Class::Invalid => Code::FailedPrecondition,
    };
    let mut answer = v1::Error::new(code, error.to_string(), v1::Outcome::NotApplied);
    answer.detail.get_or_insert_default().archive_lags = error.awaits_logs();
    blaming(answer, Damage::of(&error).and_then(|damage| damage.object))
}

/// The answer for a point in time that a command may not read.
pub(crate) fn hazardous(refused: Refused) -> v1::Error {
    let hazard = &refused.hazard;
    let kind = hazard.kind;
    let answer = match kind {
        HazardKind::DamagedObject => return damaged(hazard),
        HazardKind::Conflict => data_loss(refused.to_string()),
        _ => failed(refused.into()),
    };
    with_hazard(answer, kind)
}

/// The refusal of a plan that needs a damaged object.
pub(crate) fn damaged(hazard: &Hazard) -> v1::Error {
    let object = if let Some(Subject::Object(key)) = &hazard.subject { Some(key.clone()) } else { None };
    blaming(data_loss(hazard.to_string()), object)
}

pub(crate) fn data_loss(text: String) -> v1::Error {
    v1::Error::new(Code::DataLoss, text, v1::Outcome::NotApplied)
}

/// Adds to a refusal the code of the hazard that has caused it.
pub(crate) fn with_hazard(mut error: v1::Error, kind: HazardKind) -> v1::Error {
    error.detail.get_or_insert_default().set_hazard(hazard_to_proto(kind));
    error
}

/// The answer for a failed read of a backup's rows.
pub(crate) fn read_failed(error: &trefoil_model::Error, message: String, outcome: v1::Outcome) -> v1::Error {
    let code = match error {
        _ if trefoil_s3::Error::behind(error).is_some_and(trefoil_s3::Error::is_archived) => Code::FailedPrecondition,
        trefoil_model::Error::Io { .. } | trefoil_model::Error::Stopped => Code::Unavailable,
        trefoil_model::Error::Corrupt(_) => Code::DataLoss,
        _ => Code::FailedPrecondition,
    };
    blaming(v1::Error::new(code, message, outcome), Damage::of_read(error).and_then(|damage| damage.object))
}

/// Rewords `error` as a `refusal` that advises a way around it, unless a retry may succeed.
pub(crate) fn refuse_unless_transient(error: v1::Error, refusal: impl FnOnce(String) -> v1::Error) -> v1::Error {
    if error.status_code() == Code::Unavailable {
        return error;
    }
    let object = damaged_object(&error).map(str::to_owned);
    blaming(refusal(error.message), object)
}

/// Adds to an answer the key of the damaged `object` that has caused it.
pub(crate) fn blaming(mut error: v1::Error, object: Option<String>) -> v1::Error {
    if let Some(key) = object {
        let detail = v1::InvalidDetail { column: key, ..v1::InvalidDetail::new(&error.message) };
        error.detail.get_or_insert_default().kind = Some(Kind::Invalid(detail));
        return with_hazard(error, HazardKind::DamagedObject);
    }
    error
}

/// The key that [`blaming`] has added.
pub(crate) fn damaged_object(error: &v1::Error) -> Option<&str> {
    let Some(Kind::Invalid(detail)) = error.kind() else { return None };
    is_backup_object(&detail.column).then_some(&detail.column)
}

#[cfg(test)]
mod tests {
    use trefoil_backup::objects::layout;

    use super::*;

    #[test]
    fn a_refusal_keeps_the_damaged_object_and_never_replaces_an_outage() {
        let key = layout::file(&[7; 32], None);
        let answer = |class| {
            let error = failed(trefoil_s3::Error::new(class, "GET", format!("s3://backups/{key}"), "reason"));
            refuse_unless_transient(error, |text| {
                v1::Error::new(Code::FailedPrecondition, text, v1::Outcome::NotApplied)
            })
        };

        for (class, code, object) in [
            (Class::Retry, Code::Unavailable, None),
            (Class::Denied, Code::FailedPrecondition, None),
            (Class::NotFound, Code::FailedPrecondition, Some(key.as_str())),
        ] {
            let answer = answer(class);
            assert_eq!((answer.status_code(), damaged_object(&answer)), (code, object));
        }
    }
}
