//! Follows the secret with the cluster's receivers, and combines them with those of the node's file. State and the key
//! of secrets are on this node's disk, so none of this needs a quorum.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context;
use quorate_assets::sealing::open_config;
use quorate_host::lock::lock;
use quorate_model::asset::ConfigBody;
use quorate_model::config::{
    ClusterReceivers, HEARTBEAT_NAME, NotifyReceiver, RECEIVERS_SECRET, add_receiver,
};
use quorate_state::State;
use quorate_state::command::NodeFacts;
use quorate_state::incident::Delivery;

use super::dead_mans_switch::test_heartbeat;
use crate::assets::load_key;
use crate::context::NodeContext;
use crate::leader::proposals::read_linearizable;

const RETRY_DELAY: Duration = Duration::from_secs(5);
/// How long a test waits for a secret that was put a moment ago.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// Stands for all receivers of the secret in a test that cannot read them.
const SHARED_NAME: &str = "the cluster's receivers";

type TestOutcomes = Vec<(String, Result<(), String>)>;

/// A witness must not fetch the key, which opens all other secrets too.
fn find_readable_secret(context: &NodeContext, state: &State) -> Option<Arc<ConfigBody>> {
    state.find_receivers_secret().filter(|_| state.holds_assets(context.node_id())).cloned()
}

async fn open_secret(context: &NodeContext, secret: Option<&ConfigBody>) -> anyhow::Result<ClusterReceivers> {
    let Some(secret) = secret else { return Ok(ClusterReceivers::default()) };
    let digest = secret.sealed_by.context("it is not encrypted")?;
    let key = load_key(context, digest).await.context("its key is not available")?;
    let text = open_config(&key, &RECEIVERS_SECRET.parse()?, &secret.bytes)?;
    // The addresses were checked when they were put.
    Ok(ClusterReceivers::parse(&text, |_| true)?)
}

/// Runs until the node ends.
pub(crate) async fn follow_secret(context: Arc<NodeContext>) {
    let mut changes = context.replica.table_changes.clone();
    loop {
        let secret = find_readable_secret(&context, &context.applied_state());
        let outcome = open_secret(&context, secret.as_deref()).await;
        let is_new = context.this.receivers.borrow().secret != secret;
        let has_failed = outcome.is_err();
        context.this.receivers.send_modify(|opened| {
            opened.secret.clone_from(&secret);
            opened.read_failure = outcome
                .as_ref()
                .err()
                .map(|error| format!("cannot read the secret {RECEIVERS_SECRET}: {error}"));
            opened.content = outcome.unwrap_or_default();
            opened.seen_names.extend(opened.content.receivers.iter().map(|(name, _)| name.clone()));
        });
        context.this.repeats_facts.fetch_or(is_new, Ordering::SeqCst);
        context.wakeups.control.notify_one();
        let change = async {
            while find_readable_secret(&context, &context.applied_state()) == secret {
                changes.changed().await.ok()?;
            }
            Some(())
        };
        tokio::select! {
            changed = change => if changed.is_none() { return },
            () = tokio::time::sleep(RETRY_DELAY), if has_failed => {}
        }
    }
}

/// The cluster's receivers come first, so that they have the same names on every node. A receiver that is in both
/// places is notified once.
pub(super) fn list_receivers(context: &NodeContext) -> Vec<(String, NotifyReceiver)> {
    let shared = context.this.receivers.borrow().content.receivers.clone();
    let mut all = shared.clone();
    for (name, receiver) in &context.options.config.notify.receivers {
        if shared.iter().all(|(_, other)| other != receiver) {
            add_receiver(&mut all, name.clone(), receiver.clone());
        }
    }
    all
}

/// Returns once this node has a receiver.
pub(super) async fn await_receivers(context: &NodeContext) {
    if context.options.config.notify.receivers.is_empty() {
        let mut changes = context.this.receivers.subscribe();
        drop(changes.wait_for(|opened| !opened.content.receivers.is_empty()).await);
    }
}

/// Ends the retries for receivers that were removed from the secret.
pub(super) fn forget_removed_receivers(context: &NodeContext, delivery: &mut Delivery) {
    let current = list_receivers(context);
    let opened = context.this.receivers.borrow();
    delivery.errors.retain(|name, _| {
        !opened.seen_names.contains(name) || current.iter().any(|(other, _)| other == name)
    });
}

pub(super) fn add_receiver_facts(context: &NodeContext, state: &State, facts: &mut NodeFacts) {
    let opened = context.this.receivers.borrow();
    // A restart must not withdraw the fact for the moment that it takes to read the secret.
    let has_shared = if opened.secret == find_readable_secret(context, state) {
        !opened.content.receivers.is_empty()
    } else {
        !facts.is_agent && state.nodes.get(context.node_id()).is_some_and(|record| record.facts.has_receivers)
    };
    facts.has_receivers = has_shared || !context.options.config.notify.receivers.is_empty();
    facts.notify_trouble =
        opened.read_failure.clone().or_else(|| lock(&context.this.heartbeat_failure).clone());
}

/// Runs the test of the receivers with the newest secret that this node can get, and tests the heartbeat address too.
pub(crate) async fn test_with_secret(
    context: &NodeContext,
    test: impl Future<Output = TestOutcomes>,
) -> TestOutcomes {
    if context.options.config.agent {
        let why = "an agent notifies nobody; send the test from a node with a log";
        return vec![(SHARED_NAME.to_owned(), Err(why.to_owned()))];
    }
    let state =
        read_linearizable(context, CATCH_UP_TIMEOUT).await.unwrap_or_else(|_| context.applied_state());
    let secret = find_readable_secret(context, &state);
    let mut changes = context.this.receivers.subscribe();
    let reading = async { changes.wait_for(|opened| opened.secret == secret).await.is_ok() };
    let is_read = tokio::time::timeout(CATCH_UP_TIMEOUT, reading).await.is_ok();
    let (mut outcomes, heartbeat) = tokio::join!(test, test_heartbeat(context));
    outcomes.extend(heartbeat.map(|outcome| (HEARTBEAT_NAME.to_owned(), outcome)));
    let failure = if !is_read {
        Some("is still reading their secret".to_owned())
    } else if secret.is_none() && state.find_receivers_secret().is_some() {
        Some("is a witness, which reads no secrets; send the test from another node".to_owned())
    } else {
        context.this.receivers.borrow().read_failure.clone()
    };
    outcomes.extend(failure.map(|why| (SHARED_NAME.to_owned(), Err(format!("the node {why}")))));
    outcomes
}
