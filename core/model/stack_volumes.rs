//! Which data a container of a stack finds at each of its paths.
//!
//! A path that had data never gets an empty volume unless the operator said so. [`VolumeLedger::choose_data`] decides
//! that. `apply` asks it at each deploy and rollback, and the node again before each start, because only the node knows
//! the `VOLUME`s of an image and what is really on its disk.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::units::WallMs;

/// State remembers at most this many volumes of one stack, and this many mounts of each.
pub const MAX_KEPT_VOLUMES: usize = 512;

/// The volumes in a state folder, each with whether anything is in it.
pub type FoundVolumes = BTreeMap<String, bool>;

/// True if a container sees every volume that has data, as it must to write a snapshot of the whole stack.
pub fn sees_all_data(found: &FoundVolumes, is_mounted: impl Fn(&str) -> bool) -> bool {
    found.iter().all(|(volume, has_entries)| !*has_entries || is_mounted(volume))
}

/// A path in the containers of one service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MountPoint {
    /// The service's name within its stack.
    pub service: String,
    pub path: String,
}

/// The name of the volume for a `VOLUME` of an image. The image chooses the path, so the name contains no separator, and
/// no two paths have the same name.
pub fn name_image_path(path: &str) -> String {
    let escape = |byte: u8| match byte {
        b'/' => "-".to_owned(),
        _ if byte.is_ascii_alphanumeric() => char::from(byte).to_string(),
        _ => format!("_{byte:02x}"),
    };
    format!("image{}", path.bytes().map(escape).collect::<String>())
}

impl MountPoint {
    /// The volume that the stack keeps if the service's image has a `VOLUME` here.
    pub fn name_image_volume(&self) -> String {
        format!("{}.{}", self.service, name_image_path(&self.path))
    }

    /// The reverse of [`Self::name_image_volume`].
    pub fn of_image_volume(volume: &str) -> Option<Self> {
        let (service, escaped) = volume.rsplit_once(".image-")?;
        let escaped = format!("/{}", escaped.replace('-', "/"));
        let mut pieces = escaped.split('_');
        let mut path = pieces.next()?.as_bytes().to_vec();
        for piece in pieces {
            let (digits, rest) = piece.split_at_checked(2)?;
            path.push(u8::from_str_radix(digits, 16).ok()?);
            path.extend(rest.bytes());
        }
        Some(Self { service: service.to_owned(), path: String::from_utf8(path).ok()? })
    }
}

/// The folder of one instance, for a volume that the instances of a service do not share.
pub fn name_instance_folder(volume: &str, ordinal: u32) -> String {
    if ordinal == 0 { volume.to_owned() } else { format!("{volume}@{ordinal}") }
}

/// The volume that an entry of a stack's state folder belongs to. `None` for marks, drafts and `lost+found`.
pub fn find_volume_of_folder(folder: &str) -> Option<&str> {
    let volume = folder.split('@').next()?;
    let is_name = volume.starts_with(|c: char| c.is_ascii_alphanumeric())
        && volume.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c));
    is_name.then_some(volume)
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptVolume {
    /// The paths whose data it holds, also in services that are gone.
    pub mounts: BTreeSet<MountPoint>,
    /// True once its folder was seen among the stack's newest data.
    pub has_data: bool,
    /// True from an operator's order to erase it until its folder is gone.
    pub is_erasing: bool,
}

/// What the cluster remembers about the volumes of one stack, also while the stack is deleted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeLedger {
    pub volumes: BTreeMap<String, KeptVolume>,
    /// The services in the newest file, by their names within the stack.
    pub services: BTreeSet<String>,
    pub may_start_empty: BTreeSet<String>,
    pub per_instance: BTreeSet<String>,
}

/// What a container would find at one path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VolumeData {
    Existing,
    /// An empty volume, where nothing was before or the operator allows it.
    New,
    /// Refused: the volume had data, and its folder is missing.
    Gone,
    /// Refused: the volume is being erased.
    Erasing,
    /// Refused: the volume is empty, and the path's data are in one of these others.
    LeftIn(Vec<String>),
}

