//! The `spec` of a virtual machine: its disk image, size, network, graphics and kernel.

use serde::{Deserialize, Serialize};

use super::field_values::{find_entry, is_engine_name, parse_absolute_path, parse_memory};
use super::process::{LIMIT_KEYS, parse_optional};
use super::workload::LIBVIRT;
use super::{MachineBoot, MachineGraphics, MachineNetwork, MachineWorkload};
use crate::document::{
    Field, Fields, KeyDoc, YamlMapBuilder, YamlValue, key, quote_shortened, yaml_choice, yaml_text,
    yaml_unquoted,
};
use crate::units::MemoryMib;

/// The state folder of every machine that keeps its disk.
pub const MACHINE_STATE_DIR: &str = "disk";
const MAX_CLOUD_INIT_BYTES: usize = 16 << 10;
const GRAPHICS_NAMES: [(&str, MachineGraphics); 3] =
    [("none", MachineGraphics::None), ("vnc", MachineGraphics::Vnc), ("spice", MachineGraphics::Spice)];
const MIN_MEMORY_MIB: u64 = 16;
const MAX_CPUS: u32 = 512;
/// The longest command line that Linux accepts.
const MAX_ARGUMENTS_BYTES: usize = 2_048;
/// The longest name that an interface of a host may have.
const MAX_BRIDGE_BYTES: usize = 15;

/// The keys of a machine that [`MachineWorkload`] cannot take, because its stored form is fixed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct MachineOptions {
    /// True if each placement begins with a new disk.
    pub disposable: bool,
    /// A smaller disk is grown to this size before a boot.
    pub disk_size: Option<MemoryMib>,
    /// The `user-data` for cloud-init.
    pub user_data: Option<String>,
    /// The `network-config` for cloud-init.
    pub network_config: Option<String>,
}

#[rustfmt::skip]
pub(super) const KEYS: &[KeyDoc] = &[
    key("spec.vm_image", "path", "required", "vm_image: /srv/images/web.qcow2", "Image from which the disk of the virtual machine is made at its first start").only(LIBVIRT),
    key("spec.vm_disk_size", "size", "that of the image", "vm_disk_size: 20g", "Size to which the disk is grown before a boot. A disk never shrinks").only(LIBVIRT),
    key("spec.vm_disposable", "true or false", "false", "vm_disposable: true", "Begins each placement with a new disk, instead of keeping the disk as the instance's state").only(LIBVIRT),
    key("spec.vm_user_data", "text", "none", "vm_user_data: \"#cloud-config\"", "The user-data for cloud-init in the guest, up to 16 KiB").only(LIBVIRT),
    key("spec.vm_network_config", "text", "none", "vm_network_config: \"version: 2\"", "The network-config for cloud-init in the guest, up to 16 KiB").only(LIBVIRT),
    key("spec.vm_memory", "size", "required", "vm_memory: 2g", "Memory of the virtual machine, at least 16 MiB. A plain number means MiB").only(LIBVIRT),
    key("spec.vm_cpus", "1 to 512", "1", "vm_cpus: 2", "Number of virtual CPUs").only(LIBVIRT),
    key("spec.vm_network", "none, user, bridge:NAME or network:NAME", "`network:default`", "vm_network: bridge:br0", "Network that the virtual machine is connected to").only(LIBVIRT),
    key("spec.vm_graphics", "none, vnc or spice", "`none`", "vm_graphics: vnc", "Protocol for the virtual machine's display, which listens on loopback only").only(LIBVIRT),
    key("spec.boot", "mapping", "from the image", "boot: {kernel: /srv/vmlinuz, arguments: console=ttyS0}", "Boots a kernel directly, instead of the boot loader in the image").only(LIBVIRT),
    key("spec.boot.kernel", "path", "required", "kernel: /srv/vmlinuz", "Path of the kernel").only(LIBVIRT),
    key("spec.boot.initrd", "path", "none", "initrd: /srv/initrd", "Path of the initial RAM disk").only(LIBVIRT),
    key("spec.boot.arguments", "text", "none", "arguments: console=ttyS0", "Kernel command line").only(LIBVIRT),
];

pub(super) fn parse_machine(map: &Fields<'_>) -> Option<MachineWorkload> {
    let remedy = "write spec: {vm_image: /srv/images/web.qcow2, vm_memory: 1024}";
    let field = map.require("spec", remedy)?;
    let map = field.parse_fields_with_hints(&field.list_keys_of("libvirt"), explain_foreign_key)?;
    let image = map
        .require("vm_image", "write vm_image: /srv/images/web.qcow2, a path of the host")
        .and_then(|field| parse_absolute_path(&field));
    let memory = map
        .require("vm_memory", "write vm_memory: 1024, in MiB")
        .and_then(|field| parse_memory(&field, MIN_MEMORY_MIB));
    let cpus = map.get("vm_cpus").map_or(Some(1), |field| field.parse_whole(1..=MAX_CPUS));
    let network = map.get("vm_network").map_or_else(
        || Some(MachineNetwork::Network("default".to_owned())),
        |field| field.parse_with(256, "write none, user, network:NAME or bridge:NAME", parse_network),
    );
    let graphics = map
        .get("vm_graphics")
        .map_or(Some(MachineGraphics::None), |field| field.parse_choice(&GRAPHICS_NAMES));
    let boot = parse_optional(map.get("boot"), |field| parse_boot(&field));
    Some(MachineWorkload {
        image: image?,
        memory: memory?,
        cpus: cpus?,
        network: network?,
        graphics: graphics?,
        boot: boot?,
    })
}

