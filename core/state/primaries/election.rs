//! Chooses the next primary, or says for whom the election waits.
//!
//! There is no demotion. The role ends only when its claim ends by evidence, so a primary that fails or hands over is
//! stopped, and returns as a replica. Every stop of the primary therefore leads to an election.
//!
//! An election is a state of the service's record, not an operation, because it cannot be cancelled or fail. The planner
//! and the view both call [`MemberSet::elect`], so an operator reads the very reason for which the planner waits.
//!
//! # Safety
//!
//! With n members and `sync` k, an acknowledged write is on k + 1 members, so any n - k members include one that has it.
//! The furthest of them has it too, because each primary begins with all acknowledged writes and records its term before
//! it takes a new one. A member that may have lost writes reports no position, and does not count.
//! `witnesses` deals with a member that has lost writes without knowing it.
//!
//! A member stops receiving before it answers. So even if the evidence against the old primary was wrong, that primary has
//! fewer than k replicas left, and acknowledges nothing more.
//!
//! The members and `sync` are fixed for a term, so a change of either takes one switchover. Until enough replicas have the
//! new term, a write may still depend on the old rule, and an election has to satisfy that rule too.
//!
//! After a recovery every member restarts and has to answer, because the lost log may have promoted any of them.

use std::cmp::Reverse;

use quorate_formats::events::LOSS_ACCEPTED;
use quorate_model::ids::SlotId;
use quorate_model::primary::{MemberData, MemberDuty, ReplicationPosition, TERMS_PER_EPOCH};
use quorate_model::units::Millis;

use super::{Candidate, MemberSet, MemberStanding, RoleHolder, SwitchRequest, SyncRule};
use crate::{Act, Advice, advise};

/// This many promotions may fail in a row before the next one is delayed.
const UNDELAYED_FAILURES: u64 = 2;
const FIRST_RETRY_DELAY: Millis = Millis(5_000);
const LONGEST_RETRY_DELAY: Millis = Millis(30_000);

impl<'a> MemberSet<'a> {
    /// Returns the member to promote, or what the election waits for.
    pub fn elect(&self) -> Result<Candidate, String> {
        let name = self.name;
        if let Some(hold) = self.state.holds.get(name) {
            return Err(format!("{name} is {}", hold.describe()));
        }
        // The lost log may have promoted any run from before the recovery. This comes before the operator's request,
        // because an operator can accept a loss of writes, but not a second primary.
        let has_earlier_run =
            self.state.claims_of(name).any(|(_, claim)| self.state.predates_recovery(claim));
        if has_earlier_run || self.state.open_recovery().is_some() {
            return Err(
                "the cluster was recovered, and all members restart once every node has reported".to_owned()
            );
        }
        // The preferred member must not lose the election only because another one has answered sooner.
        for member in &self.members {
            if self.is_preferred(member) && member.is_about_to_answer() {
                return Err(member.describe());
            }
        }
        // An operator who accepts a loss needs no proof that the member has every write.
        if let Some(request) = &self.record.request
            && request.accepts_loss
        {
            return self.elect_with_loss(request);
        }
        if let Some(seed) = self.find_seed() {
            if seed.position().is_none() {
                return Err(format!(
                    "only {} has the restored backup, and it {}",
                    seed.name(),
                    seed.describe_activity()
                ));
            }
            self.check_retry_delay(seed)?;
            return self.nominate(seed, "it has the restored backup".to_owned());
        }
        // Only the furthest member is considered, because any other may lack writes that this one has.
        let Some(best) = self.find_furthest() else {
            return Err(self.list_missing("no member has answered"));
        };
        let candidate = match self.check_complete(best) {
            Ok(complete) => complete,
            // Without that proof, only `max_lag` allows a promotion. Otherwise the election waits for the proof.
            Err(why) => self.accept_lag(best).ok_or(why)?,
        };
        // The proof holds only if every answer is right, so it is checked against a member that can still answer.
        if !candidate.may_lose
            && let Some(awaited) = self.find_awaited_witness()
        {
            return Err(awaited.describe());
        }
        self.check_retry_delay(best)?;
        // The last primary may take its role again without an operator, because that is no failover.
        if self.needs_operator() && !self.was_primary(best) {
            return Err(format!(
                "primary.failover is by_hand; to promote {}: quorate switchover {name}",
                best.name()
            ));
        }
        Ok(candidate)
    }

