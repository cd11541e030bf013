//! Applies faults to the hosts and the network. The targets of each fault were drawn beforehand.

use crate::faults::SimFault;
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::messages::SimEvent;
use crate::host::process::GuardProcess;
use crate::planted_bugs::SafetyRule;
use crate::recovery::{is_current_member, lose_majority, restore_snapshot};
use crate::{CoverageEvent, releases};

/// The leader of the newest term.
pub(super) fn find_leader(hosts: &[SimHost], ctx: &SimContext) -> Option<usize> {
    let leads = |host: &&SimHost| {
        is_current_member(host, ctx) && host.node.as_ref().is_some_and(|node| node.replica.is_leader())
    };
    hosts.iter().filter(leads).max_by_key(|host| host.disk.log.term).map(|host| host.index)
}

pub(super) fn inject_fault(hosts: &mut [SimHost], ctx: &mut SimContext, fault: SimFault) {
    ctx.write_transcript(format_args!("fault: {fault:?}"));
    ctx.has_had_outage |= !matches!(fault, SimFault::Sicken { .. });
    match fault {
        SimFault::Sicken { host, sickness, ms } => hosts[host].fall_sick(ctx, sickness, ms),
        SimFault::Crash { host, ms } => crash_node(&mut hosts[host], ctx, ms),
        SimFault::Restart { host } => crash_node(&mut hosts[host], ctx, 3),
        SimFault::RestartOld { host } => {
            let host = &mut hosts[host];
            ctx.count_event(CoverageEvent::OldStates);
            host.disk.snapshot = host.disk.older_snapshot.clone();
            crash_node(host, ctx, 3);
        }
        SimFault::KillGuard { host, ms } => {
            ctx.count_event(CoverageEvent::GuardKills);
            hosts[host].guard = GuardProcess { alive: false, frozen: false };
            ctx.schedule_after(ms * 1_000, SimEvent::StartGuard { host });
        }
        SimFault::KillTwin { host, ms } => {
            if let Some(twin) = hosts[host].twin.as_mut() {
                ctx.count_event(CoverageEvent::TwinKills);
                *twin = GuardProcess { alive: false, frozen: false };
                ctx.schedule_after(ms * 1_000, SimEvent::StartTwin { host });
            }
        }
        SimFault::Reboot { host, ms } => reboot_host(&mut hosts[host], ctx, ms),
        SimFault::LoseTail { host, ms } => {
            crate::host::members::lose_tail(&hosts[host], ctx);
            reboot_host(&mut hosts[host], ctx, ms);
        }
        SimFault::ShutDown { host, ms } => hosts[host].begin_shutdown(ctx, ms),
        SimFault::SignalAll { host, ms } => {
            if hosts[host].is_running() {
                hosts[host].signal_all(ctx);
                ctx.schedule_after(ms * 1_000, SimEvent::StartNode { host });
            }
        }
        SimFault::PowerLoss { ms } => {
            ctx.count_event(CoverageEvent::PowerLosses);
            hosts.iter_mut().for_each(|host| reboot_host(host, ctx, ms));
        }
        SimFault::FreezeNode { host, ms } => freeze_node(&mut hosts[host], ctx, ms),
        SimFault::FreezeGuard { host, ms } => freeze_guard(&mut hosts[host], ctx, ms),
        SimFault::FreezeTwin { host, ms } => freeze_twin(&mut hosts[host], ctx, ms),
        SimFault::FreezeBoth { host, ms } => {
            freeze_node(&mut hosts[host], ctx, ms);
            freeze_guard(&mut hosts[host], ctx, ms);
        }
        SimFault::FreezeAll { host, ms } => {
            freeze_node(&mut hosts[host], ctx, ms);
            freeze_guard(&mut hosts[host], ctx, ms);
            freeze_twin(&mut hosts[host], ctx, ms);
        }
        SimFault::Pause { host, ms } => pause_host(&mut hosts[host], ctx, ms, false),
        SimFault::Suspend { host, ms } => pause_host(&mut hosts[host], ctx, ms, true),
        SimFault::WallJump { host, by_ms } => {
            ctx.count_event(CoverageEvent::WallJumps);
            hosts[host].wall_offset_ms += by_ms;
        }
        SimFault::DiskFull { host, ms } => {
            ctx.count_event(CoverageEvent::DisksFull);
            let disk = &mut hosts[host].disk;
            disk.full_until_us = disk.full_until_us.max(ctx.now_us + ms * 1_000);
        }
        SimFault::EngineFails { host, ms } => {
            ctx.count_event(CoverageEvent::EnginesFailed);
            hosts[host].engine_fails_until = ctx.now_us + ms * 1_000;
        }
        SimFault::EngineHangs { host, ms } => {
            ctx.count_event(CoverageEvent::EnginesHung);
            hosts[host].engine_hangs_until = ctx.now_us + ms * 1_000;
        }
        SimFault::Wipe { host, ms } => {
            if may_wipe(hosts, ctx, host) {
                hosts[host].power_off(ctx);
                wipe_disk(&mut hosts[host], ctx);
                ctx.schedule_after(ms * 1_000, SimEvent::PowerOn { host });
            }
        }
        SimFault::WipeRunning { host } => {
            if may_wipe(hosts, ctx, host) {
                wipe_disk(&mut hosts[host], ctx);
                ctx.schedule_after(100_000, SimEvent::StartNode { host });
            }
        }
        SimFault::CopyDisk { from, to, ms } => {
            // A copy that comes back to its own machine is just an older disk, and Raft does not allow a voter to
            // forget what it acknowledged.
            let own = hosts[from].disk.machine == hosts[to].machine_id();
            if from != to && !own && may_wipe(hosts, ctx, to) {
                ctx.count_event(CoverageEvent::DisksCopied);
                let copy = hosts[from].disk.clone();
                let history = ctx.disk_histories[from];
                hosts[to].power_off(ctx);
                wipe_disk(&mut hosts[to], ctx);
                hosts[to].disk = copy;
                hosts[to].set_history(ctx, history);
                ctx.schedule_after(ms * 1_000, SimEvent::PowerOn { host: to });
            }
        }
        SimFault::CloneHost { host, ms, other_hardware } => {
            crate::host::clones::boot_clone(&hosts[host], ctx, ms, other_hardware);
        }
        SimFault::RevertData { host, ms } => {
            let slots = crate::copy_faults::list_counted_slots(&hosts[host], ctx);
            if !slots.is_empty() {
                // Copies have numbers only from 0.14 on.
                let has_numbers = hosts[host].node.as_ref().is_some_and(|node| node.state.numbers_copies());
                reboot_host(&mut hosts[host], ctx, ms);
                if has_numbers {
                    crate::copy_faults::note_undone_writes(hosts, ctx, host, &slots);
                }
                crate::copy_faults::revert_folders(&mut hosts[host], ctx, slots);
            }
        }
        SimFault::MissWrite { host } => crate::copy_faults::miss_write(hosts, ctx, host),
        SimFault::RevertLog { host, ms } => crate::disk_images::revert_log(hosts, ctx, host, ms),
        SimFault::ForcedQuorum { first, ms, crash } => lose_majority(hosts, ctx, first, ms, crash),
        SimFault::Restore { host, ms, crash } => restore_snapshot(hosts, ctx, host, ms, crash),
        SimFault::Upgrade { host, ms } => {
            releases::install_release(&mut hosts[host], ctx, releases::NEWEST, ms);
        }
        SimFault::Downgrade { host, ms } => {
            releases::install_release(&mut hosts[host], ctx, ctx.older_release, ms);
        }
        SimFault::Transfer { to } => transfer_leadership(hosts, ctx, to),
        SimFault::CrashLeader { ms } => {
            if let Some(host) = find_leader(hosts, ctx) {
                crash_node(&mut hosts[host], ctx, ms);
            }
        }
        SimFault::FreezeLeader { ms } => {
            if let Some(host) = find_leader(hosts, ctx) {
                freeze_node(&mut hosts[host], ctx, ms);
            }
        }
        SimFault::IsolateLeader { ms } => {
            if let Some(host) = find_leader(hosts, ctx) {
                isolate_host(ctx, hosts.len(), host, ms);
            }
        }
        SimFault::IsolateAndCrash { host, ms } => {
            isolate_host(ctx, hosts.len(), host, ms);
            let up = ctx.random.draw_between(1, ms);
            crash_node(&mut hosts[host], ctx, up);
        }
        SimFault::IsolateAndFreeze { host, ms } => {
            isolate_host(ctx, hosts.len(), host, ms);
            freeze_node(&mut hosts[host], ctx, ms);
            freeze_guard(&mut hosts[host], ctx, ms);
        }
        SimFault::Isolate { host, ms } => isolate_host(ctx, hosts.len(), host, ms),
        SimFault::OneWay { .. }
        | SimFault::Pair { .. }
        | SimFault::Split { .. }
        | SimFault::Mute { .. }
        | SimFault::Deaf { .. }
        | SimFault::LoseSegment { .. }
        | SimFault::Slow { .. }
        | SimFault::Lossy { .. } => inject_network_fault(hosts.len(), ctx, fault),
    }
}