/// Returns `None` if all keys have their defaults, or after an error.
pub(super) fn parse_machine_options(service: &Fields<'_>) -> Option<Box<MachineOptions>> {
    let spec = service.get("spec")?;
    let find = |key: &str| find_entry(&spec, key);
    let options = MachineOptions {
        disposable: find("vm_disposable").and_then(|field| field.parse_bool()).unwrap_or(false),
        disk_size: find("vm_disk_size").and_then(|field| parse_memory(&field, 1)),
        user_data: find("vm_user_data").and_then(|field| field.parse_text(MAX_CLOUD_INIT_BYTES)),
        network_config: find("vm_network_config").and_then(|field| field.parse_text(MAX_CLOUD_INIT_BYTES)),
    };
    if options.disposable
        && let Some(state) = service.get("state")
    {
        return state.report_error("a disposable disk is not kept", "remove state, or spec.vm_disposable");
    }
    (options != MachineOptions::default()).then(|| Box::new(options))
}

/// Explains why a key of another executor does not apply to a virtual machine, and what to use instead.
fn explain_foreign_key(key: &str) -> Option<(String, String)> {
    let (why, remedy) = match key {
        "command" => {
            ("a virtual machine runs what its image holds", "remove it; vm_cpus and vm_memory are its size")
        }
        "user" => {
            ("a virtual machine has accounts of its own", "remove it; vm_cpus and vm_memory are its size")
        }
        "cpu_limit" => ("a virtual machine is limited by its size", "write vm_cpus instead"),
        "memory_limit" | "memory_high" => {
            ("a virtual machine is limited by its size", "write vm_memory instead")
        }
        other if LIMIT_KEYS.iter().any(|row| row.name() == other) => {
            ("a virtual machine is limited by its size", "remove it; vm_cpus and vm_memory are its size")
        }
        _ => return None,
    };
    Some((why.to_owned(), remedy.to_owned()))
}

fn parse_network(text: &str) -> Result<MachineNetwork, String> {
    let invalid = || Err(format!("{} is not a network", quote_shortened(text)));
    let (kind, name) = match text.split_once(':') {
        Some(pair) => pair,
        None if text == "none" => return Ok(MachineNetwork::None),
        None if text == "user" => return Ok(MachineNetwork::User),
        // The kind alone means that the name was forgotten.
        None if text == "network" || text == "bridge" => return invalid(),
        None => ("network", text),
    };
    match kind {
        "network" if is_engine_name(name) => Ok(MachineNetwork::Network(name.to_owned())),
        "bridge" if is_engine_name(name) && name.len() <= MAX_BRIDGE_BYTES => {
            Ok(MachineNetwork::Bridge(name.to_owned()))
        }
        _ => invalid(),
    }
}

fn parse_boot(field: &Field<'_>) -> Option<MachineBoot> {
    let map = field.parse_section()?;
    let kernel = map
        .require("kernel", "write kernel: /srv/images/vmlinuz, or remove boot to start from the image")
        .and_then(|field| parse_absolute_path(&field));
    let initrd = parse_optional(map.get("initrd"), |field| parse_absolute_path(&field));
    let arguments = map.get("arguments").map_or(Some(String::new()), |field| {
        field.parse_with(MAX_ARGUMENTS_BYTES, "write them in one text, such as console=ttyS0", |text| {
            let bad = text.chars().any(char::is_control);
            if bad { Err("a control character is in the arguments") } else { Ok(text.to_owned()) }
        })
    });
    Some(MachineBoot { kernel: kernel?, initrd: initrd?, arguments: arguments? })
}

pub(super) fn insert_machine(out: &mut YamlMapBuilder, machine: &MachineWorkload) {
    out.insert("vm_image", yaml_text(&machine.image));
    out.insert("vm_memory", yaml_unquoted(machine.memory.0));
    out.insert("vm_cpus", yaml_unquoted(machine.cpus));
    let network = match &machine.network {
        MachineNetwork::None => "none".to_owned(),
        MachineNetwork::Network(name) => format!("network:{name}"),
        MachineNetwork::Bridge(name) => format!("bridge:{name}"),
        MachineNetwork::User => "user".to_owned(),
    };
    out.insert("vm_network", yaml_text(network));
    out.insert("vm_graphics", yaml_choice(&GRAPHICS_NAMES, &machine.graphics));
    out.insert_if_some("boot", machine.boot.as_ref().map(boot_yaml));
}

pub(super) fn insert_machine_options(out: &mut YamlMapBuilder, options: &MachineOptions) {
    out.insert_if_some("vm_disk_size", options.disk_size.map(|size| yaml_unquoted(size.0)));
    out.insert_flag("vm_disposable", options.disposable);
    out.insert_if_some("vm_user_data", options.user_data.as_ref().map(yaml_text));
    out.insert_if_some("vm_network_config", options.network_config.as_ref().map(yaml_text));
}

fn boot_yaml(boot: &MachineBoot) -> YamlValue {
    let mut out = YamlMapBuilder::default();
    out.insert("kernel", yaml_text(&boot.kernel));
    out.insert_if_some("initrd", boot.initrd.as_ref().map(yaml_text));
    out.insert_if_some("arguments", (!boot.arguments.is_empty()).then(|| yaml_text(&boot.arguments)));
    out.into_value()
}
