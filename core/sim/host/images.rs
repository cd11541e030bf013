//! The images of bad releases, whose tags say what is wrong with them, and what a node reports about fetching images.

use quorate_model::ids::NodeId;
use quorate_model::observation::{SupplyReport, SupplyStage};
use quorate_model::spec::{ServiceSpec, Workload};
use quorate_state::{State, Supply};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ImageFlaw {
    Crashes,
    FailsCheck,
    /// No registry has the image.
    Missing,
    /// It passes its check, and answers every request with 500.
    AnswersErrors,
    /// It writes to its volumes before it crashes.
    WritesAndCrashes,
}

impl ImageFlaw {
    pub(crate) const ALL: [Self; 5] =
        [Self::Crashes, Self::FailsCheck, Self::Missing, Self::AnswersErrors, Self::WritesAndCrashes];

    pub(crate) fn tag_suffix(self) -> &'static str {
        match self {
            Self::Crashes => "-crashes",
            Self::FailsCheck => "-sick",
            Self::Missing => "-missing",
            Self::AnswersErrors => "-errors",
            Self::WritesAndCrashes => "-converts",
        }
    }

    pub(crate) fn of(spec: &ServiceSpec) -> Option<Self> {
        Self::of_image(image_of(spec)?)
    }

    fn of_image(image: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|flaw| image.ends_with(flaw.tag_suffix()))
    }
}

pub(crate) fn image_of(spec: &ServiceSpec) -> Option<&str> {
    let Workload::Container(container) = &spec.workload else { return None };
    Some(&container.image)
}

/// A fetch takes until the node's next heartbeat.
pub(super) fn report_supplies(state: &State, node: &NodeId) -> Vec<SupplyReport> {
    let reports = state.list_awaited_supplies(node).into_iter().map(|wanted| {
        let stage = match &wanted.supply {
            Supply::Image(image) if ImageFlaw::of_image(&image.name) == Some(ImageFlaw::Missing) => {
                SupplyStage::Failed("the registry has no such tag".to_owned())
            }
            _ => SupplyStage::Ready,
        };
        SupplyReport { key: wanted.supply.key(), tried_at: state.revision, stage }
    });
    reports.collect()
}