impl VolumeData {
    /// The reason and the remedy, if the container must not start.
    pub fn explain_refusal(&self, stack: &str, at: &MountPoint, volume: &str) -> Option<(String, String)> {
        let MountPoint { service, path } = at;
        let place = if volume == at.name_image_volume() {
            "a named volume that you mount there".to_owned()
        } else {
            format!("the volume {volume}")
        };
        match self {
            Self::Existing | Self::New => None,
            Self::Gone => Some((
                format!("the volume {volume} of {stack} had data, and its folder is gone"),
                format!(
                    "choose a copy or a backup from `quorate state {stack}`, or write x-quorate: {{empty: true}} under {place}"
                ),
            )),
            Self::Erasing => Some((
                format!("the volume {volume} of {stack} is being erased"),
                format!("try again once `quorate state {stack}` no longer lists it"),
            )),
            Self::LeftIn(others) => {
                let keys =
                    Vec::from_iter(others.iter().map(|other| format!("{{was: {other}}}"))).join(" or ");
                Some((
                    format!(
                        "{service} of {stack} would get an empty {path}, whose data are in the volume {}",
                        others.join(" or ")
                    ),
                    format!(
                        "under {place}, write x-quorate: {keys} to keep the data, or {{empty: true}} to start without them"
                    ),
                ))
            }
        }
    }
}

impl VolumeLedger {
    /// Decides what a container gets that mounts `volume` at this path. `found` is known only on the node.
    pub fn choose_data(&self, at: &MountPoint, volume: &str, found: Option<&FoundVolumes>) -> VolumeData {
        let own = self.volumes.get(volume).cloned().unwrap_or_default();
        if own.is_erasing {
            return VolumeData::Erasing;
        }
        if own.has_data && found.is_none_or(|found| found.contains_key(volume)) {
            return VolumeData::Existing;
        }
        if self.may_start_empty.contains(volume) {
            return VolumeData::New;
        }
        if own.has_data {
            return VolumeData::Gone;
        }
        // A service that has left the file may be this one under its former name, unless this mount is the older one.
        let is_accepted = own.mounts.contains(at) || found.is_some_and(|found| found.contains_key(volume));
        let find_others = |had_path: &dyn Fn(&MountPoint) -> bool| {
            let others = self.volumes.iter().filter(|(name, other)| *name != volume && !other.is_erasing);
            // A release may have given the path a volume that does not exist yet. The earlier version still has to restart.
            let others = others.filter(|(_, other)| other.has_data || found.is_none());
            Vec::from_iter(
                others.filter(|(_, other)| other.mounts.iter().any(had_path)).map(|(name, _)| name.clone()),
            )
        };
        let mut others = find_others(&|earlier| earlier == at);
        if others.is_empty() && !is_accepted {
            others = find_others(&|earlier| is_former_mount(&self.services, earlier, at));
        }
        if others.is_empty() { VolumeData::New } else { VolumeData::LeftIn(others) }
    }

    /// Records a mount that [`Self::choose_data`] has allowed.
    pub fn record_mount(&mut self, at: &MountPoint, volume: &str) {
        let own = self.volumes.entry(volume.to_owned()).or_default();
        if own.mounts.contains(at) {
            return;
        }
        // The service takes the place of one former service. Another one may have been renamed too.
        if let Some(former) = own.mounts.iter().find(|it| is_former_mount(&self.services, it, at)).cloned() {
            own.mounts.remove(&former);
        }
        for (name, kept) in &mut self.volumes {
            if name == volume {
                kept.mounts.insert(at.clone());
            } else {
                kept.mounts.remove(at);
            }
        }
    }

    /// Prepares for a backup or an older copy, of which nobody knows yet which volumes it has.
    ///
    /// It may bring back the erased volume of an image, at one of `image_paths`. That volume is entered without a mount,
    /// because the operator has since given its path to another one. The node's next report drops it if it is not there.
    pub fn expect_earlier_data(&mut self, image_paths: &BTreeSet<String>) {
        let settled = self.volumes.values().filter(|kept| kept.has_data).flat_map(|kept| &kept.mounts);
        let replaced = settled.filter(|at| image_paths.contains(&at.path)).map(MountPoint::name_image_volume);
        for name in Vec::from_iter(replaced) {
            self.volumes.entry(name).or_default();
        }
        self.volumes.values_mut().for_each(|kept| kept.has_data = false);
    }

