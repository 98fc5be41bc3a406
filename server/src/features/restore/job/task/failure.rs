//! Why a restore task has stopped.

use trefoil_model::Error;
use trefoil_s3::{Class, Damage};

/// A task's failure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Failure {
    /// The message for the operator. Code decides by `cause`.
    pub(super) reason: String,
    pub(super) cause: Cause,
}

/// The kind of a failure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Cause {
    /// The task was asked to stop. It continues when it is begun again.
    Cancelled,
    /// A retry may succeed. That includes a denial, because the policy may be corrected meanwhile.
    Transient,
    /// An object must first be retrieved from an archive tier.
    Archived,
    Damage(Damage),
    Permanent,
}

impl Failure {
    pub(super) fn transient(reason: String) -> Failure {
        Failure { reason, cause: Cause::Transient }
    }

    pub(super) fn permanent(reason: String) -> Failure {
        Failure { reason, cause: Cause::Permanent }
    }

    /// Whether beginning the task again may help.
    pub(super) fn may_retry(&self) -> bool {
        matches!(self.cause, Cause::Cancelled | Cause::Transient)
    }

    pub(super) fn damage(&self) -> Option<&Damage> {
        let Cause::Damage(damage) = &self.cause else { return None };
        Some(damage)
    }

    pub(super) fn damaged_object(&self) -> Option<&str> {
        self.damage()?.object.as_deref()
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let cause = match &error {
            Error::Stopped => Cause::Cancelled,
            Error::Corrupt(_) | Error::Version { .. } | Error::Invalid { .. } => {
                Damage::of_read(&error).map_or(Cause::Permanent, Cause::Damage)
            }
            _ if trefoil_s3::Error::behind(&error).is_some_and(trefoil_s3::Error::is_archived) => Cause::Archived,
            _ => Cause::Transient,
        };
        Failure { reason: error.to_string(), cause }
    }
}

impl From<trefoil_s3::Error> for Failure {
    fn from(error: trefoil_s3::Error) -> Failure {
        let cause = match error.class {
            Class::Retry | Class::Denied | Class::Conflict => Cause::Transient,
            _ if error.is_archived() => Cause::Archived,
            _ => Damage::of(&error).map_or(Cause::Permanent, Cause::Damage),
        };
        Failure { reason: error.to_string(), cause }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use trefoil_backup::objects::layout;
    use trefoil_model::Corrupt;

    use super::*;

    #[test]
    fn only_an_object_of_the_backup_counts_as_damage() {
        let key = layout::file(&[7; 32], None);
        let corrupt = |file: &str| Failure::from(Error::from(Corrupt::new("block", "").at(Path::new(file), 0)));
        assert_eq!(corrupt(&key).damaged_object(), Some(key.as_str()));
        assert_eq!(corrupt("/data/1.sst").cause, Cause::Permanent);
        assert_eq!(Failure::from(Error::invalid(&key, "")).cause, Cause::Permanent);
        assert_eq!(Failure::from(Error::Stopped).cause, Cause::Cancelled);
    }
}
