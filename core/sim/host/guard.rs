//! The guard of a simulated host: refuses stale tokens and late starts, enforces every deadline by itself, and adopts
//! running instances after a restart. The twin enforces deadlines while the guard cannot. An engine between them and
//! the processes may fail or hang at any call.

use std::collections::BTreeMap;

use quorate_formats::spec::RunDigest;
use quorate_model::effect::{Isolation, StartInstance, StopInstance};
use quorate_model::guard::{
    Admission, EndedRun, GuardRules, GuardedRun, GuardedSlot, StartRefusal, admit_start, check_lease,
    kill_deadline,
};
use quorate_model::ids::{InstanceId, OperationId, SlotId, Token};
use quorate_model::observation::{ExitKind, ExitReason, Health, InstancePhase, InstanceReport, SlotReport};
use quorate_model::patience::{Patience, PatienceVersion};
use quorate_model::spec::Workload;
use quorate_model::units::{BootMs, Millis, WallMs};

use crate::CoverageEvent;
use crate::faults::Sickness;
use crate::host::SimHost;
use crate::host::addresses::{awaits_removal, update_addresses};
use crate::host::context::SimContext;
use crate::host::folders::SimFolder;
use crate::host::images::ImageFlaw;
use crate::host::messages::{GuardCall, SimEvent};
use crate::host::process::{NEVER_READY, RegisteredRun, SimProcess, is_bad_version};
use crate::planted_bugs::{BugKind, SafetyRule};

pub(crate) fn receive_call(host: &mut SimHost, ctx: &mut SimContext, call: GuardCall) {
    match call {
        GuardCall::Renew { session, number, valid_until, terms, lifted } => {
            let order = (session, number);
            if order > host.guard_state.newest_renewal {
                host.guard_state.newest_renewal = order;
                host.guard_state.valid_until = Some(valid_until);
                if host.guard_state.terms_number != terms {
                    host.terms_taken_at_us = ctx.now_us;
                }
                host.guard_state.terms_number = terms;
                if host.guard_state.deadlines_lifted && !lifted {
                    host.deadlines_back_at_us = ctx.now_us;
                }
                host.guard_state.deadlines_lifted = lifted;
                update_addresses(host, ctx);
            }
        }
        GuardCall::HoldPatience { session, version, table } => {
            // A real guard has one ordered session, so it never gets a late or repeated call.
            let order = |(session, version): (u64, PatienceVersion)| {
                (session, version.recovery_epoch, version.revision)
            };
            if host.guard_state.patience_source.map(order) < Some(order((session, version))) {
                host.guard_state.patience_source = Some((session, version));
                if !ctx.has_bug(BugKind::IgnorePatience) {
                    host.guard_state.patience = table;
                }
                host.deadlines_back_at_us = ctx.now_us;
                update_addresses(host, ctx);
            }
        }
        GuardCall::OrderMember(order) => super::members::accept_order(host, ctx, order),
        GuardCall::Start(start) => accept_start(host, ctx, &start),
        GuardCall::Stop(stop) => accept_stop(host, ctx, &stop),
        GuardCall::Halt(stop) => {
            if host.guard_state.registry.get(&stop.slot).is_some_and(|known| known.token == stop.token) {
                let now = host.clock_at(ctx.now_us);
                stop_instance(host, ctx, &stop.slot, ExitKind::Stopped, now, stop.grace);
            }
        }
        GuardCall::Forget(slot) => {
            if host.guard_state.registry.get(&slot).is_none_or(|known| !known.phase.may_run()) {
                host.guard_state.registry.remove(&slot);
                host.disk.installed_copies.remove(&slot);
                host.disk.forgotten_slots.insert(slot);
            }
        }
    }
}

/// The rules of a real guard, except those that a test switched off.
fn guard_rules(ctx: &SimContext) -> GuardRules {
    let skips_lease_check = ctx.has_bug(BugKind::StartWithoutLease) || ctx.is_rule_off(SafetyRule::StartGate);
    GuardRules { current_token: !ctx.is_rule_off(SafetyRule::CurrentToken), live_lease: !skips_lease_check }
}

