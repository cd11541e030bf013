//! Checks a service with a primary: one process takes writes, every later primary has every acknowledged write, `init` runs
//! only before the first write, and a primary returns after the heal.

use std::collections::BTreeSet;

use quorate_formats::events::read_event_kind;
use quorate_model::event_kinds::EventKind;
use quorate_model::ids::{ServiceName, SlotId};
use quorate_state::event::Event;
use quorate_state::primaries::PrimaryRecord;
use quorate_state::{State, slot_range};

use super::{InvariantBreach, InvariantCheckers};
use crate::ground_truth::{CheckResult, TrueEvent};
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::members::{DatabaseWrite, SimMember};
use crate::host::process::SimProcess;
use crate::{CoverageEvent, Invariant};

#[derive(Clone, Default)]
pub(super) struct WriteHistory {
    /// The newest acknowledged write, with the length of the log up to it. It stands for all earlier ones.
    acknowledged: Option<(usize, DatabaseWrite)>,
    /// The primaries whose writes an operator has given up.
    given_up: BTreeSet<u64>,
    /// The last term before the newest restore. Later primaries have no other writes up to it than those of a backup.
    restored_after: Option<u64>,
    /// The role in the newest committed State.
    record: Option<PrimaryRecord>,
}

/// The server of a clone has one member, and so no election that could lose a write.
fn find_replicated(state: &State) -> Option<(&ServiceName, &PrimaryRecord)> {
    state.primaries.iter().find(|(name, _)| state.find_clone_of(name).is_none())
}

impl WriteHistory {
    /// Writes are given up by deleting the service, by a restore, by accepting a loss, and by a recovery that forgets which members
    /// had to confirm them.
    fn observe_commit<'a>(
        &mut self,
        state: &State,
        mut events: impl Iterator<Item = &'a Event>,
        ctx: &SimContext,
    ) {
        let record = find_replicated(state).map(|(_, record)| record);
        let before = std::mem::replace(&mut self.record, record.cloned());
        let is_restored = record.is_some_and(|now| {
            let home = now.seed().and_then(|seed| state.data_home(seed));
            now.round == state.current_token() && home.is_some_and(|home| home.since == state.revision)
        });
        self.restored_after.take_if(|_| record.is_none_or(|now| now.is_recovered));
        let is_forgotten = record.is_none_or(|now| {
            now.is_recovered && before.is_none_or(|before| before.rules != now.rules || !now.has_served)
        });
        // The cluster has not heard of the first primary's writes, so the choice of an empty folder is all that it asks for.
        let is_emptied = find_replicated(state).is_some_and(|(name, now)| {
            let mut members = state.data.range(slot_range(name));
            !now.has_served
                && members.any(|(slot, data)| {
                    data.home.as_ref().is_some_and(|home| home.since == state.revision)
                        && state.runs_on_empty_start(slot)
                })
        });
        if is_forgotten
            || is_emptied
            || is_restored
            || events.any(
                |event| matches!(event, Event::Noted { text, .. } if read_event_kind(text) == Some(EventKind::LossAccepted)),
            )
        {
            self.acknowledged = None;
            self.restored_after = record.filter(|_| is_restored).map(|now| now.term);
            self.given_up
                .extend(ctx.members.iter().filter(|(_, it)| it.leads.is_some()).map(|(serial, _)| serial));
        }
    }

    fn check_has_all(&self, primary: &SimMember) -> CheckResult {
        match (self.acknowledged, primary.leads) {
            (Some((length, write)), Some(term)) if primary.log.get(length - 1) != Some(&write) => {
                Err(format!(
                    "the primary of term {term} lacks write {length}, which was acknowledged in term {}",
                    write.0
                ))
            }
            _ => Ok(()),
        }
    }

    fn check_restored(&self, primary: &SimMember, ctx: &SimContext) -> CheckResult {
        let Some(last) = self.restored_after.filter(|last| primary.leads > Some(*last)) else {
            return Ok(());
        };
        let backups = ctx.repository.made.values().flatten();
        let is_origin = |backup: &SimMember| {
            primary.log.starts_with(&backup.log)
                && primary.log.get(backup.log.len()).is_none_or(|(term, _)| *term > last)
        };
        if backups.filter_map(|(_, writes)| ctx.members.get(&writes.writer)).any(is_origin) {
            return Ok(());
        }
        Err(format!("a primary after the restore in term {last} does not continue a backup"))
    }

    fn check_later_primaries(&self, ctx: &SimContext) -> CheckResult {
        let term = self.acknowledged.map(|(_, (term, _))| term);
        let mut later =
            ctx.members.iter().filter(|(serial, it)| it.leads > term && !self.given_up.contains(serial));
        later.try_for_each(|(_, primary)| self.check_has_all(primary))
    }

    fn acknowledge(&mut self, primary: &SimMember, length: usize, ctx: &SimContext) -> CheckResult {
        let write = primary.log[length - 1];
        if let Some((known, newest)) = self.acknowledged
            && length <= known
            && ctx.members[&newest.1].log[length - 1] == write
        {
            return Ok(());
        }
        self.check_has_all(primary)?;
        self.acknowledged = Some((length, write));
        self.check_later_primaries(ctx)
    }
}

