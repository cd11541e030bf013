//! This cluster as a cell. While this node leads, it acts as the cluster's agent in the parent cluster. `ParentLink`
//! makes the decisions; this file connects them to the network, the plan and the leases.
//!
//! # Safety
//!
//! The parent starts an exclusive instance elsewhere when the cell stays silent, so the cell must have stopped it by
//! then.
//!
//! - The cell's lease from the parent may expire. `plan_for_parent` then holds back the cell's own plan, and
//!   `list_withheld_leases` names the leases that must not be renewed. The guards of those nodes stop the instances.
//! - A node may lose and regain the leadership. A `ParentLink` belongs to one term and is replaced in the next, so no
//!   lease from an earlier term is used.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::ensure;
use quorate_host::lock::lock;
use quorate_host::system;
use quorate_host::system::boot_now;
use quorate_model::config::ParentConfig;
use quorate_model::ids::Endpoint;
use quorate_model::lease::LeaseAnswer;
use quorate_model::observation::{NodeReport, Observed};
use quorate_model::units::BootMs;
use quorate_raft::RaftRole;
use quorate_reconcile::cell::{CellSteps, ParentLink, WithheldLeases};
use quorate_state::State;
use quorate_transport::join_token::JoinToken;
use quorate_transport::{ClusterSecret, LocalEpoch};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::leader_search::LeaderHint;
use super::link::{LinkEnd, LinkEvent, LinkRoute, list_addresses, run_link};
use crate::context::NodeContext;
use crate::context::leadership::read_parent_token;
use crate::context::peers::Peers;
use crate::context::wakeups::Wakeups;
use crate::membership::join::request_admission;
use crate::peers::protocol::{AdmissionRequest, HeartbeatHello};

/// The interval between checks of the token file, and of the cell's facts while nothing else changes.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10);
const REMOVAL_CONFIRMATION_TIME: Duration = Duration::from_secs(3);

impl NodeContext {
    /// Returns the problem with the parent that this node reports, if it leads and there is one.
    pub(crate) fn describe_parent_trouble(&self, state: &State) -> Option<String> {
        if self.leadership.cell.setup.is_some() {
            return lock(&self.peers.link_trouble).clone();
        }
        let mut names = state.delegated.values().filter_map(|record| record.service.as_ref());
        let name =
            names.find(|name| state.services.contains_key(name)).filter(|_| self.replica.is_leader())?;
        Some(format!(
            "the file of {} names none; add `parent:` there, or `quorate delete {name}`",
            self.node_id()
        ))
    }

    /// Runs `work` on the link of the current term. Returns `None` if this cluster has no parent and no delegations.
    fn with_parent_link<T>(&self, state: &State, work: impl FnOnce(&mut ParentLink) -> T) -> Option<T> {
        if self.leadership.cell.setup.is_none() && state.delegated.is_empty() {
            return None;
        }
        let term = self.replica.status.borrow().term;
        let mut link = lock(&self.leadership.cell.link);
        link.take_if(|link| link.term() != term);
        Some(work(link.get_or_insert_with(|| {
            ParentLink::new(&self.this.identity.cluster, term, self.leadership.cell.setup.clone())
        })))
    }

    /// Returns the leases that this leader must not renew now.
    pub(crate) fn list_withheld_leases(&self, state: &State) -> WithheldLeases {
        self.with_parent_link(state, |link| link.withheld_leases(state, boot_now())).unwrap_or_default()
    }

    /// Returns the steps that this leader proposes for the parent, and when they next change by time alone.
    pub(crate) fn plan_for_parent(&self, state: &State, observed: &Observed) -> (CellSteps, Option<BootMs>) {
        let wall = system::wall_now();
        let decide = |link: &mut ParentLink| {
            let steps = link.next_steps(state, observed, wall);
            let report = link.build_report(state, observed, wall);
            let mut last = lock(&self.leadership.cell.last_report);
            if !report.as_ref().zip(last.as_ref()).is_some_and(|(current, last)| current.is_same_status(last))
            {
                self.leadership.cell.early_heartbeat.notify_one();
            }
            *last = report;
            self.leadership.cell.facts_changed.notify_one();
            (steps, link.next_wakeup(observed.now))
        };
        self.with_parent_link(state, decide).unwrap_or_default()
    }
}