/// A slot in the form that [`GuardRules`] expects.
fn guarded_slot(host: &SimHost, slot: &SlotId) -> GuardedSlot {
    let known = host.guard_state.registry.get(slot);
    let run = known.filter(|known| known.phase.may_run()).map(|known| GuardedRun {
        token: known.token,
        restart: known.restart,
        replaceable: known.phase != InstancePhase::Starting
            && known.end_reason.is_none_or(|kind| kind == ExitKind::Unhealthy),
    });
    let ended = known.filter(|known| !known.phase.may_run()).map(|known| EndedRun {
        token: known.token,
        restart: known.restart,
        ran_here: known.has_run,
    });
    let highest = host.disk.highest_tokens.get(slot).copied().unwrap_or_default();
    GuardedSlot { highest_token: highest, stopped: host.disk.stopped_slots.contains(slot), run, ended }
}

fn accept_start(host: &mut SimHost, ctx: &mut SimContext, start: &StartInstance) {
    let now = host.clock_at(ctx.now_us);
    let InstanceId { slot, token } = start.id.clone();
    let known = guarded_slot(host, &slot);
    let patience = host.guard_state.patience.patience_of(&slot, token);
    match admit_start(&known, start, patience, host.guard_state.valid_until, now, guard_rules(ctx)) {
        Ok(Admission::Start) => {}
        Ok(Admission::AlreadyDone) | Err(StartRefusal::StillRunning) => return,
        // The old run ends first; a later call starts the new one.
        Ok(Admission::ReplaceRun) => {
            return stop_instance(host, ctx, &slot, ExitKind::Unhealthy, now, Millis(0));
        }
        Err(StartRefusal::StaleToken) => return ctx.count_event(CoverageEvent::StaleTokensRefused),
        Err(StartRefusal::NoLease) => {
            ctx.count_event(CoverageEvent::LateStartsRefused);
            let why = format_args!("a start of {slot} comes after the deadline and is refused");
            return ctx.tell_story(host.name.as_str(), why);
        }
    }
    // A token that cannot be stored is not accepted.
    if token > known.highest_token && host.disk.is_full(ctx.now_us) {
        return ctx.count_event(CoverageEvent::WritesRefused);
    }
    let has_run = known.has_run_before(start);
    let highest = known.highest_token;
    let before = host.guard_state.registry.get(&slot).cloned();
    host.disk.stopped_slots.remove(&slot);
    host.disk.highest_tokens.insert(slot.clone(), token.max(highest));
    host.disk.forgotten_slots.remove(&slot);
    let is_machine = matches!(start.spec.workload, Workload::Machine(_));
    if let Some(operation) = start.state_from.filter(|_| !is_machine) {
        install_staged_state(host, ctx, operation, &start.id);
    }
    let serial = ctx.next_serial();
    let entry = RegisteredRun {
        token,
        restart: start.restart,
        isolation: start.isolation,
        phase: InstancePhase::Starting,
        serial,
        phase_since: now,
        ran: Millis(0),
        spec: start.spec.clone(),
        spec_digest: start.spec.run_digest(),
        has_run,
        kill_at: None,
        end_reason: None,
        kill_sent: false,
        arrived_by: start.state_from.filter(|_| is_machine),
        last_exit: before.filter(|known| known.token == token).and_then(|known| match known.phase {
            InstancePhase::Exited(reason) => Some(reason),
            _ => known.last_exit,
        }),
    };
    host.guard_state.registry.insert(slot.clone(), entry);
    let delay = engine_delay(host, ctx, &slot);
    ctx.schedule_after(delay, SimEvent::SpawnProcess { host: host.index, boots: host.boots, slot, serial });
}

/// How long the engine takes to start an instance. If the engine hangs, the start completes after the hang.
fn engine_delay(host: &SimHost, ctx: &mut SimContext, slot: &SlotId) -> u64 {
    let behaviour = ctx.service_behaviour(&slot.service);
    let most = if ctx.may_fail_randomly() { behaviour.start_ms.max(2) } else { 40 };
    let usual = ctx.random.draw_between(1, most) * 1_000;
    if host.is_engine_hung(ctx.now_us) { host.engine_hangs_until - ctx.now_us + usual } else { usual }
}

