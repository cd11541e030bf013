//! Keeps this node's facts in State up to date: makes the cluster at the bootstrap, and proposes the facts again
//! whenever they differ from what is committed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_core::command::{Actor, Command, NodeAdmission, NodeFacts, Proposal};
use quorate_core::config::PluginConfig;
use quorate_core::ids::{RaftId, Revision};
use quorate_core::level::FeatureLevel;
use quorate_core::observation::NodeReport;
use quorate_core::plugin::PluginStatus;
use quorate_core::spec::Resources;
use quorate_core::spec::{MaxLoss, OnFailure};
use quorate_core::state::{Answer, Rejection, State};
use tokio::sync::Mutex;

use crate::host;
use crate::node::context::{NodeContext, lock};
use crate::node::leader::proposals;
use crate::plugins::survey_plugin;
use crate::transport::plain_callers;

/// How long one proposal may take.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after one that failed.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Proposes this node's facts; one proposal is under way at a time.
pub(in crate::node) struct NodeFactsSync {
    context: Arc<NodeContext>,
    /// Held by the proposal that is under way.
    turn: Arc<Mutex<()>>,
}

impl NodeFactsSync {
    pub(in crate::node) fn new(context: Arc<NodeContext>) -> Self {
        Self { context, turn: Arc::default() }
    }

    pub(in crate::node) fn submit_changes(&self, state: &State, own: &NodeReport) {
        let Some(command) = self.due_command(state, own) else { return };
        let Ok(turn) = self.turn.clone().try_lock_owned() else { return };
        let context = self.context.clone();
        let record = state.nodes.get(context.node_id());
        let expected_revision = match (&command, record) {
            (Command::UpdateNode(facts), Some(record)) => record.expected_for(facts),
            _ => None,
        };
        let actor = Actor::Node(context.node_id().clone());
        let proposal =
            Proposal { request_id: None, actor, proposed_at: host::wall_now(), expected_revision, command };
        tokio::spawn(async move {
            let refused = match proposals::submit(&context, &proposal, SUBMIT_TIMEOUT).await {
                // Until this node is known as armed nothing of it fails over, so it tries again as soon as it can.
                Ok(Answer { result: Err(Rejection::Stale { changed, .. }), .. }) => {
                    drop(tokio::time::timeout(RETRY_DELAY, wait_for_revision(&context, changed)).await);
                    None
                }
                Ok(answer) => answer.result.err().map(|rejection| rejection.to_string()),
                Err(error) => Some(error.to_string()),
            };
            if let Some(why) = refused {
                tracing::debug!(why, command = ?proposal.command, "not announced yet");
                tokio::time::sleep(RETRY_DELAY).await;
            }
            drop(turn);
            context.control_wakeup.notify_one();
        });
    }

    fn due_command(&self, state: &State, own: &NodeReport) -> Option<Command> {
        let context = &self.context;
        let first = context.raft_id == RaftId(1);
        if state.cluster.id.0.is_empty() {
            // Only the bootstrapping node makes the cluster, as leader of its own log.
            let settings = context.options.config.settings.clone();
            let cluster = context.identity.cluster.clone();
            let name = context.options.cluster_name.clone();
            return (first && context.is_leader()).then_some(Command::Bootstrap { cluster, name, settings });
        }
        let facts = current_facts(context, state, own);
        match state.nodes.get(context.node_id()) {
            // A new cluster has nothing to go back to: it uses all that this release knows, before anybody joins.
            None if first
                && context.is_leader()
                && state.nodes.is_empty()
                && state.level < FeatureLevel::NEWEST =>
            {
                Some(Command::RaiseLevel { to: FeatureLevel::NEWEST })
            }
            None if first
                && context.is_leader()
                && state.nodes.is_empty()
                && state.on_failure == OnFailure::Hold =>
            {
                Some(Command::SetOnFailure(OnFailure::RollBack))
            }
            None if first
                && context.is_leader()
                && state.nodes.is_empty()
                && state.max_loss == MaxLoss::All =>
            {
                Some(Command::SetMaxLoss(MaxLoss::Nothing))
            }
            None if first && context.is_leader() => Some(Command::AdmitNode(build_admission(context, facts))),
            None => None,
            Some(record) if record.disk != context.identity.disk => None,
            Some(record) if record.machine != context.identity.machine && state.may_node_change_host() => {
                Some(Command::AdmitNode(build_admission(context, facts)))
            }
            Some(record) => (record.facts != facts).then_some(Command::UpdateNode(facts)),
        }
    }
}