/// Maintains the link to the parent whenever this node leads, until the node ends.
pub(crate) async fn join_parent(context: Arc<NodeContext>, parent: ParentConfig) {
    let mut standing = context.replica.raft.subscribe_standing();
    let mut status = context.replica.status.clone();
    while standing.wait_for(|standing| standing.role == RaftRole::Leader).await.is_ok() {
        let term = standing.borrow().term;
        let speak = async {
            drop(status.wait_for(|status| status.may_propose_plans()).await.map(drop));
            // Both must outlive a change of the token. Otherwise an old recovery of the parent would look new, and a
            // cell that was ordered to leave would join again.
            let epoch = LocalEpoch::default();
            let membership = Mutex::default();
            loop {
                if let Err(error) = speak_to_parent(&context, &parent, term, epoch.clone(), &membership).await
                {
                    note_trouble(&context.peers, &context.wakeups, &format!("{error:#}"));
                    sleep(LOOK_INTERVAL).await;
                }
            }
        };
        tokio::select! {
            () = speak => {}
            _ = standing.wait_for(|standing| standing.role != RaftRole::Leader || standing.term != term) => {}
        }
        *lock(&context.peers.link_trouble) = None;
    }
}

fn note_trouble(peers: &Peers, wakeups: &Wakeups, why: &str) {
    // Each change becomes a log entry, so a message that differs only in its numbers does not count as a change.
    let without_numbers = |why: &str| why.replace(char::is_numeric, "");
    let mut known = lock(&peers.link_trouble);
    if known.as_deref().map(without_numbers) != Some(without_numbers(why)) {
        if known.replace(why.to_owned()).is_none() {
            tracing::warn!(why, "this cell is out of touch with its parent");
        }
        wakeups.control.notify_one();
    }
}

/// Runs the link to the parent. Returns when the token file changes, since the parent's secret or addresses may have
/// too.
async fn speak_to_parent(
    context: &Arc<NodeContext>,
    parent: &ParentConfig,
    term: u64,
    epoch: LocalEpoch,
    membership: &Mutex<CellMembership>,
) -> anyhow::Result<()> {
    let token = read_parent_token(parent)?;
    ensure!(
        token.cluster != context.this.identity.cluster,
        "parent.token_file has a token of this cluster itself"
    );
    let is_same = context.leadership.cell.setup.as_ref().is_some_and(|setup| setup.parent == token.cluster);
    ensure!(is_same, "parent.token_file is of another cluster now; restart {}", context.node_id());
    let secret = ClusterSecret::new(&token.secret)?;
    let dial_options = (context.options.address_overrides.clone(), epoch.clone());
    let route = LinkRoute::new(token.cluster.clone(), secret, token.addresses.clone(), dial_options);
    lock(membership).is_token_stale = false;
    let end = CellEnd { context, term, epoch, token: &token, membership, new_leader: Notify::new() };
    let change = async {
        while read_parent_token(parent).ok().is_none_or(|now| now == token) {
            sleep(LOOK_INTERVAL).await;
        }
    };
    tokio::select! {
        never = run_link(&route, &end, context.applied_state().cluster.settings.terms) => match never {},
        never = end.tell_facts(&route) => match never {},
        () = change => Ok(()),
    }
}

#[derive(Default)]
struct CellMembership {
    leader: Option<LeaderHint>,
    /// Set once the parent has admitted the cell.
    hello: Option<HeartbeatHello>,
    /// Since when the parent's leader has not known the cell. A new leader answers the same until it has caught up.
    unknown_since: Option<Instant>,
    /// True if the parent's operator ordered the cell to leave.
    has_left: bool,
    /// True if no node of the parent is at any of the token's addresses.
    is_token_stale: bool,
}

struct CellEnd<'a> {
    context: &'a NodeContext,
    term: u64,
    /// The parent's recovery epoch.
    epoch: LocalEpoch,
    token: &'a JoinToken,
    membership: &'a Mutex<CellMembership>,
    new_leader: Notify,
}

