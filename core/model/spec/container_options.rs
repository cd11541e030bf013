//! The options under the `spec` of a container. The keys have the names and forms that Compose gives them.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::field_values::{
    MAX_PATH_BYTES, is_account_name, is_default, is_engine_name, normalize_absolute_path,
};
use super::mounts::{check_target, split_mount_text};
use super::process::parse_optional;
use super::workload::CONTAINER;
use super::{Mount, MountOptions};
use crate::document::{
    Field, Fields, KeyDoc, YamlMapBuilder, YamlValue, key, quote_shortened, yaml_map, yaml_text,
    yaml_text_map, yaml_unquoted,
};
use crate::ids::ServiceName;
use crate::units::SizeUnit;

/// The value of `spec.network` that stands for the network of the service's group.
const GROUP_NETWORK: &str = "group";
/// The security option that keeps set-user-id programs from gaining rights.
pub const NO_NEW_PRIVILEGES: &str = "no-new-privileges";
const MAX_ITEMS: usize = 64;
const CAPABILITIES: &str = "ALL AUDIT_CONTROL AUDIT_READ AUDIT_WRITE BLOCK_SUSPEND BPF CHECKPOINT_RESTORE CHOWN \
    DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID IPC_LOCK IPC_OWNER KILL LEASE LINUX_IMMUTABLE MAC_ADMIN MAC_OVERRIDE \
    MKNOD NET_ADMIN NET_BIND_SERVICE NET_BROADCAST NET_RAW PERFMON SETFCAP SETGID SETPCAP SETUID SYSLOG SYS_ADMIN \
    SYS_BOOT SYS_CHROOT SYS_MODULE SYS_NICE SYS_PACCT SYS_PTRACE SYS_RAWIO SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG \
    WAKE_ALARM";
const ULIMITS: &str = "core, cpu, data, fsize, locks, memlock, msgqueue, nice, nofile, nproc, rss, rtprio, rttime, sigpending, stack";
const TMPFS_FLAGS: &str = "defaults ro rw exec noexec suid nosuid dev nodev sync async dirsync atime noatime diratime \
    nodiratime relatime norelatime strictatime nostrictatime";
const TMPFS_SETTINGS: [&str; 6] = ["size", "mode", "uid", "gid", "nr_inodes", "nr_blocks"];
/// The kernel parameters that belong to a namespace. Engines refuse all others.
const SYSCTL_PREFIXES: [&str; 6] =
    ["net.", "fs.mqueue.", "kernel.msg", "kernel.sem", "kernel.shm", "kernel.domainname"];
const PROPAGATIONS: [&str; 6] = ["private", "rprivate", "slave", "rslave", "shared", "rshared"];
const MAX_VOLUMES: usize = 64;
const MAX_NAME_BYTES: usize = 128;
const VOLUME_REMEDY: &str =
    "write NAME:TARGET[:ro or :rw], such as data:/var/lib/db; a path of the host belongs under mounts";

