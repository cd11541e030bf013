//! Shows each change of State to the checkers of releases, together with the command that made it.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{Revision, ServiceName, Token};
use quorate_state::command::{Actor, Command, Proposal};
use quorate_state::{ReleaseFate, State};

use super::recoveries::is_recovery;
use super::release_roles::{ServerChecker, check_roles};
use super::release_steps::StepChecker;
use super::{release_outcomes, release_steps, release_trials};
use crate::ground_truth::CheckResult;
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::process::SimProcess;
use crate::{CoverageEvent, Invariant};

/// The result of each check, with its invariant.
type Verdicts = Vec<(Invariant, CheckResult)>;

#[derive(Clone, Default)]
pub(super) struct ReleaseHistory {
    steps: StepChecker,
    servers: ServerChecker,
    /// The services that were changed singly since a release last named them.
    pub(super) edited: BTreeSet<ServiceName>,
    /// The last entry at which each service had several replicas. What was granted until then may be on several hosts.
    scaled: BTreeMap<ServiceName, Token>,
}

impl ReleaseHistory {
    pub(super) fn was_one_of_several(&self, process: &SimProcess) -> bool {
        self.scaled.get(&process.slot.service).is_some_and(|last| process.token <= *last)
    }

    pub(super) fn check_entry(
        &mut self,
        before: &State,
        after: &State,
        proposals: &[Proposal],
        hosts: &[SimHost],
        ctx: &mut SimContext,
    ) -> Verdicts {
        let several = after.services.iter().filter(|(_, service)| service.spec.replicas > 1);
        self.scaled.extend(several.map(|(name, _)| (name.clone(), after.current_token())));
        // Around a recovery, one State does not follow from the other.
        if is_recovery(before, after) || after.revision != Revision(before.revision.0 + 1) {
            self.note_edits(before, after, true);
            self.servers.observe_recovery(after);
            return Vec::new();
        }
        let is_asked = |proposal: &Proposal| matches!(proposal.actor, Actor::Operator { .. });
        if !proposals.iter().any(is_asked) {
            return self.check_change(before, after, None, hosts, ctx);
        }
        // The States between the proposals of one entry exist nowhere, so they are computed again.
        let mut verdicts = Vec::new();
        let mut earlier = before.clone();
        for (at, proposal) in proposals.iter().enumerate() {
            let mut later = before.clone();
            let answers = later.apply(after.revision, &proposals[..=at]).answers;
            let is_repeated = answers[at].revision != after.revision
                || proposals[..at].iter().any(|other| other.request_id == proposal.request_id);
            let is_accepted = is_asked(proposal) && !is_repeated && answers[at].result.is_ok();
            let asked = is_accepted.then_some(&proposal.command);
            verdicts.extend(self.check_change(&earlier, &later, asked, hosts, ctx));
            earlier = later;
        }
        verdicts
    }

    fn check_change(
        &mut self,
        before: &State,
        after: &State,
        asked: Option<&Command>,
        hosts: &[SimHost],
        ctx: &mut SimContext,
    ) -> Verdicts {
        let finished = self.steps.check_change(before, after, asked, hosts);
        let mut verdicts = vec![(Invariant::NoStepIsCutShortUnasked, finished)];
        if ctx.has_releases {
            verdicts.push((Invariant::AMemberHasTheRoleOfItsProgram, check_roles(after, ctx)));
            verdicts.push((
                Invariant::NoReleaseStopsItsOwnServer,
                self.servers.check_change(before, after, asked, ctx),
            ));
        }
        if let Some(Command::RollBack { service, to }) = asked
            && let Some(project) = before.find_project(service)
            && before.releases_of(&project).next().is_some()
        {
            let to = to.map(|number| number.0);
            verdicts.push((
                Invariant::WhatIsSaidOfAReleaseHasHappened,
                release_outcomes::check_rollback(before, after, &project, to),
            ));
        }
        let mut has_new_fate = false;
        for ((project, number), release) in after.releases.iter() {
            let known = before.find_release(project, *number);
            if known.is_some_and(|known| known.fate == release.fate) {
                continue;
            }
            has_new_fate = true;
            let is_restore = known.is_none() && release.restores.is_some();
            ctx.count_event(match release.fate {
                _ if is_restore => CoverageEvent::ReleasesRestored,
                ReleaseFate::Running => CoverageEvent::ReleasesBegun,
                ReleaseFate::Done => CoverageEvent::ReleasesDone,
                ReleaseFate::Held => CoverageEvent::ReleasesHeld,
                ReleaseFate::TakenBack => CoverageEvent::ReleasesTakenBack,
                ReleaseFate::Replaced => CoverageEvent::ReleasesReplaced,
            });
            // A rollback with data takes a release back together with all that it has written.
            let has_data_back =
                before.find_data_rollback(project).is_some() && after.find_data_rollback(project).is_none();
            // It may go further back in the same change. The release that it then begins is judged.
            let is_passed = after.releases_of(project).next().is_some_and(|(newest, _)| newest > *number);
            if !(has_data_back && is_passed && release.fate == ReleaseFate::TakenBack) {
                let said = release_outcomes::check_fate(before, after, (project, *number), &self.edited);
                verdicts.push((Invariant::WhatIsSaidOfAReleaseHasHappened, said));
            }
            if asked.is_none() && !has_data_back {
                let verdict = release_trials::check_verdict(before, project, release.fate);
                verdicts.push((Invariant::AReleaseIsJudgedByItsAnswersAndItsData, verdict));
            }
            if is_restore || release.fate == ReleaseFate::TakenBack {
                verdicts.push((
                    Invariant::NoRollbackRunsAStep,
                    release_steps::check_rollback(before, after, project),
                ));
            }
        }
        if !has_new_fate {
            self.note_edits(before, after, asked.is_some());
        } else if let Some(Command::DeployRelease { specs, .. } | Command::DeployClone { specs, .. }) = asked
        {
            self.edited.retain(|name| specs.iter().all(|spec| spec.name != *name));
        }
        for (name, ordinal) in after.slot_pairs.iter() {
            if before.slot_pairs.get(name).is_some_and(|known| known != ordinal) {
                ctx.count_event(CoverageEvent::PairsSwapped);
            }
        }
        verdicts
    }

    /// The planner may roll a single service back only while no release changes that service.
    fn note_edits(&mut self, before: &State, after: &State, is_asked: bool) {
        for (name, service) in after.services.iter() {
            let is_changed = before.services.get(name).is_none_or(|old| old.spec != service.spec);
            if is_changed && (is_asked || before.find_member_change(name).is_none()) {
                self.edited.insert(name.clone());
            }
        }
    }
}
