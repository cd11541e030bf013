//! The commands that pass the role of primary from one member of a service to another.

use quorate_model::ids::{ServiceName, SlotId, Token};
use quorate_model::level::FeatureLevel;
use quorate_model::primary::MemberDuty;
use serde::{Deserialize, Serialize};

use crate::primaries::{Candidate, Handover, SwitchRequest};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PrimaryChange {
    /// An operator asks for another primary.
    Request(SwitchRequest),
    /// The planner takes a step in the round that has this token. It is refused in any other.
    Step(Token, PrimaryStep),
    /// An operator restarts the member with this ordinal.
    RestartMember(u32),
}

/// A decision of the planner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PrimaryStep {
    /// Ends the election, and gives the role to its winner.
    Choose(Candidate),
    /// Records that the holder has completed `Init` or `Promote`.
    Complete(MemberDuty),
    /// Stops the holder for this reason: with a handover as planned, and without one because it has failed.
    Retire(Option<Handover>, String),
    /// Drops an operator's request, for this reason.
    Decline(String),
    /// Forgets the earlier rules, because enough members of the current one have all earlier writes.
    Settle,
    /// Lets a replica start with an empty folder, for this reason.
    Rebuild(SlotId, String),
}

impl PrimaryChange {
    pub(super) fn required_level(&self) -> FeatureLevel {
        match self {
            Self::Request(_) | Self::Step(..) => FeatureLevel::V0_8,
            Self::RestartMember(_) => FeatureLevel::V0_9,
        }
    }

    pub(super) fn to_command_line(&self, name: &ServiceName) -> Option<String> {
        if let Self::RestartMember(ordinal) = self {
            return Some(format!("restart {name}/{ordinal}"));
        }
        let Self::Request(SwitchRequest { to, accepts_loss }) = self else { return None };
        let to = to.as_ref().map(|node| format!(" --to {node}")).unwrap_or_default();
        Some(format!("switchover {name}{to}{}", if *accepts_loss { " --accept-loss" } else { "" }))
    }
}