/// These are stored as JSON, on which run digests depend: add new fields at the end, and omit their defaults. Texts have the form that engines take.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ContainerOptions {
    /// True if the container joins the network of its group.
    #[serde(skip_serializing_if = "is_default")]
    pub joins_group: bool,
    /// Further names of the container on its network.
    #[serde(skip_serializing_if = "is_default")]
    pub aliases: Vec<String>,
    /// The parts of a state folder that the container mounts or keeps.
    #[serde(skip_serializing_if = "is_default")]
    pub volumes: Vec<Volume>,
    /// Added capabilities, without the prefix `CAP_`.
    #[serde(skip_serializing_if = "is_default")]
    pub cap_add: Vec<String>,
    /// Dropped capabilities, without the prefix `CAP_`.
    #[serde(skip_serializing_if = "is_default")]
    pub cap_drop: Vec<String>,
    /// The soft and the hard value of each limit; -1 is unlimited.
    #[serde(skip_serializing_if = "is_default")]
    pub ulimits: BTreeMap<String, (i64, i64)>,
    /// File systems in memory, as `PATH[:OPTIONS]`.
    #[serde(skip_serializing_if = "is_default")]
    pub tmpfs: Vec<String>,
    /// Entries for `/etc/hosts`, as `NAME:ADDRESS`.
    #[serde(skip_serializing_if = "is_default")]
    pub extra_hosts: Vec<String>,
    /// True if the engine's init is the first process.
    #[serde(skip_serializing_if = "is_default")]
    pub init: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub read_only: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub hostname: Option<String>,
    /// The size of `/dev/shm` in bytes.
    #[serde(skip_serializing_if = "is_default")]
    pub shm_size: Option<u64>,
    /// Kernel parameters of the container's namespaces.
    #[serde(skip_serializing_if = "is_default")]
    pub sysctls: BTreeMap<String, String>,
    /// The addresses of name servers.
    #[serde(skip_serializing_if = "is_default")]
    pub dns: Vec<String>,
    /// Devices of the host, as `HOST:INSIDE:RIGHTS`.
    #[serde(skip_serializing_if = "is_default")]
    pub devices: Vec<String>,
    /// Supplementary groups.
    #[serde(skip_serializing_if = "is_default")]
    pub group_add: Vec<String>,
    /// Security options, as `KEY=VALUE` or [`NO_NEW_PRIVILEGES`].
    #[serde(skip_serializing_if = "is_default")]
    pub security_opt: Vec<String>,
    /// True if the container has all capabilities and all devices of the host.
    #[serde(skip_serializing_if = "is_default")]
    pub privileged: bool,
    /// True if each `VOLUME` of the image becomes a volume, unless something else is mounted there.
    #[serde(skip_serializing_if = "is_default")]
    pub keep_image_volumes: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub no_healthcheck: bool,
    /// The options of the mounts that have any, by target.
    #[serde(skip_serializing_if = "is_default")]
    pub mount_options: BTreeMap<String, MountOptions>,
    /// True if the container gets no default values for `HOST` and `PORT`.
    #[serde(skip_serializing_if = "is_default")]
    pub no_host_variables: bool,
    /// True if the container is in the host's PID namespace.
    #[serde(skip_serializing_if = "is_default")]
    pub host_pids: bool,
    /// The propagation of mounts of the host, by their paths inside the container.
    #[serde(skip_serializing_if = "is_default")]
    pub propagation: BTreeMap<String, String>,
    /// The owner of the stack that has all volumes of the container, also those of its image.
    #[serde(skip_serializing_if = "is_default")]
    pub volumes_in: Option<ServiceName>,
}

impl ContainerOptions {
    pub fn options_of(&self, mount: &Mount) -> MountOptions {
        self.mount_options.get(&mount.target).copied().unwrap_or_default()
    }

    /// True if there are options that apply from the next start, and so replace no instance.
    pub fn has_start_options(&self) -> bool {
        !self.mount_options.is_empty() || self.no_host_variables
    }

    /// Only the options that affect a running instance. An import sets the others for files that are deployed already, and
    /// deploying such a file again must restart nothing.
    pub(super) fn instance_part(self: &Arc<Self>) -> Option<Arc<Self>> {
        if !self.has_start_options() {
            return Some(self.clone());
        }
        let part = Self { mount_options: BTreeMap::new(), no_host_variables: false, ..Self::clone(self) };
        (!is_default(&part)).then(|| Arc::new(part))
    }
}

/// A folder directly in a state folder.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Volume {
    /// The name of the folder.
    pub name: String,
    /// The path inside the container; `None` if the service only keeps the volume for others.
    #[serde(skip_serializing_if = "is_default")]
    pub target: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub read_only: bool,
    /// The keeper: the service whose state folder holds the volume, if that is another one.
    #[serde(skip_serializing_if = "is_default")]
    pub from: Option<ServiceName>,
    /// True if an empty volume is not filled from the image.
    #[serde(skip_serializing_if = "is_default")]
    pub no_copy: bool,
    /// The file or folder in the volume that is mounted, if that is not the whole. Only a clone has this, and no file sets it.
    #[serde(skip_serializing_if = "is_default")]
    pub part: Option<String>,
}

