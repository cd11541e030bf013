//! The leader's side of an agent's stream. The agent gets its part before each lease, and at once when it has something to
//! do. It is told nothing of the other agents, so a stream costs the same however many there are.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use quorate_core::ids::NodeId;
use quorate_core::level::FeatureLevel;
use quorate_core::observation::DeletedData;
use quorate_core::state::{PartScope, PartSource, PartUpdate, State};
use tokio::sync::{Notify, mpsc};

use crate::node::context::{NodeContext, lock};
use crate::node::leader::lease_server::take_heartbeat;
use crate::node::peers::protocol::{FromLeader, HeartbeatHello, ToLeader};

/// The agents that speak to this node.
#[derive(Default)]
pub(in crate::node) struct AgentStreams {
    /// Each is told when its part has news.
    open: Mutex<BTreeMap<NodeId, Arc<Notify>>>,
    /// Of the revision that was cut last; gone with the last stream.
    source: Mutex<Option<Arc<PartSource>>>,
    first_opened: Notify,
}

impl AgentStreams {
    fn newest_source(&self, context: &NodeContext) -> Arc<PartSource> {
        let (mut source, state) = (lock(&self.source), context.applied_state());
        source.take_if(|source| source.whole().revision != state.revision);
        source.get_or_insert_with(|| Arc::new(PartSource::new(state))).clone()
    }
}

/// Tells the streams whose agents have something to do, until the node ends. Sleeps where there are none.
pub(in crate::node) async fn announce_changes(context: Arc<NodeContext>) {
    let (streams, mut changes) = (&context.agent_streams, context.table_changes.clone());
    loop {
        streams.first_opened.notified().await;
        // The first streams may have been sent a State from before this one.
        let mut seen = State::empty();
        while !lock(&streams.open).is_empty() {
            changes.mark_unchanged();
            let state = context.applied_state();
            let is_for_all = state.cluster.settings_changed != seen.cluster.settings_changed;
            let affected = state.list_affected_nodes(&seen);
            {
                let open = lock(&streams.open);
                match is_for_all {
                    true => open.values().for_each(|news| news.notify_one()),
                    false => {
                        affected.iter().filter_map(|node| open.get(node)).for_each(|news| news.notify_one());
                    }
                }
            }
            seen = Arc::unwrap_or_clone(state);
            if changes.changed().await.is_err() {
                return;
            }
        }
    }
}

/// The leader's memory of one stream.
struct PartFeed<'a> {
    context: &'a NodeContext,
    node: &'a NodeId,
    news: Arc<Notify>,
    /// `None` until the agent has said what it has on its host.
    scope: Option<Arc<PartScope>>,
    sent: State,
}

impl<'a> PartFeed<'a> {
    fn open(context: &'a NodeContext, node: &'a NodeId) -> Self {
        let (streams, news) = (&context.agent_streams, Arc::new(Notify::new()));
        lock(&streams.open).insert(node.clone(), news.clone());
        streams.first_opened.notify_one();
        Self { context, node, news, scope: None, sent: State::empty() }
    }

    /// With `is_due`, also where nothing has changed.
    fn next_update(&mut self, is_due: bool) -> Option<FromLeader> {
        let scope = self.scope.as_ref()?;
        let source = self.context.agent_streams.newest_source(self.context);
        if !is_due && source.whole().revision == self.sent.revision {
            return None;
        }
        let part = source.cut_part(self.node, scope);
        let update = PartUpdate::between(&self.sent, &part);
        self.sent = part;
        Some(FromLeader::Part(Box::new(update)))
    }
}

impl Drop for PartFeed<'_> {
    fn drop(&mut self) {
        let streams = &self.context.agent_streams;
        let mut open = lock(&streams.open);
        // The agent may have opened its next stream already.
        if open.get(self.node).is_some_and(|news| Arc::ptr_eq(news, &self.news)) {
            open.remove(self.node);
        }
        if open.is_empty() {
            *lock(&streams.source) = None;
        }
    }
}

/// Serves an agent that has said who it is, until either end leaves.
pub(in crate::node) async fn serve_agent(
    context: &NodeContext,
    (hello, level): (&HeartbeatHello, FeatureLevel),
    mut from: mpsc::Receiver<ToLeader>,
    to: mpsc::Sender<FromLeader>,
) {
    let mut feed = PartFeed::open(context, &hello.node);
    let (reply, mut answers) = mpsc::channel(2);
    let (mut kept, mut is_answered) = (None::<Arc<DeletedData>>, true);
    loop {
        let messages = tokio::select! {
            biased;
            Some(answer) = answers.recv() => {
                is_answered = true;
                [feed.next_update(false), Some(answer)]
            }
            () = feed.news.notified() => [feed.next_update(false), None],
            message = from.recv() => match message {
                Some(ToLeader::Heartbeat(report)) => {
                    let mut scope = PartScope::of_report(&report);
                    scope.slots.extend(kept.iter().flat_map(|kept| &kept.folders).map(|folder| folder.slot.clone()));
                    let is_other_scope = feed.scope.as_deref() != Some(&scope);
                    if is_other_scope {
                        feed.scope = Some(Arc::new(scope));
                    }
                    if let Err(end) = take_heartbeat(context, (hello, level), *report, &reply).await {
                        return drop(to.send(end).await);
                    }
                    // One that gets no lease has to learn why, and that its connection works.
                    let is_due = !std::mem::take(&mut is_answered) || is_other_scope;
                    [is_due.then(|| feed.next_update(true)).flatten(), None]
                }
                Some(ToLeader::DeletedData(data)) => {
                    lock(&context.node_reports).set_deleted_data(&hello.node, data.clone());
                    kept = Some(data);
                    continue;
                }
                Some(ToLeader::StoredData(stored)) => {
                    let data: Arc<DeletedData> = stored.into();
                    lock(&context.node_reports).set_deleted_data(&hello.node, data.clone());
                    context.control_wakeup.notify_one();
                    kept = Some(data);
                    continue;
                }
                _ => return,
            }
        };
        for message in messages.into_iter().flatten() {
            if to.send(message).await.is_err() {
                return;
            }
        }
    }
}
