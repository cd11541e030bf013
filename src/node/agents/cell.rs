//! This cluster as a cell: while this node leads, it is the agent of the whole cluster in its parent. `ParentLink` makes the
//! decisions; here they meet the network, the plan and the leases.

use std::convert::Infallible;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use quorate_core::cell::{CellSetup, CellSteps, ParentLink, WithheldLeases};
use quorate_core::config::ParentConfig;
use quorate_core::ids::Endpoint;
use quorate_core::lease::LeaseAnswer;
use quorate_core::observation::{NodeReport, Observed};
use quorate_core::state::State;
use quorate_core::units::BootMs;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::leader_search::LeaderHint;
use super::link::{LinkEnd, LinkEvent, LinkRoute, list_addresses, run_link};
use crate::host;
use crate::node::context::{NodeContext, lock};
use crate::node::identity::join::request_admission;
use crate::node::identity::join_token::JoinToken;
use crate::node::peers::protocol::{AdmissionRequest, HeartbeatHello};
use crate::node::read_token;
use crate::raft::RaftRole;
use crate::transport::{ClusterSecret, LocalEpoch};

/// Between two looks at the token's file, and at the cell's facts while nothing else changes.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10);
const REMOVAL_CONFIRMATION_TIME: Duration = Duration::from_secs(3);

/// What this node has of its cluster's parent.
#[derive(Default)]
pub(in crate::node) struct CellLeadership {
    /// `None` where this node's file names no parent.
    setup: Option<CellSetup>,
    /// Of the last term in which this node led.
    link: Mutex<Option<ParentLink>>,
    last_report: Mutex<Option<NodeReport>>,
    early_heartbeat: Notify,
    facts_changed: Notify,
}

fn read_parent_token(parent: &ParentConfig) -> anyhow::Result<JoinToken> {
    let read = || {
        let token = JoinToken::parse(&read_token(Path::new(&parent.token_file))?)?;
        ensure!(
            !token.is_limited(),
            "this token ends, and each new leader of the cell needs it; take one from `quorate join-token` without \
             --for and --nodes"
        );
        Ok(token)
    };
    read().context("parent.token_file")
}

impl CellLeadership {
    /// Reads the parent's token, so that a mistake in it shows at the start and not at the next election.
    pub(in crate::node) fn new(parent: Option<&ParentConfig>) -> anyhow::Result<Self> {
        let Some(parent) = parent else { return Ok(Self::default()) };
        let setup = CellSetup {
            parent: read_parent_token(parent)?.cluster,
            name: parent.name.clone(),
            labels: parent.labels.clone(),
            release: env!("CARGO_PKG_VERSION").to_owned(),
        };
        Ok(Self { setup: Some(setup), ..Self::default() })
    }
}

impl NodeContext {
    /// What this node tells of its cluster's parent, if it leads and something is wrong.
    pub(in crate::node) fn describe_parent_trouble(&self, state: &State) -> Option<String> {
        if self.cell.setup.is_some() {
            return lock(&self.link_trouble).clone();
        }
        let mut names = state.delegated.values().filter_map(|record| record.service.as_ref());
        let name = names.find(|name| state.services.contains_key(name)).filter(|_| self.is_leader())?;
        Some(format!(
            "the file of {} names none; add `parent:` there, or `quorate delete {name}`",
            self.node_id()
        ))
    }

    /// `None` in a cluster that has nothing to do with a parent.
    fn with_parent_link<T>(&self, state: &State, work: impl FnOnce(&mut ParentLink) -> T) -> Option<T> {
        if self.cell.setup.is_none() && state.delegated.is_empty() {
            return None;
        }
        let term = self.raft_status.borrow().term;
        let mut link = lock(&self.cell.link);
        link.take_if(|link| link.term() != term);
        Some(work(
            link.get_or_insert_with(|| {
                ParentLink::new(&self.identity.cluster, term, self.cell.setup.clone())
            }),
        ))
    }