#[rustfmt::skip]
pub(super) const KEYS: &[KeyDoc] = &[
    key("spec.aliases", "list", "none", "aliases: [db]", "Further names of the container on the group's network, or on a named network").only(CONTAINER).rank(24),
    key("spec.volumes", "list", "none", "volumes: [\"data:/var/lib/db\"]", "Folders of state.dir to mount, each as NAME:TARGET[:ro or :rw] or as a mapping. They move with the instance, and are filled from the image while empty").only(CONTAINER).rank(25),
    key("spec.volumes.name", "name", "required", "name: data", "Name of the folder in state.dir").only(CONTAINER),
    key("spec.volumes.target", "path", "none", "target: /data", "Absolute path inside the container. Without it, the service only keeps the volume for others").only(CONTAINER),
    key("spec.volumes.read_only", "true or false", "false", "read_only: true", "Makes the mount read-only").only(CONTAINER),
    key("spec.volumes.from", "name", "this service", "from: app", "Service that keeps the volume. Name it in needs and placement.with too").only(CONTAINER),
    key("spec.volumes.no_copy", "true or false", "false", "no_copy: true", "Leaves an empty volume empty, instead of filling it from the image").only(CONTAINER),
    key("spec.volumes_in", "name", "none", "volumes_in: shop.stack", "Stack that owns all volumes of the container, also those of its image. Name it in needs and placement.with too").only(CONTAINER).rank_last(),
    key("spec.tmpfs", "list", "none", "tmpfs: [/run, \"/tmp:size=64m\"]", "File systems in memory, each as PATH[:OPTIONS]").only(CONTAINER).rank(29),
    key("spec.read_only", "true or false", "false", "read_only: true", "Makes the root file system read-only").only(CONTAINER).rank(32),
    key("spec.keep_image_volumes", "true or false", "false", "keep_image_volumes: true", "Keeps the data in each VOLUME of the image, and moves them with the instance").only(CONTAINER).rank(41),
    key("spec.no_healthcheck", "true or false", "false", "no_healthcheck: true", "Turns off the HEALTHCHECK of the image").only(CONTAINER).rank(42),
    key("spec.no_host_variables", "true or false", "false", "no_host_variables: true", "Sets neither HOST nor PORT, unless spec.environment has them").only(CONTAINER).rank_last(),
    key("spec.init", "true or false", "false", "init: true", "Runs the engine's init as the first process, which forwards signals and reaps processes").only(CONTAINER).rank(31),
    key("spec.cap_add", "list", "none", "cap_add: [NET_ADMIN]", "Linux capabilities to add").only(CONTAINER).rank(26),
    key("spec.cap_drop", "list", "none", "cap_drop: [ALL]", "Linux capabilities to drop").only(CONTAINER).rank(27),
    key("spec.ulimits", "mapping", "the engine's own", "ulimits: {nproc: 512, nofile: {soft: 1024, hard: 4096}}", "Limits of each process. -1 means unlimited").only(CONTAINER).rank(28),
    key("spec.extra_hosts", "list or mapping", "none", "extra_hosts: [\"db.example:10.0.0.5\"]", "Entries for /etc/hosts, each as NAME:ADDRESS. The address host-gateway stands for the host").only(CONTAINER).rank(30),
    key("spec.hostname", "name", "the engine's own", "hostname: web", "Host name of the container").only(CONTAINER).rank(33),
    key("spec.dns", "list", "the engine's own", "dns: [10.0.0.2]", "Addresses of name servers").only(CONTAINER).rank(36),
    key("spec.shm_size", "size", "the engine's own", "shm_size: 256m", "Size of /dev/shm. A plain number means bytes").only(CONTAINER).rank(34),
    key("spec.sysctls", "mapping or list of NAME=text", "none", "sysctls: {net.core.somaxconn: 1024}", "Kernel parameters of the container's own namespaces").only(CONTAINER).rank(35),
    key("spec.devices", "list", "none", "devices: [/dev/net/tun]", "Devices of the host, each as HOST[:INSIDE][:RIGHTS]").only(CONTAINER).rank(37),
    key("spec.group_add", "list", "none", "group_add: [video]", "Supplementary groups of the container's user").only(CONTAINER).rank(38),
    key("spec.security_opt", "list", "none", "security_opt: [no-new-privileges]", "Any of no-new-privileges, seccomp=unconfined, apparmor=PROFILE and label=OPTION").only(CONTAINER).rank(39),
    key("spec.pid", "host", "a namespace of its own", "pid: host", "Lets the container see the processes of the host").only(CONTAINER).rank(43),
    key("spec.propagation", "mapping", "the engine's own", "propagation: {/host: rslave}", "Propagation of mounts of the host, by their targets: private, slave or shared, or their recursive forms such as rslave").only(CONTAINER).rank(44),
    key("spec.privileged", "true or false", "false", "privileged: true", "Gives the container all capabilities and all devices of the host").only(CONTAINER).rank(40),
];

