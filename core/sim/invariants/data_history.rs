//! Follows which writes of each slot are the newest, and which entries of the log let the slot go on without them. The
//! invariants about data judge by it.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::data::{MaxLoss, UNMARKED};
use quorate_model::ids::{SlotId, Token};
use quorate_model::level::FeatureLevel;
use quorate_model::units::Millis;
use quorate_state::command::{Command, DataChange, ExistingData};
use quorate_state::event::Event;
use quorate_state::{PendingData, State};

use crate::ground_truth::TrueEvent;
use crate::host::SimHost;
use crate::host::folders::Writes;
use crate::host::process::SimProcess;

/// The writes of the instance with the highest token that ever ran.
#[derive(Clone)]
pub(super) struct NewestWrites {
    pub(super) host: usize,
    pub(super) token: Token,
    /// Its last write; while it runs, its first.
    pub(super) writes: Writes,
    /// True if it ended after its claim, which other invariants allow only on a host that stood still.
    pub(super) has_outlived_claim: bool,
}

/// What is known of one slot.
#[derive(Clone, Default)]
pub(super) struct SlotDataHistory {
    pub(super) newest: Option<NewestWrites>,
    /// Grants from before the cluster recorded data. Nothing is promised of them.
    pub(super) unrecorded: BTreeSet<Token>,
    /// From each of these on, the slot may go on without what was written under lower tokens.
    pub(super) losses_allowed: BTreeSet<Token>,
    /// From each of these on, what was written under lower tokens may be erased once the slot has gone on without it.
    pub(super) given_up: BTreeSet<Token>,
    /// For each failover to a standby copy: the generation that it replaces, and the span of writes that it may lose.
    pub(super) bounded_losses: BTreeMap<Token, (Token, Millis)>,
    /// When the source read the newest standby copy of each host.
    pub(super) copies_read_at_us: BTreeMap<usize, u64>,
    /// The generations that were granted while an operator's choice of a backup was open.
    pub(super) restores: BTreeSet<Token>,
    /// The number of the disk that the node had at each grant.
    pub(super) granted_disks: BTreeMap<Token, u64>,
    /// The entries in which an operator asked for a backup.
    restore_requests: BTreeSet<Token>,
    /// For each generation that was to begin: did `state.max_loss` or an operator let it begin on other data?
    may_lose: BTreeMap<Token, bool>,
}

impl SlotDataHistory {
    fn give_up(&mut self, at: Token) {
        self.losses_allowed.insert(at);
        self.given_up.insert(at);
    }
}

#[derive(Clone, Default)]
pub(super) struct DataHistory {
    pub(super) slots: BTreeMap<SlotId, SlotDataHistory>,
    /// The newest State that was committed.
    pub(super) state: Option<State>,
}

