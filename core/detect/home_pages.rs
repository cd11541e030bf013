//! Remembers what this node's instances have answered for a release, and keeps visitors from a new one that fails.

use std::collections::BTreeMap;

use quorate_model::ids::{InstanceId, NodeId};
use quorate_model::observation::{Health, InstanceDetail, InstancePhase, SlotReports};
use quorate_model::trials::{PageAnswer, PageFinding, PageQuestion, TrialStage};
use quorate_model::units::{BootMs, Millis};
use quorate_state::State;

const FAILING_INTERVAL: Millis = Millis(500);
const SERVING_INTERVAL: Millis = Millis(2_000);
/// A held release may stay for days.
const OVERDUE_INTERVAL: Millis = Millis(10_000);

#[derive(Debug, Clone, Default)]
pub struct HomePageLog {
    pages: BTreeMap<InstanceId, PageRecord>,
}

#[derive(Debug, Clone, Default)]
struct PageRecord {
    finding: Option<PageFinding>,
    answered_at: BootMs,
    is_being_asked: bool,
    failing_since: Option<BootMs>,
    has_served: bool,
    is_on_trial: bool,
}

impl PageRecord {
    fn is_due(&self, question: &PageQuestion, now: BootMs) -> bool {
        let interval = match self.finding.as_ref().filter(|known| known.question == *question) {
            None => Millis(0),
            Some(_) if question.stage == TrialStage::Before && !self.is_on_trial => return false,
            Some(known) if known.is_overdue => OVERDUE_INTERVAL,
            Some(known) if known.answer == PageAnswer::Served => SERVING_INTERVAL,
            Some(_) => FAILING_INTERVAL,
        };
        !self.is_being_asked && now >= self.answered_at + interval
    }

    fn note_answer(&mut self, state: &State, question: PageQuestion, answer: PageAnswer, now: BootMs) {
        let name = &question.instance.slot.service;
        let is_excused = question.stage == TrialStage::Before
            || state.project_of(name).is_some_and(|project| state.is_site_excused(project, name));
        let is_same_release = self.finding.as_ref().is_some_and(|it| it.question.release == question.release);
        let since = self.failing_since.filter(|_| is_same_release).unwrap_or(now);
        self.failing_since = (answer != PageAnswer::Served && !is_excused).then_some(since);
        let policy = state.services.get(name).and_then(|service| service.spec.update).unwrap_or_default();
        let is_overdue = self.failing_since.is_some() && now >= since + answer.patience(policy.deadline);
        self.has_served |= answer == PageAnswer::Served;
        self.finding = Some(PageFinding { question, answer, is_overdue });
    }
}

impl HomePageLog {
    /// Returns the questions to ask now, each of which has to be followed by `record`. `slots` has the health that the
    /// instances' own checks give, and an instance is asked only once it passes those. Until then, a site that the
    /// release does not replace counts as giving no answer.
    pub fn begin_round(
        &mut self,
        state: &State,
        node: &NodeId,
        slots: &SlotReports,
        now: BootMs,
    ) -> Vec<PageQuestion> {
        let mut earlier = std::mem::take(&mut self.pages);
        let mut due = Vec::new();
        let questions = state.candidates.keys().flat_map(|project| state.list_page_questions(project));
        for (slot, claim, question) in questions.filter(|(_, claim, _)| claim.node == *node) {
            let mut record = earlier.remove(&question.instance).unwrap_or_default();
            record.is_on_trial = state.is_on_trial(slot, claim);
            let instance = slots.get(slot).and_then(|report| report.instance.as_ref());
            // The rollout judges the health of an instance on trial.
            let has_to_serve = question.stage != TrialStage::Before && !record.is_on_trial;
            match instance.filter(|it| it.id == question.instance) {
                Some(it) if it.is_healthy() => {
                    if record.is_due(&question, now) {
                        record.is_being_asked = true;
                        due.push(question.clone());
                    }
                }
                Some(it) if has_to_serve && !matches!(it.phase, InstancePhase::Unknown(_)) => {
                    record.note_answer(state, question.clone(), PageAnswer::None, now);
                }
                Some(_) | None => (record.finding, record.failing_since) = (None, None),
            }
            self.pages.insert(question.instance, record);
        }
        // An instance that has failed gets no visitor between the end of its release and its own stop either.
        earlier.retain(|id, record| {
            let mut claims = state.claims_of(&id.slot.service);
            record.is_on_trial
                && !record.has_served
                && claims.any(|(slot, claim)| {
                    (slot, claim.token) == (&id.slot, id.token) && state.has_newer_version(slot, claim)
                })
        });
        self.pages.append(&mut earlier);
        due
    }

    pub fn record(&mut self, state: &State, question: PageQuestion, answer: PageAnswer, now: BootMs) {
        let Some(record) = self.pages.get_mut(&question.instance) else { return };
        (record.is_being_asked, record.answered_at) = (false, now);
        record.note_answer(state, question, answer, now);
    }

    pub fn list_findings(&self) -> Vec<PageFinding> {
        self.pages.values().filter_map(|record| record.finding.clone()).collect()
    }

    /// Reports each instance as starting that has yet to serve its home page. State decides which those are, so none is
    /// healthy for a moment before its first round.
    pub fn withhold_unproven(&self, state: &State, node: &NodeId, slots: &mut SlotReports) {
        if state.release_trials.is_empty() && self.pages.is_empty() {
            return;
        }
        for (slot, claim) in state.claims_on_node(node) {
            let id = InstanceId { slot: slot.clone(), token: claim.token };
            let record = self.pages.get(&id);
            let has_failed = record.is_some_and(|it| it.is_on_trial) && state.has_newer_version(slot, claim);
            if record.is_some_and(|it| it.has_served) || !(has_failed || state.is_on_trial(slot, claim)) {
                continue;
            }
            let instance = slots.get_mut(slot).and_then(|report| report.instance.as_mut());
            let Some(instance) = instance.filter(|it| it.id == id && it.is_healthy()) else { continue };
            let answer = record.and_then(|it| it.finding.as_ref()).map_or(PageAnswer::None, |it| it.answer);
            instance.health = Health::Starting;
            instance.detail =
                InstanceDetail::Message(format!("it {answer}, which the last release has served"));
        }
    }
}