/// An invalid value is reported, which refuses the file, and is left out of the result.
pub(super) fn parse_options(map: &Fields<'_>, network: Option<&str>, mounts: &[Mount]) -> ContainerOptions {
    let list = |key, example, check: fn(&str) -> Result<String, String>| {
        map.get(key)
            .map(|field| parse_texts(&field, &format!("write {key}: [{example}]"), check))
            .unwrap_or_default()
    };
    let flag = |key| map.get(key).and_then(|field| field.parse_bool()).unwrap_or(false);
    let volumes_in: Option<ServiceName> = map
        .get("volumes_in")
        .and_then(|field| field.parse_with(256, "write volumes_in: GROUP.stack", str::parse));
    let mut volumes = map.get("volumes").map(|field| parse_volumes(&field)).unwrap_or_default();
    for volume in volumes.iter_mut().filter(|volume| volume.from.is_none()) {
        volume.from.clone_from(&volumes_in);
    }
    let options = ContainerOptions {
        joins_group: network == Some(GROUP_NETWORK),
        aliases: list("aliases", "db", check_host_name),
        volumes,
        volumes_in,
        cap_add: list("cap_add", "NET_ADMIN", check_capability),
        cap_drop: list("cap_drop", "ALL", check_capability),
        ulimits: map.get("ulimits").and_then(|field| parse_ulimits(&field)).unwrap_or_default(),
        tmpfs: list("tmpfs", "/run, \"/tmp:size=64m,mode=1777\"", check_tmpfs),
        extra_hosts: map.get("extra_hosts").and_then(|field| parse_extra_hosts(&field)).unwrap_or_default(),
        init: flag("init"),
        read_only: flag("read_only"),
        hostname: map
            .get("hostname")
            .and_then(|field| field.parse_with(64, "write hostname: web", check_host_name)),
        shm_size: map.get("shm_size").and_then(|field| field.parse_size(4_096..=1 << 44, SizeUnit::Byte)),
        sysctls: map.get("sysctls").and_then(|field| parse_sysctls(&field, network)).unwrap_or_default(),
        dns: list("dns", "10.0.0.2", check_address),
        devices: list("devices", "/dev/net/tun, \"/dev/sdb:/dev/disk:r\"", check_device),
        group_add: list("group_add", "video, \"109\"", check_group),
        security_opt: list("security_opt", "no-new-privileges, seccomp=unconfined", check_security_option),
        privileged: flag("privileged"),
        keep_image_volumes: flag("keep_image_volumes"),
        no_healthcheck: flag("no_healthcheck"),
        mount_options: BTreeMap::new(),
        no_host_variables: flag("no_host_variables"),
        host_pids: map.get("pid").and_then(|field| field.parse_choice(&[("host", true)])).unwrap_or(false),
        propagation: map
            .get("propagation")
            .and_then(|field| parse_propagation(&field, mounts))
            .unwrap_or_default(),
    };
    let has_names = network.is_some_and(|name| !["bridge", "default", "host", "none"].contains(&name));
    if let Some(field) = map.get("aliases").filter(|_| !has_names && !options.aliases.is_empty()) {
        field.report_error::<()>("the container's network does not resolve names", "write network: group");
    }
    check_targets_differ(map, &options, mounts);
    options
}

