//! Keeps this node's facts in State up to date. Creates the cluster at bootstrap, and proposes the facts again whenever
//! they differ from the committed ones.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_host::cluster_time::cluster_now;
use quorate_host::layout::guard_name;
use quorate_host::lock::lock;
use quorate_host::plugins::survey_plugin;
use quorate_model::config::PluginConfig;
use quorate_model::facts::GuardName;
use quorate_model::ids::{RaftId, Revision};
use quorate_model::level::FeatureLevel;
use quorate_model::observation::NodeReport;
use quorate_model::patience::IsolationDefault;
use quorate_model::plugin::PluginStatus;
use quorate_model::spec::{MaxLoss, OnFailure, Resources};
use quorate_state::command::{Actor, Command, NodeAdmission, NodeFacts, Proposal};
use quorate_state::{Answer, Rejection, State};
use quorate_transport::plain_callers;
use tokio::sync::Mutex;

use crate::context::NodeContext;
use crate::context::replica::Replica;
use crate::leader::proposals;

const SUBMIT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The reason why a parent cannot be reached comes from another cluster and enters this cluster's log.
const MAX_TROUBLE_CHARS: usize = 240;

/// Proposes this node's facts, one proposal at a time.
pub(crate) struct NodeFactsSync {
    context: Arc<NodeContext>,
    /// Held while a proposal is in progress.
    turn: Arc<Mutex<()>>,
}

impl NodeFactsSync {
    pub(crate) fn new(context: Arc<NodeContext>) -> Self {
        Self { context, turn: Arc::default() }
    }

    pub(crate) fn submit_changes(&self, state: &State, own: &NodeReport) {
        let Some(command) = self.due_command(state, own) else { return };
        let Ok(guard) = self.turn.clone().try_lock_owned() else { return };
        let context = self.context.clone();
        let record = state.nodes.get(context.node_id());
        let expected_revision = match (&command, record) {
            (Command::UpdateNode(facts), Some(record)) => record.expected_for(facts),
            _ => None,
        };
        let is_repeat = matches!((&command, record), (Command::UpdateNode(facts), Some(record)) if record.facts == *facts)
            && context.this.repeats_facts.swap(false, Ordering::SeqCst);
        let actor = Actor::Node(context.node_id().clone());
        let proposal =
            Proposal { request_id: None, actor, proposed_at: cluster_now(), expected_revision, command };
        tokio::spawn(async move {
            let refused = match proposals::submit(&context, &proposal, SUBMIT_TIMEOUT).await {
                // Until State shows this node as armed, its instances cannot fail over by silence, so retry as soon as
                // possible.
                Ok(Answer { result: Err(Rejection::Stale { changed, .. }), .. }) => {
                    drop(
                        tokio::time::timeout(RETRY_DELAY, wait_for_revision(&context.replica, changed)).await,
                    );
                    None
                }
                Ok(answer) => answer.result.err().map(|rejection| rejection.to_string()),
                Err(error) => {
                    context.this.repeats_facts.fetch_or(is_repeat, Ordering::SeqCst);
                    Some(error.to_string())
                }
            };
            if let Some(why) = refused {
                tracing::debug!(why, command = ?proposal.command, "not announced yet");
                tokio::time::sleep(RETRY_DELAY).await;
            }
            drop(guard);
            context.wakeups.control.notify_one();
        });
    }

    fn due_command(&self, state: &State, own: &NodeReport) -> Option<Command> {
        let context = &self.context;
        let is_founding = context.this.raft_id == RaftId(1) && context.replica.is_leader();
        if state.cluster.id.0.is_empty() {
            // Only the bootstrapping node makes the cluster, as leader of its own log.
            let settings = context.options.config.settings.clone();
            let cluster = context.this.identity.cluster.clone();
            let name = context.options.cluster_name.clone();
            return is_founding.then_some(Command::Bootstrap { cluster, name, settings });
        }
        let facts = current_facts(context, state, own);
        // A file that asks for autonomous shutdown, as those of pulsar do, expects the plain table of priorities.
        let config = &context.options.config;
        let asks_for_shutdown = config.settings.autonomous_shutdown
            && config.given_settings.contains("split_brain.autonomous_shutdown");
        let on_isolation =
            if asks_for_shutdown { IsolationDefault::ByPriority } else { IsolationDefault::Auto };
        match state.nodes.get(context.node_id()) {
            // A new cluster has no older release to go back to, so it enables all features before any node joins.
            None if is_founding && state.nodes.is_empty() && state.level < FeatureLevel::NEWEST => {
                Some(Command::RaiseLevel { to: FeatureLevel::NEWEST })
            }
            None if is_founding && state.nodes.is_empty() && state.on_failure == OnFailure::Hold => {
                Some(Command::SetOnFailure(OnFailure::RollBack))
            }
            None if is_founding && state.nodes.is_empty() && state.max_loss == MaxLoss::All => {
                Some(Command::SetMaxLoss(MaxLoss::Nothing))
            }
            None if is_founding && state.nodes.is_empty() && state.on_isolation != on_isolation => {
                Some(Command::SetIsolationDefault(on_isolation))
            }
            None if is_founding => {
                let needs_range = state.nodes.is_empty() && state.address_range.is_none();
                Some(match needs_range.then(quorate_names::choose_range).flatten() {
                    Some(range) => Command::SetAddressRange(Some(range)),
                    None => Command::AdmitNode(build_admission(context, facts)),
                })
            }
            None => None,
            Some(record) if record.disk != context.this.identity.disk => None,
            Some(record)
                if record.machine != context.this.identity.machine && state.may_node_change_host() =>
            {
                Some(Command::AdmitNode(build_admission(context, facts)))
            }
            // An update names no boot, so the leader could not tell one from a clone. It waits for the rejoin.
            Some(record) if record.boot != context.this.boot => None,
            Some(record) => (record.facts != facts || context.this.repeats_facts.load(Ordering::SeqCst))
                .then_some(Command::UpdateNode(facts)),
        }
    }
}

