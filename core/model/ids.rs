//! Identifiers. Each has its own type, so that a node's name can never be passed where a service's is expected, and
//! each sorts and prints the same way everywhere.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::shared_name::SharedName;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    #[error("{what} is empty; use 1 to 63 characters of a-z, 0-9, '-', '.' and '_'")]
    Empty { what: &'static str },
    /// More than 63 bytes.
    #[error("{what} {name:.20}... has {length} characters; use at most 63")]
    TooLong {
        what: &'static str,
        name: String,
        /// Its length in bytes.
        length: usize,
    },
    /// A character that would be ambiguous in a path, a label or a shell.
    #[error(
        "{what} {name:?} has the character {character:?}; use a-z, A-Z, 0-9, '-', '.' and '_', starting with a letter or digit"
    )]
    InvalidCharacter {
        what: &'static str,
        name: String,
        /// The first invalid character.
        character: char,
    },
    /// A character that is allowed only later in a name.
    #[error("{what} {name:?} must start with a letter or digit; write a name such as app{name}")]
    InvalidStart { what: &'static str, name: String },
    /// A compound id (slot, token, ...) of the wrong form.
    #[error("{text:?} is not {form}")]
    Malformed { text: String, form: &'static str },
}

fn check_name(what: &'static str, name: &str) -> Result<(), NameError> {
    if name.is_empty() {
        return Err(NameError::Empty { what });
    }
    if name.len() > 63 {
        return Err(NameError::TooLong { what, name: name.to_owned(), length: name.len() });
    }
    let bad = name
        .chars()
        .enumerate()
        .find(|&(at, c)| !(c.is_ascii_alphanumeric() || (at > 0 && matches!(c, '-' | '.' | '_'))));
    match bad {
        Some((0, '-' | '.' | '_')) if check_name(what, &name[1..]).is_ok() => {
            Err(NameError::InvalidStart { what, name: name.to_owned() })
        }
        Some((_, character)) => Err(NameError::InvalidCharacter { what, name: name.to_owned(), character }),
        None => Ok(()),
    }
}

macro_rules! name_type {
    ($(#[$doc:meta])* $name:ident, $what:literal) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
        #[serde(try_from = "String")]
        pub struct $name(#[schemars(with = "String")] SharedName);

        impl $name {
            /// Checks and wraps a name.
            pub fn new(name: impl Into<String>) -> Result<Self, NameError> {
                let name = name.into();
                check_name($what, &name)?;
                Ok(Self(SharedName::new(name)))
            }

            pub fn as_str(&self) -> &str {
                self.0.as_str()
            }
        }

        impl TryFrom<String> for $name {
            type Error = NameError;
            fn try_from(name: String) -> Result<Self, NameError> {
                Self::new(name)
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> String {
                name.as_str().to_owned()
            }
        }

        impl FromStr for $name {
            type Err = NameError;
            fn from_str(name: &str) -> Result<Self, NameError> {
                Self::new(name)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.as_str())
            }
        }
    };
}

name_type!(
    /// A plugin's name, as configured in the nodes' files.
    PluginName,
    "plugin name"
);
name_type!(
    /// A node's name, chosen by its operator (`node_id` in the config).
    NodeId,
    "node name"
);
name_type!(
    /// A service's name, unique in the cluster.
    ServiceName,
    "service name"
);
name_type!(
    /// A token's name, chosen when the token is issued.
    TokenName,
    "token name"
);
name_type!(GroupName, "group name");
name_type!(AssetName, "name");
name_type!(
    /// One of the networks that connect the nodes.
    Segment,
    "segment name"
);

macro_rules! opaque_type {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, JsonSchema)]
        #[serde(transparent)]
        pub struct $name(pub String);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }
    };
}

opaque_type!(
    /// The kernel's id for one boot of a host. A new boot id means that no process of the old boot is running.
    BootId
);
opaque_type!(
    /// A digest of the id that the firmware or the hypervisor gives a host. A copy of the host's disk does not have it.
    HardwareId
);
opaque_type!(
    /// The host's id, from /etc/machine-id.
    MachineId
);
opaque_type!(
    /// The data directory's id, generated when the directory is created. A wiped disk gets a new one.
    DiskId
);
opaque_type!(
    /// The cluster's id, generated at bootstrap.
    ClusterId
);
opaque_type!(
    /// A client's id, generated once per client. Request numbers are scoped to it.
    ClientId
);

macro_rules! number_type {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, JsonSchema)]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

number_type!(
    /// The index of the last applied log entry, which is also the version of State.
    Revision
);
number_type!(
    /// The recovery epoch, raised by each restore or forced quorum.
    Epoch
);
number_type!(
    /// A node's lease epoch, raised by each rejoin.
    LeaseEpoch
);
number_type!(
    /// The Raft member id of a node's disk. It comes from a counter in State and is never reused.
    RaftId
);
number_type!(
    /// The deployment number of a service, incremented by a new spec or a requested restart.
    Version
);
number_type!(
    /// An operation's number, counted from 1 in the order in which operations began.
    OperationId
);

