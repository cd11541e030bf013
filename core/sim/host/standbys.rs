//! The standby copies of a simulated node. `StandbyRules` makes the decisions. A copy travels in two halves, so that
//! faults can strike in the middle of one.

use std::collections::BTreeSet;

use quorate_model::data::DataMark;
use quorate_model::ids::{BootId, SlotId, Token};
use quorate_model::standby::{ProvenTime, StandbyReport};
use quorate_model::units::{BootMs, Millis};
use quorate_reconcile::{FolderGrowth, StandbyRules, StandbyStep};
use quorate_state::command::DataChange;

use crate::CoverageEvent;
use crate::ground_truth::TrueEvent;
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::folders::{AsideFolder, SimFolder, SimFolders, SimStandby, Writes};
use crate::host::messages::{SimMessage, StandbyMessage};
use crate::host::node_memory::SimNode;
use crate::planted_bugs::BugKind;

/// A copy that is not complete by then is asked for again.
const COPY_TIMEOUT: Millis = Millis(600);

impl SimFolders {
    /// Makes the slot's standby copy the newest of the folders aside. Unless a start is about to take it, it gets the token
    /// below its generation.
    pub(crate) fn put_standby_aside(&mut self, slot: &SlotId, is_taken: bool, now_us: u64) {
        if let Some(SimStandby { record, halves: [Some(half), _], .. }) = self.standbys.remove(slot) {
            let generation = if is_taken { record.generation } else { record.generation.preceding() };
            let folder = SimFolder { mark: DataMark { generation, base: None }, ..half };
            self.aside.push(AsideFolder {
                slot: slot.clone(),
                folder,
                since_us: now_us,
                deleted_under: None,
            });
        }
    }
}

fn read_proven_time(host: &SimHost, ctx: &SimContext) -> Option<ProvenTime> {
    let stated = host.wall_error.or(ctx.has_bug(BugKind::AnyClockIsBelieved).then_some(Millis(0)))?;
    Some(ProvenTime {
        boot: host.boot_id(),
        at: host.clock_at(ctx.now_us),
        wall: host.wall_clock_at(ctx.now_us),
        error: if ctx.has_bug(BugKind::ClockErrorIsIgnored) { Millis(0) } else { stated },
    })
}

fn find_new_loss(
    rules: StandbyRules<'_>,
    slot: &SlotId,
    held: &SimStandby,
    now: Option<&ProvenTime>,
) -> Option<Millis> {
    if held.record.boot == *rules.boot {
        return rules.find_new_loss(slot, &held.record);
    }
    rules.find_loss_after_reboot(slot, &held.record, held.stored_at.as_ref()?, now?)
}