/// Installs the staged copy as the slot's state. Repeated calls have no effect.
fn install_staged_state(host: &mut SimHost, ctx: &mut SimContext, operation: OperationId, id: &InstanceId) {
    if let Some(content) = host.disk.staged_copies.remove(&operation) {
        // As on a real node, the earlier folder gets a mark, or it would pass for the unmarked data that replace it.
        let earlier = host.disk.folders.in_place.get_mut(&id.slot);
        if let Some(folder) = earlier.filter(|folder| folder.mark == quorate_model::data::DataMark::NONE) {
            folder.mark.generation = id.token.preceding();
        }
        host.disk.folders.put_aside(&id.slot, ctx.now_us);
        host.disk.folders.in_place.insert(id.slot.clone(), SimFolder::unmarked(content));
        host.disk.installed_copies.insert(id.slot.clone(), operation);
        ctx.record_installed_state(host.index, id, operation, content.last);
    }
}

/// The engine has finished a start: the process exists unless the start was cancelled or is too late.
pub(crate) fn spawn_process(host: &mut SimHost, ctx: &mut SimContext, slot: &SlotId, serial: u64) {
    let now = host.clock_at(ctx.now_us);
    let Some(known) = host.guard_state.registry.get(slot) else { return };
    if known.serial != serial || known.phase != InstancePhase::Starting {
        return;
    }
    let RegisteredRun { token, restart, isolation, arrived_by, .. } = *known;
    let ordered = known.spec.clone();
    let spec = super::clone_copies::open_seal(&ctx.planted_bugs, ordered.clone());
    let behaviour = ctx.service_behaviour(&slot.service);
    if !behaviour.runs_under_engine && !host.guard.can_act() {
        if host.guard.alive {
            // The start waits for the guard, whose child the process will be.
            let again =
                SimEvent::SpawnProcess { host: host.index, boots: host.boots, slot: slot.clone(), serial };
            ctx.schedule_after(25_000, again);
        } else {
            mark_start_failed(host, slot, now, "its guard died before it ran");
        }
        return;
    }
    // A start past its deadline finds its cgroup frozen by the guard or its twin.
    let held_isolation = host.guard_state.patience.patience_of(slot, token).apply_to(isolation);
    let late =
        check_lease(held_isolation, known.has_run, host.guard_state.valid_until, now, guard_rules(ctx))
            .is_err();
    let dead = host.are_deadlines_held(ctx) && late;
    if known.end_reason.is_some() || dead {
        ctx.count_event(CoverageEvent::LateStartsRefused);
        ctx.tell_story(
            host.name.as_str(),
            format_args!("a late start of {slot} is called off before it runs"),
        );
        mark_start_failed(host, slot, now, "called off before it ran");
        return;
    }
    let sickness = host.sickness(ctx.now_us).filter(|sickness| sickness.breaks(&spec));
    if ctx.now_us < host.engine_fails_until || sickness == Some(Sickness::Engine) {
        ctx.count_event(CoverageEvent::StartsFailed);
        ctx.tell_story(host.name.as_str(), format_args!("the engine fails to start {slot}"));
        mark_start_failed(host, slot, now, "the engine failed");
        return;
    }
    let flaw = ImageFlaw::of(&spec);
    if flaw == Some(ImageFlaw::Missing) {
        return mark_start_failed(host, slot, now, "its image cannot be pulled");
    }
    if let Some(operation) = arrived_by {
        // A machine that has stopped since it arrived restarts from the disk that arrived with it.
        host.guard_state.arrived_machines.remove(&operation);
        let is_installed =
            spec.keeps_machine_disk() || host.disk.installed_copies.get(slot) == Some(&operation);
        if !is_installed && !host.disk.staged_copies.contains_key(&operation) {
            return mark_start_failed(host, slot, now, "the disk of the machine that came is gone");
        }
        install_staged_state(host, ctx, operation, &InstanceId { slot: slot.clone(), token });
    }
    let mark = host.disk.folders.in_place.get(slot).map(|folder| folder.mark.generation);
    if spec.run.data_generation.is_some_and(|generation| mark != Some(generation)) {
        ctx.log_event(&host.name, format_args!("does not start {slot}: its folder has another mark"));
        return mark_start_failed(host, slot, now, "its state folder does not hold its data");
    }
    // A planted fault mounts another folder than the one that was checked.
    if !host.disk.folders.has_volumes_of(&ordered) {
        ctx.log_event(&host.name, format_args!("does not start {slot}: its volumes have another mark"));
        return mark_start_failed(host, slot, now, "the data of its volumes are not in place");
    }
    let uptime = spec.health.min_uptime.unwrap_or(quorate_model::spec::DEFAULT_MIN_UPTIME);
    let uptime_ms = if ctx.has_real_waits { uptime.0 } else { behaviour.min_uptime_ms };
    let ready_ms = uptime_ms.max(if spec.health.check.is_some() { behaviour.ready_ms } else { 0 });
    let is_bad =
        is_bad_version(&spec) || matches!(flaw, Some(ImageFlaw::Crashes | ImageFlaw::WritesAndCrashes));
    if is_bad {
        ctx.schedule_after(30_000, SimEvent::EndProcess { host: host.index, serial, kind: ExitKind::Failed });
    }
    // No world lasts until a front's start period is over, so a front passes its check once the spell has ended.
    let spell = host.sick_spell.as_ref().filter(|_| sickness == Some(Sickness::Check));
    let cured_us = spell.filter(|_| spec.front.is_some()).map(|spell| spell.until_us);
    let is_never_ready =
        is_bad || flaw == Some(ImageFlaw::FailsCheck) || (spell.is_some() && cured_us.is_none());
    let process = SimProcess {
        serial,
        slot: slot.clone(),
        token,
        restart,
        isolation,
        started_us: ctx.now_us,
        ready_us: if is_never_ready {
            NEVER_READY
        } else {
            cured_us.unwrap_or(ctx.now_us) + 1_000 * ready_ms
        },
        has_turned_sick: false,
        found_writes: host.disk.folders.writes_in_place(slot),
        ignores_stop: behaviour.ignores_stop,
        spec,
    };
    if let Some(known) = host.guard_state.registry.get_mut(slot) {
        known.phase = InstancePhase::Running;
        known.has_run = true;
        known.phase_since = now;
    }
    if behaviour.work_ms > 0 {
        let at = ctx.random.draw_between(behaviour.work_ms / 2, behaviour.work_ms * 2) * 1_000;
        ctx.schedule_after(at, SimEvent::EndProcess { host: host.index, serial, kind: ExitKind::Completed });
    }
    let crashes_here = behaviour.crashes_on.is_none_or(|host_index| host_index == host.index);
    if behaviour.crash_ms > 0 && crashes_here && ctx.may_fail_randomly() {
        let at = ctx.random.draw_between(behaviour.crash_ms / 2, behaviour.crash_ms * 2) * 1_000;
        let end = SimEvent::EndProcess { host: host.index, serial, kind: ExitKind::Failed };
        ctx.schedule_after(at, end);
    }
    // A virtual machine always has a disk.
    if process.spec.state.dir.is_some() || matches!(process.spec.workload, Workload::Machine(_)) {
        host.disk.folders.begin_writing(&process);
    }
    super::members::start_member(ctx, &process);
    ctx.database_server.take_write(&process);
    host.processes.push(process.clone());
    ctx.record_start(host.index, process);
}

