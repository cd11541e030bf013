//! Says what each node has to find out for a release, and which instances get no visitor before they have answered.
//!
//! Before a release touches anything, the nodes ask the project's sites for their home pages, and State records which of
//! them were served. Only those have to be served afterwards, so the repair of a broken site is never held up.

use quorate_model::ids::{GroupName, InstanceId, NodeId, ServiceName, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::routes::HOST_LABEL;
use quorate_model::spec::{OnFailure, Workload};
use quorate_model::trials::{DataQuestion, PageQuestion, TrialStage};

use crate::{
    CandidateRelease, Claim, ReleaseFate, ReleaseTurn, RolloutStage, State, TrialWriter, WriterStage,
};

impl State {
    /// True until the newest version of this service has reached all instances that it can reach.
    pub fn is_rolling(&self, name: &ServiceName) -> bool {
        self.running_rollout(name).is_some()
            && self.rollouts.get(name).is_none_or(|progress| progress.stage != RolloutStage::Done)
    }

    /// The services of the current release that visitors reach through a front.
    pub fn list_earlier_sites<'a>(
        &'a self,
        candidate: &'a CandidateRelease,
    ) -> impl Iterator<Item = &'a ServiceName> {
        let sites = candidate.earlier.keys().filter(|name| self.is_site(name));
        sites.filter(|_| self.level >= FeatureLevel::V0_14)
    }

    /// A site that shows its maintenance page may be broken on purpose.
    fn is_site(&self, name: &ServiceName) -> bool {
        self.services.get(name).is_some_and(|service| {
            let spec = &service.spec;
            matches!(spec.workload, Workload::Container(_))
                && spec.labels.contains_key(HOST_LABEL)
                && !(spec.route.maintenance || service.is_job())
        })
    }

    /// True if this service has served its home page before the project's release, and so has to serve it afterwards.
    pub fn must_serve_home_page(&self, project: &GroupName, name: &ServiceName) -> bool {
        let baseline = self.release_trials.get(project).and_then(|trial| trial.sites.get(name));
        baseline.is_some_and(|it| it.serves_home_page) && self.is_site(name)
    }

    /// The instances whose home pages matter to the project's release now. Agents do not know of releases.
    pub fn list_page_questions<'a>(
        &'a self,
        project: &GroupName,
    ) -> Vec<(&'a SlotId, &'a Claim, PageQuestion)> {
        let Some(candidate) = self.candidates.get(project) else { return Vec::new() };
        let mut begun = candidate.changes.iter().filter(|(name, _)| !self.jobs.contains_key(*name));
        let stage = if !candidate.is_prepared {
            TrialStage::Before
        } else if begun.any(|(name, change)| change.turn == ReleaseTurn::Waiting || self.is_rolling(name)) {
            TrialStage::During
        } else {
            TrialStage::After
        };
        let is_running = self.is_release_running(project, candidate);
        let is_asked = |slot: &SlotId, claim: &Claim| match stage {
            _ if self.is_on_trial(slot, claim) => true,
            TrialStage::Before => is_running,
            // An old version may fail on the schema of the new one, which is no fault of the release.
            TrialStage::During | TrialStage::After => {
                is_running
                    && self.must_serve_home_page(project, &slot.service)
                    && !(candidate.changes.contains_key(&slot.service) && self.has_newer_version(slot, claim))
            }
        };
        let claims = self.list_earlier_sites(candidate).flat_map(|name| self.claims_of(name));
        let asked = claims.filter(|(slot, claim)| {
            self.is_claim_active(claim)
                && self.nodes.get(&claim.node).is_some_and(|record| record.keeps_log())
                && is_asked(slot, claim)
        });
        let ask = |(slot, claim): (&'a SlotId, &'a Claim)| {
            let instance = InstanceId { slot: slot.clone(), token: claim.token };
            (slot, claim, PageQuestion { instance, release: candidate.number, stage })
        };
        asked.map(ask).collect()
    }

    fn is_release_running(&self, project: &GroupName, candidate: &CandidateRelease) -> bool {
        self.find_release(project, candidate.number).is_some_and(|it| it.fate == ReleaseFate::Running)
    }

    /// True if the service has a newer version than this claim.
    pub fn has_newer_version(&self, slot: &SlotId, claim: &Claim) -> bool {
        self.services.get(&slot.service).is_some_and(|service| claim.version < service.version)
    }

    /// True if this new instance is not healthy before it has served its home page. Once its release is held and no old
    /// instance is left, visitors get whichever of its pages work.
    pub fn is_on_trial(&self, slot: &SlotId, claim: &Claim) -> bool {
        let name = &slot.service;
        self.find_member_change(name).is_some_and(|(project, candidate, change)| {
            let has_predecessor = || {
                self.claims_of(name)
                    .any(|(slot, old)| old.stop.is_none() && self.has_newer_version(slot, old))
            };
            change.turn == ReleaseTurn::Begun
                && !self.has_newer_version(slot, claim)
                && self.must_serve_home_page(project, name)
                && (self.is_release_running(project, candidate) || has_predecessor())
        })
    }

    /// True while this site may fail because the release is busy with another service, such as its database.
    pub fn is_site_excused(&self, project: &GroupName, site: &ServiceName) -> bool {
        let Some(candidate) = self.candidates.get(project) else { return false };
        let has_turn = candidate.changes.get(site).is_some_and(|change| change.turn == ReleaseTurn::Begun);
        let mut others =
            candidate.changes.iter().filter(|(name, _)| *name != site && !self.jobs.contains_key(*name));
        others.any(|(name, change)| match change.turn {
            // Those that come later wait for this site, and two sites would wait for each other.
            ReleaseTurn::Waiting => !has_turn && !candidate.changes.keys().any(|it| self.is_monitored(it)),
            ReleaseTurn::Begun if has_turn && self.must_serve_home_page(project, name) => false,
            ReleaseTurn::Begun => {
                !change.keeps_serving || (self.is_rolling(name) && !self.is_monitored(name))
            }
            ReleaseTurn::Through => false,
        })
    }

    /// True while a release watches whether a new instance of this service stays healthy.
    pub fn is_monitored(&self, name: &ServiceName) -> bool {
        self.find_member_change(name).is_some_and(|(.., change)| change.turn == ReleaseTurn::Begun)
            && self.rollouts.get(name).is_some_and(|progress| !progress.watched.is_empty())
            && self.is_rolling(name)
    }

    /// The new instance of a pair that gets all visitors, while the old one only stands by. If they shared the visitors, a
    /// page that fails in one of them would look unreliable in both.
    pub fn find_monitored_spare(&self, name: &ServiceName) -> Option<SlotId> {
        let service = self.services.get(name).filter(|it| it.swaps_slots() && self.is_monitored(name))?;
        let needs_approval = service.spec.update.is_some_and(|policy| policy.needs_approval);
        self.wanted_spare(name).filter(|_| !needs_approval)
    }

    pub(crate) fn find_trial_writer(&self, name: &ServiceName) -> Option<&TrialWriter> {
        self.release_trials.get(self.find_member_change(name)?.0)?.writers.get(name)
    }

    /// True if this service gets no instance until its node has inspected its data.
    pub fn is_halted_for_inspection(&self, name: &ServiceName) -> bool {
        self.find_trial_writer(name).is_some_and(|writer| writer.stage == WriterStage::Halted)
    }

    /// The new instances whose data alone keep the project's failed release from going back. It is empty if the release
    /// can go back anyway, or is held whatever they have written.
    pub fn list_inspected_writers(&self, project: &GroupName) -> Vec<&TrialWriter> {
        let has_failed = |candidate: &&CandidateRelease| {
            let release = self.find_release(project, candidate.number);
            release.is_some_and(|it| it.fate == ReleaseFate::Running && it.failure.is_some())
        };
        let Some(candidate) = self.candidates.get(project).filter(has_failed) else { return Vec::new() };
        let find_writer = |name: &ServiceName| {
            let choice = self.services.get(name)?.spec.update.and_then(|policy| policy.on_failure);
            let may_return = choice.unwrap_or(self.on_failure) == OnFailure::RollBack && !self.is_held(name);
            self.find_trial_writer(name).filter(|_| may_return)
        };
        let irreversible = candidate.changes.keys().filter(|name| self.is_irreversible(candidate, name));
        irreversible.map(find_writer).collect::<Option<_>>().unwrap_or_default()
    }

    /// `None` while the writer is stopping.
    pub fn ask_about_data(&self, writer: &TrialWriter) -> Option<DataQuestion> {
        let is_final = writer.stage == WriterStage::Halted;
        let has_claim = self.slots.get(&writer.instance.slot).is_some_and(|record| !record.claims.is_empty());
        (!(is_final && has_claim)).then(|| DataQuestion { instance: writer.instance.clone(), is_final })
    }

    pub fn list_data_questions(&self, node: &NodeId) -> Vec<DataQuestion> {
        let writers = self.candidates.keys().flat_map(|project| self.list_inspected_writers(project));
        writers.filter(|writer| writer.node == *node).filter_map(|it| self.ask_about_data(it)).collect()
    }

    /// True if its node has to remember when this instance first started.
    pub fn is_trial_writer(&self, instance: &InstanceId) -> bool {
        self.find_trial_writer(&instance.slot.service).is_some_and(|writer| writer.instance == *instance)
    }
}