pub(super) fn insert_container_options(out: &mut YamlMapBuilder, options: &ContainerOptions) {
    out.insert_if_some("network", options.joins_group.then(|| yaml_text(GROUP_NETWORK)));
    out.insert_if_some("hostname", options.hostname.as_ref().map(yaml_text));
    out.insert_texts("aliases", &options.aliases);
    out.insert_texts("extra_hosts", &options.extra_hosts);
    out.insert_texts("dns", &options.dns);
    out.insert_texts("tmpfs", &options.tmpfs);
    out.insert_texts("devices", &options.devices);
    out.insert_texts("cap_add", &options.cap_add);
    out.insert_texts("cap_drop", &options.cap_drop);
    out.insert_texts("group_add", &options.group_add);
    out.insert_texts("security_opt", &options.security_opt);
    out.insert_flag("privileged", options.privileged);
    out.insert_flag("keep_image_volumes", options.keep_image_volumes);
    out.insert_if_some("volumes_in", options.volumes_in.as_ref().map(yaml_text));
    out.insert_flag("no_healthcheck", options.no_healthcheck);
    out.insert_if_some("pid", options.host_pids.then(|| yaml_text("host")));
    out.insert_if_some(
        "propagation",
        (!options.propagation.is_empty()).then(|| yaml_text_map(&options.propagation)),
    );
    out.insert_flag("no_host_variables", options.no_host_variables);
    out.insert_flag("init", options.init);
    out.insert_flag("read_only", options.read_only);
    out.insert_if_some("shm_size", options.shm_size.map(yaml_unquoted));
    out.insert_if_some("sysctls", (!options.sysctls.is_empty()).then(|| yaml_text_map(&options.sysctls)));
    let ulimits = options.ulimits.iter().map(|(name, (soft, hard))| {
        (name.clone(), yaml_map([("soft", yaml_unquoted(soft)), ("hard", yaml_unquoted(hard))]))
    });
    out.insert_if_some("ulimits", (!options.ulimits.is_empty()).then(|| YamlValue::Map(ulimits.collect())));
    out.insert_list("volumes", &options.volumes, volume_yaml);
}

fn parse_texts(field: &Field<'_>, remedy: &str, check: fn(&str) -> Result<String, String>) -> Vec<String> {
    let items = field.parse_list(MAX_ITEMS).unwrap_or_default();
    items.iter().filter_map(|item| item.parse_with(MAX_PATH_BYTES, remedy, check)).collect()
}

fn check_targets_differ(map: &Fields<'_>, options: &ContainerOptions, mounts: &[Mount]) {
    let mut taken: BTreeSet<&str> = mounts.iter().map(|mount| mount.target.as_str()).collect();
    let volumes = options.volumes.iter().filter_map(|volume| Some(("volumes", volume.target.as_deref()?)));
    let in_memory = options.tmpfs.iter().filter_map(|text| Some(("tmpfs", text.split(':').next()?)));
    for (key, target) in volumes.chain(in_memory) {
        if let Some(field) = map.get(key).filter(|_| !taken.insert(target)) {
            let message = format!("two things are mounted at {}", quote_shortened(target));
            field.report_error::<()>(message, "mount one at another place, or remove it");
        }
    }
}

fn describe_mismatch(text: &str, wanted: &str) -> String {
    format!("{} is not {wanted}", quote_shortened(text))
}

fn check_host_name(text: &str) -> Result<String, String> {
    is_engine_name(text).then(|| text.to_owned()).ok_or_else(|| describe_mismatch(text, "a host name"))
}

fn check_group(text: &str) -> Result<String, String> {
    is_account_name(text).then(|| text.to_owned()).ok_or_else(|| describe_mismatch(text, "a group"))
}

fn check_address(text: &str) -> Result<String, String> {
    let address = text.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    address.map(|address| address.to_string()).map_err(|_| describe_mismatch(text, "an IP address"))
}

/// Returns a capability's name in capitals and without `CAP_`.
pub(crate) fn check_capability(text: &str) -> Result<String, String> {
    let capitals = text.to_ascii_uppercase();
    let name = capitals.strip_prefix("CAP_").unwrap_or(&capitals);
    let known = CAPABILITIES.split(' ').find(|known| *known == name);
    known.map(str::to_owned).ok_or_else(|| describe_mismatch(text, "a capability of Linux"))
}