fn mark_start_failed(host: &mut SimHost, slot: &SlotId, now: BootMs, why: &str) {
    if let Some(known) = host.guard_state.registry.get_mut(slot) {
        known.phase = InstancePhase::StartFailed(why.to_owned());
        known.phase_since = now;
    }
}

fn accept_stop(host: &mut SimHost, ctx: &mut SimContext, stop: &StopInstance) {
    let now = host.clock_at(ctx.now_us);
    let highest = host.disk.highest_tokens.get(&stop.slot).copied().unwrap_or_default();
    // Nothing remains of a forgotten slot, so any stop is accepted. The simulator keeps the slot's token to refuse late
    // starts; a real guard has a single ordered session, so it never receives any.
    let forgotten = host.disk.forgotten_slots.contains(&stop.slot);
    if stop.token < highest && !forgotten {
        ctx.count_event(CoverageEvent::StaleTokensRefused);
        return;
    }
    if (stop.token > highest || forgotten) && host.disk.is_full(ctx.now_us) {
        ctx.count_event(CoverageEvent::WritesRefused);
        return;
    }
    host.disk.highest_tokens.insert(stop.slot.clone(), stop.token.max(highest));
    host.disk.stopped_slots.insert(stop.slot.clone());
    host.disk.forgotten_slots.remove(&stop.slot);
    if ctx.has_bug(BugKind::FalseAcknowledgement) {
        host.guard_state.registry.remove(&stop.slot);
        return;
    }
    stop_instance(host, ctx, &stop.slot, ExitKind::Stopped, now, stop.grace);
}

