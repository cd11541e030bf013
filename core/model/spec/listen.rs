//! The key `listen`: which ports of a service are closed to the public side.

use serde::{Deserialize, Serialize};

use super::PortMapping;
use super::ports::AUTO;
use crate::document::{KeyDoc, key};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Listen {
    /// A database and automatic ports are private, and the ports that the file numbers are not.
    Auto,
    Private,
    All,
}

#[rustfmt::skip]
pub(super) const KEYS: &[KeyDoc] = &[
    key("listen", "auto, private or all", "as deployed, or `auto`", "listen: private", "Which ports are closed to the public side: that of a database, and automatic ports of a container or behind a front (auto), all ports (private), or none (all)").rank_last(),
];

impl Listen {
    /// True if a container publishes this port only on its node's address. `drawn` are its automatic ports.
    pub fn closes(self, port: &PortMapping, drawn: &[u16]) -> bool {
        let is_automatic = port.host == AUTO || drawn.contains(&port.host);
        port.address.is_none() && (self == Self::Private || (self == Self::Auto && is_automatic))
    }
}
