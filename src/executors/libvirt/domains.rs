//! libvirt calls on domains, made on a connection's thread. Each call is safe to repeat.

use std::collections::BTreeMap;

use quorate_formats::report::write_note;
use quorate_host::layout::parse_run_name;
use quorate_host::ports::{EngineRun, EngineRunStage, RunId};
use quorate_model::observation::{Health, InstanceNote};
use virt::connect::Connect;
use virt::domain::{Domain, DomainPausedReason, DomainState, DomainStateReason};
use virt::enumutil::Enum;
use virt::error::{Error, ErrorNumber};
use virt::sys;

use crate::libvirt::connection::StillWanted;
use crate::libvirt::domain_xml::{MachinePlatform, host_arch};
use crate::libvirt::{domain_marks, migration_job};

/// The XML namespace of the metadata that marks a domain as released.
const RELEASED_NAMESPACE: &str = "https://quorate.dev/libvirt/released";

/// A machine that a full disk has paused continues once this much is free.
const RESUME_FREE_BYTES: u64 = 64 << 20;

/// The emulator for machines of this host's architecture.
pub(super) struct MachineEmulator {
    pub(super) path: String,
    /// True if libvirt reports KVM support on this host.
    pub(super) kvm: bool,
    pub(super) graphics: Vec<String>,
    pub(super) platform: MachinePlatform,
}

pub(super) fn error_message(error: Error) -> String {
    error.message().to_owned()
}

fn has_code(error: &Error, number: ErrorNumber) -> bool {
    error.code().is_known_and(|code| code == number)
}

/// The versions of libvirt and the emulator, for display.
pub(super) fn read_version(connection: &Connect) -> Result<String, String> {
    let text = |number: u32| format!("{}.{}.{}", number / 1_000_000, number / 1_000 % 1_000, number % 1_000);
    let own = connection.lib_version().map_err(error_message)?;
    let emulator = connection.hyp_version().map_err(error_message)?;
    Ok(format!("{} qemu {}", text(own), text(emulator)))
}

pub(super) fn find_emulator(connection: &Connect) -> Result<MachineEmulator, String> {
    let capabilities_for = |kind: &str| {
        connection.domain_capabilities(None, Some(host_arch()), None, Some(kind), 0).map_err(error_message)
    };
    let emulated = capabilities_for("qemu");
    let on_hardware = capabilities_for("kvm").ok();
    let text = match (emulated, &on_hardware) {
        (Ok(text), _) => text,
        (Err(_), Some(text)) => text.clone(),
        (Err(why), None) => return Err(why),
    };
    parse_emulator(&text, on_hardware.as_deref())
}

/// Parses libvirt's domain capabilities for emulation and, if available, for KVM.
fn parse_emulator(emulated: &str, on_hardware: Option<&str>) -> Result<MachineEmulator, String> {
    let document = roxmltree::Document::parse(emulated).map_err(|error| error.to_string())?;
    let node = |name: &str| document.descendants().find(|node| node.has_tag_name(name));
    let path = node("path").and_then(|node| node.text()).ok_or("libvirt names no emulator")?.to_owned();
    let graphics = node("graphics").into_iter().flat_map(|node| node.descendants());
    let graphics = graphics.filter(|node| node.has_tag_name("value")).filter_map(|node| node.text());
    let firmware = document.descendants().find(|node| node.attribute("name") == Some("firmware"));
    let has_uefi = firmware.is_some_and(|node| node.children().any(|value| value.text() == Some("efi")));
    let hardware = on_hardware.and_then(|text| roxmltree::Document::parse(text).ok());
    let has_host_model = hardware.is_some_and(|document| {
        let mut modes = document.descendants().filter(|node| node.has_tag_name("mode"));
        modes.any(|mode| {
            mode.attribute("name") == Some("host-model") && mode.attribute("supported") == Some("yes")
        })
    });
    Ok(MachineEmulator {
        path,
        kvm: on_hardware.is_some(),
        graphics: graphics.map(str::to_owned).collect(),
        platform: MachinePlatform { arch: host_arch(), has_uefi, has_host_model },
    })
}

pub(super) fn is_network_active(connection: &Connect, name: &str) -> Result<bool, String> {
    match connection.lookup_network_by_name(name) {
        Err(error) if has_code(&error, ErrorNumber::NoNetwork) => Ok(false),
        found => found.and_then(|network| network.is_active()).map_err(error_message),
    }
}

pub(super) fn check_network(connection: &Connect, name: &str) -> Result<(), String> {
    match connection.lookup_network_by_name(name) {
        Ok(network) if network.is_active().map_err(error_message)? => Ok(()),
        Ok(_) => Err(format!(
            "spec.vm_network: {name} is not active here; run virsh net-autostart {name} and virsh net-start {name}"
        )),
        Err(error) if has_code(&error, ErrorNumber::NoNetwork) => Err(format!(
            "spec.vm_network: libvirt has no network {name} here; define it, or write none, user or bridge:NAME"
        )),
        Err(error) => Err(format!("spec.vm_network: {name} cannot be asked about: {}", error_message(error))),
    }
}

