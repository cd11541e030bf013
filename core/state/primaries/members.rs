//! Joins State and the reports into the standing of each member. The planner, the catalogue and the view all use it.

use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::observation::{InstancePhase, InstanceReport, Observed};
use quorate_model::primary::{
    DutyProgress, MemberCondition, MemberData, MemberDuty, MemberProblem, MemberProblemKind, MemberReport,
    ReplicationPosition,
};
use quorate_model::spec::PrimaryPolicy;

use super::{PrimaryRecord, SyncRule};
use crate::{Claim, State};

#[derive(Debug)]
pub struct MemberStanding<'a> {
    pub slot: SlotId,
    /// The node of its claim, or else of its data.
    pub node: Option<&'a NodeId>,
    /// True if that node's report is current.
    pub is_heard: bool,
    pub claim: Option<&'a Claim>,
    /// The claim's instance, according to a current report.
    pub instance: Option<&'a InstanceReport>,
    /// The instance's answer to its current duty.
    pub report: Option<MemberReport>,
    /// True for a serving primary, and for a replica that follows it and has its term.
    pub is_ready: bool,
    /// The end of its log, if the election compares that in place of its offset.
    log_end: Option<ReplicationPosition>,
    /// True if the election leaves its position out, because it would otherwise win with damaged files.
    is_passed_over: bool,
}

/// The members of one service, by ordinal.
#[derive(Debug)]
pub struct MemberSet<'a> {
    pub(super) state: &'a State,
    pub(super) observed: &'a Observed,
    pub name: &'a ServiceName,
    /// The role.
    pub record: &'a PrimaryRecord,
    /// The key `primary` of the newest version.
    pub policy: &'a PrimaryPolicy,
    /// The rule that the newest version asks for.
    pub wanted_rule: SyncRule,
    pub members: Vec<MemberStanding<'a>>,
}

impl State {
    /// The answer of a running instance to its current duty. An answer from another round or run says nothing.
    fn find_member_report(&self, claim: &Claim, instance: &InstanceReport) -> Option<MemberReport> {
        let slot = &instance.id.slot;
        let round = self.primaries.get(&slot.service)?.round;
        let duty = self.find_duty(slot, claim, instance.restarts)?;
        let report = instance.member.as_deref().filter(|_| instance.phase == InstancePhase::Running)?;
        (report.round == round && report.duty == duty).then(|| report.clone())
    }

    /// True for a serving primary, and for a replica that follows it and has its term.
    pub fn is_member_ready(&self, claim: &Claim, instance: &InstanceReport) -> bool {
        let slot = &instance.id.slot;
        match self.find_duty(slot, claim, instance.restarts) {
            Some(MemberDuty::Lead) => instance.phase == InstancePhase::Running,
            Some(MemberDuty::Follow) => {
                let position = self.find_member_report(claim, instance).and_then(|it| it.data?.position());
                position
                    .zip(self.primaries.get(&slot.service))
                    .is_some_and(|(at, record)| at.term == record.term)
            }
            _ => false,
        }
    }
}

impl<'a> MemberSet<'a> {
    /// Returns `None` unless the service has a primary and should run. `is_heard` says whose reports are current.
    pub fn read(
        state: &'a State,
        observed: &'a Observed,
        name: &ServiceName,
        is_heard: impl Fn(&NodeId) -> bool,
    ) -> Option<Self> {
        let record = state.primaries.get(name)?;
        let service = state.services.get(name).filter(|service| service.wanted_count() > 0)?;
        let members = state.replica_slots(service).map(|slot| {
            let claim = state.slots.get(&slot).and_then(|record| record.claims.first());
            let node = claim.map(|claim| &claim.node).or_else(|| state.find_data_node(&slot));
            let is_heard = node.is_some_and(&is_heard);
            let instance = claim.filter(|_| is_heard).and_then(|claim| {
                let report = &observed.nodes.get(&claim.node)?.report;
                let instance = report.slots.get(&slot)?.instance.as_ref()?;
                (report.boot == claim.boot && instance.id.token == claim.token).then_some(instance)
            });
            let run = claim.zip(instance);
            let report = run.and_then(|(claim, instance)| state.find_member_report(claim, instance));
            let is_ready = run.is_some_and(|(claim, instance)| state.is_member_ready(claim, instance));
            MemberStanding {
                slot,
                node,
                is_heard,
                claim,
                instance,
                report,
                is_ready,
                log_end: None,
                is_passed_over: false,
            }
        });
        Some(Self {
            state,
            observed,
            name: &service.spec.name,
            record,
            policy: service.spec.primary.as_ref()?,
            wanted_rule: SyncRule::of_spec(&service.spec, state.size_of(&service.spec)),
            members: pass_over_damaged(compare_by_log_ends(members.collect())),
        })
    }

    pub fn find(&self, slot: &SlotId) -> Option<&MemberStanding<'a>> {
        self.members.get(slot.ordinal as usize)
    }

    pub fn holder(&self) -> Option<&MemberStanding<'a>> {
        self.find(&self.record.holder.as_ref()?.slot)
    }

    /// The major version of the primary's server, if it reports one.
    pub fn server_version(&self) -> Option<u32> {
        self.holder()?.condition()?.server_version
    }

    /// The members that count under a rule.
    pub fn within(&self, rule: SyncRule) -> impl Iterator<Item = &MemberStanding<'a>> {
        self.members.iter().take(rule.members as usize)
    }

    /// True if enough members are ready to acknowledge a write under this rule.
    pub fn can_acknowledge(&self, rule: SyncRule) -> bool {
        self.within(rule).filter(|member| member.is_ready).count() > rule.sync as usize
    }

    /// Ranks members that are equally far: a better one will not have to give up the role soon.
    pub fn rank(&self, member: &MemberStanding<'_>) -> impl Ord + use<> {
        let node = member.node.and_then(|node| self.state.nodes.get(node));
        (
            member.slot.ordinal < self.wanted_rule.members,
            node.is_some_and(|node| node.shutdown_phase().is_none()),
            node.is_some_and(|node| !node.cordoned),
            member.condition().is_none_or(|condition| !condition.has_problem(MemberProblemKind::Unfit)),
            member.claim.map(|claim| claim.version),
        )
    }
}