    /// As leader: the leases that must not be renewed now.
    pub(in crate::node) fn list_withheld_leases(&self, state: &State) -> WithheldLeases {
        self.with_parent_link(state, |link| link.withheld_leases(state, self.now())).unwrap_or_default()
    }

    /// As leader: what to propose for the parent, and when time alone changes that.
    pub(in crate::node) fn plan_for_parent(
        &self,
        state: &State,
        observed: &Observed,
    ) -> (CellSteps, Option<BootMs>) {
        let wall = host::wall_now();
        let decide = |link: &mut ParentLink| {
            let steps = link.next_steps(state, observed, wall);
            let (report, mut last) = (link.build_report(state, observed, wall), lock(&self.cell.last_report));
            if !report.as_ref().zip(last.as_ref()).is_some_and(|(now, last)| now.is_same_status(last)) {
                self.cell.early_heartbeat.notify_one();
            }
            *last = report;
            self.cell.facts_changed.notify_one();
            (steps, link.next_wakeup(observed.now))
        };
        self.with_parent_link(state, decide).unwrap_or_default()
    }
}

/// Speaks to the parent whenever this node leads, until the node ends.
pub(in crate::node) async fn join_parent(context: Arc<NodeContext>, parent: ParentConfig) {
    let (mut standing, mut status) = (context.raft.subscribe_standing(), context.raft_status.clone());
    while standing.wait_for(|standing| standing.role == RaftRole::Leader).await.is_ok() {
        let term = standing.borrow().term;
        let speak = async {
            drop(status.wait_for(|status| status.may_propose_plans()).await.map(drop));
            // Both outlast a new token, or a parent that was recovered long ago would seem to be so again, and a cell
            // that was told to leave would join anew.
            let (epoch, membership) = (LocalEpoch::default(), Mutex::default());
            loop {
                if let Err(error) = speak_to_parent(&context, &parent, term, epoch.clone(), &membership).await
                {
                    note_trouble(&context, &format!("{error:#}"));
                    sleep(LOOK_INTERVAL).await;
                }
            }
        };
        tokio::select! {
            () = speak => {}
            _ = standing.wait_for(|standing| standing.role != RaftRole::Leader || standing.term != term) => {}
        }
        *lock(&context.link_trouble) = None;
    }
}

fn note_trouble(context: &NodeContext, why: &str) {
    // Each change is a log entry, so a complaint that differs only in its figures is none.
    let essence = |why: &str| why.replace(char::is_numeric, "");
    let mut known = lock(&context.link_trouble);
    if known.as_deref().map(essence) != Some(essence(why)) {
        if known.replace(why.to_owned()).is_none() {
            tracing::warn!(why, "this cell is out of touch with its parent");
        }
        context.control_wakeup.notify_one();
    }
}

/// Ends when the token's file has changed: the parent's secret or addresses may have.
async fn speak_to_parent(
    context: &Arc<NodeContext>,
    parent: &ParentConfig,
    term: u64,
    epoch: LocalEpoch,
    membership: &Mutex<CellMembership>,
) -> anyhow::Result<()> {
    let token = read_parent_token(parent)?;
    ensure!(
        token.cluster != context.identity.cluster,
        "parent.token_file has a token of this cluster itself"
    );
    let is_same = context.cell.setup.as_ref().is_some_and(|setup| setup.parent == token.cluster);
    ensure!(is_same, "parent.token_file is of another cluster now; restart {}", context.node_id());
    let secret = ClusterSecret::new(&token.secret)?;
    let ways = (context.options.address_overrides.clone(), epoch.clone());
    let route = LinkRoute::new(token.cluster.clone(), secret, token.addresses.clone(), ways);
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
    /// Once the parent has admitted the cell.
    hello: Option<HeartbeatHello>,
    /// Since when the parent's leader does not know the cell. A new one says so too until it has caught up.
    unknown_since: Option<Instant>,
    /// The parent's operator has had it leave.
    has_left: bool,
    /// No node of the parent is at an address of the token any more.
    is_token_stale: bool,
}

