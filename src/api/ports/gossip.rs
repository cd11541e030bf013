//! The member of gossip that runs in this process, as the API uses it.

use quorate_gossip::{GossipEvent, GossipHandle, MemberChange};
use tokio::sync::broadcast;

/// The member of gossip that runs in this process.
#[derive(Clone)]
pub struct LocalMember {
    /// The way to its engine.
    pub handle: GossipHandle,
    /// What it is told, for those who watch.
    pub events: broadcast::Sender<GossipEvent>,
    /// A node's keys follow the cluster's secret, and it leaves with the node.
    pub is_node: bool,
}

/// An event's kind, in serf's words where serf has it, and the name of its subject.
pub fn name_gossip_event(event: &GossipEvent) -> Option<(&'static str, &str)> {
    Some(match event {
        GossipEvent::Member(change, member) => {
            let kind = match change {
                MemberChange::Joined => "member-join",
                MemberChange::Updated => "member-update",
                MemberChange::Suspected => "member-suspect",
                MemberChange::Cleared => "member-clear",
                MemberChange::Failed => "member-failed",
                MemberChange::Left => "member-leave",
                MemberChange::Reaped => "member-reap",
            };
            (kind, &member.name)
        }
        GossipEvent::User(event) => ("user", &event.name),
        GossipEvent::Query(query) => ("query", &query.name),
        GossipEvent::NameConflict { name, .. } => ("name-conflict", name),
        GossipEvent::Progress(..) => return None,
    })
}