impl FromStr for OperationId {
    type Err = NameError;
    fn from_str(text: &str) -> Result<Self, NameError> {
        text.parse().map(Self).map_err(|_| NameError::Malformed {
            text: text.to_owned(),
            form: "an operation number such as 4711",
        })
    }
}

/// One desired instance of a service, written `SERVICE/ORDINAL`. The id stays the same when the instance moves.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
pub struct SlotId {
    /// The service.
    pub service: ServiceName,
    /// Its number within the service, from 0.
    pub ordinal: u32,
}

impl fmt::Display for SlotId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}/{}", self.service, self.ordinal))
    }
}

impl FromStr for SlotId {
    type Err = NameError;
    fn from_str(text: &str) -> Result<Self, NameError> {
        let malformed = || NameError::Malformed { text: text.to_owned(), form: "a slot such as web/0" };
        let (service, ordinal) = text.rsplit_once('/').ok_or_else(malformed)?;
        Ok(Self { service: service.parse()?, ordinal: ordinal.parse().map_err(|_| malformed())? })
    }
}

/// A fencing token: the right to act on a slot. Tokens compare by epoch, then by revision, and a higher token
/// invalidates all lower ones.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, JsonSchema,
)]
pub struct Token {
    /// The recovery epoch in which the token was issued.
    pub epoch: Epoch,
    /// The revision that issued the token.
    pub revision: Revision,
}

impl Token {
    /// The token one revision earlier. A folder without a generation of its own is put aside under the token that
    /// precedes a real generation, so that it never passes for that generation.
    #[must_use]
    pub fn preceding(self) -> Self {
        Self { revision: Revision(self.revision.0.saturating_sub(1)), ..self }
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}.{}", self.epoch, self.revision))
    }
}

impl FromStr for Token {
    type Err = NameError;
    fn from_str(text: &str) -> Result<Self, NameError> {
        let malformed = || NameError::Malformed { text: text.to_owned(), form: "a token such as 1.4711" };
        let (epoch, revision) = text.split_once('.').ok_or_else(malformed)?;
        Ok(Self {
            epoch: Epoch(epoch.parse().map_err(|_| malformed())?),
            revision: Revision(revision.parse().map_err(|_| malformed())?),
        })
    }
}

/// Where a node is reached on one segment, for node-to-node traffic.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
pub struct Endpoint {
    /// The network it is on.
    pub segment: Segment,
    /// An address or a resolvable name, without brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

impl Endpoint {
    /// The API port of a node on each of its segments. A node publishes that port with the host of its first segment,
    /// unless it listens only on some other address; the result is then empty.
    pub fn list_for_api(api_address: &str, endpoints: &[Self]) -> Vec<Self> {
        let port = api_address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
        let Some(port) = port else { return Vec::new() };
        let mut all = Vec::from_iter(endpoints.iter().map(|endpoint| Self { port, ..endpoint.clone() }));
        all.dedup_by(|next, kept| next.host == kept.host);
        if all.first().is_some_and(|first| first.address() == api_address) { all } else { Vec::new() }
    }

    /// The address to dial: `host:port`, with brackets around an IPv6 address.
    pub fn address(&self) -> String {
        let Self { host, port, .. } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }
}

impl fmt::Display for Endpoint {
    /// Writes `segment=host:port`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}={}", self.segment, self.address()))
    }
}

/// One instance of a slot under one grant, written `SLOT@TOKEN`. The id is never reused.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct InstanceId {
    pub slot: SlotId,
    /// The grant it runs under.
    pub token: Token,
}

impl fmt::Display for InstanceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}@{}", self.slot, self.token))
    }
}

impl FromStr for InstanceId {
    type Err = NameError;
    fn from_str(text: &str) -> Result<Self, NameError> {
        let (slot, token) = text.split_once('@').ok_or_else(|| NameError::Malformed {
            text: text.to_owned(),
            form: "an instance such as web/0@1.4711",
        })?;
        Ok(Self { slot: slot.parse()?, token: token.parse()? })
    }
}

/// Identifies one write by one client. State remembers the answer, so a retry is never applied twice.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RequestId {
    pub client: ClientId,
    /// The client's request number, increasing from 1.
    pub sequence: u64,
    /// The client will not retry requests up to this number, so their answers can be discarded. 0 discards none.
    pub settled: u64,
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.client, self.sequence)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compound_ids_print_and_parse_alike() {
        let text = "web.api/3@2.4711";
        let id: InstanceId = text.parse().unwrap();
        assert_eq!(id.to_string(), text);
        assert_eq!(id.slot.ordinal, 3);
        assert_eq!(id.token, "2.4711".parse().unwrap());
    }

    #[test]
    fn tokens_compare_by_epoch_first() {
        let old: Token = "1.900".parse().unwrap();
        let new: Token = "2.5".parse().unwrap();
        assert!(old < new);
    }

    #[test]
    fn names_that_could_escape_a_path_are_refused() {
        for bad in ["", "../x", "a/b", ".hidden", "a b", "ümlaut"] {
            assert!(ServiceName::new(bad).is_err(), "{bad:?} was taken");
        }
        assert!(ServiceName::new("x".repeat(64)).is_err());
    }
}
