//! What the guard reports to its node.

use std::collections::BTreeMap;

use quorate_formats::spec::RunDigest;
use quorate_host::system::wall_now;
use quorate_model::ids::SlotId;
use quorate_model::observation::{ExecutorFact, InstanceNote, InstancePhase, InstanceReport, SlotReport};
use quorate_model::spec::{ExecutorKind, Workload};
use quorate_model::units::BootMs;

use crate::supervisor::{SlotAction, SupervisedSlot, Supervisor};

impl Supervisor {
    /// Reports every slot. Only tokens that are on disk are reported, because the cluster takes a reported token as a
    /// promise that lower ones will be refused, even after a crash.
    pub fn list_slots(&mut self, now: BootMs) -> BTreeMap<SlotId, SlotReport> {
        let Self { slots, cgroups, boot, twin: twin_monitor, .. } = self;
        slots
            .iter_mut()
            .filter(|(_, slot)| slot.was_accepted())
            .map(|(id, slot)| {
                let last_exit = slot.history.exit_of_previous_run();
                let instance = if let Some(run) = slot.run.as_mut() {
                    let record = &run.record;
                    let limits = record.start.spec.workload.limits();
                    let unenforced = match &record.start.spec.workload {
                        Workload::Process(_) => cgroups.unenforced_limits(&limits),
                        Workload::Unit(_) => cgroups.unenforced_unit_limits(&limits),
                        // The engine reports these itself.
                        Workload::Container(_) | Workload::Machine(_) => Vec::new(),
                    };
                    let phase = match &record.ending {
                        None if run.settled_outcome().is_some() => InstancePhase::Stopping,
                        None if !run.has_started() || run.hook_step().is_some() => InstancePhase::Starting,
                        None if run.is_output_late => InstancePhase::Stopping,
                        None if run.is_exit_report_late => InstancePhase::Unknown(format!(
                            "its process has ended, and {} has not reported the exit code yet",
                            record.start.spec.workload.executor_kind()
                        )),
                        None => InstancePhase::Running,
                        Some(_) => InstancePhase::Stopping,
                    };
                    // Measuring borrows the run mutably, so the id is taken first.
                    let instance_id = record.start.id.clone();
                    Some(InstanceReport {
                        spec: run.spec_digest,
                        pid: record.pid,
                        started_at: record.started_at,
                        phase_age: now.duration_since(record.started_on_boot_clock),
                        last_run_length: slot.history.last_ran,
                        restarts: record.start.restart,
                        detail: run.describe_hook(),
                        notes: unenforced
                            .into_iter()
                            .map(InstanceNote::Unenforced)
                            .chain(run.addresses.list_notes(now))
                            .collect(),
                        member: match (&record.start.spec.workload, &run.member) {
                            (Workload::Process(_), Some(work)) => Some(Box::new(work.report.clone())),
                            _ => None,
                        },
                        armed: run.group.is_some()
                            && run.has_started()
                            && twin_monitor.is_slot_armed(id, now),
                        last_exit,
                        usage: run.measure_usage(now),
                        ..InstanceReport::new(instance_id, phase)
                    })
                } else {
                    report_starting(slot).or_else(|| report_ended(slot, boot, now))
                };
                (id.clone(), SlotReport { highest_token: slot.saved_token, instance })
            })
            .collect()
    }

    /// What this host can do for native processes.
    pub fn executor_fact(&self) -> ExecutorFact {
        let version = rustix::system::uname().release().to_string_lossy().into_owned();
        ExecutorFact {
            capabilities: self.cgroups.list_capabilities(),
            ..ExecutorFact::new(ExecutorKind::Process, &version)
        }
    }
}

fn report_starting(slot: &SupervisedSlot) -> Option<InstanceReport> {
    let (_, _, SlotAction::Start(start) | SlotAction::Admit(start, _)) = slot.pending_action.as_ref()? else {
        return None;
    };
    Some(InstanceReport {
        spec: start.spec.run_digest(),
        started_at: wall_now(),
        last_run_length: slot.history.last_ran,
        restarts: start.restart,
        last_exit: slot.history.exit_of_previous_run(),
        ..InstanceReport::new(start.id.clone(), InstancePhase::Starting)
    })
}

/// Reports the slot's last run if it ended in this boot. The claim of a run from an earlier boot is ended by the
/// evidence of the reboot instead.
fn report_ended(
    slot: &SupervisedSlot,
    boot: &quorate_model::ids::BootId,
    now: BootMs,
) -> Option<InstanceReport> {
    let ended = slot.history.ended.as_ref().filter(|ended| ended.boot == *boot)?;
    let phase = match &ended.outcome {
        Ok(reason) => InstancePhase::Exited(reason.clone()),
        Err(why) => InstancePhase::StartFailed(why.clone()),
    };
    Some(InstanceReport {
        started_at: ended.started_at,
        phase_age: now.duration_since(ended.ended_at),
        last_run_length: slot.history.last_ran,
        restarts: ended.restart,
        last_exit: ended.previous_exit.clone(),
        ..InstanceReport::new(ended.id.clone(), phase)
    })
}