impl InvariantCheckers {
    pub(super) fn check_primaries(
        &mut self,
        event: &TrueEvent,
        hosts: &[SimHost],
        ctx: &mut SimContext,
    ) -> Result<(), InvariantBreach> {
        let kept = match event {
            TrueEvent::Committed { state, events, .. } => {
                self.writes.observe_commit(state, events.iter().map(|record| &record.event), ctx);
                Ok(())
            }
            TrueEvent::MemberInitialized { serial } if self.writes.acknowledged.is_some() => {
                return self.name_breach(
                    Invariant::InitRunsOnce,
                    Err(format!("process {serial} creates new data after acknowledged writes")),
                );
            }
            TrueEvent::MemberPromoted { host, serial } => {
                ctx.count_event(CoverageEvent::Promotions);
                self.name_breach(
                    Invariant::OneProcessTakesWrites,
                    self.check_only_primary(*host, *serial, hosts, ctx),
                )?;
                self.writes
                    .check_restored(&ctx.members[serial], ctx)
                    .and_then(|()| self.writes.check_later_primaries(ctx))
            }
            TrueEvent::WritesAcknowledged { serial, length } if !self.writes.given_up.contains(serial) => {
                self.writes.acknowledge(&ctx.members[serial], *length, ctx)
            }
            _ => Ok(()),
        };
        self.name_breach(Invariant::EveryPrimaryHasAllAcknowledgedWrites, kept)
    }

    /// A claim that has ended by silence on a host that stood still is excused, as for any exclusive instance. Its primary
    /// must still acknowledge nothing.
    fn check_only_primary(
        &self,
        host: usize,
        serial: u64,
        hosts: &[SimHost],
        ctx: &SimContext,
    ) -> CheckResult {
        let excused = self.excused_hosts(hosts, ctx.now_us);
        let leads =
            |other: u64| other != serial && ctx.members.get(&other).is_some_and(|it| it.leads.is_some());
        let Some(promoted) = hosts[host].find_process(serial) else { return Ok(()) };
        let is_rival = |there: usize, process: &SimProcess| {
            leads(process.serial)
                && !self.evidence.is_excused_beside((there, process), promoted, &excused)
                && !self.evidence.is_excused_beside((host, promoted), process, &excused)
        };
        match hosts.iter().find(|other| other.processes.iter().any(|process| is_rival(other.index, process)))
        {
            Some(other) => {
                Err(format!("{} promotes a member while {} has a primary", hosts[host].name, other.name))
            }
            None => Ok(()),
        }
    }
}

/// After the heal, a service whose running members have enough data has a primary, and they all have its term.
pub(super) fn check_serving(state: &State, hosts: &[SimHost], ctx: &SimContext) -> CheckResult {
    let Some((name, record)) = find_replicated(state) else { return Ok(()) };
    let processes = hosts.iter().flat_map(|host| &host.processes).filter(|it| !it.spec.is_of_clone());
    let running: Vec<_> =
        processes.filter_map(|it| Some((it.slot.ordinal, ctx.members.get(&it.serial)?))).collect();
    if let Some(term) = running.iter().find_map(|(_, member)| member.leads) {
        let behind = running.iter().find(|(_, member)| member.log.last().is_none_or(|last| last.0 != term));
        return behind
            .map_or(Ok(()), |(ordinal, _)| Err(format!("{name}/{ordinal} does not follow: {record:?}")));
    }
    let wanted = state.services.get(name).map_or(0, |service| state.count_replicas(service));
    let are_all_needed = record.is_recovered || !record.has_served;
    let is_new = !record.has_served && running.iter().all(|(_, member)| member.log.is_empty());
    let has_seed = |seed: &SlotId| {
        running.iter().any(|(ordinal, member)| *ordinal == seed.ordinal && member.is_complete)
    };
    let has_enough = record.rules.iter().all(|rule| {
        let complete =
            running.iter().filter(|(ordinal, member)| *ordinal < rule.members && member.is_complete);
        complete.count() as u32 + rule.sync >= rule.members
    });
    if wanted > 0
        && record.restored.is_none()
        && (is_new || record.seed().map_or(has_enough, has_seed))
        && (!are_all_needed || running.len() as u32 >= wanted)
    {
        return Err(format!("{name} has no primary: {record:?}"));
    }
    Ok(())
}
