//! Checks the answers of an election against one another.
//!
//! A log with a bad block looks like a short one, and a disk that was reverted looks sound. So a member whose host has
//! rebooted may lack writes without knowing it. An election that depends on such a member takes one more answer, and then
//! keeps every acknowledged write even if any one answer is too low. Replicas that have kept running need no such check, so
//! an ordinary failover waits for nothing here.
//!
//! The wait is bounded, because a host that stays away is far more common than damage that its member does not notice.

use quorate_model::observation::InstancePhase;
use quorate_model::primary::MemberData;
use quorate_model::units::Millis;

use super::{MemberSet, MemberStanding, SyncRule};

/// Hosts that have lost power together return within a minute or so of one another.
const RETURN_PATIENCE: Millis = Millis(90_000);
/// An intact member has more to replay than a damaged one, so it gets longer.
const REPLAY_PATIENCE: Millis = Millis(600_000);
/// A hook may fail once or twice while its server starts.
const HOOK_PATIENCE: Millis = Millis(15_000);
const MAX_FAILED_STARTS: u32 = 3;

/// A member for which an election waits, although it has enough answers if all of them are right.
#[derive(Debug)]
pub struct AwaitedWitness<'s, 'a> {
    pub member: &'s MemberStanding<'a>,
    /// The member whose answer may be too low.
    pub doubted: &'s MemberStanding<'a>,
    pub patience: Millis,
    pub left: Millis,
}

impl AwaitedWitness<'_, '_> {
    pub fn describe(&self) -> String {
        format!(
            "{}, and has up to {} to show whether {} has lost writes in its restart",
            self.member.describe(),
            self.patience,
            self.doubted.slot
        )
    }
}

impl<'a> MemberSet<'a> {
    /// True for the last primary if it lacks its own term, or writes that it has sent to another member.
    pub(super) fn is_proven_damaged(&self, member: &MemberStanding<'_>) -> bool {
        let Some((slot, term)) = &self.record.last_served else { return false };
        if *slot != member.slot || member.condition().is_some_and(|condition| condition.is_forecast) {
            return false;
        }
        let Some(own) = member.position() else { return false };
        if own.term != *term {
            return own.term < *term;
        }
        self.members.iter().any(|other| {
            let Some(theirs) = other.reported_data().and_then(MemberData::position) else { return false };
            // A replica may have received the beginning of a record that the primary never completed.
            let applied = other.condition().and_then(|condition| condition.applied);
            theirs.term == own.term && applied.unwrap_or(theirs.offset) > own.offset
        })
    }

    /// True if the member has reported a position, and nothing contradicts it.
    pub(super) fn is_witness(&self, member: &MemberStanding<'_>) -> bool {
        member.position().is_some() && !self.is_proven_damaged(member)
    }

    pub fn find_awaited_witness(&self) -> Option<AwaitedWitness<'_, 'a>> {
        if self.record.holder.is_some()
            || self.record.seed().is_some()
            || self.record.rules.iter().all(|rule| self.is_corroborated(*rule))
        {
            return None;
        }
        let doubted = self.find_doubted()?;
        let waited = doubted.instance?.phase_age;
        let mut silent = self.members.iter().filter(|member| member.data().is_none());
        silent.find_map(|member| {
            let patience = self.find_patience(member, doubted)?;
            (waited < patience).then(|| AwaitedWitness { member, doubted, patience, left: patience - waited })
        })
    }

    /// True if the rule has enough answers without those of rebooted hosts, or has one to spare.
    fn is_corroborated(&self, rule: SyncRule) -> bool {
        let needed = rule.members.saturating_sub(rule.sync) as usize;
        let witnesses = || self.within(rule).filter(|member| self.is_witness(member));
        witnesses().count() > needed || witnesses().filter(|member| !member.has_rebooted()).count() >= needed
    }

    /// The last primary if it has answered, because its answer alone can end the election. Otherwise, the first member that
    /// has returned from a reboot.
    fn find_doubted(&self) -> Option<&MemberStanding<'a>> {
        self.find_answering_primary().or_else(|| {
            let rebooted =
                self.members.iter().filter(|member| self.is_witness(member) && member.has_rebooted());
            rebooted.max_by_key(|member| member.instance.map(|instance| instance.phase_age))
        })
    }

    /// How long the answer of a silent member is worth waiting for.
    fn find_patience(&self, member: &MemberStanding<'_>, doubted: &MemberStanding<'_>) -> Option<Millis> {
        self.find_rule(member)?;
        if !doubted.has_rebooted() || self.record.rule().sync == 0 {
            return (member.is_about_to_answer() || member.stage().is_some()).then_some(RETURN_PATIENCE);
        }
        if member.stage().is_some() {
            return Some(REPLAY_PATIENCE);
        }
        (!self.is_broken(member)).then_some(RETURN_PATIENCE)
    }

    /// A member that is still starting after an operator has chosen older copies, or recovered the cluster, and accepted the
    /// loss. Those commands follow one another at once, and the member that starts last may be the furthest.
    pub fn find_starting_member(&self) -> Option<&MemberStanding<'a>> {
        let accepts_loss = self.record.request.as_ref().is_some_and(|request| request.accepts_loss);
        let waited = self.members.iter().filter_map(|member| Some(member.instance?.phase_age)).max();
        let follows_way_back = self.record.restored.is_some() || self.record.is_recovered;
        if !accepts_loss || !follows_way_back || waited >= Some(RETURN_PATIENCE) {
            return None;
        }
        self.members.iter().find(|member| {
            let has_choice = self.state.data.get(&member.slot).is_some_and(|data| data.choice.is_some());
            let is_due = member.claim.map_or(has_choice && waited.is_none(), |claim| claim.stop.is_none());
            is_due && member.is_heard && member.data().is_none() && !self.is_broken(member)
        })
    }

    /// True if the member is back and cannot answer. The one fault that an election allows for is then this one.
    fn is_broken(&self, member: &MemberStanding<'_>) -> bool {
        let Some(instance) = member.instance else { return member.is_heard && self.lacks_folder(member) };
        match instance.phase {
            InstancePhase::Exited(_) | InstancePhase::StartFailed(_) => {
                instance.restarts >= MAX_FAILED_STARTS
            }
            _ => {
                instance.phase_age >= HOOK_PATIENCE
                    && member.report.as_ref().is_some_and(|report| report.error.is_some())
            }
        }
    }

    fn lacks_folder(&self, member: &MemberStanding<'_>) -> bool {
        let Some(pending) = self.state.data.get(&member.slot).and_then(|data| data.pending.as_ref()) else {
            return false;
        };
        let report =
            self.observed.deleted_data.get(&pending.node).and_then(|data| data.state_folders.as_ref());
        report.is_some_and(|report| report.find_failure(&member.slot, pending.generation).is_some())
    }
}
