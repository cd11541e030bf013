//! Parses and formats a container's mounts of host paths and engine volumes.

use serde::{Deserialize, Serialize};

use super::Mount;
use super::field_values::{MAX_PATH_BYTES, is_default, is_engine_name, normalize_absolute_path};
use super::process::parse_optional;
use super::workload::CONTAINER;
use crate::document::{
    Field, KeyDoc, YamlMapBuilder, YamlValue, key, quote_shortened, yaml_text, yaml_unquoted,
};

const MAX_MOUNTS: usize = 128;
/// The folder inside a container that is reserved for Quorate.
const OWN_FOLDER: &str = "/quorate";
const REMEDY: &str = "write SOURCE:TARGET[:ro or :rw], such as /srv/data:/data:ro, or \
                      {source: /srv/data, target: /data, read_only: true}";

/// How the node treats the source of a mount before it starts the container.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct MountOptions {
    /// True if the engine's volume has to exist already. An engine would otherwise create an empty one.
    #[serde(skip_serializing_if = "is_default")]
    pub external: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub selinux: Option<Relabel>,
}

/// The SELinux label that an engine gives to the files of a mount.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Relabel {
    /// Every container may use the files.
    Shared,
    /// Only this container may use the files.
    Private,
}

impl Relabel {
    /// The option as the engines, Compose and service files write it. Only its case tells the two apart.
    pub fn letter(self) -> &'static str {
        match self {
            Self::Shared => "z",
            Self::Private => "Z",
        }
    }

    pub fn from_letter(text: &str) -> Option<Self> {
        [Self::Shared, Self::Private].into_iter().find(|relabel| relabel.letter() == text)
    }
}

#[rustfmt::skip]
pub(super) const KEYS: &[KeyDoc] = &[
    key("spec.mounts", "list", "none", "mounts: [\"/srv/data:/data:ro\"]", "Host folders or volumes to mount in the container, each as SOURCE:TARGET[:ro or :rw] or as a mapping").only(CONTAINER).rank(15),
    key("spec.mounts.source", "path or volume", "required", "source: /srv/data", "Absolute path on the host, or the name of a volume").only(CONTAINER),
    key("spec.mounts.target", "path", "required", "target: /data", "Absolute path inside the container").only(CONTAINER),
    key("spec.mounts.read_only", "true or false", "false", "read_only: true", "Makes the mount read-only").only(CONTAINER),
    key("spec.mounts.external", "true or false", "false", "external: true", "Refuses the start if the engine has no volume of this name, instead of creating an empty one").only(CONTAINER),
    key("spec.mounts.selinux", "z or Z", "none", "selinux: z", "Relabels the files for SELinux: z for all containers, Z for this container only").only(CONTAINER),
];

impl Mount {
    /// Formats the mount as a single string, or as a mapping if it has options or a path contains a colon.
    pub(super) fn to_yaml_value(&self, options: MountOptions) -> YamlValue {
        if self.has_colon() || !is_default(&options) {
            let mut out = YamlMapBuilder::default();
            out.insert("source", yaml_text(&self.source));
            out.insert("target", yaml_text(&self.target));
            out.insert("read_only", yaml_unquoted(self.read_only));
            out.insert_flag("external", options.external);
            out.insert_if_some("selinux", options.selinux.map(|relabel| yaml_text(relabel.letter())));
            return out.into_value();
        }
        yaml_text(format!("{}:{}:{}", self.source, self.target, if self.read_only { "ro" } else { "rw" }))
    }

    /// True if the mount cannot be written as `SOURCE:TARGET`.
    pub fn has_colon(&self) -> bool {
        self.source.contains(':') || self.target.contains(':')
    }
}

/// Parses a container's mounts. Each must have a different target.
pub(super) fn parse_mounts(field: &Field<'_>) -> Option<Vec<(Mount, MountOptions)>> {
    let items = field.parse_list(MAX_MOUNTS)?;
    let mut mounts: Vec<Option<(Mount, MountOptions)>> = items.iter().map(parse_mount).collect();
    for at in 1..items.len() {
        let mut earlier = mounts[..at].iter().flatten();
        if let Some((one, _)) = &mounts[at]
            && let Some((other, _)) = earlier.find(|(other, _)| other.target == one.target)
        {
            let message = format!(
                "{} is mounted at {} already",
                quote_shortened(&other.source),
                quote_shortened(&one.target)
            );
            mounts[at] = items[at].report_error(message, "mount it at another place, or remove one");
        }
    }
    mounts.into_iter().collect()
}

