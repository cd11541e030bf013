//! Parses [`ContainerOptions`]. The keys have the names and forms that Compose gives them.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};

use super::container_options::{GROUP_NETWORK, NO_NEW_PRIVILEGES};
use super::field_values::{MAX_PATH_BYTES, is_account_name, is_engine_name, normalize_absolute_path};
use super::mounts::check_target;
use super::volumes::parse_volumes;
use super::{ContainerOptions, Mount};
use crate::document::{Field, Fields, quote_shortened};
use crate::units::SizeUnit;

pub(super) const OPTION_KEYS: [&str; 19] = [
    "aliases",
    "volumes",
    "cap_add",
    "cap_drop",
    "ulimits",
    "tmpfs",
    "extra_hosts",
    "init",
    "read_only",
    "hostname",
    "shm_size",
    "sysctls",
    "dns",
    "devices",
    "group_add",
    "security_opt",
    "privileged",
    "keep_image_volumes",
    "no_healthcheck",
];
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

/// An invalid value is reported, which refuses the file, and is left out of the result.
pub(super) fn parse_options(map: &Fields<'_>, network: Option<&str>, mounts: &[Mount]) -> ContainerOptions {
    let list = |key, example, check: fn(&str) -> Result<String, String>| {
        map.get(key)
            .map(|field| parse_texts(&field, &format!("write {key}: [{example}]"), check))
            .unwrap_or_default()
    };
    let flag = |key| map.get(key).and_then(|field| field.parse_bool()).unwrap_or(false);
    let options = ContainerOptions {
        joins_group: network == Some(GROUP_NETWORK),
        aliases: list("aliases", "db", check_host_name),
        volumes: map.get("volumes").map(|field| parse_volumes(&field)).unwrap_or_default(),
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
    };
    let has_names = network.is_some_and(|name| !["bridge", "default", "host", "none"].contains(&name));
    if let Some(field) = map.get("aliases").filter(|_| !has_names && !options.aliases.is_empty()) {
        field.report_error::<()>("the container's network does not resolve names", "write network: group");
    }
    check_targets_differ(map, &options, mounts);
    options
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
    let parse_key = |key| {
        parse_value(&map.get(key).or_else(|| map.report_missing(key, "write {soft: 1024, hard: 4096}"))?)
    };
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