fn inject_network_fault(hosts: usize, ctx: &mut SimContext, fault: SimFault) {
    match fault {
        SimFault::OneWay { from, to, ms } => {
            ctx.count_event(CoverageEvent::OneWayCuts);
            cut_link(ctx, from, to, ms);
        }
        SimFault::Pair { from, to, ms } => {
            ctx.count_event(CoverageEvent::Cuts);
            cut_link(ctx, from, to, ms);
            cut_link(ctx, to, from, ms);
        }
        SimFault::Split { first, ms } => {
            ctx.count_event(CoverageEvent::Cuts);
            for from in 0..first {
                for to in first..hosts {
                    cut_link(ctx, from, to, ms);
                    cut_link(ctx, to, from, ms);
                }
            }
        }
        SimFault::Mute { host, ms } => {
            ctx.count_event(CoverageEvent::OneWayCuts);
            other_hosts(hosts, host).for_each(|other| cut_link(ctx, host, other, ms));
        }
        SimFault::Deaf { host, ms } => {
            ctx.count_event(CoverageEvent::OneWayCuts);
            other_hosts(hosts, host).for_each(|other| cut_link(ctx, other, host, ms));
        }
        SimFault::LoseSegment { segment, ms } => {
            ctx.count_event(CoverageEvent::SegmentsLost);
            let until = ctx.now_us + ms * 1_000;
            ctx.network.lose_segment(segment, until);
        }
        SimFault::Slow { from, to, most_ms, ms } => {
            let until = ctx.now_us + ms * 1_000;
            ctx.network.slow_link(from, to, until, most_ms);
        }
        SimFault::Lossy { percent, ms } => {
            let until = ctx.now_us + ms * 1_000;
            ctx.network.lose_messages(until, percent);
        }
        _ => {}
    }
}

