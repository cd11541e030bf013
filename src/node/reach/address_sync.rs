//! Keeps the addresses of nodes up to date: this node's dial table and Raft's own record of them; and who has to encrypt.
//! Stores the timing that Raft starts with next time.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_core::ids::Endpoint;
use quorate_core::level::FeatureLevel;
use quorate_core::state::{RaftTiming, State};
use tokio::sync::Mutex;

use crate::node::context::NodeContext;
use crate::node::identity::data_dir;
use crate::raft::RaftMembers;

/// Between two attempts to change an address.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The addresses and timing that were last set.
pub(in crate::node) struct AddressSync {
    context: Arc<NodeContext>,
    members: Arc<RaftMembers>,
    saved_timing: Option<RaftTiming>,
    /// The hash of the nodes whose addresses are known to encrypt or not.
    seen_nodes: Option<u64>,
    /// Held by the change that is under way.
    turn: Arc<Mutex<()>>,
}

impl AddressSync {
    pub(in crate::node) fn new(context: Arc<NodeContext>) -> Self {
        Self { context, members: Arc::default(), saved_timing: None, seen_nodes: None, turn: Arc::default() }
    }

    pub(in crate::node) fn sync_addresses(&mut self, state: &State) {
        let members = self.context.raft_status.borrow().members.clone();
        if members != self.members {
            for gone in self.members.endpoints.keys().filter(|id| !members.endpoints.contains_key(id)) {
                self.context.dialer.forget_peer(*gone);
            }
            for (id, endpoints) in &members.endpoints {
                self.context.dialer.set_endpoints(*id, endpoints);
            }
            self.members = members;
        }
        self.context.requires_tls.store(state.requires_encryption, Ordering::Relaxed);
        self.note_encrypting_nodes(state);
        self.update_member_address(state);
        self.save_raft_timing(state);
    }

    /// Each node since release 0.2 encrypts.
    fn note_encrypting_nodes(&mut self, state: &State) {
        if self.seen_nodes.replace(state.nodes.hash()) == Some(state.nodes.hash()) {
            return;
        }
        let encrypting = state
            .nodes
            .values()
            .filter(|record| FeatureLevel::of_release(&record.facts.release).has_tls())
            .map(|record| &record.facts);
        let addresses = encrypting.flat_map(|facts| {
            facts.endpoints.iter().map(Endpoint::address).chain([facts.api_address.clone()])
        });
        self.context.dialer.tls().set_encrypting(addresses.collect());
    }

    /// As leader: changes the address of a node that listens elsewhere now.
    fn update_member_address(&self, state: &State) {
        if !self.context.is_leader() || self.context.raft_status.borrow().members.is_changing() {
            return;
        }
        let moved = state.nodes.values().find_map(|record| {
            let (id, endpoints) = self.members.endpoints.get_key_value(&record.raft_id.0)?;
            let now = &record.facts.endpoints;
            (now != endpoints && !now.is_empty()).then(|| (*id, now.clone()))
        });
        let Some((id, endpoints)) = moved else { return };
        let Ok(turn) = self.turn.clone().try_lock_owned() else { return };
        let context = self.context.clone();
        tokio::spawn(async move {
            if let Ok(raft) = context.raft.member()
                && let Err(error) = raft.set_endpoints(id, endpoints).await
            {
                tracing::warn!(raft_id = id, %error, "address not changed");
                tokio::time::sleep(RETRY_DELAY).await;
            }
            drop(turn);
        });
    }

    fn save_raft_timing(&mut self, state: &State) {
        let timing = state.cluster.settings.raft;
        if state.cluster.id.0.is_empty() || self.saved_timing == Some(timing) {
            return;
        }
        self.saved_timing = Some(timing);
        let root = self.context.options.data_dir.clone();
        tokio::task::spawn_blocking(move || {
            if let Err(error) = data_dir::save_raft_timing(&root, timing) {
                tracing::warn!("{error:#}");
            }
        });
    }
}
