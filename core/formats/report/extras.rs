//! The extension of a node's report: JSON in a fencing attempt for an operation that never exists.
//!
//! Every release looks up the attempts of other nodes only by their operation. So it neither shows this one nor copies it
//! into State, and as leader it still passes it on.

use std::borrow::Cow;

use quorate_model::ids::OperationId;
use quorate_model::observation::{FenceAttemptReport, FenceOutcome, FencingReport, NodeReport};
use serde::{Deserialize, Serialize};

use crate::is_default;

/// Operations are numbered from 1.
const NO_OPERATION: OperationId = OperationId(0);

macro_rules! report_extras {
    ($($name:ident: $type:ty;)*) => {
        /// An unknown key is ignored, because a leader has to hear the nodes that were upgraded before it.
        #[derive(Default, PartialEq, Serialize, Deserialize)]
        struct ReportExtras {
            $(#[serde(default, skip_serializing_if = "is_default")] $name: $type,)*
        }

        impl ReportExtras {
            fn copy_from(NodeReport { $($name,)* .. }: &NodeReport) -> Self {
                Self { $($name: Clone::clone($name),)* }
            }

            fn move_into(self, NodeReport { $($name,)* .. }: &mut NodeReport) {
                $(*$name = self.$name;)*
            }
        }
    };
}

// A new field of `NodeReport` is one line here, `name: Type;`. Its default has to mean that the node does not report it.
report_extras! {
    patience: Option<quorate_model::patience::PatienceVersion>;
    supplies: Option<Vec<quorate_model::observation::SupplyReport>>;
    units: Option<std::sync::Arc<quorate_model::observation::UnitSurvey>>;
    freezes: Vec<(quorate_model::ids::SlotId, quorate_model::units::Millis)>;
    first_copies: Vec<(quorate_model::ids::SlotId, u8)>;
    missed_write: Option<String>;
    room: std::sync::Arc<quorate_model::host_room::HostRoom>;
    broken_names: Option<std::sync::Arc<quorate_model::observation::Unavailable>>;
    network_health: Option<std::sync::Arc<quorate_model::observation::NetworkHealth>>;
    strain: Option<quorate_model::observation::Strain>;
    probes: Option<std::sync::Arc<quorate_model::probes::ProbeReport>>;
    trials: Option<std::sync::Arc<quorate_model::trials::TrialReport>>;
    traffic: Option<std::sync::Arc<quorate_model::front::TrafficByService>>;
    clones: std::sync::Arc<quorate_model::project_clone::findings::FindingsByClone>;
}

pub(super) fn pack_extras(report: &NodeReport) -> serde_json::Result<Cow<'_, FencingReport>> {
    let mut fencing = Cow::Borrowed(&report.fencing);
    let extras = ReportExtras::copy_from(report);
    if !is_default(&extras) {
        let outcome = Some(FenceOutcome::Withheld { why: serde_json::to_string(&extras)? });
        fencing.to_mut().attempts.push(FenceAttemptReport { operation: NO_OPERATION, attempt: 0, outcome });
    }
    Ok(fencing)
}

/// Extras that cannot be read count as absent: refusing the heartbeat would cost the node its lease.
pub(super) fn unpack_extras(report: &mut NodeReport) {
    let carrier = report.fencing.attempts.pop_if(|attempt| attempt.operation == NO_OPERATION);
    if let Some(FenceOutcome::Withheld { why }) = carrier.and_then(|attempt| attempt.outcome) {
        serde_json::from_str::<ReportExtras>(&why).unwrap_or_default().move_into(report);
    }
}