fn other_hosts(hosts: usize, host: usize) -> impl Iterator<Item = usize> {
    (0..hosts).filter(move |other| *other != host)
}

pub(super) fn cut_link(ctx: &mut SimContext, from: usize, to: usize, ms: u64) {
    let until = ctx.now_us + ms * 1_000;
    ctx.network.cut_link(from, to, until);
}

fn isolate_host(ctx: &mut SimContext, hosts: usize, host: usize, ms: u64) {
    ctx.count_event(CoverageEvent::Isolations);
    for other in other_hosts(hosts, host) {
        cut_link(ctx, host, other, ms);
        cut_link(ctx, other, host, ms);
    }
}

fn crash_node(host: &mut SimHost, ctx: &mut SimContext, ms: u64) {
    if host.node.is_none() {
        return;
    }
    ctx.count_event(CoverageEvent::Crashes);
    host.kill_node(ctx);
    ctx.schedule_after(ms * 1_000, SimEvent::StartNode { host: host.index });
}

fn reboot_host(host: &mut SimHost, ctx: &mut SimContext, ms: u64) {
    ctx.count_event(CoverageEvent::Reboots);
    host.power_off(ctx);
    ctx.schedule_after(ms * 1_000, SimEvent::PowerOn { host: host.index });
}

fn pause_host(host: &mut SimHost, ctx: &mut SimContext, ms: u64, clock_runs: bool) {
    if host.is_running() {
        ctx.count_event(if clock_runs { CoverageEvent::Suspends } else { CoverageEvent::Pauses });
        host.pause(ctx, clock_runs);
        ctx.schedule_after(ms * 1_000, SimEvent::ResumeHost { host: host.index });
    }
}

fn freeze_node(host: &mut SimHost, ctx: &mut SimContext, ms: u64) {
    if host.node.is_some() && !host.node_frozen {
        ctx.count_event(CoverageEvent::Freezes);
        host.node_frozen = true;
        ctx.schedule_after(ms * 1_000, SimEvent::ThawNode { host: host.index });
    }
}

