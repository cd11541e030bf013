//! Faults that leave a host alive, with its lease, and yet useless for some instances.

use quorate_model::observation::ExitKind;

use crate::CoverageEvent;
use crate::faults::Sickness;
use crate::ground_truth::TrueEvent;
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::messages::SimEvent;
use crate::host::process::{NEVER_READY, SickSpell};

impl SimHost {
    pub(crate) fn fall_sick(&mut self, ctx: &mut SimContext, sickness: Sickness, ms: u64) {
        if !self.is_running() {
            return;
        }
        ctx.count_event(CoverageEvent::SickHosts);
        self.sick_spell =
            Some(SickSpell { sickness, since_us: ctx.now_us, until_us: ctx.now_us + ms * 1_000 });
        for process in self.processes.iter_mut().filter(|process| sickness.breaks(&process.spec)) {
            match sickness {
                Sickness::Check => {
                    ctx.true_events.push(TrueEvent::Sickened { process: process.clone() });
                    process.ready_us = NEVER_READY;
                    process.has_turned_sick = true;
                }
                Sickness::Engine => {
                    let end = SimEvent::EndProcess {
                        host: self.index,
                        serial: process.serial,
                        kind: ExitKind::Lost,
                    };
                    ctx.schedule_after(1_000, end);
                }
                Sickness::Link => {}
            }
        }
    }

    /// Ends the sick processes that no failed check restarts, such as the containers of a Compose file.
    pub(crate) fn end_withdrawn_processes(&self, ctx: &mut SimContext) {
        let sick = self.processes.iter().filter(|process| process.ready_us == NEVER_READY);
        for process in sick.filter(|process| process.spec.health.withdraws) {
            let end = SimEvent::EndProcess { host: self.index, serial: process.serial, kind: ExitKind::Lost };
            ctx.schedule_after(1_000, end);
        }
    }

    pub(crate) fn sickness(&self, now_us: u64) -> Option<Sickness> {
        self.sick_spell.filter(|spell| now_us < spell.until_us).map(|spell| spell.sickness)
    }
}