    /// Records the folders that a node has found. Those of an image's `VOLUME` become known only in this way.
    pub fn record_found(&mut self, found: &FoundVolumes) {
        for (name, has_entries) in found {
            if let Some(known) = self.volumes.get_mut(name) {
                known.has_data = true;
            } else if *has_entries && self.volumes.len() < MAX_KEPT_VOLUMES {
                let mounts = MountPoint::of_image_volume(name).into_iter().collect();
                self.volumes.insert(name.clone(), KeptVolume { mounts, has_data: true, is_erasing: false });
            }
        }
    }
}

fn is_former_mount(services: &BTreeSet<String>, earlier: &MountPoint, now: &MountPoint) -> bool {
    earlier.path == now.path && !services.contains(&earlier.service)
}

/// What an operator wants of a stack's backup, beyond its id.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreScope {
    /// The only volumes to restore. The others keep their data. If there are none, all are restored.
    pub volumes: BTreeSet<String>,
    /// True if a volume that the backup lacks starts empty.
    pub allows_empty: bool,
    /// Asks for the newest backup up to this time.
    pub until: Option<WallMs>,
}

impl RestoreScope {
    /// Stands for the project's database among the volumes. No volume and no folder can have this name.
    pub const DATABASE: &'static str = "the database";

    pub fn names_database(&self) -> bool {
        self.volumes.contains(Self::DATABASE)
    }

    /// True if the restore replaces the project's database, provided that it has one.
    pub fn includes_database(&self) -> bool {
        self.volumes.is_empty() || self.names_database()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_may_leave_out_only_empty_volumes() {
        let found = FoundVolumes::from([("rows".to_owned(), true), ("cache".to_owned(), false)]);
        assert!(sees_all_data(&found, |volume| volume == "rows"));
        assert!(!sees_all_data(&found, |volume| volume == "cache"));
    }

    #[test]
    fn the_name_of_an_image_volume_tells_its_service_and_path() {
        for path in ["/data", "/var/lib/my-db_1", "/é/.image-x"] {
            let at = MountPoint { service: "db.image-a".to_owned(), path: path.to_owned() };
            assert_eq!(MountPoint::of_image_volume(&at.name_image_volume()), Some(at));
        }
    }

    #[test]
    fn a_restored_image_volume_takes_back_its_path_only_from_a_volume_that_was_never_used() {
        let at = MountPoint { service: "db".to_owned(), path: "/data".to_owned() };
        let restored = FoundVolumes::from([(at.name_image_volume(), true)]);
        let restore = |mut ledger: VolumeLedger| {
            ledger.expect_earlier_data(&[at.path.clone()].into());
            ledger.record_found(&restored);
            ledger.choose_data(&at, "rows", Some(&restored))
        };
        let mut ledger = VolumeLedger::default();
        ledger.record_mount(&at, "rows");
        assert_eq!(restore(ledger.clone()), VolumeData::LeftIn(vec![at.name_image_volume()]));
        ledger.record_found(&[("rows".to_owned(), true)].into());
        assert_eq!(restore(ledger), VolumeData::New);
    }

    #[test]
    fn a_folder_that_is_gone_is_not_made_again_without_leave() {
        let at = MountPoint { service: "db".to_owned(), path: "/data".to_owned() };
        let mut ledger = VolumeLedger::default();
        ledger.record_found(&[("rows".to_owned(), true)].into());
        assert_eq!(ledger.choose_data(&at, "rows", Some(&FoundVolumes::new())), VolumeData::Gone);
        ledger.may_start_empty.insert("rows".to_owned());
        assert_eq!(ledger.choose_data(&at, "rows", Some(&FoundVolumes::new())), VolumeData::New);
    }
}
