//! What a snapshot carries besides State: keys and artifacts. Also names what a restore will lack without them.

use std::collections::BTreeSet;
use std::fmt;

use quorate_model::access::TokenPurpose;
use quorate_model::asset::Digest;
use quorate_state::State;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// The fields of a snapshot's header line that are not printed. Releases before 0.6 ignore them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotExtras {
    /// The keys, unless they were left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<SnapshotKeys>,
    /// Where the artifacts are; `None` if there are none, or they were left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub artifacts: Option<ArtifactPlace>,
}

/// Where the chunks of a snapshot's artifacts are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ArtifactPlace {
    /// In the file, after State.
    Attached,
    /// In the folder of this name beside the file, which several backups share.
    Folder(String),
}

/// The keys that are not in State, in hexadecimal. Never printed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotKeys {
    ca: Vec<String>,
    secrets: Vec<String>,
    sha256: String,
}

impl fmt::Debug for SnapshotKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SnapshotKeys(..)")
    }
}

impl SnapshotKeys {
    /// Takes the private keys of the cluster's CAs, and the keys that encrypt secret configurations.
    pub fn new(ca: &[[u8; 32]], secrets: &[[u8; 32]]) -> Self {
        let to_hex = |keys: &[[u8; 32]]| keys.iter().map(|key| Digest(*key).to_string()).collect();
        let sha256 = digest_of([ca, secrets].concat().as_flattened()).to_string();
        Self { ca: to_hex(ca), secrets: to_hex(secrets), sha256 }
    }

    /// The private keys of the cluster's CAs.
    pub fn ca_keys(&self) -> Vec<[u8; 32]> {
        parse_keys(&self.ca)
    }

    /// The keys that encrypt secret configurations.
    pub fn secret_keys(&self) -> Vec<[u8; 32]> {
        parse_keys(&self.secrets)
    }

    /// The digests by which State refers to the keys of secret configurations.
    pub fn secret_digests(&self) -> BTreeSet<Digest> {
        self.secret_keys().iter().map(|key| digest_of(key)).collect()
    }

    pub(crate) fn is_intact(&self) -> bool {
        *self == Self::new(&self.ca_keys(), &self.secret_keys())
    }
}

fn parse_keys(keys: &[String]) -> Vec<[u8; 32]> {
    keys.iter().filter_map(|key| key.parse().ok()).map(|Digest(key)| key).collect()
}

pub(crate) fn digest_of(bytes: &[u8]) -> Digest {
    Digest(Sha256::digest(bytes).into())
}

/// The chunks of every version of every artifact, each once.
pub fn list_artifact_chunks(state: &State) -> BTreeSet<Digest> {
    state.artifacts.values().flat_map(|version| &version.content.chunks).copied().collect()
}

/// Names the artifacts that lack a chunk, and the services that need them.
pub fn describe_missing_artifacts(state: &State, held: &BTreeSet<Digest>) -> Vec<String> {
    let all = state.artifacts.iter().map(|((name, _), version)| (name, &version.content));
    let lacking = all.filter(|(_, package)| !package.chunks.iter().all(|chunk| held.contains(chunk)));
    let described = lacking.map(|(name, package)| {
        let pinned = Some((name.clone(), package.version.clone()));
        let users = state.assets_in_use().filter(|(_, assets)| assets.artifact == pinned);
        let users = describe_users(users.map(|(service, _)| service.as_str()).collect());
        format!("the artifact {name}@{}{users}", package.version)
    });
    described.collect()
}

/// Names the secret configurations that cannot be decrypted, and the services that need them.
pub fn describe_missing_secrets(state: &State, held: &BTreeSet<Digest>) -> Vec<String> {
    let lacking = state
        .configs
        .iter()
        .filter(|(_, version)| version.content.sealed_by.is_some_and(|key| !held.contains(&key)));
    let lacking: BTreeSet<_> = lacking.map(|((name, number), _)| (name, *number)).collect();
    let names: BTreeSet<_> = lacking.iter().map(|(name, _)| *name).collect();
    let described = names.into_iter().map(|name| {
        let is_lacking = |number: u64| lacking.contains(&(name, number));
        let users = state.assets_in_use().filter(|(_, assets)| {
            assets.stored_configs().any(|config| config.name == *name && is_lacking(config.version))
        });
        let users = describe_users(users.map(|(service, _)| service.as_str()).collect());
        let is_newest = state.configs.find_version(name, 0).is_some_and(|(newest, _)| is_lacking(newest));
        let versions = if is_newest { "" } else { "older versions of " };
        format!("the key of {versions}the secret {name}{users}")
    });
    described.collect()
}

fn describe_users(services: BTreeSet<&str>) -> String {
    if services.is_empty() {
        String::new()
    } else {
        format!(" (used by {})", Vec::from_iter(services).join(", "))
    }
}

/// Says what is lost without the key of the cluster's CA.
pub fn describe_missing_ca(state: &State) -> String {
    let tokens = state.tokens.iter().filter(|(_, token)| matches!(token.purpose, TokenPurpose::Calls(_)));
    let names: Vec<&str> = tokens.map(|(name, _)| name.as_str()).collect();
    match names.is_empty() {
        true => "the cluster's CA (ca.pem changes)".to_owned(),
        false => format!("the cluster's CA (ca.pem changes), and with it the tokens {}", names.join(", ")),
    }
}

/// Names everything that a restore lacks if only these chunks, and perhaps the CA's key, are at hand.
pub fn describe_missing(state: &State, held: &BTreeSet<Digest>, has_ca: bool) -> Vec<String> {
    let mut missing = describe_missing_artifacts(state, held);
    missing.extend(describe_missing_secrets(state, held));
    missing.extend((!has_ca).then(|| describe_missing_ca(state)));
    missing
}