pub(super) fn find_domain(connection: &Connect, name: &str) -> Result<Option<Domain>, String> {
    match connection.lookup_domain_by_name(name) {
        Ok(domain) => Ok(Some(domain)),
        Err(error) if has_code(&error, ErrorNumber::NoDomain) => Ok(None),
        Err(error) => Err(error_message(error)),
    }
}

/// Starts a domain in the paused state. If the caller has stopped waiting by then, the domain is destroyed again.
pub(super) fn create_domain(
    connection: &Connect,
    name: &str,
    xml: &str,
    wanted: StillWanted<'_>,
) -> Result<(), String> {
    destroy_domain(connection, name)?;
    if !wanted() {
        return Err(format!("{name} was called off"));
    }
    let domain = connection.create_domain_xml(xml, sys::VIR_DOMAIN_START_PAUSED).map_err(error_message)?;
    if !wanted() {
        let _ = domain.destroy();
    }
    Ok(())
}

/// Resumes a domain that was started paused, and records the release in its metadata, so that a later deliberate pause
/// is not undone.
pub(super) fn release_domain(
    connection: &Connect,
    name: &str,
    wanted: StillWanted<'_>,
) -> Result<(), String> {
    let Some(domain) = find_domain(connection, name)? else { return Err(format!("{name} is gone")) };
    // The guard held the run when the caller made this request. If the daemon has hung since then, the caller has timed
    // out and the guard may have given up the run, so the domain must stay paused.
    let awaits_release = !was_released(&domain)
        || migration_job::is_paused_for_migration(&domain).map_err(error_message)?
            && !migration_job::is_leaving(&domain);
    if !awaits_release || !wanted() {
        return Ok(());
    }
    domain.resume().map_err(error_message)?;
    mark_released(&domain).map_err(error_message)
}

fn was_released(domain: &Domain) -> bool {
    let kind = sys::VIR_DOMAIN_METADATA_ELEMENT as i32;
    domain.metadata(kind, Some(RELEASED_NAMESPACE), sys::VIR_DOMAIN_AFFECT_LIVE).is_ok()
}

fn mark_released(domain: &Domain) -> Result<(), Error> {
    let kind = sys::VIR_DOMAIN_METADATA_ELEMENT as i32;
    let key = Some("released");
    let space = Some(RELEASED_NAMESPACE);
    domain.set_metadata(kind, Some("<released/>"), key, space, sys::VIR_DOMAIN_AFFECT_LIVE)
}

/// Lists an owner's domains as runs. `names` maps domain names to runs, for domains not named after their run.
pub(super) fn list_runs(
    connection: &Connect,
    owner: &str,
    names: &BTreeMap<String, RunId>,
) -> Result<Vec<EngineRun>, String> {
    let listed = connection.list_all_domains(0).map_err(error_message)?;
    let own = listed.iter().filter_map(|domain| {
        let name = domain.name().ok()?;
        let run = names.get(&name).cloned().or_else(|| parse_run_name(owner, &name))?;
        let (stage, paused) = run_stage(domain, &name);
        // The pause of a move is no fault, but health checks must not count during it either.
        let fault = paused.filter(|_| !migration_job::is_paused_for_migration(domain).unwrap_or(true));
        let health = fault.map(|why| (Health::Unhealthy, format!("paused: {why}")));
        let mut notes = domain_marks::DomainMarks::for_owner(owner).read_notes(&name);
        notes.extend(paused.map(|why| write_note(&InstanceNote::Paused(why.to_owned())).into_owned()));
        Some(EngineRun { run, stage, health, usage: None, unenforced: notes })
    });
    Ok(own.collect())
}

/// Returns the stage of a domain and, if it was paused after running, the reason.
fn run_stage(domain: &Domain, name: &str) -> (EngineRunStage, Option<&'static str>) {
    let exited = || EngineRunStage::Exited(domain_marks::read_exit(name).unwrap_or_default());
    // The domain has disappeared since it was listed.
    let Ok((state, reason)) = domain.state() else { return (exited(), None) };
    if matches!(state, Enum::Known(DomainState::Shutoff | DomainState::Crashed)) {
        return (exited(), None);
    }
    let Some(pid) = domain_marks::find_process(name) else { return (EngineRunStage::Created, None) };
    if !matches!(state, Enum::Known(DomainState::Paused)) {
        return (EngineRunStage::Running(pid), None);
    }
    let reason = match reason {
        Enum::Known(DomainStateReason::Paused(Enum::Known(reason))) => reason,
        _ => DomainPausedReason::Unknown,
    };
    let why = match reason {
        DomainPausedReason::IOError => {
            // QEMU pauses only for lack of space, and then repeats the write. The guard has held this run all along.
            if measure_free_bytes(domain).is_some_and(|free| free >= RESUME_FREE_BYTES) {
                let _retried_by_the_next_listing = domain.resume();
            }
            "the host's disk is full; free space there to let it continue"
        }
        DomainPausedReason::Watchdog => "its watchdog says that it hangs",
        DomainPausedReason::Crashed => "its system crashed",
        DomainPausedReason::Save | DomainPausedReason::Dump | DomainPausedReason::Snapshot => {
            "a copy of it is being made"
        }
        // Either the final phase of a migration, or the migration failed in that phase and the domain must be resumed.
        DomainPausedReason::Migration if migration_job::is_leaving(domain) => {
            "its memory is being sent to another node"
        }
        DomainPausedReason::Migration => return (EngineRunStage::AwaitingRelease(pid), None),
        _ if !was_released(domain) => return (EngineRunStage::AwaitingRelease(pid), None),
        _ => "somebody paused it; run virsh resume to let it go on",
    };
    (EngineRunStage::Running(pid), Some(why))
}

