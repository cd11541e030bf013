//! A simulated replicated database, and the hooks that its members answer with.
//!
//! Replication has stalls of its own and ignores the cluster's network, so a primary that the cluster cannot reach may
//! still reach its replicas.

use std::collections::BTreeMap;

use quorate_model::observation::InstancePhase;
use quorate_model::primary::{
    DutyProgress, MemberData, MemberDuty, MemberOrder, MemberReport, ReplicationPosition,
};

use crate::ground_truth::TrueEvent;
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::process::SimProcess;
use crate::planted_bugs::BugKind;

/// One position in a log: the term, and the serial of the process that wrote it.
pub(crate) type DatabaseWrite = (u64, u64);

/// Every member process that ever ran, by serial. A folder names the process that wrote it last, and so its data.
pub(crate) type SimMembers = BTreeMap<u64, SimMember>;

#[derive(Debug, Clone, Default)]
pub(crate) struct SimMember {
    pub(crate) log: Vec<DatabaseWrite>,
    /// False from a rewind or an empty start until the member has caught up.
    pub(crate) is_complete: bool,
    pub(crate) report: Option<MemberReport>,
    variables: BTreeMap<String, String>,
    /// The term in which this process takes writes.
    pub(crate) leads: Option<u64>,
    /// Takes the place of `leads` for the server of a clone. That has no replica, so its log is not followed.
    serves_clone: bool,
    /// The host from which the member receives.
    source: Option<String>,
    stalled_until_us: u64,
    /// The boot of its host in which the member last served, or received from a primary.
    boot: u64,
    /// True if the next process will find only the first half of this log.
    loses_tail: bool,
    /// For a primary: how much each replica has confirmed, by ordinal.
    confirmed: BTreeMap<u32, usize>,
}

impl SimMember {
    pub(crate) fn to_backup(&self) -> Self {
        Self { log: self.log.clone(), is_complete: true, ..Self::default() }
    }

    fn read_number(&self, variable: &str) -> u64 {
        self.variables.get(variable).and_then(|value| value.parse().ok()).unwrap_or(0)
    }

    fn describe_data(&self, ctx: &SimContext) -> MemberData {
        let term = match ctx.has_bug(BugKind::ElectByOffset) {
            true => self.read_number("QUORATE_TERM"),
            false => self.log.last().map_or(0, |(term, _)| *term),
        };
        if self.is_complete || ctx.has_bug(BugKind::EmptyMemberCounts) {
            MemberData::At(ReplicationPosition { term, offset: self.log.len() as u64 })
        } else if self.log.is_empty() {
            MemberData::Empty
        } else {
            MemberData::Unknown
        }
    }
}

/// Starts a member as a detached replica, on the data in its folder.
pub(crate) fn start_member(ctx: &mut SimContext, process: &SimProcess) {
    if process.spec.has_primary() {
        let earlier = ctx.members.get(&process.found_writes.writer).cloned().unwrap_or_default();
        let SimMember { mut log, is_complete, boot, loses_tail, .. } = earlier;
        if loses_tail {
            log.truncate(log.len() / 2);
        }
        ctx.members.insert(process.serial, SimMember { log, is_complete, boot, ..SimMember::default() });
    }
}

pub(crate) fn lose_tail(host: &SimHost, ctx: &mut SimContext) {
    for process in &host.processes {
        if let Some(member) = ctx.members.get_mut(&process.serial) {
            member.loses_tail = true;
        }
    }
}

pub(crate) fn accept_order(host: &SimHost, ctx: &mut SimContext, order: MemberOrder) {
    let run = host.guard_state.registry.get(&order.id.slot);
    let run = run.filter(|run| run.token == order.id.token && run.restart == order.restart);
    if let Some(member) = run.and_then(|run| ctx.members.get_mut(&run.serial))
        && member.report.as_ref().is_none_or(|report| report.precedes(order.round, order.duty))
    {
        member.report = Some(MemberReport::pending(order.round, order.duty));
        member.variables = order.variables.into_iter().collect();
    }
}

/// Lets the members on one host write, receive and answer.
pub(crate) fn tick_members(hosts: &[SimHost], host: &SimHost, ctx: &mut SimContext) {
    for process in host.processes.iter().filter(|_| host.is_running()) {
        let Some(mut member) = ctx.members.remove(&process.serial) else { continue };
        let run = host.guard_state.registry.get(&process.slot);
        let has_lease = host.guard_state.valid_until.is_some_and(|end| host.clock_at(ctx.now_us) < end);
        let may_call =
            host.can_guard_act() && has_lease && run.is_some_and(|run| run.phase == InstancePhase::Running);
        if may_call && ctx.random.has_chance(30) {
            call_hook(host, process, &mut member, ctx);
        }
        match member.leads {
            Some(term) => take_writes(host, process, &mut member, term, ctx),
            None if member.serves_clone => {
                ctx.database_server.note_clone_server(host.index, process, ctx.now_us);
            }
            // A written world makes a replica lag with this fault.
            None if ctx.now_us < host.engine_fails_until => {}
            None => receive_writes(hosts, host.boots, process, &mut member, ctx),
        }
        ctx.members.insert(process.serial, member);
    }
}