fn check_tmpfs(text: &str) -> Result<String, String> {
    let (path, options) = text.split_once(':').unwrap_or((text, ""));
    let path = check_target(path)?;
    // Engines take any mount flag here, and `bind` would make this a mount of the host.
    let is_known = |option: &str| match option.split_once('=') {
        Some((key, value)) => {
            let number = value.trim_end_matches(['k', 'K', 'm', 'M', 'g', 'G', '%']);
            TMPFS_SETTINGS.contains(&key) && number.parse::<u64>().is_ok()
        }
        None => TMPFS_FLAGS.split(' ').any(|flag| flag == option),
    };
    match options.split(',').find(|option| !is_known(option)) {
        _ if options.is_empty() => Ok(path),
        Some(option) => Err(describe_mismatch(option, "an option of tmpfs")),
        None => Ok(format!("{path}:{options}")),
    }
}

fn check_device(text: &str) -> Result<String, String> {
    let is_rights = |part: &str| (1..=3).contains(&part.len()) && part.chars().all(|c| "rwm".contains(c));
    let (host, inside, rights) = match text.split(':').collect::<Vec<_>>()[..] {
        [host] => (host, host, "rwm"),
        [host, rights] if is_rights(rights) => (host, host, rights),
        [host, inside] => (host, inside, "rwm"),
        [host, inside, rights] if is_rights(rights) => (host, inside, rights),
        _ => return Err(describe_mismatch(text, "HOST[:INSIDE][:RIGHTS]")),
    };
    Ok(format!("{}:{}:{rights}", normalize_absolute_path(host)?, check_target(inside)?))
}

fn check_security_option(text: &str) -> Result<String, String> {
    let is_word = |value: &str| !value.is_empty() && value.chars().all(|c| c.is_ascii_graphic());
    match text.split_once(['=', ':']).unwrap_or((text, "")) {
        (NO_NEW_PRIVILEGES, "" | "true") => Ok(NO_NEW_PRIVILEGES.to_owned()),
        (key @ NO_NEW_PRIVILEGES, value @ "false") | (key @ "seccomp", value @ "unconfined") => {
            Ok(format!("{key}={value}"))
        }
        (key @ ("apparmor" | "label"), value) if is_word(value) => Ok(format!("{key}={value}")),
        ("seccomp", _) => Err("a seccomp profile in a file is not supported".to_owned()),
        _ => Err(describe_mismatch(text, "no-new-privileges, or an option of seccomp, apparmor or label")),
    }
}

fn parse_extra_hosts(field: &Field<'_>) -> Option<Vec<String>> {
    const REMEDY: &str = "write extra_hosts: [\"db.example:10.0.0.5\"]";
    if field.is_list() || field.is_scalar() {
        return Some(parse_texts(field, REMEDY, check_host_entry));
    }
    let pairs = field.parse_pairs(MAX_ITEMS)?.into_iter();
    pairs
        .map(|(name, value)| {
            value.parse_with(64, REMEDY, |address| check_host_entry(&format!("{name}={address}")))
        })
        .collect()
}

fn check_host_entry(text: &str) -> Result<String, String> {
    let (name, address) =
        text.split_once(['=', ':']).ok_or_else(|| describe_mismatch(text, "NAME:ADDRESS"))?;
    let address = if address == "host-gateway" { address.to_owned() } else { check_address(address)? };
    Ok(format!("{}:{address}", check_host_name(name)?))
}

fn parse_ulimits(field: &Field<'_>) -> Option<BTreeMap<String, (i64, i64)>> {
    let parse_named = |(name, value): (&str, Field<'_>)| {
        if !ULIMITS.split(", ").any(|known| known == name) {
            return value.report_error(describe_mismatch(name, "a limit"), format!("write one of {ULIMITS}"));
        }
        Some((name.to_owned(), parse_ulimit(&value)?))
    };
    field.parse_pairs(MAX_ITEMS)?.into_iter().map(parse_named).collect()
}