/// Puts the ends of logs in place of offsets. The two have different units, so within a term all positions change or none.
fn compare_by_log_ends(mut members: Vec<MemberStanding<'_>>) -> Vec<MemberStanding<'_>> {
    let read_end = |member: &MemberStanding<'_>| member.condition()?.log_end;
    let without_end = members.iter().filter(|member| read_end(member).is_none());
    let terms_by_offset: Vec<u64> = without_end.filter_map(|member| Some(member.position()?.term)).collect();
    for member in &mut members {
        member.log_end = read_end(member).filter(|end| !terms_by_offset.contains(&end.term));
    }
    members
}

/// A damaged member still has a true log, so it counts as long as an intact one is as far and wins. If it is further, the others
/// have to prove without it that they have every acknowledged write. Where no member can have better data, it may win.
fn pass_over_damaged(mut members: Vec<MemberStanding<'_>>) -> Vec<MemberStanding<'_>> {
    let intact =
        members.iter().filter(|member| !member.is_damaged() && member.data() != Some(MemberData::Empty));
    let Some(furthest) = intact.map(MemberStanding::position).max() else { return members };
    for member in &mut members {
        let is_electing = member.report.as_ref().is_some_and(|report| report.duty == MemberDuty::Position);
        member.is_passed_over = is_electing && member.is_damaged() && member.position() > furthest;
    }
    members
}

impl MemberStanding<'_> {
    pub fn is_damaged(&self) -> bool {
        self.condition().is_some_and(|condition| condition.is_damaged)
    }

    pub(super) fn condition(&self) -> Option<&MemberCondition> {
        self.report.as_ref().map(|report| &report.condition)
    }

    pub(super) fn has_rebooted(&self) -> bool {
        self.condition().is_some_and(|condition| condition.has_rebooted)
    }

    pub fn data(&self) -> Option<MemberData> {
        if self.is_passed_over { Some(MemberData::Unknown) } else { self.reported_data() }
    }

    pub(super) fn reported_data(&self) -> Option<MemberData> {
        self.log_end.map(MemberData::At).or(self.report.as_ref()?.data)
    }

    pub fn position(&self) -> Option<ReplicationPosition> {
        self.data()?.position()
    }

    /// True if the member runs, and has neither answered nor failed to.
    pub fn is_about_to_answer(&self) -> bool {
        self.instance.is_some_and(|instance| instance.phase == InstancePhase::Running)
            && self.report.as_ref().is_none_or(|report| report.data.is_none() && report.error.is_none())
            && self.stage().is_none()
    }

    /// The long work that the member is doing before it can answer.
    pub fn stage(&self) -> Option<&str> {
        self.report.as_ref()?.condition.stage.as_deref()
    }

    pub fn problems(&self) -> &[MemberProblem] {
        self.report.as_ref().map_or(&[], |report| &report.condition.problems)
    }

    /// Names the member, such as `db/1 on n2`.
    pub fn name(&self) -> String {
        self.node.map_or_else(|| self.slot.to_string(), |node| format!("{} on {node}", self.slot))
    }

    /// Says what the member is doing, as a sentence.
    pub fn describe(&self) -> String {
        format!("{} {}", self.name(), self.describe_activity())
    }

    /// Says what the member is doing, without the subject.
    pub fn describe_activity(&self) -> String {
        let Some(report) = &self.report else { return self.explain_missing_report().to_owned() };
        if let Some(error) = &report.error {
            return format!("has a failing hook: {error}");
        }
        if let Some(stage) = self.stage() {
            return stage.to_owned();
        }
        let activity = match (report.duty, self.data()) {
            _ if report.progress == DutyProgress::NeedsRestart => "needs a restart to repair its data",
            (MemberDuty::Init, _) => "is creating the first data",
            (MemberDuty::Promote, _) => "is being promoted",
            (MemberDuty::Lead, _) => "is the primary",
            _ if self.is_passed_over => "has damaged files",
            (_, Some(MemberData::Empty)) => "has no data",
            (MemberDuty::Position, None) => "has not reported its position yet",
            (MemberDuty::Position, Some(MemberData::Unknown)) => {
                "does not know whether its data are complete"
            }
            (MemberDuty::Position, Some(MemberData::At(ReplicationPosition { term, offset }))) => {
                return format!("is at offset {offset} of term {term}");
            }
            _ if self.is_ready => "follows the primary",
            _ => "is catching up",
        };
        activity.to_owned()
    }

    fn explain_missing_report(&self) -> &'static str {
        match (self.claim, self.instance.map(|instance| &instance.phase)) {
            _ if self.node.is_none() => "has no node yet",
            _ if !self.is_heard => "cannot be reached",
            _ if self.is_ready => "is the primary",
            (Some(Claim { stop: Some(_), .. }), _) | (_, Some(InstancePhase::Stopping)) => "is stopping",
            (None, _) | (_, Some(InstancePhase::Exited(_) | InstancePhase::StartFailed(_))) => {
                "is not running"
            }
            (_, None | Some(InstancePhase::Starting)) => "has not started yet",
            (_, Some(InstancePhase::Running | InstancePhase::Unknown(_))) => "has not answered yet",
        }
    }
}