fn initialize_data(process: &SimProcess, member: &mut SimMember, ctx: &mut SimContext) {
    member.is_complete = true;
    ctx.database_server.initialize(&process.spec);
    if !process.spec.is_of_clone() {
        ctx.true_events.push(TrueEvent::MemberInitialized { serial: process.serial });
    }
}

fn call_hook(host: &SimHost, process: &SimProcess, member: &mut SimMember, ctx: &mut SimContext) {
    let Some(report) = member.report.clone() else { return };
    let serial = process.serial;
    if ctx.has_bug(BugKind::EmptyMemberInitializes) && !member.is_complete && member.log.is_empty() {
        initialize_data(process, member, ctx);
    }
    match (report.duty, report.progress) {
        // `status` is called less often than the other hooks.
        (MemberDuty::Lead | MemberDuty::Follow, DutyProgress::Done) if ctx.random.has_chance(20) => {}
        (_, DutyProgress::Done) => return,
        (MemberDuty::Position, _) if !ctx.has_bug(BugKind::AnswerWhileAttached) => member.source = None,
        (MemberDuty::Init, _) => initialize_data(process, member, ctx),
        (MemberDuty::Promote, _) if process.spec.is_of_clone() => {
            (member.serves_clone, member.is_complete) = (true, true);
            member.log.push((member.read_number("QUORATE_TERM"), serial));
        }
        (MemberDuty::Promote, _) => {
            let term = member.read_number("QUORATE_TERM");
            member.leads = Some(term);
            member.is_complete = true;
            member.log.push((term, serial));
            ctx.write_transcript(format_args!(
                "{} promotes {} in term {term}, at {}",
                host.name,
                process.slot,
                member.log.len()
            ));
            ctx.true_events.push(TrueEvent::MemberPromoted { host: host.index, serial });
        }
        (MemberDuty::Follow, _) => member.source = member.variables.get("QUORATE_PRIMARY_HOST").cloned(),
        (MemberDuty::Position | MemberDuty::Lead | MemberDuty::Restart, _) => {}
    }
    if report.duty == MemberDuty::Lead {
        member.boot = host.boots;
    }
    let mut answer =
        MemberReport { progress: DutyProgress::Done, data: Some(member.describe_data(ctx)), ..report };
    // Only built-in databases report reboots. Worlds with damage stand for those, and the others for a user's own hooks.
    answer.condition.has_rebooted = member.boot != host.boots
        && ctx.members.values().any(|other| other.loses_tail)
        && !ctx.has_bug(BugKind::RebootIsBelieved);
    member.report = Some(answer);
}

fn take_writes(
    host: &SimHost,
    process: &SimProcess,
    primary: &mut SimMember,
    term: u64,
    ctx: &mut SimContext,
) {
    // A large transaction can leave an old primary with a longer log than its successor.
    let count = if ctx.may_fail_randomly() && ctx.random.has_chance(2) { 200 } else { 1 };
    primary.log.extend(std::iter::repeat_n((term, process.serial), count));
    let members = primary.variables.get("QUORATE_MEMBERS").map_or(0, |list| list.split(' ').count());
    let sync = if ctx.has_bug(BugKind::OneAnswerFewer) { 1 } else { primary.read_number("QUORATE_SYNC") };
    let mut confirmed: Vec<usize> =
        primary.confirmed.range(..members as u32).map(|(_, length)| *length).collect();
    confirmed.push(primary.log.len());
    confirmed.sort_unstable();
    // Only a write of this term has a client that waits for it.
    let length = confirmed.into_iter().nth_back(sync as usize);
    if let Some(length) = length.filter(|length| primary.log[length - 1].1 == process.serial) {
        ctx.database_server.note_primary(host.index, process, term, ctx.now_us);
        ctx.true_events.push(TrueEvent::WritesAcknowledged { serial: process.serial, length });
    }
}

fn receive_writes(
    hosts: &[SimHost],
    boot: u64,
    process: &SimProcess,
    replica: &mut SimMember,
    ctx: &mut SimContext,
) {
    if ctx.may_fail_randomly() && ctx.now_us >= replica.stalled_until_us && ctx.random.has_chance(2) {
        replica.stalled_until_us = ctx.now_us + ctx.random.draw_between(100, 2_500) * 1_000;
    }
    let is_source =
        |host: &&SimHost| host.facts.endpoints.first().map(|at| &at.host) == replica.source.as_ref();
    let source = hosts
        .iter()
        .find(is_source)
        .filter(|host| host.is_running() && ctx.now_us >= replica.stalled_until_us);
    let mut serials = source.into_iter().flat_map(|host| &host.processes).map(|other| other.serial);
    let serial = serials.find(|serial| ctx.members.get(serial).is_some_and(|it| it.leads.is_some()));
    let step = ctx.random.draw_between(1, 300) as usize;
    let Some(primary) = serial.and_then(|serial| ctx.members.get_mut(&serial)) else { return };
    while replica.log.last().is_some_and(|last| primary.log.get(replica.log.len() - 1) != Some(last)) {
        replica.log.pop();
        replica.is_complete = false;
    }
    replica.log.extend(primary.log[replica.log.len()..].iter().take(step));
    replica.boot = boot;
    replica.is_complete |= replica.log.len() == primary.log.len();
    if !replica.log.is_empty() {
        primary.confirmed.insert(process.slot.ordinal, replica.log.len());
    }
}
