//! A clone is a project under another name, whose data come from a moment of its original. It serves as a staging copy, as
//! the place where a release is rehearsed, and as the proof of a backup.
//!
//! A clone is made of ordinary services, which [`crate::spec::CloneRecipe`] derives from those of the original. So it gets
//! its data as any restore does, and its code as any release does.

pub mod findings;
pub mod pages;
pub mod rehearsal;
mod variables;

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

pub use self::variables::POSTGRES_VERSION_VARIABLE;
pub(crate) use self::variables::{CLONE_VARIABLE, CLONE_VARIABLES, HOST_VARIABLE, REACH_VARIABLE};
use crate::data_backup::BackupId;
use crate::ids::{AssetName, GroupName, NameError};
use crate::units::{DAY, Millis, WallMs};

/// Begins the names of the configurations that belong to a clone, and are erased with it.
const CONFIG_PREFIX: &str = "quorate.clone.";
/// The name is a label of a host name, and begins the names of services and configurations.
pub const MAX_CLONE_NAME_BYTES: usize = 30;
const MAX_NAME_BYTES: usize = 63;
pub const DEFAULT_LIFETIME: Millis = Millis(3 * DAY.0);
pub const MAX_LIFETIME: Millis = Millis(366 * DAY.0);
/// The entry of a folder's volume that has the folder's content. It may be a file.
pub const FOLDER_CONTENT: &str = "content";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClonePurpose {
    /// People visit it, as a staging copy or a preview.
    Copy,
    Rehearsal,
    Proof,
}

impl ClonePurpose {
    pub fn name(self) -> &'static str {
        match self {
            Self::Copy => "copy",
            Self::Rehearsal => "rehearsal",
            Self::Proof => "proof",
        }
    }

    pub fn default_lifetime(self) -> Millis {
        match self {
            Self::Copy => DEFAULT_LIFETIME,
            Self::Rehearsal | Self::Proof => DAY,
        }
    }

    /// The name of the project's clone for this purpose, such as `shop-rehearsal`.
    pub fn name_clone(self, project: &GroupName) -> Result<GroupName, NameError> {
        let plain = format!("{project}-{}", self.name());
        if check_clone_name(&plain).is_ok() {
            return plain.parse();
        }
        let letters = project.as_str().chars().filter(char::is_ascii_alphanumeric).take(13);
        let digest = xxh3_64(project.as_str().as_bytes()) >> 40;
        format!("{}-{digest:06x}-{}", String::from_iter(letters).to_ascii_lowercase(), self.name()).parse()
    }
}

/// Where the data of a clone come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CloneData {
    /// The original has none.
    Nothing,
    /// The node copies them from the running original.
    Present,
    Backup(BackupId),
}

/// What an operator asks for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum WantedCloneData {
    #[default]
    Present,
    LatestBackup,
    Backup(BackupId),
    /// The newest backup that had ended by this time.
    BackupUntil(WallMs),
}

pub fn check_clone_name(name: &str) -> Result<(), String> {
    let is_label = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
        && !name.starts_with('-')
        && !name.ends_with('-');
    if is_label && (1..=MAX_CLONE_NAME_BYTES).contains(&name.len()) {
        return Ok(());
    }
    Err(format!(
        "the name of a clone becomes a part of a host name, so it has at most {MAX_CLONE_NAME_BYTES} small letters, digits \
         and dashes"
    ))
}

/// The name under which a clone keeps its own version of a configuration, so that the original's stays as it is.
pub fn name_clone_config(clone: &GroupName, config: &str) -> String {
    let name = format!("{CONFIG_PREFIX}{clone}.{config}");
    if name.len() <= MAX_NAME_BYTES {
        return name;
    }
    format!("{name:.54}-{:08x}", xxh3_64(config.as_bytes()) >> 32)
}

/// The secret with the password that the front asks of a clone's visitors.
pub fn name_login_secret(clone: &GroupName) -> Result<AssetName, NameError> {
    name_clone_config(clone, "login").parse()
}

pub fn find_config_owner(config: &AssetName) -> Option<GroupName> {
    config.as_str().strip_prefix(CONFIG_PREFIX)?.split_once('.')?.0.parse().ok()
}

/// The volume in which a clone has its copy of one of the original's folders of the host.
pub fn name_folder_volume(folder: &str) -> String {
    name_derived_volume("host", folder)
}

/// The volume that stands in for a writable path or an external volume of which there is no copy.
pub fn name_empty_volume(source: &str) -> String {
    name_derived_volume("empty", source)
}

fn name_derived_volume(kind: &str, source: &str) -> String {
    let readable = source.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).take(60);
    let readable = String::from_iter(readable);
    format!("{kind}.{}.{:06x}", readable.trim_matches('-'), xxh3_64(source.as_bytes()) >> 40)
}

/// A TCP port outside a clone that its file lets it reach.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AllowedDestination {
    /// A name in lower case, or an IPv4 address.
    pub host: String,
    pub port: u16,
}

impl FromStr for AllowedDestination {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (host, port) = text.rsplit_once(':').ok_or("this has no port")?;
        let port =
            port.parse().ok().filter(|port| *port > 0).ok_or("the port is no number from 1 to 65535")?;
        let is_label = |label: &str| {
            !label.is_empty()
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        if !host.split('.').all(is_label) {
            return Err("this is neither a host name nor an IPv4 address");
        }
        Ok(Self { host: host.to_ascii_lowercase(), port })
    }
}

impl fmt::Display for AllowedDestination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// The end of one attempt to prove a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Proof {
    pub backup: BackupId,
    /// When it ended.
    pub at: WallMs,
    /// The time until the clone was healthy, or had failed.
    pub took: Millis,
    /// Why the backup is not proven.
    pub failure: Option<String>,
    /// False if the project cannot be cloned, so that the failure says nothing about its backup.
    pub was_tried: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_project_has_valid_names_for_its_clones_and_their_configurations() {
        let long = "a".repeat(56);
        let projects = ["shop".to_owned(), "My_shop.v2".to_owned(), format!("{long}1"), format!("{long}2")];
        let clones =
            projects.map(|project| ClonePurpose::Rehearsal.name_clone(&project.parse().unwrap()).unwrap());
        assert_eq!(clones[0].as_str(), "shop-rehearsal");
        assert_ne!(clones[2], clones[3]);
        for clone in clones {
            check_clone_name(clone.as_str()).unwrap();
            let [one, other] = ["1", "2"].map(|end| name_clone_config(&clone, &format!("{long}{end}")));
            assert_ne!(one, other);
            assert_eq!(find_config_owner(&one.parse().unwrap()), Some(clone));
        }
        assert_eq!(find_config_owner(&"clone.shop.env".parse().unwrap()), None);
    }

    #[test]
    fn a_destination_is_one_host_with_one_port() {
        assert_eq!("API.example:443".parse::<AllowedDestination>().unwrap().to_string(), "api.example:443");
        for text in
            ["api.example", "*.example:443", "https://api.example:443", "a:0", ":80", "a b:80", "[::1]:80"]
        {
            assert!(text.parse::<AllowedDestination>().is_err(), "{text}");
        }
    }
}