/// Stops every instance, as a guard does when the init system signals it and no node is left.
pub(super) fn stop_all_for_shutdown(host: &mut SimHost, ctx: &mut SimContext) {
    let now = host.clock_at(ctx.now_us);
    let runs = host.guard_state.registry.iter().map(|(slot, known)| (slot.clone(), known.spec.stop.grace));
    for (slot, grace) in runs.collect::<Vec<_>>() {
        stop_instance(host, ctx, &slot, ExitKind::Stopped, now, grace);
    }
}

/// Asks an instance to stop, and schedules a kill for the end of the grace period.
fn stop_instance(
    host: &mut SimHost,
    ctx: &mut SimContext,
    slot: &SlotId,
    kind: ExitKind,
    now: BootMs,
    grace: Millis,
) {
    let Some(known) = host.guard_state.registry.get_mut(slot) else { return };
    if !known.phase.may_run() || known.end_reason.is_some() {
        return;
    }
    known.end_reason = Some(kind);
    let serial = known.serial;
    let starting = known.phase == InstancePhase::Starting;
    if starting {
        // No process exists yet. `spawn_process` will see `end_reason` and cancel the start.
        return;
    }
    known.phase = InstancePhase::Stopping;
    known.kill_at = Some((now + grace, kind));
    let ignores = host.find_process(serial).is_some_and(|process| process.ignores_stop);
    // If the engine hangs, the stop signal never reaches the process; only the kill after the grace period does.
    if host.is_engine_hung(ctx.now_us) {
        host.guard_state.lost_stop_signals.insert(serial);
    } else if !ignores && grace > Millis(0) {
        let term = ctx.service_behaviour(&slot.service).stop_ms.max(1) * 1_000;
        let after = ctx.random.draw_between(term / 2, term);
        ctx.schedule_after(after, SimEvent::EndProcess { host: host.index, serial, kind });
    }
}

pub(crate) fn end_process(host: &mut SimHost, ctx: &mut SimContext, serial: u64, kind: ExitKind) {
    let Some(at) = host.processes.iter().position(|process| process.serial == serial) else { return };
    if host.paused.is_some() {
        ctx.schedule_after(25_000, SimEvent::EndProcess { host: host.index, serial, kind });
        return;
    }
    let process = host.processes.remove(at);
    host.disk.folders.save_writes(&process, ctx.now_us);
    let now = host.clock_at(ctx.now_us);
    // The exit reason is known only if the guard was running to observe it.
    let kind = if host.can_guard_act() { kind } else { ExitKind::Lost };
    let ran = Millis(ctx.now_us.saturating_sub(process.started_us) / 1_000);
    let slot = process.slot.clone();
    let mut end = kind;
    if host.guard_state.registry.get(&slot).is_some_and(|known| known.serial == serial) {
        let end_reason = host.guard_state.registry.get(&slot).and_then(|known| known.end_reason);
        end = end_reason.unwrap_or(kind);
        mark_exited(host, &slot, end, now, ran);
    }
    ctx.record_end(host.index, process, Some(end));
}

fn mark_exited(host: &mut SimHost, slot: &SlotId, kind: ExitKind, now: BootMs, ran: Millis) {
    let Some(known) = host.guard_state.registry.get_mut(slot) else { return };
    known.phase = InstancePhase::Exited(ExitReason { kind, code: None, signal: None });
    known.phase_since = now;
    known.ran = ran;
    known.kill_at = None;
}