/// The space that an emulator may still use on the file system of the domain's disk.
fn measure_free_bytes(domain: &Domain) -> Option<u64> {
    let text = domain.xml_desc(0).ok()?;
    let document = roxmltree::Document::parse(&text).ok()?;
    let disk = document.descendants().find(|node| node.has_tag_name("disk"))?;
    let path = disk.children().find_map(|node| node.attribute("file"))?;
    rustix::fs::statvfs(path).ok().map(|found| found.f_bavail.saturating_mul(found.f_frsize))
}

/// Asks the guest to shut down, if the domain exists.
pub(super) fn press_power_button(connection: &Connect, name: &str) -> Result<(), String> {
    let Some(domain) = find_domain(connection, name)? else { return Ok(()) };
    match domain.shutdown_flags(sys::VIR_DOMAIN_SHUTDOWN_ACPI_POWER_BTN) {
        Ok(()) => Ok(()),
        Err(error) if has_code(&error, ErrorNumber::OperationInvalid) => Ok(()),
        Err(error) => Err(error_message(error)),
    }
}

/// Destroys a domain, if it exists.
pub(super) fn destroy_domain(connection: &Connect, name: &str) -> Result<(), String> {
    let Some(domain) = find_domain(connection, name)? else { return Ok(()) };
    match domain.destroy() {
        Ok(()) => Ok(()),
        Err(error)
            if has_code(&error, ErrorNumber::NoDomain) || has_code(&error, ErrorNumber::OperationInvalid) =>
        {
            Ok(())
        }
        Err(error) => Err(error_message(error)),
    }
}

/// The UUID by which libvirt distinguishes hosts.
pub(super) fn host_uuid(connection: &Connect) -> Result<String, String> {
    let text = connection.capabilities().map_err(error_message)?;
    let document = roxmltree::Document::parse(&text).map_err(|error| error.to_string())?;
    let host = document.descendants().find(|node| node.has_tag_name("host"));
    let uuid = host
        .and_then(|host| host.children().find(|node| node.has_tag_name("uuid")))
        .and_then(|node| node.text());
    uuid.map(str::to_owned).ok_or_else(|| "libvirt does not name its host".to_owned())
}

pub(super) fn require_domain(connection: &Connect, name: &str) -> Result<Domain, String> {
    find_domain(connection, name)?.ok_or_else(|| format!("{name} is not here"))
}

/// A domain's XML for another host.
pub(super) fn migratable_xml(connection: &Connect, name: &str) -> Result<String, String> {
    let flags = sys::VIR_DOMAIN_XML_MIGRATABLE | sys::VIR_DOMAIN_XML_SECURE;
    require_domain(connection, name)?.xml_desc(flags).map_err(error_message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn firmware_and_processor_are_those_that_libvirt_offers() {
        // As libvirt 9.0 answers on a 64-bit Arm host, shortened.
        let arm = "<domainCapabilities><path>/usr/bin/qemu-system-aarch64</path><domain>kvm</domain>\
                   <os supported='yes'><enum name='firmware'><value>efi</value></enum></os>\
                   <cpu><mode name='host-passthrough' supported='yes'/><mode name='host-model' supported='no'/></cpu>\
                   <devices><graphics supported='yes'><enum name='type'><value>vnc</value></enum></graphics></devices>\
                   </domainCapabilities>";
        let emulator = parse_emulator(arm, Some(arm)).unwrap();
        assert!(emulator.kvm && emulator.platform.has_uefi && !emulator.platform.has_host_model);
        assert_eq!(emulator.graphics, ["vnc"]);
        let pc = arm.replace("<value>efi</value>", "").replace("supported='no'", "supported='yes'");
        let emulator = parse_emulator(&pc, Some(&pc)).unwrap();
        assert!(!emulator.platform.has_uefi && emulator.platform.has_host_model);
        assert!(!parse_emulator(&pc, None).unwrap().kvm);
    }
}