/// Returns once this node has applied the entry that changed a table at this revision.
async fn wait_for_revision(replica: &Replica, revision: Revision) {
    let mut changes = replica.table_changes.clone();
    while replica.applied_state().revision < revision && changes.changed().await.is_ok() {}
}

/// Polls a plugin for its own status and the node's, until the node ends.
pub(crate) async fn watch_plugin(context: Arc<NodeContext>, plugin: PluginConfig) {
    let name = plugin.name.as_str();
    // Each change becomes a log entry, so a message that differs only in its numbers does not count as a change.
    let without_numbers = |it: &PluginStatus| {
        (it.calls.clone(), it.trouble.as_ref().map(|why| why.replace(char::is_numeric, "")))
    };
    while !*context.wakeups.stopping.borrow() {
        let mut status = survey_plugin(name).await;
        // Confirm a first failure. A single one would stand for a whole interval, long enough to page an operator.
        if status.trouble.is_some()
            && lock(&context.this.plugin_statuses).get(name).is_some_and(|last| last.trouble.is_none())
        {
            tokio::time::sleep(Duration::from_millis(plugin.interval.0.min(5_000))).await;
            status = survey_plugin(name).await;
        }
        if lock(&context.this.plugin_statuses).get(name).map(without_numbers)
            != Some(without_numbers(&status))
        {
            status.trouble.iter().for_each(|why| tracing::warn!("{why}"));
            lock(&context.this.plugin_statuses).insert(name.to_owned(), status);
            context.wakeups.control.notify_one();
        }
        tokio::time::sleep(Duration::from_millis(plugin.interval.0)).await;
    }
}

pub(crate) fn build_admission(context: &NodeContext, facts: NodeFacts) -> NodeAdmission {
    let config = &context.options.config;
    NodeAdmission {
        machine: context.this.identity.machine.clone(),
        disk: context.this.identity.disk.clone(),
        boot: context.this.boot.clone(),
        witness: config.witness,
        weight: config.weight,
        facts,
    }
}

fn current_facts(context: &NodeContext, state: &State, own: &NodeReport) -> NodeFacts {
    let mut facts = context.this.static_facts.clone();
    facts.executors.clone_from(&own.executors);
    facts.fencing.clone_from(&lock(&context.this.fence_levels));
    (facts.armed, facts.unarmed) = state.armed_fact(&own.guard);
    facts.watchdog_delay = context.local_work.guard.watchdog_delay();
    facts.shutdown = lock(&context.local_work.shutdown_phase).map(|phase| (phase, context.this.boot.clone()));
    facts.terms_number = context.leases.guard_terms.load(Ordering::Relaxed);
    for plugin in &context.options.config.plugins {
        let name = plugin.name.as_str();
        let last_committed = || state.nodes.get(context.node_id())?.facts.plugins.get(name).cloned();
        if let Some(status) = lock(&context.this.plugin_statuses).get(name).cloned().or_else(last_committed) {
            facts.plugins.insert(name.to_owned(), status);
        }
    }
    super::receivers::add_receiver_facts(context, state, &mut facts);
    facts.parent_trouble = context
        .describe_parent_trouble(state)
        .map(|why| why.chars().filter(|character| !character.is_control()).take(MAX_TROUBLE_CHARS).collect());
    // Only a cluster that could refuse unencrypted callers needs to know about them.
    if state.level >= FeatureLevel::V0_3 {
        facts.plain_callers = Some(plain_callers()).filter(|callers| !callers.is_empty());
    }
    facts
}

/// The facts of a node that has not asked its executors yet.
pub(crate) fn initial_facts(
    config: &quorate_model::config::Config,
    data_dir: &Path,
    endpoints: Vec<quorate_model::ids::Endpoint>,
    api: String,
    http: String,
    measured: Resources,
) -> NodeFacts {
    NodeFacts {
        is_agent: config.agent,
        hardware: quorate_host::hardware_id::read_hardware_id(),
        guard_name: Some(GuardName(guard_name(data_dir))),
        endpoints,
        api_address: api,
        http_address: http,
        labels: config.labels.clone(),
        capacity: config.resources.schedulable_capacity(measured),
        operator_rules: config.operators.clone(),
        refuses_exec: config.exec_role.is_none(),
        fencing: config.fencing.clone(),
        silence_counts: config.silence_counts,
        ..NodeFacts::new(config.node.clone(), env!("CARGO_PKG_VERSION"))
    }
}
