//! Recoveries: a forced quorum or a restore continues from a prefix of the log, and the former members return.
//!
//! The simulated operators follow the rules of the real commands, and members of different histories reject each other.
//! `apply` and `plan` decide everything else.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::ids::{ClusterId, Epoch, RaftId, Revision};
use quorate_model::units::WallMs;
use quorate_state::command::{Actor, Command, Proposal, Recovery, RecoveryCause};
use quorate_state::event::EventRecord;
use quorate_state::{Reply, State};

use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::disk::SimDisk;
use crate::host::messages::{LogHistory, SimEvent, SimMessage};
use crate::inject_fault::cut_link;
use crate::join::build_admission;
use crate::planted_bugs::SafetyRule;
use crate::raft_log::{SimLog, SimLogEntry, SimMembership};
use crate::{CoverageEvent, releases};

/// How long, at most, a minority is cut off before the others are lost.
const MAX_LAG_MS: u64 = 2_500;
/// Hosts that are lost for this long keep their old data, and return only if an operator is advised to see to that.
pub(super) const UNTIL_ADVISED_MS: u64 = 86_400_000;

/// True if the host's disk belongs to the current history.
pub(super) fn is_current_member(host: &SimHost, ctx: &SimContext) -> bool {
    ctx.disk_histories[host.index] == ctx.current_history
}

/// True if the host's disk belongs to a history that a recovery has replaced.
pub(super) fn is_former_member(host: &SimHost, ctx: &SimContext) -> bool {
    let own = ctx.disk_histories[host.index];
    own != LogHistory::NONE
        && own != ctx.current_history
        && !ctx.is_rule_off(SafetyRule::FormerMembersStayOut)
}

/// True if a node accepts a message, given the sender's history. Members of different histories exchange only the
/// notice that the older history was replaced. The node with the older history then stands aside.
pub(super) fn should_accept_message(
    host: &mut SimHost,
    ctx: &mut SimContext,
    sender: (usize, LogHistory),
    message: &SimMessage,
) -> bool {
    let (from, theirs) = sender;
    let mine = ctx.disk_histories[host.index];
    let Some(node) = host.node.as_mut() else { return false };
    if theirs == mine {
        return !node.stands_aside;
    }
    if theirs == LogHistory::NONE {
        // Clients, and hosts that ask to be admitted.
        return matches!(message, SimMessage::Propose { .. });
    }
    if ctx.is_rule_off(SafetyRule::FormerMembersStayOut) {
        if theirs > mine {
            host.set_history(ctx, theirs);
        }
        return true;
    }
    ctx.count_event(CoverageEvent::FormerMembersRefused);
    if theirs.cluster != mine.cluster {
        return false;
    }
    if theirs < mine {
        ctx.send_message(host.index, from, SimMessage::HistoryOver);
    } else if !node.stands_aside {
        node.stands_aside = true;
        node.replica.stand_aside();
        ctx.count_event(CoverageEvent::StoodAside);
        ctx.write_transcript(format_args!("{} stands aside: the cluster went on without it", host.name));
    }
    false
}

/// Cuts off a minority of the voters, or the host without a vote of two, so that it falls behind. Then schedules a
/// forced quorum of those hosts.
pub(super) fn lose_majority(hosts: &mut [SimHost], ctx: &mut SimContext, first: usize, ms: u64, crash: bool) {
    let members = hosts.iter().filter(|host| is_current_member(host, ctx));
    let Some(newest) = members.max_by_key(|host| host.disk.log.last_position()) else { return };
    let voters = newest.disk.log.newest_membership().voters.clone();
    let votes = |host: &&SimHost| is_current_member(host, ctx) && voters.iter().any(|id| host.is_member(*id));
    let mut able: Vec<usize> = hosts.iter().filter(votes).map(|host| host.index).collect();
    able.sort_by_key(|host| (*host + hosts.len() - first % hosts.len()) % hosts.len());
    able.truncate(voters.len().saturating_sub(1) / 2);
    if let ([one, other], 1) = (&*hosts, voters.len()) {
        // Of two hosts only one votes, and the other one survives.
        let survives = |host: &&SimHost| is_current_member(host, ctx) && !host.facts.is_agent && !votes(host);
        able.extend([one, other].into_iter().find(survives).map(|host| host.index));
    }
    if able.is_empty() {
        return;
    }
    let lag = ms.min(MAX_LAG_MS);
    for survivor in &able {
        for other in (0..hosts.len()).filter(|other| !able.contains(other)) {
            cut_link(ctx, *survivor, other, lag);
            cut_link(ctx, other, *survivor, lag);
        }
    }
    ctx.schedule_after(lag * 1_000, SimEvent::ForceQuorum { survivors: able, ms, crash });
}

