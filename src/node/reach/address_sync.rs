//! Keeps the addresses of nodes up to date in this node's dial table and in Raft's membership, and tracks which nodes
//! must encrypt. Also passes the timings in State to Raft, and stores them for its next start.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_model::ids::Endpoint;
use quorate_model::level::FeatureLevel;
use quorate_raft::{RaftIntervals, RaftMembers};
use quorate_state::{RaftTiming, State};
use tokio::sync::Mutex;

use crate::context::NodeContext;
use quorate_identity::data_dir;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The addresses and timing that were last set.
pub(crate) struct AddressSync {
    context: Arc<NodeContext>,
    members: Arc<RaftMembers>,
    saved_timing: Option<RaftTiming>,
    /// The hash of State's nodes when the encrypting addresses were last computed.
    seen_nodes: Option<u64>,
    /// Held while an address change is in progress.
    turn: Arc<Mutex<()>>,
}

impl AddressSync {
    pub(crate) fn new(context: Arc<NodeContext>) -> Self {
        Self { context, members: Arc::default(), saved_timing: None, seen_nodes: None, turn: Arc::default() }
    }

    pub(crate) fn sync_addresses(&mut self, state: &State) {
        let members = self.context.replica.status.borrow().members.clone();
        if members != self.members {
            for gone in self.members.endpoints.keys().filter(|id| !members.endpoints.contains_key(id)) {
                self.context.peers.dialer.forget_peer(*gone);
            }
            for (id, endpoints) in &members.endpoints {
                self.context.peers.dialer.set_endpoints(*id, endpoints);
            }
            self.members = members;
        }
        self.context.peers.requires_tls.store(state.requires_encryption, Ordering::Relaxed);
        self.note_node_addresses(state);
        self.update_member_address(state);
        self.apply_raft_timing(state);
    }

    /// Updates the dialer's API ports, and the addresses that it must reach with TLS: those of all nodes since release 0.2.
    fn note_node_addresses(&mut self, state: &State) {
        if self.seen_nodes.replace(state.nodes.hash()) == Some(state.nodes.hash()) {
            return;
        }
        let encrypting = state
            .nodes
            .values()
            .filter(|record| FeatureLevel::of_release(&record.facts.release).has_tls())
            .map(|record| &record.facts);
        let addresses = encrypting.flat_map(|facts| {
            let api = Endpoint::list_for_api(&facts.api_address, &facts.endpoints);
            let all = facts.endpoints.iter().cloned().chain(api);
            all.map(|endpoint| endpoint.address()).chain([facts.api_address.clone()])
        });
        self.context.peers.dialer.tls().set_encrypting(addresses.collect());
        self.context.peers.dialer.set_api_ports(state.nodes.values().map(|record| {
            (record.raft_id.0, Endpoint::list_for_api(&record.facts.api_address, &record.facts.endpoints))
        }));
    }

    /// On the leader, updates Raft's address of one node that has moved.
    fn update_member_address(&self, state: &State) {
        if !self.context.replica.is_leader() || self.context.replica.status.borrow().members.is_changing() {
            return;
        }
        let moved = state.nodes.values().find_map(|record| {
            let (id, endpoints) = self.members.endpoints.get_key_value(&record.raft_id.0)?;
            let current = &record.facts.endpoints;
            (current != endpoints && !current.is_empty()).then(|| (*id, current.clone()))
        });
        let Some((id, endpoints)) = moved else { return };
        let Ok(guard) = self.turn.clone().try_lock_owned() else { return };
        let context = self.context.clone();
        tokio::spawn(async move {
            if let Ok(raft) = context.replica.raft.member()
                && let Err(error) = raft.set_endpoints(id, endpoints).await
            {
                tracing::warn!(raft_id = id, %error, "address not changed");
                tokio::time::sleep(RETRY_DELAY).await;
            }
            drop(guard);
        });
    }

    fn apply_raft_timing(&mut self, state: &State) {
        let timing = state.cluster.settings.raft;
        if state.cluster.id.0.is_empty() || self.saved_timing == Some(timing) {
            return;
        }
        self.saved_timing = Some(timing);
        if let Ok(raft) = self.context.replica.raft.member() {
            let intervals = RaftIntervals::from(timing);
            raft.set_timing(intervals);
            self.context.peers.dialer.set_max_silence(intervals.max_connection_silence());
        }
        let root = self.context.options.data_dir.clone();
        tokio::task::spawn_blocking(move || {
            if let Err(error) = data_dir::save_raft_timing(&root, timing) {
                tracing::warn!("{error:#}");
            }
        });
    }
}