/// Ends once this node has applied the entry that changed a table at this revision.
async fn wait_for_revision(context: &NodeContext, revision: Revision) {
    let mut changes = context.table_changes.clone();
    while context.applied_state().revision < revision && changes.changed().await.is_ok() {}
}

/// Asks a plugin how it and the node are, until the node ends.
pub(in crate::node) async fn watch_plugin(context: Arc<NodeContext>, plugin: PluginConfig) {
    let name = plugin.name.as_str();
    // Each change is a log entry, so a complaint that differs only in its figures is none.
    let essence = |it: &PluginStatus| {
        (it.calls.clone(), it.trouble.as_ref().map(|why| why.replace(char::is_numeric, "")))
    };
    while !*context.stopping.borrow() {
        let mut status = survey_plugin(name).await;
        // One failure alone would stand for a whole interval, long enough to wake somebody.
        if status.trouble.is_some()
            && lock(&context.plugin_statuses).get(name).is_some_and(|last| last.trouble.is_none())
        {
            tokio::time::sleep(Duration::from_millis(plugin.interval.0.min(5_000))).await;
            status = survey_plugin(name).await;
        }
        if lock(&context.plugin_statuses).get(name).map(essence) != Some(essence(&status)) {
            status.trouble.iter().for_each(|why| tracing::warn!("{why}"));
            lock(&context.plugin_statuses).insert(name.to_owned(), status);
            context.control_wakeup.notify_one();
        }
        tokio::time::sleep(Duration::from_millis(plugin.interval.0)).await;
    }
}

/// What this node says when it asks to be admitted.
pub(in crate::node) fn build_admission(context: &NodeContext, facts: NodeFacts) -> NodeAdmission {
    let config = &context.options.config;
    NodeAdmission {
        machine: context.identity.machine.clone(),
        disk: context.identity.disk.clone(),
        boot: context.boot.clone(),
        witness: config.witness,
        weight: config.weight,
        facts,
    }
}

fn current_facts(context: &NodeContext, state: &State, own: &NodeReport) -> NodeFacts {
    let mut facts = context.static_facts.clone();
    facts.executors = own.executors.clone();
    facts.fencing.clone_from(&lock(&context.own_fence_levels));
    (facts.armed, facts.unarmed) = state.armed_fact(&own.guard);
    facts.terms_number = context.guard_terms.load(Ordering::Relaxed);
    for plugin in &context.options.config.plugins {
        let name = plugin.name.as_str();
        let last_told = || state.nodes.get(context.node_id())?.facts.plugin_status(name);
        if let Some(status) = lock(&context.plugin_statuses).get(name).cloned().or_else(last_told) {
            facts.set_plugin_status(name, &status);
        }
    }
    if !context.options.config.notify.receivers.is_empty() {
        facts.note_receivers();
    }
    facts.set_parent_trouble(context.describe_parent_trouble(state).as_deref());
    // Only a cluster that could turn them away has to know.
    if state.level >= FeatureLevel(5) {
        facts.set_plain_callers(plain_callers());
    }
    facts
}

/// The facts of a node that has not asked its executors yet.
pub(in crate::node) fn initial_facts(
    config: &quorate_core::config::Config,
    endpoints: Vec<quorate_core::ids::Endpoint>,
    api: String,
    http: String,
    measured: Resources,
) -> NodeFacts {
    let mut facts = NodeFacts {
        node: config.node.clone(),
        endpoints,
        api_address: api,
        http_address: http,
        labels: config.labels.clone(),
        capacity: config.resources.schedulable_capacity(measured),
        executors: Vec::new(),
        fencing: config.fencing.clone(),
        armed: false,
        unarmed: None,
        silence_counts: config.silence_counts,
        terms_number: 0,
        release: env!("CARGO_PKG_VERSION").to_owned(),
    };
    if config.agent {
        facts.mark_agent();
    }
    facts
}