/// Takes down all members except the survivors, which continue from the longest of their logs.
pub(super) fn force_quorum(
    hosts: &mut [SimHost],
    ctx: &mut SimContext,
    survivors: &[usize],
    ms: u64,
    crash: bool,
) {
    let able = |host: &SimHost| {
        let runs =
            host.is_running() && host.node.is_some() && !host.node_frozen && !host.disk.is_full(ctx.now_us);
        runs && is_current_member(host, ctx)
    };
    let furthest = survivors.iter().copied().max_by_key(|at| hosts[*at].disk.log.last_position());
    let Some(first) = furthest.filter(|_| survivors.iter().all(|at| able(&hosts[*at]))) else { return };
    let lost: Vec<usize> = (0..hosts.len())
        .filter(|at| !survivors.contains(at) && is_current_member(&hosts[*at], ctx))
        .collect();
    lost.iter().for_each(|at| take_host_down(&mut hosts[*at], ctx, crash));
    // The entries that some survivor knows to be committed.
    let known =
        survivors.iter().filter_map(|at| hosts[*at].node.as_ref()).map(|node| node.replica.commit_index);
    let kept = Revision(known.max().unwrap_or_default());
    hosts[first].kill_node(ctx);
    let Some(fork) = LogFork::from_survivors(hosts, survivors, first, kept) else {
        // The recovery command refuses, so all hosts return unchanged.
        hosts[first].start_node(ctx);
        lost.iter().for_each(|at| schedule_return(&hosts[*at], ctx, ms));
        return;
    };
    ctx.count_event(CoverageEvent::ForcedQuorums);
    ctx.write_transcript(format_args!(
        "{survivors:?} go on without {lost:?} from revision {}",
        fork.kept_revision
    ));
    ctx.current_history = LogHistory { number: ctx.current_history.number + 1, ..ctx.current_history };
    let history = ctx.current_history;
    for at in survivors {
        hosts[*at].disk.agreed_epoch = fork.epoch;
        hosts[*at].set_history(ctx, history);
    }
    discard_after_fork(ctx, &fork);
    fork.write_to_host(&mut hosts[first], ctx);
    switch_off_unknown_hosts(hosts, ctx, first, ms);
    return_lost_hosts(hosts, ctx, &lost, ms);
    hosts[first].start_node(ctx);
}

/// All nodes are lost, and one begins a cluster from a saved snapshot.
pub(super) fn restore_snapshot(
    hosts: &mut [SimHost],
    ctx: &mut SimContext,
    founder: usize,
    ms: u64,
    crash: bool,
) {
    let host = &hosts[founder];
    let is_usable = host.is_running() && !host.disk.is_full(ctx.now_us) && !host.facts.is_agent;
    if !is_usable || host.disk.machine != host.machine_id() {
        return;
    }
    let whole =
        |(state, log): &(&State, &SimLog)| !state.nodes.is_empty() && state.revision.0 <= log.last_index();
    let members = hosts.iter().filter(|host| is_current_member(host, ctx)).map(|host| &host.disk);
    let saved = members.flat_map(|disk| [(&disk.snapshot, &disk.log), (&disk.older_snapshot, &disk.log)]);
    let mut saved: Vec<(&State, &SimLog)> = saved.filter(whole).collect();
    if saved.is_empty() {
        return;
    }
    let (state, log) = saved.swap_remove(ctx.random.draw_index(saved.len()));
    if state.level > releases::release_level(host) {
        return;
    }
    let state = state.clone();
    let log = log.clone();
    let lost: Vec<usize> =
        (0..hosts.len()).filter(|at| *at != founder && is_current_member(&hosts[*at], ctx)).collect();
    lost.iter().for_each(|at| take_host_down(&mut hosts[*at], ctx, crash));
    let agreed = hosts[founder].disk.agreed_epoch;
    hosts[founder].remove_identity(ctx);
    let cluster = ctx.current_history.cluster + 1;
    let Some(fork) = LogFork::from_snapshot(&hosts[founder], &state, agreed, cluster) else { return };
    let Some(raft_id) = fork.voters.first().copied() else { return };
    ctx.count_event(CoverageEvent::Restores);
    ctx.write_transcript(format_args!("{} restores revision {}", hosts[founder].name, fork.kept_revision));
    let disk = &mut hosts[founder].disk;
    (disk.raft_id, disk.admitted_at, disk.agreed_epoch) =
        (Some(raft_id), Revision(fork.recovery_revision), fork.epoch);
    (disk.log, disk.snapshot) = (log, state);
    let history = LogHistory { cluster, number: ctx.current_history.number + 1 };
    ctx.current_history = history;
    ctx.hosts_by_raft_id.insert(raft_id, founder);
    hosts[founder].set_history(ctx, history);
    discard_after_fork(ctx, &fork);
    fork.write_to_host(&mut hosts[founder], ctx);
    switch_off_unknown_hosts(hosts, ctx, founder, ms);
    return_lost_hosts(hosts, ctx, &lost, ms);
    hosts[founder].start_node(ctx);
}

