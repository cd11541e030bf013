//! The connections to other nodes, and what is known about the links to them.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

use quorate_model::probes::ProbeReport;
use quorate_transport::{AddressOverrides, ClusterSecret, DatagramSocket, Dialer, LocalEpoch};

use crate::context::leader_queue::LeaderQueue;
use crate::peers::client::PeerClients;

/// The credentials and connections with which this node reaches other nodes, and the state of its links to them.
pub(crate) struct Peers {
    pub(crate) secret: ClusterSecret,
    /// The recovery epoch this node is in; peers of an earlier one are refused.
    pub(crate) epoch: LocalEpoch,
    /// True while State requires other hosts to encrypt.
    pub(crate) requires_tls: Arc<AtomicBool>,
    pub(crate) dialer: Dialer,
    /// For one-way probes. Without them a link that works in one direction looks like one that is down.
    pub(crate) datagrams: Option<DatagramSocket>,
    pub(crate) clients: PeerClients,
    pub(crate) leader_queue: LeaderQueue,
    pub(crate) reach: Mutex<super::reach_state::ReachState>,
    pub(crate) probes: Mutex<Arc<ProbeReport>>,
    /// Why this agent has lost contact with its leader, or why this leader of a cell has lost contact with its parent.
    pub(crate) link_trouble: Mutex<Option<String>>,
    /// Set at startup if the node's config file has `gossip:`.
    pub(crate) gossip: std::sync::OnceLock<quorate_api::ports::LocalMember>,
}

impl Peers {
    pub(crate) fn new(
        secret: ClusterSecret,
        epoch: LocalEpoch,
        dialer: Dialer,
        datagrams: Option<DatagramSocket>,
        leader_queue: LeaderQueue,
        overrides: &AddressOverrides,
    ) -> Self {
        let clients = PeerClients::new(secret.clone(), overrides.clone(), dialer.tls().clone())
            .with_segments_of(&dialer);
        Self {
            secret,
            epoch,
            requires_tls: Arc::default(),
            dialer,
            datagrams,
            clients,
            leader_queue,
            reach: Mutex::default(),
            probes: Mutex::new(Arc::new(ProbeReport {
                is_software_unchecked: true,
                ..ProbeReport::default()
            })),
            link_trouble: Mutex::default(),
            gossip: Default::default(),
        }
    }
}
