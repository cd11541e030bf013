//! The leader's side of an agent's stream. The agent gets its part before each lease, and immediately when it has work
//! to do. Unless it asks for the names of services, it learns nothing about other agents, so the cost of a stream does
//! not depend on their number.

use std::sync::Arc;

use quorate_host::lock::lock;
use quorate_model::ids::NodeId;
use quorate_model::level::FeatureLevel;
use quorate_model::names::NameMap;
use quorate_model::observation::NodeData;
use quorate_state::{PartScope, PartUpdate, State};
use tokio::sync::{Notify, mpsc, watch};

use crate::context::NodeContext;
use crate::leader::host_watch::HostsFeed;
use crate::leader::lease_server::{take_clock_reading, take_heartbeat};
use crate::peers::protocol::{FromLeader, HeartbeatHello, ToLeader};

/// Notifies the streams of agents that a change of State affects, until the node ends. Sleeps while no stream is open.
pub(crate) async fn announce_changes(context: Arc<NodeContext>) {
    let streams = &context.leadership.agent_streams;
    let mut changes = context.replica.table_changes.clone();
    loop {
        streams.first_opened.notified().await;
        // Start from an empty State: the first streams may have been sent a State older than the current one.
        let mut seen = State::empty();
        while !lock(&streams.open).is_empty() {
            changes.mark_unchanged();
            let state = context.applied_state();
            let is_for_all = state.cluster.settings_changed != seen.cluster.settings_changed;
            let affected = state.list_affected_nodes(&seen);
            {
                let open = lock(&streams.open);
                match is_for_all {
                    true => open.values().for_each(|notify| notify.notify_one()),
                    false => {
                        affected
                            .iter()
                            .filter_map(|node| open.get(node))
                            .for_each(|notify| notify.notify_one());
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

/// The leader's record of what it has sent on one agent's stream.
struct PartFeed<'a> {
    context: &'a NodeContext,
    node: &'a NodeId,
    news: Arc<Notify>,
    /// `None` until the agent has reported what is on its host.
    scope: Option<Arc<PartScope>>,
    sent: State,
}

impl<'a> PartFeed<'a> {
    fn open(context: &'a NodeContext, node: &'a NodeId) -> Self {
        let streams = &context.leadership.agent_streams;
        let news = Arc::new(Notify::new());
        lock(&streams.open).insert(node.clone(), news.clone());
        streams.first_opened.notify_one();
        Self { context, node, news, scope: None, sent: State::empty() }
    }

    /// Returns the next update of the part. With `is_due`, returns one even if nothing has changed.
    fn next_update(&mut self, is_due: bool) -> Option<FromLeader> {
        let scope = self.scope.as_ref()?;
        let source = self.context.leadership.agent_streams.newest_source(&self.context.replica);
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
        let streams = &self.context.leadership.agent_streams;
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

/// The names of services that one agent was sent.
#[derive(Default)]
struct NameFeed {
    /// `None` until the agent asks.
    maps: Option<watch::Receiver<Arc<NameMap>>>,
    sent: Arc<NameMap>,
}

impl NameFeed {
    async fn next_update(&mut self) -> Option<FromLeader> {
        let maps = self.maps.as_mut()?;
        maps.changed().await.ok()?;
        let map = maps.borrow_and_update().clone();
        let update = map.changes_since(&self.sent);
        self.sent = map;
        Some(FromLeader::Names(Box::new(update)))
    }
}

/// Serves an agent that has identified itself, until either end closes the stream.
pub(crate) async fn serve_agent(
    context: &NodeContext,
    (hello, level): (&HeartbeatHello, FeatureLevel),
    mut from: mpsc::Receiver<ToLeader>,
    to: mpsc::Sender<FromLeader>,
) {
    let mut feed = PartFeed::open(context, &hello.node);
    let mut hosts_feed = HostsFeed::new(level);
    let mut name_feed = NameFeed::default();
    let (reply, mut answers) = mpsc::channel(2);
    let mut deleted = None::<Arc<NodeData>>;
    let mut is_answered = true;
    // The disk problem that precedes the next heartbeat, if there is one.
    let mut disks = Vec::new();
    loop {
        let messages = tokio::select! {
            biased;
            Some(answer) = answers.recv() => {
                is_answered = true;
                [feed.next_update(false), Some(answer)]
            }
            Some(update) = name_feed.next_update() => [Some(update), None],
            () = feed.news.notified() => [feed.next_update(false), None],
            message = from.recv() => match message {
                Some(ToLeader::Heartbeat(report) | ToLeader::TaggedHeartbeat(report)) => {
                    context.receive_disks(&hello.node, std::mem::take(&mut disks));
                    let mut scope = PartScope::of_report(&report);
                    scope.slots.extend(deleted.iter().flat_map(|data| &data.folders).map(|folder| folder.slot.clone()));
                    let reports = deleted.iter().flat_map(|data| &data.state_folders);
                    scope.slots.extend(reports.flat_map(|report| report.numbers.copies.keys()).cloned());
                    let is_other_scope = feed.scope.as_deref() != Some(&scope);
                    if is_other_scope {
                        feed.scope = Some(Arc::new(scope));
                    }
                    if let Err(end) = take_heartbeat(context, (hello, level), *report, &reply).await {
                        return drop(to.send(end).await);
                    }
                    // An agent that gets no lease is sent its part anyway, to show why and that the connection works.
                    let is_due = !std::mem::take(&mut is_answered) || is_other_scope;
                    [is_due.then(|| feed.next_update(true)).flatten(), hosts_feed.take_due(context)]
                }
                Some(
                    ToLeader::DeletedData(data)
                    | ToLeader::StoredData(data)
                    | ToLeader::StoredCopies(data)
                    | ToLeader::StoredSurveys(data)
                    | ToLeader::StoredNumbers(data),
                ) => {
                    lock(&context.node_reports).set_deleted_data(&hello.node, data.clone());
                    context.wakeups.control.notify_one();
                    deleted = Some(data);
                    continue;
                }
                Some(ToLeader::WantsNames) => {
                    name_feed.maps = Some(context.names.subscribe());
                    continue;
                }
                Some(ToLeader::WallClock(reading)) => {
                    take_clock_reading(context, &hello.node, reading);
                    continue;
                }
                Some(ToLeader::DiskTrouble(trouble)) => {
                    disks = vec![(hello.node.clone(), trouble)];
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
