//! What operators decide about data: how much may be lost, which copy a slot starts on, and what ends a wait for data
//! that are gone for good. Drawn from a separate random stream.

use std::sync::Arc;

use quorate_model::data::MaxLoss;
use quorate_model::data_backup::WantedBackup;
use quorate_model::ids::{NodeId, SlotId, Token};
use quorate_model::spec::ServiceSpec;
use quorate_state::command::{Command, DataChange};
use quorate_state::plan_report::{DataWait, Plan, Subject, UnreachableData, WaitCause, WaitReason};
use quorate_state::{SlotData, State};

use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::inject_fault::find_leader;
use crate::random::SimRandom;

const STREAM: u64 = 0x6461_7461_5f6c_6f73;
/// An operator whose choice of a copy keeps being refused starts the slot empty from this time on. Revisions alone may never
/// lead to that, because each attempt takes the same number of them.
const LAST_COPY_US: u64 = 70_000_000;

/// The stream, for a world that has such operators.
pub(super) fn draw_stream(seed: u64) -> Option<SimRandom> {
    let mut random = SimRandom::new(seed.rotate_left(12) ^ STREAM);
    random.has_chance(70).then_some(random)
}

pub(super) fn draw_command(
    random: &mut SimRandom,
    services: &[Arc<ServiceSpec>],
    state: &State,
    hosts: &[SimHost],
) -> Option<Command> {
    let max_loss = [MaxLoss::Nothing, MaxLoss::All][random.draw_index(2)];
    let (slot, data) = state.data.iter().nth(random.draw_index(state.data.len()))?;
    let change = |change| Command::ChangeData(slot.clone(), change);
    let mut displaced =
        state.data.iter().filter_map(|(slot, data)| Some((slot, &data.displaced.last()?.home)));
    if let Some((slot, home)) = displaced.next().filter(|_| random.has_chance(20)) {
        let node = home.node.clone();
        let generation = home.marked_generation();
        return Some(Command::ChangeData(slot.clone(), DataChange::UseCopy { node, generation }));
    }
    Some(match random.draw_below(30) {
        // An upgraded cluster may lose all until somebody says otherwise.
        0..8 if state.max_loss == MaxLoss::All => Command::SetMaxLoss(MaxLoss::Nothing),
        0 => Command::SetMaxLoss(MaxLoss::All),
        8 | 9 => {
            let mut spec = ServiceSpec::clone(services.iter().find(|spec| spec.name == slot.service)?);
            spec.state.max_loss = Some(max_loss);
            spec.state.standby.iter_mut().for_each(|policy| policy.max_loss = None);
            Command::Deploy { spec: Arc::new(spec) }
        }
        10 => change(DataChange::StartEmpty),
        11..14 => {
            let mut copies = list_copies(slot, data, hosts);
            let at = random.draw_index(copies.len());
            let (generation, node) = (at < copies.len()).then(|| copies.swap_remove(at))?;
            change(DataChange::UseCopy { node, generation })
        }
        14 | 15 => change(DataChange::KeepCurrent),
        16 | 17 => Command::Migrate { slot: slot.clone(), to: None, parent: None },
        _ => return None,
    })
}

/// Every folder of the slot, by the generation and node that an operator would name.
pub(super) fn list_copies(slot: &SlotId, data: &SlotData, hosts: &[SimHost]) -> Vec<(Token, NodeId)> {
    let of_host = |host: &SimHost| {
        let node = host.name.clone();
        let folders = host.disk.folders.list_of_slot(slot).into_iter();
        let standby = host.disk.folders.standbys.get(slot).map(|held| (held.record.generation, node.clone()));
        folders
            .map(move |(folder, _)| (data.name_generation(&node, folder.mark), node.clone()))
            .chain(standby)
    };
    hosts.iter().flat_map(of_host).collect()
}

