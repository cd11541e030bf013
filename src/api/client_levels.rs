//! Works out which release a caller is of, so that an old command line or cockpit gets only JSON that it can read.
//!
//! Since 0.9, they name their level. Earlier ones are marked by the transport, and differ in one respect: 0.8 says
//! which tables of the view it needs. Other calls, such as a cockpit's watch, are the same in 0.5 and 0.8. For those, the
//! node relies on the last request for the view from the same host and token, since a host usually has one program.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use quorate_host::lock::lock;
use quorate_host::ports::Caller;
use quorate_model::ids::TokenName;
use quorate_model::level::FeatureLevel;
use quorate_proto::{CLIENT_LEVEL_HEADER, OLD_CLIENT_HEADER};
use tonic::metadata::MetadataMap;

/// The level of 0.8, the only release that selects tables and does not name its level.
const SELECTING_LEVEL: FeatureLevel = FeatureLevel::V0_8;
/// The level of 0.5. The clients of 0.6 and 0.7 make the same calls, and can read whatever 0.5 can.
const OLDEST_LEVEL: FeatureLevel = FeatureLevel::V0_5;
const MAX_REMEMBERED: usize = 256;

/// A client's host and token. `None` stands for the cluster's secret.
type ClientKey = (IpAddr, Option<TokenName>);

/// Remembers the clients that are older than 0.8, the most recent last.
#[derive(Clone, Default)]
pub(super) struct ClientLevels(Arc<Mutex<VecDeque<ClientKey>>>);

impl ClientLevels {
    /// Notes whether a request for the view selects tables.
    pub(super) fn note_view_request(&self, metadata: &MetadataMap, selects_tables: bool) {
        let Some(client) = find_old_client(metadata) else { return };
        let mut oldest = self.lock_clients();
        oldest.retain(|other| *other != client);
        if !selects_tables {
            oldest.push_back(client);
        }
        if oldest.len() > MAX_REMEMBERED {
            oldest.pop_front();
        }
    }

    /// Returns the level of the current caller. Other programs than Quorate get the newest, and so the whole JSON.
    pub(super) fn level_of(&self, metadata: &MetadataMap) -> FeatureLevel {
        if let Some(level) = parse_header(metadata, CLIENT_LEVEL_HEADER) {
            return FeatureLevel(level);
        }
        match find_old_client(metadata) {
            Some(client) if self.lock_clients().contains(&client) => OLDEST_LEVEL,
            Some(_) => SELECTING_LEVEL,
            None => FeatureLevel::NEWEST,
        }
    }

    fn lock_clients(&self) -> MutexGuard<'_, VecDeque<ClientKey>> {
        lock(&self.0)
    }
}

fn find_old_client(metadata: &MetadataMap) -> Option<ClientKey> {
    Some((parse_header(metadata, OLD_CLIENT_HEADER)?, Caller::current().map(|caller| caller.token)))
}

fn parse_header<T: std::str::FromStr>(metadata: &MetadataMap, name: &str) -> Option<T> {
    metadata.get(name)?.to_str().ok()?.parse().ok()
}
