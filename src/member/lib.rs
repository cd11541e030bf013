//! Runs a gossip member in this process, with its files, its handlers and its watchers. The member may or may not
//! belong to a node.
//!
//! Gossip gives only hints, and no decision of a cluster reads them. A node is lost only if the leader itself misses
//! its heartbeats. Nothing about gossip is stored in State, so a node asks the API of the other nodes for their gossip
//! port.

mod handlers;

use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_api::ports::{LocalMember, name_gossip_event};
use quorate_gossip::{
    GossipClock, GossipDelegate, GossipEngine, GossipEvent, GossipHandle, GossipTransport, Keyring,
    MemberConfig, RejoinSnapshot, StartValues, TokioClock, drive_engine,
};
use quorate_host::atomic_file::{Durability, replace_file};
use quorate_model::config::HandlerConfig;
use tokio::sync::broadcast;

use self::handlers::EventHandlers;
pub use self::handlers::check_handler;

const SNAPSHOT_FILE: &str = "gossip.snapshot";
/// The keyring file of a member that belongs to no cluster.
pub const KEYRING_FILE: &str = "keyring";
/// The events buffered for a watcher. A watcher that falls further behind learns how many it missed.
const WATCHED_EVENTS: usize = 1_024;

struct MemberReactions {
    dir: PathBuf,
    handlers: EventHandlers,
    events: broadcast::Sender<GossipEvent>,
}

/// Returns the member, and the future that runs it until it has left. Has to be called within a runtime.
pub fn start_member<T: GossipTransport>(
    mut config: MemberConfig,
    transport: T,
    dir: &Path,
    handlers: &[HandlerConfig],
) -> anyhow::Result<(LocalMember, impl Future<Output = ()> + use<T>)> {
    config.snapshot =
        RejoinSnapshot::from_text(&fs::read_to_string(dir.join(SNAPSHOT_FILE)).unwrap_or_default());
    let is_node = !config.shares_keys;
    let clock = TokioClock::default();
    let engine = GossipEngine::new(config, StartValues::from_system()?, clock.now())?;
    let events = broadcast::Sender::new(WATCHED_EVENTS);
    let handlers = EventHandlers::start(handlers, dir, is_node);
    let reactions = MemberReactions { dir: dir.to_owned(), handlers, events: events.clone() };
    let (handle, running) = drive_engine(engine, transport, clock, reactions);
    Ok((LocalMember { handle, events, is_node }, running))
}

impl GossipDelegate for MemberReactions {
    fn handle_event(&mut self, event: GossipEvent, gossip: &GossipHandle) {
        let Some((kind, name)) = name_gossip_event(&event) else { return };
        match &event {
            GossipEvent::Member(_, member) => {
                tracing::info!(name, accusers = ?member.accusers, "gossip: {kind}");
            }
            GossipEvent::NameConflict { holder, claimant, .. } => {
                tracing::warn!(name, %holder, %claimant, "gossip: two members claim one name");
            }
            _ => tracing::debug!(name, "gossip: {kind}"),
        }
        self.handlers.enqueue_event(&event, gossip);
        // Usually there is no watcher.
        let _ = self.events.send(event);
    }

    /// Not synced: every event changes the snapshot, and after a host crash no earlier rumour is still circulating.
    fn save_snapshot(&mut self, snapshot: &RejoinSnapshot) {
        let path = self.dir.join(SNAPSHOT_FILE);
        if let Err(error) = replace_file(&path, snapshot.to_string().as_bytes(), Durability::Unsynced) {
            tracing::warn!(%error, "{SNAPSHOT_FILE} cannot be written");
        }
    }

    fn save_keys(&mut self, keys: &Keyring) {
        if let Err(error) = save_keyring(&self.dir, keys) {
            tracing::error!(%error, "{KEYRING_FILE} cannot be written; a restart would go back to the old keys");
        }
    }
}

/// Writes the keyring to [`KEYRING_FILE`] in `dir`, durably and atomically.
pub fn save_keyring(dir: &Path, keys: &Keyring) -> io::Result<()> {
    replace_file(&dir.join(KEYRING_FILE), keys.to_text().as_bytes(), Durability::Synced)
}
