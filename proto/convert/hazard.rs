//! The codes that refusals of a recovery carry.

use trefoil_backup::restore::hazards::HazardKind;

use trefoil_proto::v1;

/// The code of a kind of hazard.
pub fn hazard_to_proto(kind: HazardKind) -> v1::Hazard {
    match kind {
        HazardKind::UnreachedTable => v1::Hazard::UnreachedTable,
        HazardKind::IncompleteTable => v1::Hazard::IncompleteTable,
        HazardKind::AbsentLog => v1::Hazard::AbsentLog,
        HazardKind::EarlierLoss => v1::Hazard::EarlierLoss,
        HazardKind::OpenBatch => v1::Hazard::OpenBatch,
        HazardKind::DamagedObject => v1::Hazard::DamagedObject,
        HazardKind::SkippedDamage => v1::Hazard::SkippedDamage,
        HazardKind::Conflict => v1::Hazard::Conflict,
        HazardKind::LaterWrites => v1::Hazard::LaterWrites,
        HazardKind::StrandedWrites => v1::Hazard::StrandedWrites,
    }
}
