//! Reason codes of the API.

use nube_proto::v1::ReasonCode;
use nube_state::Reason;

pub fn code(reason: Reason<'_>) -> ReasonCode {
    match reason {
        Reason::Other("") => ReasonCode::Unspecified,
        Reason::Other(_) => ReasonCode::Other,
        Reason::StateChanged { .. } | Reason::StateChangedBecause { .. } => {
            ReasonCode::StateChanged
        }
        Reason::PoweredOff => ReasonCode::PoweredOff,
        Reason::HostDiskFull => ReasonCode::HostDiskFull,
        Reason::HostLost | Reason::HostLostWithoutBackup | Reason::HostLostWithCopy => {
            ReasonCode::HostLost
        }
        Reason::HostRemoved { .. } => ReasonCode::HostRemoved,
        Reason::DiskLost { .. } | Reason::DiskMissing { .. } => ReasonCode::DiskLost,
        Reason::TimedOut { .. } => ReasonCode::TimedOut,
        Reason::SpendingLimit | Reason::Suspended | Reason::ProjectEnded => {
            ReasonCode::SpendingLimit
        }
        Reason::OutsideHours | Reason::OutsideTimetable => ReasonCode::OutsideHours,
        Reason::NoRoomInTime | Reason::RoomNeeded | Reason::TurnOver | Reason::IdleWithDevice => {
            ReasonCode::NoRoom
        }
        Reason::Placed { .. } => ReasonCode::Placed,
        Reason::Replaced { .. } => ReasonCode::Replaced,
        Reason::Moved { .. } => ReasonCode::Moved,
        Reason::NodeReachable => ReasonCode::NodeReachable,
        Reason::NodeUnreachable => ReasonCode::NodeUnreachable,
        Reason::NodeFenced => ReasonCode::NodeFenced,
        Reason::OverlayConflict { .. } => ReasonCode::OverlayConflict,
        Reason::TrafficCapped => ReasonCode::TrafficCapped,
    }
}
