//! What a simulated node finds out for a release. An image's tag says how it answers, and whether it writes.

use std::collections::BTreeSet;

use quorate_detect::HomePageLog;
use quorate_model::ids::{InstanceId, NodeId};
use quorate_model::observation::SlotReports;
use quorate_model::trials::{DataFinding, PageAnswer, TrialReport};
use quorate_model::units::BootMs;
use quorate_state::State;

use super::images::ImageFlaw;

#[derive(Clone, Default)]
pub(crate) struct SimTrials {
    pub(super) pages: HomePageLog,
    pub(super) report: TrialReport,
    /// The instances whose start this process of the node has seen coming.
    watched: BTreeSet<InstanceId>,
}

impl SimTrials {
    /// Returns true if there is a new finding.
    pub(super) fn answer(&mut self, state: &State, node: &NodeId, slots: &SlotReports, now: BootMs) -> bool {
        for (slot, claim) in state.claims_on_node(node) {
            let id = InstanceId { slot: slot.clone(), token: claim.token };
            let known = slots.get(slot).and_then(|report| report.instance.as_ref());
            if state.is_trial_writer(&id) && known.is_none_or(|it| it.id != id || !it.has_run()) {
                self.watched.insert(id);
            }
        }
        for question in self.pages.begin_round(state, node, slots, now) {
            let name = &question.instance.slot.service;
            let claim = state.claims_of(name).find(|(slot, claim)| {
                **slot == question.instance.slot && claim.token == question.instance.token
            });
            let spec = claim.zip(state.services.get(name)).map(|((_, claim), it)| it.spec_of(claim.version));
            let fails = spec.and_then(|spec| ImageFlaw::of(spec)) == Some(ImageFlaw::AnswersErrors);
            self.pages.record(state, question, PageAnswer::of_status(if fails { 500 } else { 200 }), now);
        }
        let data = state.list_data_questions(node).into_iter().map(|question| {
            let service = state.services.get(&question.instance.slot.service);
            let has_written = match service.and_then(|service| ImageFlaw::of(&service.spec)) {
                // It writes at the worst moment, which is just after the first inspection.
                Some(ImageFlaw::WritesAndCrashes) => question.is_final,
                Some(ImageFlaw::Crashes | ImageFlaw::Missing | ImageFlaw::AnswersErrors) => false,
                Some(ImageFlaw::FailsCheck) | None => true,
            };
            DataFinding { is_unchanged: !has_written && self.watched.contains(&question.instance), question }
        });
        let report = TrialReport { pages: self.pages.list_findings(), data: data.collect() };
        std::mem::replace(&mut self.report, report) != self.report
    }
}