impl DataHistory {
    pub(super) fn observe_event(&mut self, truth: &TrueEvent, hosts: &[SimHost], now_us: u64) {
        match truth {
            TrueEvent::Spawned { host, process } if process.spec.state.dir.is_some() => {
                self.observe_start(*host, process);
            }
            TrueEvent::StandbyStored { host, slot, read_at_us, .. } => {
                self.slots.entry(slot.clone()).or_default().copies_read_at_us.insert(*host, *read_at_us);
            }
            TrueEvent::Ended { host, process, .. } => {
                let newest = self.slots.get_mut(&process.slot).and_then(|history| history.newest.as_mut());
                if let Some(newest) = newest.filter(|newest| newest.writes.writer == process.serial) {
                    let mut claims = self
                        .state
                        .iter()
                        .filter_map(|state| state.slots.get(&process.slot))
                        .flat_map(|it| &it.claims);
                    newest.has_outlived_claim = claims.all(|claim| claim.token != process.token);
                    // Without its folder, which was wiped, the end is at most one event ago.
                    let saved = hosts[*host].disk.folders.writes_in_place(&process.slot);
                    let is_saved = saved.writer == process.serial;
                    newest.writes = if is_saved { saved } else { Writes::of_process(process, now_us) };
                }
            }
            TrueEvent::Committed { state, entry, events } => {
                let now = state.current_token();
                for record in events {
                    match &record.event {
                        Event::Granted { slot, node, token, .. } => {
                            let disk = hosts
                                .iter()
                                .find(|host| host.name == *node)
                                .map(|host| (*token, host.disk.number));
                            self.slots.entry(slot.clone()).or_default().granted_disks.extend(disk);
                            let is_cell = state.nodes.get(node).is_some_and(|it| it.facts.is_cell());
                            if is_cell || !state.records_data() {
                                let history = self.slots.entry(slot.clone()).or_default();
                                history.unrecorded.insert(*token);
                                history.give_up(*token);
                            }
                        }
                        Event::ServiceDeleted(name) => {
                            let slots = self.slots.iter_mut().filter(|(slot, _)| slot.service == *name);
                            slots.for_each(|(_, history)| history.give_up(now));
                        }
                        _ => {}
                    }
                }
                // A deploy of existing data that is refused, or only repeated, leaves no note.
                let has_note = events.iter().any(|it| matches!(it.event, Event::Noted { .. }));
                for proposal in entry.proposals() {
                    match &proposal.command {
                        // Whoever keeps reverted data gives up the later writes at once.
                        Command::ChangeData(slot, DataChange::KeepCurrent)
                            if self
                                .state
                                .as_ref()
                                .is_some_and(|before| before.find_reverted_home(slot).is_some())
                                && state.find_reverted_home(slot).is_none() =>
                        {
                            self.slots.entry(slot.clone()).or_default().give_up(now);
                        }
                        Command::ChangeData(slot, DataChange::KeepCurrent) => {
                            // After the restore of a database, one command gives up the earlier data of all its members.
                            let is_for_all = slot.ordinal == 0 && state.is_database(&slot.service);
                            for (member, history) in self.slots.iter_mut().filter(|_| is_for_all) {
                                let had_left = self
                                    .state
                                    .as_ref()
                                    .is_some_and(|before| before.has_displaced_data(member));
                                if member.service == slot.service
                                    && had_left
                                    && !state.has_displaced_data(member)
                                {
                                    history.given_up.insert(now);
                                }
                            }
                            self.slots.entry(slot.clone()).or_default().given_up.insert(now);
                        }
                        Command::ChangeData(
                            slot,
                            DataChange::Restore(_)
                            | DataChange::AnswerRestore { .. }
                            | DataChange::RestoreStack { .. },
                        ) => {
                            self.slots.entry(slot.clone()).or_default().restore_requests.insert(now);
                        }
                        // Both choices have the token of their entry, and the later one replaces the restore.
                        Command::ChangeData(slot, DataChange::StartEmpty | DataChange::UseCopy { .. }) => {
                            self.slots.entry(slot.clone()).or_default().restore_requests.remove(&now);
                        }
                        Command::DeployWithData { data, .. } if has_note => {
                            self.observe_existing_data(data, hosts);
                        }
                        Command::DeployRelease { order, .. } if has_note => {
                            order.data.iter().for_each(|data| self.observe_existing_data(data, hosts));
                        }
                        _ => {}
                    }
                }
                self.observe_generations(state);
                self.observe_recovery(state, hosts);
                self.state = Some((**state).clone());
            }
            _ => {}
        }
    }

    /// What the client has put into a folder counts as the newest writes.
    fn observe_existing_data(&mut self, data: &ExistingData, hosts: &[SimHost]) {
        let Some(host) = hosts.iter().find(|host| host.name == data.node) else { return };
        for slot in &data.slots {
            let writes = host.disk.folders.writes_in_place(slot);
            let history = self.slots.entry(slot.clone()).or_default();
            let token = history.newest.as_ref().map_or(UNMARKED, |newest| newest.token);
            history.newest =
                Some(NewestWrites { host: host.index, token, writes, has_outlived_claim: false });
        }
    }

    /// A start under an older token is a late one on a host that stood still, and its writes do not count.
    fn observe_start(&mut self, host: usize, process: &SimProcess) {
        let history = self.slots.entry(process.slot.clone()).or_default();
        if history.newest.as_ref().is_none_or(|newest| newest.token <= process.token) {
            let writes = Writes::of_process(process, process.started_us);
            history.newest =
                Some(NewestWrites { host, token: process.token, writes, has_outlived_claim: false });
        }
    }