/// The point from which a log continues, and its new members.
struct LogFork {
    /// Nothing up to this revision is missing.
    kept_revision: Revision,
    /// The index of the recovery itself.
    recovery_revision: u64,
    voters: BTreeSet<RaftId>,
    recovery: Proposal,
    epoch: Epoch,
}

impl LogFork {
    /// What `quorate raft recover` would do; `None` where it refuses.
    fn from_survivors(hosts: &[SimHost], survivors: &[usize], first: usize, kept: Revision) -> Option<Self> {
        let disk = &hosts[first].disk;
        let state = replay_log(disk, |_, _, _| {});
        let mut voters = BTreeSet::new();
        for at in survivors {
            let known = state.nodes.get(&hosts[*at].name).map(|record| record.raft_id);
            let id = known.filter(|id| hosts[*at].disk.raft_id == Some(*id))?;
            if *at == first || disk.log.newest_membership().voters.contains(&id) {
                voters.insert(id);
            }
        }
        let longest =
            survivors.iter().all(|at| hosts[*at].disk.log.last_position() <= disk.log.last_position());
        if !longest || disk.snapshot.revision.0 > disk.log.last_index() {
            return None;
        }
        let names = survivors.iter().map(|at| hosts[*at].name.clone()).collect();
        let above = survivors.iter().map(|at| hosts[*at].disk.agreed_epoch).max()?;
        let recovery = Recovery {
            cause: RecoveryCause::ForcedQuorum { survivors: names },
            latest_epoch: above,
            last_revision: kept.min(Revision(disk.log.last_index())),
            new_cluster_id: None,
            skips_operation_numbers: true,
            founding_node: None,
            reason: "the others are gone".to_owned(),
        };
        Self::from_recovery(&state, recovery, |_| Some(voters))
    }

    /// What `quorate snapshot restore` would do.
    fn from_snapshot(founder: &SimHost, saved: &State, above: Epoch, cluster: u32) -> Option<Self> {
        let recovery = Recovery {
            cause: RecoveryCause::Restored { saved_at: WallMs(0) },
            latest_epoch: above,
            last_revision: saved.revision,
            new_cluster_id: Some(ClusterId(format!("sim-{cluster}"))),
            skips_operation_numbers: true,
            founding_node: Some(build_admission(founder)),
            reason: "all disks are lost".to_owned(),
        };
        Self::from_recovery(saved, recovery, |reply| match reply {
            Reply::Admitted(id) => Some(BTreeSet::from([*id])),
            _ => None,
        })
    }

    fn from_recovery(
        state: &State,
        recovery: Recovery,
        voters: impl FnOnce(&Reply) -> Option<BTreeSet<RaftId>>,
    ) -> Option<Self> {
        let kept = recovery.last_revision;
        let at = state.revision.0 + 1;
        let recovery = Proposal {
            request_id: None,
            actor: Actor::Operator { name: "op".to_owned(), from: "sim".to_owned() },
            proposed_at: WallMs(0),
            expected_revision: None,
            command: Command::Recover(recovery),
        };
        let mut after = state.clone();
        let applied = after.apply(Revision(at), std::slice::from_ref(&recovery));
        let reply = applied.answers.into_iter().next()?.result.ok()?;
        Some(Self {
            kept_revision: kept,
            recovery_revision: at,
            voters: voters(&reply)?,
            recovery,
            epoch: after.recovery_epoch(),
        })
    }