impl CellEnd<'_> {
    /// Runs `work` on the link. Returns `None` once the term has ended.
    fn with_link<T>(&self, work: impl FnOnce(&mut ParentLink, &State) -> T) -> Option<T> {
        let state = self.context.applied_state();
        self.context
            .with_parent_link(&state, |link| (link.term() == self.term).then(|| work(link, &state)))?
    }

    fn forget_membership(&self) {
        self.with_link(|link, cell| link.forget_membership(&cell.cluster.id));
        lock(self.membership).hello = None;
        self.context.leadership.cell.facts_changed.notify_one();
    }

    fn leave_parent(&self) {
        lock(self.membership).has_left = true;
        self.forget_membership();
    }

    /// Asks the parent to admit the cell, and keeps the cell's facts there up to date.
    async fn tell_facts(&self, route: &LinkRoute) -> Infallible {
        let mut pause = RETRY_DELAY;
        loop {
            match self.tell_due_facts(route).await {
                Ok(false) => pause = RETRY_DELAY,
                // Wait for the part that shows the new facts.
                Ok(true) => sleep(RETRY_DELAY).await,
                Err(why) => {
                    note_trouble(&self.context.peers, &self.context.wakeups, &why);
                    // Back off, since each refusal is an entry in the parent's log. A new leader of the parent is asked
                    // immediately.
                    drop(timeout(pause, self.new_leader.notified()).await);
                    pause = (pause * 2).min(MAX_RETRY_DELAY);
                }
            }
            drop(timeout(LOOK_INTERVAL, self.context.leadership.cell.facts_changed.notified()).await);
        }
    }

    /// Sends the cell's facts if they are due. Returns true if it sent them.
    async fn tell_due_facts(&self, route: &LinkRoute) -> Result<bool, String> {
        if let Some(why) = ParentLink::explain_silence(&self.context.applied_state(), &route.cluster) {
            return Err(why);
        }
        let (leader, is_admitted) = {
            let known = lock(self.membership);
            if known.has_left {
                return Err("the cell has left it; take `parent:` out of the files of its nodes".to_owned());
            }
            (known.leader.clone(), known.hello.is_some())
        };
        let Some(leader) = leader else { return Ok(false) };
        let due = self.with_link(|link, cell| match is_admitted {
            true => link.due_admission(cell, leader.epoch),
            false => link.build_admission(cell, leader.epoch),
        });
        let Some(admission) = due.flatten() else { return Ok(false) };
        let request = AdmissionRequest { cluster: route.cluster.clone(), admission };
        let clients = route.open_clients();
        let mut outcome = Err("its leader has no address".to_owned());
        for address in leader.endpoints.iter().map(Endpoint::address) {
            outcome = request_admission(&clients, &address, &request).await.map_err(|(_, why)| why);
            if outcome.is_ok() {
                break;
            }
        }
        let AdmissionRequest { cluster, admission } = request;
        lock(self.membership).hello = Some(HeartbeatHello {
            cluster,
            node: admission.facts.node,
            raft_id: outcome?.raft_id,
            disk: admission.disk,
            machine: admission.machine,
            boot: admission.boot,
            // A constant, because any leader of the cell may speak for it.
            process_nonce: 0,
            marks: Default::default(),
        });
        self.context.leadership.cell.early_heartbeat.notify_one();
        Ok(true)
    }
}

impl LinkEnd for CellEnd<'_> {
    fn build_hello(&self) -> Option<HeartbeatHello> {
        lock(self.membership).hello.clone()
    }

    fn next_heartbeat(&self) -> Option<NodeReport> {
        let state = self.context.applied_state();
        let observed = self.context.observe_cluster(&state, boot_now());
        self.with_link(|link, _| link.next_heartbeat(&state, &observed, system::wall_now()))?
    }

    fn early_heartbeat(&self) -> &Notify {
        &self.context.leadership.cell.early_heartbeat
    }

    fn accept_part(&self, part: &State) {
        let addresses = list_addresses(part);
        let is_token_stale =
            !addresses.is_empty() && !self.token.addresses.iter().any(|it| addresses.contains(it));
        {
            let mut known = lock(self.membership);
            (known.unknown_since, known.is_token_stale) = (None, is_token_stale);
        }
        let was_removed = self.with_link(|link, _| {
            link.accept_part(part.clone());
            link.was_removed()
        });
        if was_removed == Some(true) {
            self.leave_parent();
        }
        self.context.wakeups.control.notify_one();
    }

    fn accept_answer(&self, answer: &LeaseAnswer) {
        self.with_link(|link, _| link.accept_answer(answer, boot_now()));
        if lock(self.membership).is_token_stale {
            let why = "from its next election on, since parent.token_file names none of the parent's nodes any more; \
                       put a new token there";
            note_trouble(&self.context.peers, &self.context.wakeups, why);
        } else if lock(&self.context.peers.link_trouble).take().is_some() {
            tracing::info!("the parent answers this cell");
        }
        self.context.wakeups.control.notify_one();
    }

    fn note_event(&self, event: LinkEvent<'_>) {
        match event {
            LinkEvent::Leader(hint) => {
                // The cell stores nothing of its parent's log, so it can follow a recovery by joining as a new node.
                if hint.epoch > self.epoch.current() && self.epoch.enter(hint.epoch).is_ok() {
                    self.forget_membership();
                }
                if lock(self.membership).leader.replace(hint.clone()).as_ref() != Some(hint) {
                    self.new_leader.notify_waiters();
                }
                self.context.leadership.cell.facts_changed.notify_one();
            }
            LinkEvent::Trouble(_) if lock(self.membership).has_left => {}
            LinkEvent::Trouble(why) => note_trouble(&self.context.peers, &self.context.wakeups, why),
            LinkEvent::NoLease => {
                note_trouble(
                    &self.context.peers,
                    &self.context.wakeups,
                    "its leader gives no lease; `quorate status` there says why",
                );
            }
            LinkEvent::Removed => {
                let since = *lock(self.membership).unknown_since.get_or_insert_with(Instant::now);
                if since.elapsed() >= REMOVAL_CONFIRMATION_TIME {
                    self.leave_parent();
                }
            }
            LinkEvent::Traffic { .. } => {}
        }
    }
}
