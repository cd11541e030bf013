//! The week of graphs on this node, and what the tasks that record, exchange and read it share.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use quorate_history::trends::TrendStore;
use quorate_model::fill_history::FillLevel;
use quorate_model::ids::{NodeId, Revision};
use quorate_trends::TrendBlock;

pub(crate) struct TrendBoard {
    store: Arc<TrendStore>,
    /// The block with this process's last sample.
    pub(crate) newest: Mutex<Option<TrendBlock>>,
    /// The bytes of the fullest watched file system.
    pub(crate) fullest_disk: Mutex<Option<FillLevel>>,
    /// The revision of State whose deploys are marked.
    pub(crate) marked: Mutex<Option<Revision>>,
    /// The generation of each other store that keeps all blocks, as its node last stated it.
    pub(crate) generations: Mutex<BTreeMap<NodeId, u64>>,
    /// When the other nodes were last asked for their newest blocks. The lock is held while they are asked.
    pub(crate) asked_at: tokio::sync::Mutex<Option<Instant>>,
    /// Queries wait for this lock, so that a burst of them does not take up the threads for work on the disk.
    pub(crate) query_turn: Arc<tokio::sync::Mutex<()>>,
}

impl TrendBoard {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self {
            store: Arc::new(TrendStore::new(data_dir, rand::random())),
            newest: Mutex::default(),
            fullest_disk: Mutex::default(),
            marked: Mutex::default(),
            generations: Mutex::default(),
            asked_at: tokio::sync::Mutex::default(),
            query_turn: Arc::default(),
        }
    }

    pub(crate) fn run(&self) -> u64 {
        self.store.run()
    }

    /// Uses the store on a thread that may wait for the disk. Returns `None` if the node is stopping.
    pub(crate) async fn use_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&TrendStore) -> T + Send + 'static,
    ) -> Option<T> {
        let store = self.store.clone();
        tokio::task::spawn_blocking(move || work(&store)).await.ok()
    }
}