    /// Writes the recovered log to a host. The replayed entries and the recovery are applied in one step, so no node
    /// acts on a State between them.
    fn write_to_host(&self, host: &mut SimHost, ctx: &mut SimContext) {
        let members = SimMembership { voters: self.voters.clone(), ..SimMembership::default() };
        host.disk.log.restart_with(self.recovery_revision - 1, members, self.recovery.clone());
        let index = host.index;
        let kept = self.kept_revision;
        let state = replay_log(&host.disk, |state, entry, events| {
            if state.revision > kept {
                if state.revision <= ctx.newest_revision {
                    ctx.record_commit(state, entry, events);
                }
                ctx.record_applied(index, state, entry, events);
            }
        });
        host.disk.reset_snapshots(&state);
    }
}

/// State at the end of a log, including entries that were never known to be committed.
fn replay_log(disk: &SimDisk, mut seen: impl FnMut(&State, &SimLogEntry, &[Arc<EventRecord>])) -> State {
    let mut state = disk.snapshot.clone();
    while let Some(entry) = disk.log.entry_at(state.revision.0 + 1) {
        let applied = state.apply(Revision(state.revision.0 + 1), entry.proposals());
        seen(&state, entry, &applied.events);
    }
    state
}

/// The host loses power. With `crash` only its node process ends, and the guard keeps the instances running.
fn take_host_down(host: &mut SimHost, ctx: &mut SimContext, crash: bool) {
    if crash { host.kill_node(ctx) } else { host.power_off(ctx) }
}

/// The recovered State cannot wait for a node that it does not know, so operators are told to switch off such a host.
fn switch_off_unknown_hosts(hosts: &mut [SimHost], ctx: &mut SimContext, recovered: usize, ms: u64) {
    let known = hosts[recovered].disk.snapshot.nodes.clone();
    for host in hosts.iter_mut().filter(|host| host.powered_on && !known.contains_key(&host.name)) {
        if host.guard_state.registry.values().any(|run| run.phase.may_run()) {
            host.power_off(ctx);
            schedule_return(host, ctx, ms);
        }
    }
}

fn schedule_return(host: &SimHost, ctx: &mut SimContext, ms: u64) {
    let host = host.index;
    ctx.schedule_after(ms * 1_000, SimEvent::PowerOn { host });
    ctx.schedule_after(ms * 1_000 + 1, SimEvent::StartNode { host });
}

/// Drops clients that wait for answers from the lost history: their connection is gone.
fn discard_after_fork(ctx: &mut SimContext, fork: &LogFork) {
    let kept = fork.kept_revision;
    // Applying the recovery raises `newest_revision` immediately, so that only a State that includes the recovery is
    // used to decide who is a member. Entries that were never known to be committed do not count.
    ctx.newest_revision = Revision(fork.recovery_revision.saturating_sub(1));
    ctx.queue.retain(|_, event| match event {
        SimEvent::RequestAnswered { answer, .. } | SimEvent::Admitted { answer, .. } => {
            answer.revision <= kept
        }
        _ => true,
    });
    ctx.record_fork(kept, Revision(fork.recovery_revision));
}

/// Brings the lost hosts back. Some keep their old data until an operator notices, but never enough of them to form a
/// quorum, which operators are instructed to avoid. The rest rejoin immediately as new nodes.
fn return_lost_hosts(hosts: &mut [SimHost], ctx: &mut SimContext, lost: &[usize], ms: u64) {
    // Admissions in progress are invalid after a recovery.
    for host in hosts.iter_mut().filter(|host| host.disk.raft_id.is_none()) {
        host.remove_identity(ctx);
    }
    if ms == UNTIL_ADVISED_MS {
        lost.iter().for_each(|at| hosts[*at].former_noticed_us = u64::MAX);
        return;
    }
    let mut kept: Vec<usize> = Vec::new();
    for at in lost.iter().copied() {
        let mut together = kept.clone();
        together.push(at);
        let there = |id: RaftId| together.iter().any(|at| hosts[*at].disk.raft_id == Some(id));
        let quorum = together.iter().any(|at| hosts[*at].disk.log.newest_membership().has_quorum(there));
        if !quorum && ctx.random.has_chance(60) {
            ctx.count_event(CoverageEvent::FormerMembersBack);
            let seen = ctx.random.draw_between(500, 4_000);
            hosts[at].former_noticed_us = ctx.now_us + (ms + seen) * 1_000;
            kept = together;
        } else {
            hosts[at].remove_identity(ctx);
        }
        schedule_return(&hosts[at], ctx, ms);
    }
}