fn freeze_guard(host: &mut SimHost, ctx: &mut SimContext, ms: u64) {
    if host.can_guard_act() {
        ctx.count_event(CoverageEvent::GuardFreezes);
        host.guard.frozen = true;
        ctx.schedule_after(ms * 1_000, SimEvent::ThawGuard { host: host.index });
    }
}

fn freeze_twin(host: &mut SimHost, ctx: &mut SimContext, ms: u64) {
    if let Some(twin) = host.twin.as_mut().filter(|twin| twin.can_act()) {
        ctx.count_event(CoverageEvent::TwinFreezes);
        twin.frozen = true;
        ctx.schedule_after(ms * 1_000, SimEvent::ThawTwin { host: host.index });
    }
}

/// True if this host's disk may be wiped, which requires that a majority of every voter set keeps its disks. Losing
/// more disks at once would lose the log itself, which is a case for disaster recovery.
fn may_wipe(hosts: &[SimHost], ctx: &SimContext, host: usize) -> bool {
    let members = || hosts.iter().filter(|host| is_current_member(host, ctx));
    let own = hosts[host].disk.raft_id.filter(|_| is_current_member(&hosts[host], ctx));
    let keeps = |id| Some(id) != own && members().any(|host| host.is_member(id));
    let keeps_majority = |reference: Option<&SimHost>| {
        reference.is_some_and(|host| host.disk.log.newest_membership().has_quorum(keeps))
    };
    // A learner may know of a membership change that the voters have not stored, and that they will never learn from
    // it.
    let votes =
        |host: &&SimHost| host.disk.raft_id.is_some_and(|id| host.disk.log.newest_membership().is_voter(id));
    // A membership that only this disk knows is lost with it; the other hosts continue with the one they know.
    let newest = |host: &&SimHost| (host.disk.log.last_term(), host.disk.log.last_index());
    // While a node leaves, five voters may shrink to any three at any moment, and three tolerate only one loss.
    let mut nodes = hosts.iter().filter_map(|host| host.node.as_deref());
    let may_shrink = nodes.any(|node| node.state.nodes.values().any(|record| record.leaving));
    let is_first_loss = members().max_by_key(newest).is_some_and(|host| {
        host.disk.log.newest_membership().voters.iter().all(|id| Some(*id) == own || keeps(*id))
    });
    // A node counts as a voter as soon as it has answered a roll call.
    let mut called = hosts.iter().filter_map(|host| host.node.as_ref()?.replica.roll_call.as_ref());
    (is_first_loss || !may_shrink)
        && called.all(|(voters, _)| voters.iter().filter(|id| keeps(**id)).count() * 2 > voters.len())
        && keeps_majority(members().max_by_key(newest))
        && keeps_majority(members().filter(|other| other.index != host).max_by_key(newest))
        && keeps_majority(members().filter(votes).max_by_key(newest))
        && members()
            .filter_map(|host| host.disk.log.membership_before_unsynced())
            .all(|voters| voters.has_quorum(keeps))
}

/// Empties the disk: the host comes back as a new node.
fn wipe_disk(host: &mut SimHost, ctx: &mut SimContext) {
    ctx.count_event(CoverageEvent::DisksWiped);
    let old = host.disk.raft_id.filter(|_| host.disk.machine == host.machine_id());
    host.install_empty_disk(ctx);
    if ctx.is_rule_off(SafetyRule::WipedIsNewVoter) {
        host.disk.raft_id = old;
        let history = ctx.current_history;
        host.set_history(ctx, history);
    } else if let Some(old) = old.filter(|old| ctx.host_by_raft_id(*old) == Some(host.index)) {
        // After a restore, another disk may have the same Raft id.
        ctx.hosts_by_raft_id.remove(&old);
    }
}

fn transfer_leadership(hosts: &mut [SimHost], ctx: &mut SimContext, to: usize) {
    let Some(raft_id) = hosts[to].disk.raft_id else { return };
    let Some(leader) = find_leader(hosts, ctx) else { return };
    let host = &mut hosts[leader];
    if host.node_frozen || !host.is_running() {
        return;
    }
    if let Some(mut node) = host.node.take() {
        node.replica.transfer_leadership(&host.disk.log, raft_id);
        node.flush_outbox(host, ctx);
        host.node = Some(node);
    }
}