    /// The member with a restored backup, unless an operator has put some member on an older copy since.
    fn find_seed(&self) -> Option<&MemberStanding<'a>> {
        self.find(self.record.seed().filter(|_| self.record.restored.is_none())?)
    }

    /// Keeps promotions that fail, as on a full disk, from following one another at once. Each failure restarts its member,
    /// so the age of the run is the time since that member was last tried.
    fn check_retry_delay(&self, best: &MemberStanding<'_>) -> Result<(), String> {
        let record = self.record;
        let was_unfinished =
            record.previous.as_ref().is_some_and(|previous| previous.duty != MemberDuty::Lead);
        if !was_unfinished || !record.has_failed || record.request.is_some() {
            return Ok(());
        }
        let failures = match &record.last_served {
            Some((_, term)) => record.term.saturating_sub(*term),
            // State does not know how many of the terms have served.
            None => record.term.min(UNDELAYED_FAILURES + 1),
        };
        let Some(doublings) = failures.checked_sub(UNDELAYED_FAILURES + 1) else { return Ok(()) };
        let delay = Millis(FIRST_RETRY_DELAY.0 << doublings.min(8)).min(LONGEST_RETRY_DELAY);
        if best.instance.is_some_and(|instance| instance.phase_age < delay) {
            return Err(format!(
                "the last promotion has failed, and {} will be tried once it has run for {delay}; see quorate logs {}",
                best.name(),
                self.name
            ));
        }
        Ok(())
    }

    /// True if the furthest member that has answered may lack acknowledged writes.
    pub fn risks_loss(&self) -> bool {
        // The seed of a restore needs a while to start, and nobody should be advised to give it up meanwhile.
        if !self.may_have_writes() || self.find_seed().is_some_and(|seed| seed.is_heard) {
            return false;
        }
        let Some(best) = self.find_furthest() else { return false };
        self.check_complete(best).is_err()
            || self.find_awaited_witness().is_some_and(|awaited| awaited.doubted.has_rebooted())
    }

    /// How an operator can end an election that waits because acknowledged writes may be lost.
    pub fn advise_forced_promotion(&self) -> Option<Advice> {
        let best = self.find_furthest().filter(|_| self.record.holder.is_none() && self.risks_loss())?;
        if self.choose_with_loss(&SwitchRequest { to: None, accepts_loss: true }).is_some() {
            let act = Act::ForcePrimary(self.name.clone());
            return Some(advise!("you accept that acknowledged writes may be lost: {force}", force = act));
        }
        // An empty primary would erase the data of a member that has yet to answer.
        self.check_all_answered().ok()?;
        let act = Act::PromoteEmpty(self.name.clone(), best.node?.clone());
        Some(advise!("you accept that all data are lost, because no member has any: {force}", force = act))
    }

    /// True if a primary has served, or if the members have data from before State knew the service.
    fn may_have_writes(&self) -> bool {
        if self.record.has_served {
            return true;
        }
        self.members.iter().any(|member| match member.data() {
            Some(MemberData::Unknown) => true,
            // State has not given out this term, so an earlier service has written these data.
            Some(MemberData::At(position)) => position.term > self.record.term,
            Some(MemberData::Empty) | None => false,
        })
    }

    /// True if the primary has failed under `failover: by_hand`, and no operator has asked for another yet.
    fn needs_operator(&self) -> bool {
        self.policy.is_manual
            && self.record.has_served
            && self.record.has_failed
            && self.record.request.is_none()
    }

    fn was_primary(&self, member: &MemberStanding<'_>) -> bool {
        self.record.previous.as_ref().is_some_and(|previous| previous.slot == member.slot)
    }

    /// True for the member that is meant to get the role. It wins only against members that are no further.
    fn is_preferred(&self, member: &MemberStanding<'_>) -> bool {
        if let Some(request) = &self.record.request
            && let Some(node) = &request.to
        {
            return member.node == Some(node);
        }
        if let Some(handover) = &self.record.handover {
            return handover.to == member.slot;
        }
        self.needs_operator() && self.was_primary(member)
    }

    /// The newest rule that includes this member.
    pub(super) fn find_rule(&self, member: &MemberStanding<'_>) -> Option<SyncRule> {
        let ordinal = member.slot.ordinal;
        // The rule of a handover is that of the next term, so it is newer than all that are recorded.
        if let Some(handover) = &self.record.handover
            && ordinal < handover.rule.members
        {
            return Some(handover.rule);
        }
        self.record.rules.iter().copied().rfind(|rule| ordinal < rule.members)
    }

    /// The member whose data reach furthest, among those that have answered and that some rule includes.
    fn find_furthest(&self) -> Option<&MemberStanding<'a>> {
        let answered = self.members.iter().filter(|member| member.data().is_some());
        let eligible = answered.filter(|member| self.find_rule(member).is_some());
        eligible.max_by_key(|member| {
            (
                // The data come first, so that no preference can cost a write. The rest only breaks ties.
                member.data(),
                !member.is_damaged(),
                self.is_preferred(member),
                self.rank(member),
                !self.was_primary(member),
                Reverse(member.slot.ordinal),
            )
        })
    }

    /// Accepts the furthest member if it must have every acknowledged write.
    fn check_complete(&self, best: &MemberStanding<'_>) -> Result<Candidate, String> {
        let record = self.record;
        // A member on an older copy reports a position although it has lost writes, so no count of answers is a proof.
        if let Some(slot) = &record.restored {
            return Err(format!(
                "an operator chose an older copy for {slot}, which may lack writes that it has confirmed"
            ));
        }
        // State cannot tell what happened in a lost log, or to data that are older than the service.
        if record.is_recovered || !record.has_served {
            self.check_all_answered()?;
        }
        // Everyone has answered by now, and even the furthest member is empty, so there is no write to lose.
        if !record.has_served && best.data() == Some(MemberData::Empty) {
            return self.nominate(best, "no member has data yet".to_owned());
        }
        // A primary has every acknowledged write, so its answer is enough.
        if self.find_answering_primary().is_some() {
            return self.nominate(best, "it has all writes of the last primary".to_owned());
        }
        // A write may have been acknowledged under any of these rules, so each of them needs enough answers.
        for rule in &record.rules {
            self.check_enough_positions(*rule)?;
        }
        self.nominate(best, "no member that answered is further".to_owned())
    }

    fn check_all_answered(&self) -> Result<(), String> {
        let silent = self.members.iter().filter(|member| member.data().is_none());
        let descriptions: Vec<String> = silent.map(MemberStanding::describe).collect();
        if descriptions.is_empty() {
            return Ok(());
        }
        let when = if self.record.is_recovered { "after a recovery" } else { "at the first start" };
        Err(format!("{when} every member has to answer: {}", descriptions.join(", ")))
    }

    /// The last primary that served, or the last that was chosen, if it has answered and still has its data.
    pub(super) fn find_answering_primary(&self) -> Option<&MemberStanding<'a>> {
        // Replicas follow only a primary whose promotion is complete, so none has confirmed a write of a later one.
        if let Some((slot, term)) = &self.record.last_served
            && let Some(member) = self.find_in_term(slot, *term)
        {
            return Some(member);
        }
        // The last one that was chosen began with all acknowledged writes, even if it never came to serve.
        self.find_in_term(&self.record.previous.as_ref()?.slot, self.record.term)
    }

    /// The member, if it reports a position in this term or a later one. An earlier term says nothing of its writes.
    fn find_in_term(&self, slot: &SlotId, term: u64) -> Option<&MemberStanding<'a>> {
        let member = self.find(slot).filter(|member| self.is_witness(member))?;
        (member.position()?.term >= term).then_some(member)
    }

    /// Requires so many positions that every write acknowledged under this rule is on a member that has reported one.
    fn check_enough_positions(&self, rule: SyncRule) -> Result<(), String> {
        let SyncRule { members, sync } = rule;
        // A write is on `sync + 1` members, so at most `sync` may be left out. Without writes, any one member will do.
        let needed = if self.may_have_writes() { members.saturating_sub(sync) as usize } else { 1 };
        // A member that answers `empty` or `unknown` may have lost what it confirmed, so it does not count.
        let known = self.within(rule).filter(|member| self.is_witness(member)).count();
        // Once every member has a position, no wait can bring a further one.
        let answered = self.within(rule).filter(|member| member.position().is_some()).count();
        if known < needed && answered < members as usize {
            return Err(self.list_missing(&format!(
                "a safe choice needs the positions of {needed} of {members} members, and has {known}"
            )));
        }
        Ok(())
    }

    /// With `sync: 0`, accepts a member that is within `max_lag` of what the lost primary reported last.
    fn accept_lag(&self, best: &MemberStanding<'_>) -> Option<Candidate> {
        // With synchronous replicas, clients were promised that no acknowledged write is lost.
        if self.record.rule().sync > 0 {
            return None;
        }
        // Once a member was put on an older copy, only an operator may end the election.
        if self.record.restored.is_some() {
            return None;
        }
        // Without `max_lag`, the service file allows no loss at all.
        let max_lag = self.policy.max_lag?;
        // The loss is measured against the last primary. There is none at the first start, or after a recovery.
        let previous = self.record.previous.as_ref()?;
        // A loss that cannot be measured may be of any size, so both positions have to be known.
        let primary_position = self.find_last_led_position(previous)?;
        let own_position = best.report.as_ref()?.data?.position()?;
        // Offsets can be compared only within one term, and a report of an earlier term misses the newest writes.
        if primary_position.term != self.record.term || own_position.term != self.record.term {
            return None;
        }
        // The replica may have received more after the primary's last report.
        let lag = primary_position.offset.saturating_sub(own_position.offset);
        if lag > max_lag {
            return None;
        }
        // A member that is about to answer may have the writes that would be given up.
        if self.members.iter().any(MemberStanding::is_about_to_answer) {
            return None;
        }
        let because =
            format!("it is {lag} behind the last report of {}, within primary.max_lag", previous.slot);
        let candidate = self.nominate(best, because).ok()?;
        // Even at a lag of 0, the primary may have acknowledged writes after its last report.
        Some(Candidate { may_lose: true, ..candidate })
    }

    /// The position that a former primary reported while it led, if the last report of its node still has that.
    fn find_last_led_position(&self, primary: &RoleHolder) -> Option<ReplicationPosition> {
        // The node is usually lost, so this reads its last report although that is not current.
        let node = self.observed.nodes.get(&primary.node)?;
        let slot = node.report.slots.get(&primary.slot)?;
        let instance = slot.instance.as_ref()?;
        let report = instance.member.as_deref()?;
        // An answer to any other duty does not say how far the primary had come.
        if report.duty != MemberDuty::Lead {
            return None;
        }
        let data = report.data?;
        data.position()
    }

    /// Chooses a member for an operator who has accepted that acknowledged writes may be lost.
    fn elect_with_loss(&self, request: &SwitchRequest) -> Result<Candidate, String> {
        // Unless the operator has named a node, the loss is kept small: a member that is about to answer may be further.
        if request.to.is_none()
            && let Some(awaited) = self
                .members
                .iter()
                .find(|member| member.is_about_to_answer())
                .or_else(|| self.find_starting_member())
        {
            return Err(awaited.describe());
        }
        let Some(chosen) = self.choose_with_loss(request) else {
            return Err(self.list_missing("no suitable member has answered"));
        };
        let mut candidate = self.nominate(chosen, LOSS_ACCEPTED.to_owned())?;
        candidate.may_lose = true;
        candidate.highest_term = candidate.highest_term.max(self.bound_terms_of_deleted_service());
        // The earlier rules protect only writes that are now given up, so the wanted rule needs no switchover.
        if chosen.slot.ordinal < self.wanted_rule.members {
            candidate.rule = self.wanted_rule;
        }
        Ok(candidate)
    }

    /// A member that has not answered may have the data of a deleted service of this name, whose terms nobody knows. They
    /// must not win against the writes of a forced first primary. Each of those terms has taken an entry of the log.
    fn bound_terms_of_deleted_service(&self) -> u64 {
        let has_earlier_data = |member: &MemberStanding<'_>| {
            let home = self.state.data_home(&member.slot);
            member.data().is_none() && home.is_some_and(|home| home.generation < self.record.round)
        };
        if self.record.has_served || self.record.is_recovered || !self.members.iter().any(has_earlier_data) {
            return 0;
        }
        let skipped = self.state.recovery_epoch().0.saturating_sub(1).saturating_mul(TERMS_PER_EPOCH);
        skipped.saturating_add(self.state.revision.0.min(TERMS_PER_EPOCH / 2))
    }

    fn choose_with_loss(&self, request: &SwitchRequest) -> Option<&MemberStanding<'a>> {
        // A named member is taken whatever data it has. It must have answered, because only then has it stopped receiving.
        if let Some(node) = &request.to {
            return self.members.iter().find(|member| member.node == Some(node) && member.data().is_some());
        }
        let best = self.find_furthest()?;
        // An empty primary would erase the members that return, so the operator has to name it.
        if self.record.has_served && best.data() == Some(MemberData::Empty) {
            return None;
        }
        Some(best)
    }

    fn nominate(&self, member: &MemberStanding<'_>, because: String) -> Result<Candidate, String> {
        // The role goes to the very run that has answered. A later run may have other data.
        let Some(instance) = member.instance else { return Err(member.describe()) };
        // The new term has to be above every term in any member's data, or older data would win a later election.
        let highest_position =
            self.members.iter().filter_map(|member| member.reported_data()?.position()).max();
        let highest_term = highest_position.map_or(0, |position| position.term);
        Ok(Candidate {
            slot: member.slot.clone(),
            token: instance.id.token,
            restart: instance.restarts,
            needs_init: member.data() == Some(MemberData::Empty),
            highest_term,
            rule: self.find_rule(member).unwrap_or(self.wanted_rule),
            may_lose: false,
            because,
        })
    }

    fn list_missing(&self, summary: &str) -> String {
        let missing = self.members.iter().filter(|member| member.position().is_none());
        let mut descriptions: Vec<String> = missing.map(MemberStanding::describe).collect();
        if let Some(damaged) = self.members.iter().find(|member| self.is_proven_damaged(member)) {
            descriptions.push(format!("{} has lost writes that it took as the primary", damaged.name()));
        }
        format!("{summary}: {}", descriptions.join(", "))
    }
}