fn parse_mount(item: &Field<'_>) -> Option<(Mount, MountOptions)> {
    if item.is_scalar() {
        return item.parse_with(2 * MAX_PATH_BYTES, REMEDY, parse_mount_text);
    }
    let map = item.parse_section()?;
    let path = |key: &str, check: fn(&str) -> Result<String, String>, remedy: &str| {
        map.require(key, remedy)?.parse_with(MAX_PATH_BYTES, remedy, check)
    };
    let from = path("source", check_source, "write an absolute path of the host, or the name of a volume");
    let to = path("target", check_target, "write an absolute path inside, such as target: /data");
    let flag = |key| map.get(key).map_or(Some(false), |field| field.parse_bool());
    let read_only = flag("read_only");
    let external = flag("external");
    let selinux = parse_optional(map.get("selinux"), |field| {
        field.parse_with(32, "write z if other containers use the files too, and otherwise Z", |text| {
            Relabel::from_letter(text).ok_or_else(|| format!("{} is neither z nor Z", quote_shortened(text)))
        })
    });
    let mount = Mount { source: from?, target: to?, read_only: read_only? };
    let options = MountOptions { external: external?, selinux: selinux? };
    if options.external && mount.source.starts_with('/') {
        return map
            .get("external")?
            .report_error("only a volume of the engine can be external", "remove this key");
    }
    if options.selinux.is_some() && mount.has_colon() {
        let message = "the engines cannot relabel a mount whose path contains a colon";
        return map.get("selinux")?.report_error(message, "remove this key, and label the files with chcon");
    }
    Some((mount, options))
}

/// Parses `SOURCE:TARGET[:MODE]`. The mode may include `z` or `Z`, as in `ro,z`.
fn parse_mount_text(text: &str) -> Result<(Mount, MountOptions), String> {
    let mut plain = text.to_owned();
    let mut selinux = None;
    if let [from, to, modes] = text.split(':').collect::<Vec<_>>()[..] {
        let mut modes: Vec<&str> = modes.split(',').collect();
        if let Some(at) = modes.iter().position(|mode| Relabel::from_letter(mode).is_some()) {
            selinux = Relabel::from_letter(modes.remove(at));
            plain =
                format!("{from}:{to}:{}", if modes.is_empty() { "rw".to_owned() } else { modes.join(",") });
        }
    }
    let (from, to, read_only) = split_mount_text(&plain)?;
    let mount = Mount { source: check_source(from)?, target: check_target(to)?, read_only };
    Ok((mount, MountOptions { external: false, selinux }))
}

/// Splits `SOURCE:TARGET[:ro or :rw]`. The flag is true for `ro`.
pub(super) fn split_mount_text(text: &str) -> Result<(&str, &str, bool), String> {
    let reject = |why: &str| Err(format!("{} is not a mount: {why}", quote_shortened(text)));
    let parts: Vec<&str> = text.split(':').collect();
    match parts[..] {
        [from, to] | [from, to, "rw"] => Ok((from, to, false)),
        [from, to, "ro"] => Ok((from, to, true)),
        [_] => reject("it names no place inside"),
        [_, _, mode] => reject(&format!("{} is neither ro nor rw", quote_shortened(mode))),
        _ => reject("it has too many colons; a path with one is written as a mapping"),
    }
}

fn check_source(text: &str) -> Result<String, String> {
    if text.starts_with('/') {
        return normalize_absolute_path(text);
    }
    if is_engine_name(text) {
        return Ok(text.to_owned());
    }
    Err(format!("{} is neither an absolute path nor the name of a volume", quote_shortened(text)))
}

pub(super) fn check_target(text: &str) -> Result<String, String> {
    let path = normalize_absolute_path(text)?;
    if path == "/" {
        return Err("nothing can be mounted at / itself".to_owned());
    }
    if path == OWN_FOLDER || path.starts_with("/quorate/") {
        return Err(format!("{OWN_FOLDER} inside of a container belongs to Quorate"));
    }
    Ok(path)
}
