//! Consistency levels.

use trefoil_cluster::coordinator::Consistency;
use trefoil_cluster::requests::SerialLevel;

use trefoil_proto::convert::Result;
use trefoil_proto::v1::{self, InvalidDetail};

/// The level that a request names. The default is LOCAL_QUORUM.
pub fn to_model(level: i32) -> Result<Consistency> {
    match v1::Consistency::try_from(level) {
        Ok(v1::Consistency::Unspecified | v1::Consistency::LocalQuorum) => Ok(Consistency::LocalQuorum),
        Ok(v1::Consistency::One) => Ok(Consistency::One),
        Ok(v1::Consistency::Two) => Ok(Consistency::Two),
        Ok(v1::Consistency::Three) => Ok(Consistency::Three),
        Ok(v1::Consistency::Quorum) => Ok(Consistency::Quorum),
        Ok(v1::Consistency::All) => Ok(Consistency::All),
        Ok(v1::Consistency::EachQuorum) => Ok(Consistency::EachQuorum),
        Ok(v1::Consistency::LocalOne) => Ok(Consistency::LocalOne),
        Err(_) => Err(InvalidDetail::new(format!("consistency {level} is not a level"))),
    }
}

/// The protobuf form of a level.
pub fn from_model(level: Consistency) -> v1::Consistency {
    match level {
        Consistency::One => v1::Consistency::One,
        Consistency::Two => v1::Consistency::Two,
        Consistency::Three => v1::Consistency::Three,
        Consistency::Quorum => v1::Consistency::Quorum,
        Consistency::All => v1::Consistency::All,
        Consistency::LocalOne => v1::Consistency::LocalOne,
        Consistency::LocalQuorum => v1::Consistency::LocalQuorum,
        Consistency::EachQuorum => v1::Consistency::EachQuorum,
    }
}

/// The serial level that a request names, if any.
pub fn serial_to_model(level: i32) -> Result<Option<SerialLevel>> {
    match v1::SerialConsistency::try_from(level) {
        Ok(v1::SerialConsistency::Unspecified) => Ok(None),
        Ok(v1::SerialConsistency::Serial) => Ok(Some(SerialLevel::Serial)),
        Ok(v1::SerialConsistency::LocalSerial) => Ok(Some(SerialLevel::LocalSerial)),
        Err(_) => Err(InvalidDetail::new(format!("serial consistency {level} is not a level"))),
    }
}