    /// A loss counts as allowed only if it was when the generation was granted, and that generation did begin.
    fn observe_generations(&mut self, state: &State) {
        for (slot, data) in state.data.iter() {
            let history = self.slots.entry(slot.clone()).or_default();
            if let Some(pending) = data.pending.as_ref().filter(|it| it.generation == state.current_token()) {
                let has_no_files = is_stack_without_files(state, slot);
                let may_lose = data.choice.is_some()
                    || has_no_files
                    || state.stated_max_loss_of(&slot.service) == MaxLoss::All;
                let bounded = find_bounded_loss(state, slot, pending).filter(|_| !may_lose);
                history.bounded_losses.extend(bounded.map(|bounded| (pending.generation, bounded)));
                *history.may_lose.entry(pending.generation).or_default() |= may_lose || bounded.is_some();
                // One entry may answer a restore and then choose a copy instead.
                let choice = data.choice.as_ref().filter(|choice| choice.copy.is_none());
                if choice.is_some_and(|choice| history.restore_requests.contains(&choice.token)) {
                    history.restores.insert(pending.generation);
                }
                let chosen = data.choice.as_ref().and_then(|choice| choice.copy.clone());
                let mut left = data.displaced.iter().map(|displaced| &displaced.home);
                // A front orders its certificates again, so nobody is asked about those that a failover leaves behind.
                let is_front =
                    state.services.get(&slot.service).is_some_and(|service| service.spec.front.is_some());
                let is_replaceable = (is_front || has_no_files) && may_lose && data.choice.is_none();
                let is_return =
                    left.any(|home| chosen == Some((home.node.clone(), home.marked_generation())));
                // Below level 16, a return to data that were left behind gives up what was written since.
                if is_replaceable || (is_return && state.level < FeatureLevel::V0_14) {
                    history.given_up.insert(pending.generation);
                }
            }
            if let Some(home) =
                data.home.as_ref().filter(|it| history.may_lose.get(&it.generation) == Some(&true))
            {
                history.losses_allowed.insert(home.generation);
            }
        }
    }

    /// A recovery is an operator's entry too. It gives up the writes that it has forgotten only if it has forgotten their
    /// service, or if a generation is granted while their node cannot report them: it is lost, unknown or wiped.
    fn observe_recovery(&mut self, state: &State, hosts: &[SimHost]) {
        let now = state.current_token();
        // Existing data have the lowest epoch even if there has been no recovery.
        let is_from_before = |newest: &&NewestWrites| {
            newest.token.epoch < now.epoch && (newest.token != UNMARKED || state.cluster.recovery.is_some())
        };
        for (slot, history) in &mut self.slots {
            let Some(newest) = history.newest.as_ref().filter(is_from_before) else {
                continue;
            };
            let host = &hosts[newest.host];
            let is_forgotten = state.data_home(slot).is_none_or(|home| home.generation < newest.token);
            let pending = state.data.get(slot).and_then(|data| data.pending.as_ref());
            let is_out_of_reach = || {
                let folders = host.disk.folders.list_of_slot(slot);
                state.nodes.get(&host.name).is_none_or(|record| record.is_lost())
                    || folders.iter().all(|(folder, _)| folder.writes.writer != newest.writes.writer)
            };
            let is_granted = pending.is_some_and(|pending| pending.generation == now);
            if !state.services.contains_key(&slot.service)
                || !state.records_data()
                || (is_forgotten && is_granted && is_out_of_reach())
            {
                history.give_up(now);
            }
        }
    }
}

/// True for a stack that exists for its database, and has neither a volume nor a folder, nor one of an earlier release. This
/// does not ask State's own rule, so that a fault in that rule shows as a loss.
pub(super) fn is_stack_without_files(state: &State, slot: &SlotId) -> bool {
    let Some(spec) = state.services.get(&slot.service).map(|service| &service.spec) else { return false };
    let names_none = spec.stack.as_ref().is_some_and(|it| it.volumes.is_empty() && it.folders.is_empty());
    let keeps_none = state
        .stacks
        .get(&slot.service)
        .is_some_and(|it| it.ledger.volumes.is_empty() && it.former_folders.is_empty());
    spec.project_database.is_some() && names_none && keeps_none
}

/// If this grant is a failover to a standby copy: the generation that it replaces, and the lesser of what the service
/// allows it to lose and what the log says that it loses.
fn find_bounded_loss(state: &State, slot: &SlotId, pending: &PendingData) -> Option<(Token, Millis)> {
    let limit = state.standby_policy(slot)?.max_loss?;
    let takeover = state.standbys.get(slot)?.takeover.as_ref().filter(|it| it.node == pending.node)?;
    let home = state.data_home(slot).filter(|home| home.generation == takeover.replaces)?;
    Some((home.generation, limit.min(takeover.loss?)))
}
