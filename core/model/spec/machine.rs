//! Parses a virtual machine's spec: its disk image, size, network, graphics and kernel.

use super::process::{LIMIT_KEYS, parse_memory, parse_optional};
use super::{MachineBoot, MachineGraphics, MachineNetwork, MachineWorkload};
use crate::document::{Field, Fields, quote_shortened};
use crate::spec::field_values::{ABSOLUTE_REMEDY, MAX_PATH_BYTES, is_engine_name, normalize_absolute_path};

const KEYS: [&str; 6] = ["vm_image", "vm_memory", "vm_cpus", "vm_network", "vm_graphics", "boot"];
const MIN_MEMORY_MIB: u64 = 16;
const MAX_CPUS: u32 = 512;
/// The longest command line that Linux accepts.
const MAX_ARGUMENTS_BYTES: usize = 2_048;
/// The longest name that an interface of a host may have.
const MAX_BRIDGE_BYTES: usize = 15;

pub(super) fn parse_machine(map: &Fields<'_>) -> Option<MachineWorkload> {
    let remedy = "write spec: {vm_image: /srv/images/web.qcow2, vm_memory: 1024}";
    let Some(field) = map.get("spec") else { return map.report_missing("spec", remedy) };
    let map = field.parse_fields_with_hints(&KEYS, explain_foreign_key)?;
    let image = match map.get("vm_image") {
        Some(field) => parse_absolute_path(&field),
        None => map.report_missing("vm_image", "write vm_image: /srv/images/web.qcow2, a path of the host"),
    };
    let memory = match map.get("vm_memory") {
        Some(field) => parse_memory(&field, MIN_MEMORY_MIB),
        None => map.report_missing("vm_memory", "write vm_memory: 1024, in MiB"),
    };
    let cpus = map.get("vm_cpus").map_or(Some(1), |field| field.parse_whole(1..=MAX_CPUS));
    let network = map.get("vm_network").map_or_else(
        || Some(MachineNetwork::Network("default".to_owned())),
        |field| field.parse_with(256, "write none, user, network:NAME or bridge:NAME", parse_network),
    );
    let graphics = map.get("vm_graphics").map_or(Some(MachineGraphics::None), |field| {
        field.parse_choice(&[
            ("none", MachineGraphics::None),
            ("vnc", MachineGraphics::Vnc),
            ("spice", MachineGraphics::Spice),
        ])
    });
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
        other if LIMIT_KEYS.contains(&other) => {
            ("a virtual machine is limited by its size", "remove it; vm_cpus and vm_memory are its size")
        }
        _ => return None,
    };
    Some((why.to_owned(), remedy.to_owned()))
}

fn parse_absolute_path(field: &Field<'_>) -> Option<String> {
    field.parse_with(MAX_PATH_BYTES, ABSOLUTE_REMEDY, normalize_absolute_path)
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
    let map = field.parse_fields(&["kernel", "initrd", "arguments"])?;
    let kernel = match map.get("kernel") {
        Some(field) => parse_absolute_path(&field),
        None => map.report_missing(
            "kernel",
            "write kernel: /srv/images/vmlinuz, or remove boot to start from the image",
        ),
    };
    let initrd = parse_optional(map.get("initrd"), |field| parse_absolute_path(&field));
    let arguments = map.get("arguments").map_or(Some(String::new()), |field| {
        field.parse_with(MAX_ARGUMENTS_BYTES, "write them in one text, such as console=ttyS0", |text| {
            let bad = text.chars().any(char::is_control);
            if bad { Err("a control character is in the arguments") } else { Ok(text.to_owned()) }
        })
    });
    Some(MachineBoot { kernel: kernel?, initrd: initrd?, arguments: arguments? })
}