/// After the heal: what ends the waits that only an operator can end. Data that still exist are never given up, so that a
/// cluster that does not find them fails to come to rest.
pub(super) fn list_last_requests(hosts: &[SimHost], ctx: &SimContext) -> Vec<Command> {
    let leader = find_leader(hosts, ctx).and_then(|leader| hosts[leader].node.as_deref());
    let Some((node, memory)) = leader.and_then(|node| Some((node, node.leader_memory.as_ref()?))) else {
        return Vec::new();
    };
    let decide = |(slot, data)| decide_on_slot(&node.state, &memory.plan, hosts, slot, data, ctx.now_us);
    let of_slots = memory.plan.waiting.iter().filter(|(subject, _)| matches!(subject, Subject::Slot(_)));
    let moves = of_slots.flat_map(|(_, lines)| lines.iter()).filter_map(|line| match &line.cause {
        WaitCause::Operator(WaitReason::MoveFailed { slot, .. }) => {
            Some(Command::Migrate { slot: slot.clone(), to: None, parent: None })
        }
        _ => None,
    });
    node.state.data.iter().filter_map(decide).chain(moves).collect()
}

fn decide_on_slot(
    state: &State,
    plan: &Plan,
    hosts: &[SimHost],
    slot: &SlotId,
    data: &SlotData,
    now_us: u64,
) -> Option<Command> {
    let change = |change| Some(Command::ChangeData(slot.clone(), change));
    let exists = |node: &NodeId, generation: Token| {
        let mut named = hosts.iter().filter(|host| host.name == *node);
        named.any(|host| {
            host.disk.folders.find_generation(slot, generation).is_some()
                || host
                    .disk
                    .folders
                    .standbys
                    .get(slot)
                    .is_some_and(|held| held.record.generation == generation)
        })
    };
    let mut lines = plan.waiting.get(&Subject::Slot(slot.clone())).into_iter().flatten();
    let wait = lines.find_map(|line| match &line.cause {
        WaitCause::Data { detail, .. } => Some(&**detail),
        _ => None,
    });
    if let Some(choice) = &data.choice {
        let is_stuck = match &choice.copy {
            Some((node, generation)) => {
                !exists(node, *generation) || matches!(wait, Some(DataWait::ChosenCopyRefused { .. }))
            }
            // The operator has chosen a backup that does not exist.
            None => {
                matches!(wait, Some(DataWait::Unreachable { home: UnreachableData::NotPrepared { .. }, .. }))
            }
        };
        return change(DataChange::KeepCurrent).filter(|_| is_stuck);
    }
    // A project that was deployed again has its database, but no longer its files.
    if data.home.is_none() && wait.is_some() && state.takes_first_backup(slot, true).is_err() {
        let has_backup = state.find_backups(slot).is_some_and(|record| !record.backups.is_empty());
        let restores = has_backup && state.revision.0.is_multiple_of(2);
        return change(if restores {
            DataChange::Restore(WantedBackup::Latest)
        } else {
            DataChange::StartEmpty
        });
    }
    let is_leaving = |node: &NodeId| state.nodes.get(node).is_some_and(|record| record.leaving);
    let home = data.home.as_ref()?;
    if state.find_reverted_home(slot).is_some() {
        // The standby may have no room for the slot.
        return change(match wait {
            Some(DataWait::Reverted { standby, .. })
                if !state.revision.0.is_multiple_of(3) && now_us < LAST_COPY_US =>
            {
                DataChange::UseCopy { node: standby.clone(), generation: home.generation }
            }
            _ => DataChange::KeepCurrent,
        });
    }
    if !exists(&home.node, home.marked_generation()) && (wait.is_some() || is_leaving(&home.node)) {
        // While a primary serves, the cluster has to rebuild a member by itself.
        if let Some(record) = state.primaries.get(&slot.service) {
            let is_automatic = record.serving().is_some() && state.is_slot_wanted(slot);
            return change(DataChange::StartEmpty).filter(|_| !is_automatic);
        }
        let is_usable = |node: &NodeId| state.nodes.get(node).is_some_and(|record| !record.leaving);
        let newest = list_copies(slot, data, hosts).into_iter().filter(|(_, node)| is_usable(node)).max();
        // Not always the copy: its node may have no room for the slot.
        let copy = newest.filter(|_| !state.revision.0.is_multiple_of(3) && now_us < LAST_COPY_US);
        return change(match copy {
            Some((generation, node)) => DataChange::UseCopy { node, generation },
            None => DataChange::StartEmpty,
        });
    }
    if matches!(wait, Some(DataWait::MoveFailed { .. })) {
        return Some(Command::Migrate { slot: slot.clone(), to: None, parent: None });
    }
    change(DataChange::KeepCurrent).filter(|_| data.displaced.iter().any(|it| is_leaving(&it.home.node)))
}
