//! Assets: the configurations and artifacts that services name, in versions that never change. State holds the text of
//! a configuration, and of an artifact only the digests of its chunks.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ids::{NameError, NodeId};
use crate::units::{MemoryMib, WallMs};

/// The most that a configuration holds.
pub const MAX_CONFIG_BYTES: usize = 64 * 1024;
/// The size of each chunk of a package but the last.
pub const CHUNK_BYTES: usize = 1024 * 1024;
/// The most chunks of a package.
pub const MAX_CHUNKS: usize = 4_096;
/// Left free for the log, which shares the disk.
pub const RESERVED_BYTES: u64 = 128 << 20;

/// A SHA-256.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Digest(pub [u8; 32]);

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl FromStr for Digest {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let digits: Option<Vec<u32>> = text.chars().take(65).map(|c| c.to_digit(16)).collect();
        match digits.filter(|digits| digits.len() == 64) {
            Some(digits) => {
                Ok(Self(std::array::from_fn(|at| (digits[at * 2] * 16 + digits[at * 2 + 1]) as u8)))
            }
            None => Err(NameError::Malformed {
                text: text.chars().take(100).collect(),
                form: "a SHA-256 in 64 hex digits",
            }),
        }
    }
}

/// One version of an asset.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssetVersion<T> {
    /// What it holds.
    pub content: Arc<T>,
    /// When it was made.
    pub at: WallMs,
    /// Who made it.
    pub by: String,
}

/// What a configuration holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigBody {
    /// As they were put, or sealed.
    #[serde(with = "serde_bytes")]
    pub bytes: Vec<u8>,
    /// Of a secret: the chunk that holds the key. So no log or snapshot holds enough to open it.
    pub sealed_by: Option<Digest>,
    /// Why it cannot be read as variables, if so.
    pub env_error: Option<String>,
}

/// What an artifact holds: a tar archive, compressed by gzip or not.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Package {
    /// As people name it. In a command, none asks for the next number.
    pub version: String,
    /// Of the whole archive.
    pub digest: Digest,
    /// Its length.
    pub bytes: u64,
    /// That of the files in it.
    pub unpacked_bytes: u64,
    /// Its pieces, in order.
    pub chunks: Vec<Digest>,
    /// The node that had it first.
    pub origin: NodeId,
}

impl Package {
    /// What has to be free on a node to unpack it. One with so much has had room to fetch it ahead.
    pub fn needed_disk(&self) -> MemoryMib {
        MemoryMib(self.unpacked_bytes.saturating_add(RESERVED_BYTES).div_ceil(1 << 20))
    }
}

/// Is this fit to name a version of an artifact?
pub fn check_version_name(text: &str) -> Result<(), &'static str> {
    let is_plain = text.len() <= 64 && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._+".contains(c));
    match text {
        "latest" => Err("latest always stands for the newest version"),
        _ if !is_plain => Err("a version has up to 64 letters, digits, -, ., _ and +"),
        _ => Ok(()),
    }
}