impl SimNode {
    fn standby_rules<'a>(&'a self, host: &'a SimHost, boot: &'a BootId, now: BootMs) -> StandbyRules<'a> {
        StandbyRules { state: &self.state, me: &host.name, boot, now }
    }

    pub(crate) fn report_standbys(&self, host: &SimHost, now: BootMs) -> Vec<StandbyReport> {
        let boot = host.boot_id();
        let rules = self.standby_rules(host, &boot, now);
        let report = |slot: &SlotId| {
            let held = host.disk.folders.standbys.get(slot);
            let copy = held.map(|held| rules.describe_copy(slot, &held.record, String::new()));
            StandbyReport { slot: slot.clone(), copy, failure: None }
        };
        rules.list_assigned().map(report).collect()
    }

    /// Takes the steps that are due.
    pub(crate) fn tend_standbys(&mut self, host: &mut SimHost, ctx: &mut SimContext, now: BootMs) {
        let boot = host.boot_id();
        let wall = host.wall_clock_at(ctx.now_us);
        let rules = StandbyRules { state: &self.state, me: &host.name, boot: &boot, now };
        let proven = read_proven_time(host, ctx);
        let folders = &mut host.disk.folders;
        self.arriving_copies.retain(|_, copy| now.duration_since(copy.record.asked_at) < COPY_TIMEOUT);
        for slot in rules.list_assigned().chain(folders.standbys.keys()).cloned().collect::<BTreeSet<_>>() {
            if let Some(held) = folders.standbys.get_mut(&slot)
                && let Some(loss) = find_new_loss(rules, &slot, held, proven.as_ref())
            {
                held.record.loss = Some(if ctx.has_bug(BugKind::CopyNeverAges) { Millis(1) } else { loss });
                self.next_heartbeat = BootMs(0);
            }
            let held = folders.standbys.get(&slot).map(|held| &held.record);
            match rules.choose_step(&slot, held, FolderGrowth::Settled, self.lease_holder.lease()) {
                Some(StandbyStep::PutAside) => folders.put_standby_aside(&slot, false, ctx.now_us),
                Some(StandbyStep::Erase) => drop(folders.standbys.remove(&slot)),
                Some(StandbyStep::Refresh(home)) if !self.arriving_copies.contains_key(&slot) => {
                    let serial = ctx.next_serial();
                    let record = rules.begin_copy(&slot, home.generation, wall);
                    let doubt = self.state.find_copy_doubt(&slot, &host.name);
                    self.arriving_copies.insert(
                        slot.clone(),
                        SimStandby {
                            record,
                            halves: [None; 2],
                            serial,
                            read_at_us: None,
                            doubt,
                            damage: None,
                            stored_at: None,
                        },
                    );
                    let former = self.state.data.get(&slot).and_then(|data| data.displaced.last());
                    let is_misled = ctx.has_bug(BugKind::OldSourceOverwrites) && held.is_some();
                    let source = former.filter(|_| is_misled).map_or(home, |former| &former.home);
                    let message = StandbyMessage::Request { serial, generation: home.generation };
                    ctx.send_to_node(host.index, &source.node, SimMessage::Standby { slot, message });
                }
                Some(StandbyStep::Refresh(_)) | None => {}
            }
        }
    }

    pub(crate) fn receive_standby_message(
        &mut self,
        host: &mut SimHost,
        ctx: &mut SimContext,
        sender: usize,
        slot: &SlotId,
        message: &StandbyMessage,
    ) {
        match *message {
            StandbyMessage::Request { serial, generation } => {
                let Some(folder) = self.read_for_standby(host, ctx, slot, generation) else { return };
                let answers = [0, 1].map(|index| {
                    let message =
                        StandbyMessage::Half { serial, read_at_us: ctx.now_us, index, folder, number: 0 };
                    (sender, SimMessage::Standby { slot: slot.clone(), message })
                });
                self.count_and_send(host, ctx, slot, generation, answers.into());
            }
            StandbyMessage::Half { serial, read_at_us, index, folder, number } => {
                let Some(arriving) = self.arriving_copies.get_mut(slot).filter(|it| it.serial == serial)
                else {
                    return;
                };
                if *arriving.read_at_us.get_or_insert(read_at_us) != read_at_us {
                    return;
                }
                if let Some(held) =
                    host.disk.folders.standbys.get(slot).filter(|_| ctx.has_bug(BugKind::HalfCopyCounts))
                {
                    arriving.halves = held.halves;
                }
                arriving.halves[index] = Some(folder);
                arriving.record.number = number;
                if arriving.halves.iter().all(Option::is_some) {
                    self.store_standby(host, ctx, slot);
                }
            }
        }
    }

    /// The folder at this moment, if this node takes it for the newest and its guard can freeze the instance.
    fn read_for_standby(
        &self,
        host: &SimHost,
        ctx: &SimContext,
        slot: &SlotId,
        generation: Token,
    ) -> Option<SimFolder> {
        let folder = if ctx.has_bug(BugKind::OldSourceOverwrites) {
            *host.disk.folders.in_place.get(slot)?
        } else {
            let home = self.state.find_copy_source(slot, generation).filter(|home| home.node == host.name)?;
            let writes = host.disk.folders.find_generation(slot, home.marked_generation())?.writes;
            SimFolder { mark: DataMark { generation, base: None }, writes }
        };
        let writer = host.find_process(folder.writes.writer);
        let writes = writer.map_or(folder.writes, |writer| Writes::of_process(writer, ctx.now_us));
        host.can_guard_act().then_some(SimFolder { writes, ..folder })
    }

    fn store_standby(&mut self, host: &mut SimHost, ctx: &mut SimContext, slot: &SlotId) {
        let Some(mut copy) = self.arriving_copies.remove(slot) else { return };
        if copy.doubt != self.state.find_copy_doubt(slot, &host.name) {
            return;
        }
        let boot = host.boot_id();
        let rules = self.standby_rules(host, &boot, host.clock_at(ctx.now_us));
        if rules.may_store(slot, &copy.record) && !host.disk.is_full(ctx.now_us) {
            ctx.count_event(CoverageEvent::StandbyCopies);
            let is_whole = copy.doubt.is_some_and(|doubt| doubt.is_suspect)
                && !ctx.has_bug(BugKind::SuspectCopyIsPatched);
            let patched = host
                .disk
                .folders
                .standbys
                .get(slot)
                .filter(|old| !is_whole && old.record.generation == copy.record.generation);
            copy.damage = patched.and_then(|old| old.damage);
            copy.stored_at = read_proven_time(host, ctx);
            if let Some(doubt) = copy.doubt {
                if doubt.is_ahead {
                    host.disk.folders.put_standby_aside(slot, false, ctx.now_us);
                }
                self.propose_change(
                    host,
                    ctx,
                    slot,
                    DataChange::RenewCopy { node: host.name.clone(), since: doubt.since },
                );
            }
            let latest = ctx.copy_truth.latest_copied.entry(slot.clone()).or_default();
            *latest = copy.record.generation.max(*latest);
            let halves = copy.halves.into_iter().flatten().collect();
            let read_at_us = copy.read_at_us.unwrap_or(ctx.now_us);
            let replaced =
                host.disk.folders.standbys.insert(slot.clone(), copy).and_then(|old| old.halves[0]);
            ctx.true_events.push(TrueEvent::StandbyStored {
                host: host.index,
                slot: slot.clone(),
                halves,
                replaced,
                read_at_us,
            });
        }
    }
}
