//! Checks that nothing starts without a live lease. The one exception is the in-place restart of a crashed instance
//! that may run without a lease.
//!
//! The checker computes each lease independently, from the heartbeats and answers that crossed the network.

use std::collections::BTreeMap;

use quorate_model::effect::Isolation;
use quorate_model::ids::{LeaseEpoch, SlotId, Token};
use quorate_model::units::{BootMs, Millis};

use crate::CoverageEvent;
use crate::ground_truth::{CheckResult, TrueEvent};
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::process::SimProcess;

/// How long a kill may take; the waits for silence allow for it.
pub(super) const KILL_MARGIN: Millis = Millis(200);

/// What is known about one host's lease.
#[derive(Debug, Clone, Default)]
struct TrackedLease {
    boots: u64,
    disk_number: u64,
    sent_heartbeats: BTreeMap<(u64, u64), (BootMs, bool)>,
    /// True if guard and twin could both act when the heartbeat that earned the lease was sent.
    armed: bool,
    /// The latest time at which the lease would have expired under the previous terms.
    previous_valid_until: BootMs,
    /// The number of the terms of the last renewal.
    terms_number: u64,
    /// When the newest answered heartbeat was sent.
    newest_sent: BootMs,
    epoch: LeaseEpoch,
    valid_until: BootMs,
    /// The slots that ran in this boot, with their newest token.
    started_slots: BTreeMap<SlotId, Token>,
}

impl TrackedLease {
    /// The lease expiry that the guard enforces. The old expiry still applies if the guard has not received shorter
    /// terms yet, or received them so recently that its kills are still in progress.
    fn held_until(&self, host: &SimHost, now_us: u64) -> BootMs {
        let is_behind = host.guard_state.terms_number < self.terms_number
            || now_us.saturating_sub(host.terms_taken_at_us) <= KILL_MARGIN.0 * 1_000;
        if is_behind { self.previous_valid_until.max(self.valid_until) } else { self.valid_until }
    }
}

#[derive(Clone, Default)]
pub(super) struct LeaseTracker(Vec<TrackedLease>);

impl LeaseTracker {
    pub(super) fn new(hosts: usize) -> Self {
        Self((0..hosts).map(|_| TrackedLease::default()).collect())
    }

    /// When the lease of this boot ended or ends, if it had one.
    pub(super) fn valid_until(&self, host: &SimHost, now_us: u64) -> Option<BootMs> {
        let known = self.0.get(host.index).filter(|known| known.boots == host.boots)?;
        Some(known.held_until(host, now_us)).filter(|until| *until > BootMs(0))
    }

    /// True if guard and twin could both act when this boot's lease was requested, or at any time since. A node reports
    /// that it is armed again immediately, without waiting for its next heartbeat.
    pub(super) fn was_armed(&self, host: &SimHost) -> bool {
        let known = self.0.get(host.index).filter(|known| known.boots == host.boots);
        known.is_some_and(|known| known.armed || host.last_armed_at > known.newest_sent)
    }

    fn current_lease(&mut self, host: &SimHost) -> &mut TrackedLease {
        let known = &mut self.0[host.index];
        if known.disk_number != host.disk.number {
            // A host with an empty disk is a new node, so its lease epochs restart.
            (known.disk_number, known.epoch) = (host.disk.number, LeaseEpoch(0));
        }
        if known.boots != host.boots {
            let epoch = known.epoch;
            // A container keeps its boot when it is restarted.
            let ran =
                if host.keeps_boot { std::mem::take(&mut known.started_slots) } else { BTreeMap::default() };
            *known = TrackedLease {
                boots: host.boots,
                disk_number: known.disk_number,
                epoch,
                started_slots: ran,
                ..TrackedLease::default()
            };
        }
        known
    }

    pub(super) fn observe_event(&mut self, event: &TrueEvent, hosts: &[SimHost], now_us: u64) {
        match event {
            TrueEvent::HeartbeatSent { host, session, heartbeat, at, armed } => {
                let known = self.current_lease(&hosts[*host]);
                known.sent_heartbeats.insert((*session, *heartbeat), (*at, *armed));
                if known.sent_heartbeats.len() > 200 {
                    known.sent_heartbeats.pop_first();
                }
            }
            TrueEvent::LeaseAnswered { host, session, answer, .. } => {
                let now = hosts[*host].clock_at(now_us);
                // A lease whose epoch could not be stored never took effect, because the guard did not receive it.
                if hosts[*host].disk.lease_epoch != Some(answer.lease_epoch) {
                    return;
                }
                let known = self.current_lease(&hosts[*host]);
                let Some((sent, armed)) = known.sent_heartbeats.get(&(*session, answer.heartbeat)).copied()
                else {
                    return;
                };
                let until = sent + answer.terms.lease;
                // The answer arrived after its lease would have expired, so it grants no lease.
                if until <= now {
                    return;
                }
                let expired = known.held_until(&hosts[*host], now_us) <= now;
                // An expired lease returns only with a higher epoch; the first lease of a boot is new too.
                if answer.lease_epoch > known.epoch || !expired || known.valid_until == BootMs(0) {
                    if sent > known.newest_sent {
                        (known.newest_sent, known.armed) = (sent, armed);
                    }
                    let number = answer.terms.number;
                    if number > known.terms_number {
                        // Newer terms may shorten the lease, and the terms may change several times before the guard
                        // receives any of them.
                        known.previous_valid_until = known.previous_valid_until.max(known.valid_until);
                        (known.terms_number, known.valid_until) = (number, until);
                    }
                    known.valid_until = known.valid_until.max(until);
                    known.epoch = known.epoch.max(answer.lease_epoch);
                }
            }
            TrueEvent::Spawned { host, process } => {
                self.current_lease(&hosts[*host]).started_slots.insert(process.slot.clone(), process.token);
            }
            _ => {}
        }
    }

    pub(super) fn check_start(
        &mut self,
        host: usize,
        process: &SimProcess,
        hosts: &[SimHost],
        ctx: &mut SimContext,
    ) -> CheckResult {
        let now = hosts[host].clock_at(ctx.now_us);
        self.current_lease(&hosts[host]);
        let until = self.valid_until(&hosts[host], ctx.now_us).unwrap_or_default();
        // An engine may complete a start late. If neither guard nor twin can act, the process runs until one of them
        // can.
        if now < until || !hosts[host].can_hold_deadlines() {
            return Ok(());
        }
        let known = &self.0[host];
        let in_place = process.restart > 0
            && hosts[host].guard_state.patience_of(process).apply_to(process.isolation) == Isolation::Keep
            && known.started_slots.get(&process.slot) == Some(&process.token);
        if in_place {
            ctx.count_event(CoverageEvent::RestartsWithoutLease);
            return Ok(());
        }
        Err(format!(
            "host {host} starts {}@{} at {} on its clock; its lease ended at {}",
            process.slot, process.token, now.0, until.0
        ))
    }
}