fn parse_ulimit(field: &Field<'_>) -> Option<(i64, i64)> {
    let parse_value = |field: &Field<'_>| match field.parse_text(32)?.as_str() {
        "unlimited" => Some(-1),
        _ => field.parse_whole(-1..=i64::MAX),
    };
    if field.is_scalar() {
        return parse_value(field).map(|both| (both, both));
    }
    let map = field.parse_fields(&["soft", "hard"])?;
    let parse_key = |key| parse_value(&map.require(key, "write {soft: 1024, hard: 4096}")?);
    let soft = parse_key("soft")?;
    let hard = parse_key("hard")?;
    // Without its sign, -1 is the largest value.
    if soft.cast_unsigned() > hard.cast_unsigned() {
        return field.report_error("the soft limit is above the hard limit", "lower soft, or raise hard");
    }
    Some((soft, hard))
}

fn parse_sysctls(field: &Field<'_>, network: Option<&str>) -> Option<BTreeMap<String, String>> {
    let mut parameters = BTreeMap::new();
    for pair in field.parse_text_pairs(MAX_ITEMS, 256)? {
        let is_own = SYSCTL_PREFIXES.iter().any(|prefix| pair.name.starts_with(prefix))
            && !(network == Some("host") && pair.name.starts_with("net."));
        if !is_own || !is_engine_name(pair.name) {
            let message = describe_mismatch(pair.name, "a parameter of the container's own namespaces");
            return pair.field.report_error(message, "set it on the hosts instead");
        }
        parameters.insert(pair.name.to_owned(), pair.text?);
    }
    Some(parameters)
}

fn parse_propagation(field: &Field<'_>, mounts: &[Mount]) -> Option<BTreeMap<String, String>> {
    let parse_named = |(target, value): (&str, Field<'_>)| {
        let target = check_target(target).unwrap_or_default();
        if !mounts.iter().any(|mount| mount.target == target && mount.source.starts_with('/')) {
            return value
                .report_error("no path of the host is mounted there", "name a target of spec.mounts");
        }
        Some((target, value.parse_choice(&PROPAGATIONS.map(|word| (word, word)))?.to_owned()))
    };
    field.parse_pairs(MAX_ITEMS)?.into_iter().map(parse_named).collect()
}

fn parse_volumes(field: &Field<'_>) -> Vec<Volume> {
    field.parse_list(MAX_VOLUMES).unwrap_or_default().iter().filter_map(parse_volume).collect()
}

fn parse_volume(item: &Field<'_>) -> Option<Volume> {
    if item.is_scalar() {
        return item.parse_with(MAX_PATH_BYTES, VOLUME_REMEDY, parse_volume_text);
    }
    let map = item.parse_section()?;
    let name = map.require("name", "write name: data")?;
    let flag = |key| map.get(key).map_or(Some(false), |field| field.parse_bool());
    let volume = Volume {
        name: name.parse_with(MAX_PATH_BYTES, "write name: data", check_volume_name)?,
        target: parse_optional(map.get("target"), |field| {
            field.parse_with(MAX_PATH_BYTES, "write target: /data", check_target)
        })?,
        read_only: flag("read_only")?,
        from: parse_optional(map.get("from"), |field| {
            field.parse_with(256, "name the service that keeps the volume", str::parse)
        })?,
        no_copy: flag("no_copy")?,
        part: None,
    };
    if volume.from.is_some() && volume.target.is_none() {
        return map.report_missing("target", "write target: /data");
    }
    Some(volume)
}

fn parse_volume_text(text: &str) -> Result<Volume, String> {
    let (name, target, read_only) = split_mount_text(text)?;
    Ok(Volume {
        name: check_volume_name(name)?,
        target: Some(check_target(target)?),
        read_only,
        ..Volume::default()
    })
}

pub(super) fn check_volume_name(text: &str) -> Result<String, String> {
    if is_engine_name(text) && text.len() <= MAX_NAME_BYTES {
        return Ok(text.to_owned());
    }
    Err(format!(
        "{} is not a name of up to {MAX_NAME_BYTES} letters, digits, -, . and _",
        quote_shortened(text)
    ))
}

fn volume_yaml(volume: &Volume) -> YamlValue {
    let mut out = YamlMapBuilder::default();
    out.insert("name", yaml_text(&volume.name));
    out.insert_if_some("from", volume.from.as_ref().map(yaml_text));
    out.insert_if_some("target", volume.target.as_ref().map(yaml_text));
    out.insert_flag("read_only", volume.read_only);
    out.insert_flag("no_copy", volume.no_copy);
    out.into_value()
}