/// Enforces stops and deadlines; called every few milliseconds.
pub(crate) fn tick_guard(host: &mut SimHost, ctx: &mut SimContext) {
    if !host.is_running() {
        return;
    }
    let now = host.clock_at(ctx.now_us);
    update_addresses(host, ctx);
    let acts = host.can_guard_act();
    let forgets = ctx.has_bug(BugKind::ForgetDeadlines) || host.have_holders_exited(ctx);
    let held = host.are_deadlines_held(ctx);
    // Record the ground truth for the checkers, regardless of any rule that a test switched off.
    host.deadlines_held_since_us =
        if host.can_hold_deadlines() { host.deadlines_held_since_us.or(Some(ctx.now_us)) } else { None };
    if host.is_armed() && !host.guard_state.deadlines_lifted {
        host.last_armed_at = now;
    }
    let spares_critical = !ctx.has_bug(BugKind::KillCritical);
    if held && !forgets {
        enforce_deadlines(host, ctx, now);
    }
    let kills: Vec<(u64, ExitKind, SlotId)> = host
        .guard_state
        .registry
        .iter()
        .filter(|(_, known)| known.phase.may_run() && !known.kill_sent)
        .filter_map(|(slot, known)| {
            let asked = known.kill_at.filter(|(at, _)| acts && now >= *at).map(|(_, kind)| kind);
            // The twin kills every instance that is past its deadline, regardless of what the guard has done.
            let over = held
                && !forgets
                && instance_deadline(host, slot, known, spares_critical).is_some_and(|end| now >= end);
            let kind = asked.or_else(|| over.then_some(ExitKind::LeaseExpired))?;
            (known.phase != InstancePhase::Starting).then(|| (known.serial, kind, slot.clone()))
        })
        .collect();
    for (serial, kind, slot) in kills {
        if let Some(known) = host.guard_state.registry.get_mut(&slot) {
            known.kill_sent = true;
        }
        let takes = ctx.random.draw_between(1, 60) * 1_000;
        let kind = if kind == ExitKind::Stopped { ExitKind::Killed } else { kind };
        ctx.schedule_after(takes, SimEvent::EndProcess { host: host.index, serial, kind });
    }
}

/// The time by which an instance must be killed, if any.
fn instance_deadline(
    host: &SimHost,
    slot: &SlotId,
    run: &RegisteredRun,
    spares_critical: bool,
) -> Option<BootMs> {
    let end = host.guard_state.valid_until.filter(|_| !host.guard_state.deadlines_lifted)?;
    let end = host.guard_state.patience.patience_of(slot, run.token).stop_time(end)?;
    kill_deadline(end, run.isolation).or_else(|| (!spares_critical).then_some(end))
}

fn enforce_deadlines(host: &mut SimHost, ctx: &mut SimContext, now: BootMs) {
    let lifted = host.guard_state.deadlines_lifted;
    let Some(end) = host.guard_state.valid_until.filter(|end| now >= *end && !lifted) else { return };
    if host.guard_state.reported_lease_end.replace(end) != Some(end) {
        tell_lease_end(host, ctx, now.duration_since(end));
    }
    let over: Vec<(SlotId, BootMs)> = host
        .guard_state
        .registry
        .iter()
        .filter(|(_, known)| known.phase.may_run() && known.phase != InstancePhase::Starting)
        .filter_map(|(slot, known)| {
            let patience = host.guard_state.patience.patience_of(slot, known.token);
            let stop_at = patience.stop_time(end).filter(|at| now >= *at)?;
            Some((slot.clone(), kill_deadline(stop_at, known.isolation)?))
        })
        .collect();
    // An instance that is still starting when the lease expires never runs, even if a new lease arrives before the
    // engine completes the start.
    let gate = !ctx.is_rule_off(SafetyRule::StartGate) && !ctx.has_bug(BugKind::StartWithoutLease);
    for (slot, known) in &mut host.guard_state.registry {
        let isolation = host.guard_state.patience.patience_of(slot, known.token).apply_to(known.isolation);
        if gate && known.phase == InstancePhase::Starting && isolation != Isolation::Keep {
            known.end_reason.get_or_insert(ExitKind::LeaseExpired);
        }
    }
    for (slot, kill_at) in over {
        let Some(known) = host.guard_state.registry.get_mut(&slot) else { continue };
        let deadline = (kill_at, ExitKind::LeaseExpired);
        match known.kill_at {
            // A stop in progress must not outlast the deadline.
            Some((at, _)) if at <= deadline.0 => {}
            Some(_) => known.kill_at = Some(deadline),
            None => {
                ctx.count_event(CoverageEvent::LeaseStops);
                stop_instance(host, ctx, &slot, ExitKind::LeaseExpired, now, now.duration_until(kill_at));
            }
        }
    }
}