struct CellEnd<'a> {
    context: &'a NodeContext,
    term: u64,
    /// The parent's.
    epoch: LocalEpoch,
    token: &'a JoinToken,
    membership: &'a Mutex<CellMembership>,
    new_leader: Notify,
}

impl CellEnd<'_> {
    /// `None` once the term is over.
    fn with_link<T>(&self, work: impl FnOnce(&mut ParentLink, &State) -> T) -> Option<T> {
        let state = self.context.applied_state();
        self.context
            .with_parent_link(&state, |link| (link.term() == self.term).then(|| work(link, &state)))?
    }

    fn forget_membership(&self) {
        self.with_link(|link, cell| link.forget_membership(&cell.cluster.id));
        lock(self.membership).hello = None;
        self.context.cell.facts_changed.notify_one();
    }

    fn leave_parent(&self) {
        lock(self.membership).has_left = true;
        self.forget_membership();
    }

    /// Has the parent admit the cell, and keeps what it knows of the cell true.
    async fn tell_facts(&self, route: &LinkRoute) -> Infallible {
        let mut pause = RETRY_DELAY;
        loop {
            match self.tell_due_facts(route).await {
                Ok(false) => pause = RETRY_DELAY,
                // The part that shows them is on its way.
                Ok(true) => sleep(RETRY_DELAY).await,
                Err(why) => {
                    note_trouble(self.context, &why);
                    // Each refusal is an entry of the parent's log. Another leader of the parent is asked at once.
                    drop(timeout(pause, self.new_leader.notified()).await);
                    pause = (pause * 2).min(MAX_RETRY_DELAY);
                }
            }
            drop(timeout(LOOK_INTERVAL, self.context.cell.facts_changed.notified()).await);
        }
    }

    /// Gives whether any were due.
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
        let (clients, mut outcome) = (route.open_clients(), Err("its leader has no address".to_owned()));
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
            // Any of the cell's leaders speaks for it.
            process_nonce: 0,
        });
        self.context.cell.early_heartbeat.notify_one();
        Ok(true)
    }
}

impl LinkEnd for CellEnd<'_> {
    fn build_hello(&self) -> Option<HeartbeatHello> {
        lock(self.membership).hello.clone()
    }

    fn next_heartbeat(&self) -> Option<NodeReport> {
        let state = self.context.applied_state();
        let observed = self.context.observe_cluster(&state, self.context.now());
        self.with_link(|link, _| link.next_heartbeat(&state, &observed, host::wall_now()))?
    }

    fn early_heartbeat(&self) -> &Notify {
        &self.context.cell.early_heartbeat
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
        self.context.control_wakeup.notify_one();
    }

    fn accept_answer(&self, answer: &LeaseAnswer) {
        self.with_link(|link, _| link.accept_answer(answer, self.context.now()));
        if lock(self.membership).is_token_stale {
            let why = "from its next election on, since parent.token_file names none of the parent's nodes any more; \
                       put a new token there";
            note_trouble(self.context, why);
        } else if lock(&self.context.link_trouble).take().is_some() {
            tracing::info!("the parent answers this cell");
        }
        self.context.control_wakeup.notify_one();
    }

    fn note_event(&self, event: LinkEvent<'_>) {
        match event {
            LinkEvent::Leader(hint) => {
                // The cell keeps nothing of its parent's log, so it can follow a recovery: as a new node.
                if hint.epoch > self.epoch.current() && self.epoch.enter(hint.epoch).is_ok() {
                    self.forget_membership();
                }
                if lock(self.membership).leader.replace(hint.clone()).as_ref() != Some(hint) {
                    self.new_leader.notify_waiters();
                }
                self.context.cell.facts_changed.notify_one();
            }
            LinkEvent::Trouble(_) if lock(self.membership).has_left => {}
            LinkEvent::Trouble(why) => note_trouble(self.context, why),
            LinkEvent::NoLease => {
                note_trouble(self.context, "its leader gives no lease; `quorate status` there says why");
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