/// Adds a story line that says what happens to each instance now that the lease has expired.
fn tell_lease_end(host: &SimHost, ctx: &mut SimContext, ago: Millis) {
    if ctx.story.is_none() {
        return;
    }
    let running = host.guard_state.registry.iter().filter(|(_, known)| known.phase.may_run());
    let fate = |(slot, known): (&SlotId, &RegisteredRun)| {
        let patience = host.guard_state.patience.patience_of(slot, known.token);
        match patience.apply_to(known.isolation) {
            _ if known.phase == InstancePhase::Starting => format!("{slot} is not to start any more"),
            Isolation::Keep => format!("{slot} keeps running"),
            _ if patience > Patience::For(ago) => {
                format!("{slot} keeps running for {}", patience.span().unwrap_or_default())
            }
            Isolation::Kill => format!("{slot} is killed"),
            Isolation::Stop { grace } if grace <= ago => format!("{slot} is killed, its grace is over too"),
            Isolation::Stop { grace } => format!("{slot} stops within {grace}"),
        }
    };
    let fates: Vec<String> = running.map(fate).collect();
    let fates = if fates.is_empty() { "nothing runs here".to_owned() } else { fates.join(", ") };
    let holder = if host.guard.can_act() { "guard" } else { "twin" };
    ctx.tell_story(host.name.as_str(), format_args!("the lease ran out, says the {holder}: {fates}"));
}

/// Every slot as the guard knows it.
pub(crate) fn build_inventory(host: &SimHost, ctx: &SimContext) -> BTreeMap<SlotId, SlotReport> {
    let now = host.clock_at(ctx.now_us);
    let hangs = host.is_engine_hung(ctx.now_us);
    let report = |(slot, highest): (&SlotId, &Token)| {
        let known = host.guard_state.registry.get(slot);
        let phase = |known: &RegisteredRun| match &known.phase {
            InstancePhase::Running if hangs => {
                InstancePhase::Unknown("the engine does not answer".to_owned())
            }
            phase if !phase.may_run() && awaits_removal(host, ctx, slot) => InstancePhase::Stopping,
            phase => phase.clone(),
        };
        let instance = known.map(|known| InstanceReport {
            spec: known.spec_digest,
            pid: Some(1),
            started_at: WallMs(known.phase_since.0.saturating_sub(known.ran.0)),
            phase_age: now.duration_since(known.phase_since),
            last_run_length: known.ran,
            restarts: known.restart,
            health: instance_health(host, ctx, known),
            last_exit: known.last_exit.clone(),
            member: ctx.members.get(&known.serial).and_then(|member| member.report.clone()).map(Box::new),
            armed: host.is_armed(),
            ..InstanceReport::new(InstanceId { slot: slot.clone(), token: known.token }, phase(known))
        });
        // Only the token of a forgotten slot remains, and the leader does not need it.
        (!host.disk.forgotten_slots.contains(slot))
            .then(|| (slot.clone(), SlotReport { highest_token: *highest, instance }))
    };
    host.disk.highest_tokens.iter().filter_map(report).collect()
}

fn instance_health(host: &SimHost, ctx: &SimContext, known: &RegisteredRun) -> Health {
    let checked = known.spec.health.check.is_some();
    let has_failed = |process: &SimProcess| {
        let is_late = ctx.now_us - process.started_us > known.spec.max_start_time().0 * 1_000;
        process.has_turned_sick || (process.ready_us == NEVER_READY && is_late)
    };
    match host.find_process(known.serial) {
        Some(process) if has_failed(process) => Health::Unhealthy,
        Some(process) if ctx.now_us < process.ready_us => Health::Starting,
        Some(_) if checked => Health::Healthy,
        None if checked => Health::Starting,
        Some(_) | None => Health::Unchecked,
    }
}
