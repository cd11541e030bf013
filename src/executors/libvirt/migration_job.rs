//! libvirt's migration job, which sends a running domain to another host. Like every libvirt call, these run on a
//! connection's thread.

use std::ffi::CStr;
use std::path::Path;
use std::ptr::null_mut;
use std::time::Duration;

use quorate_host::ports::{MigrationSocket, MigrationTarget};
use virt::connect::Connect;
use virt::domain::{Domain, DomainPausedReason, DomainState, DomainStateReason, MigrateParameters};
use virt::enumutil::Enum;
use virt::error::Error;
use virt::sys;

use crate::libvirt::DomainType;
use crate::libvirt::connection::StillWanted;
use crate::libvirt::domains::{error_message, find_domain, require_domain};

/// The first QEMU that notices every write of an emulated guest while its memory is sent, as libvirt numbers versions.
const FIRST_EXACT_EMULATOR: u32 = 9_000_000;

/// True if the guest has to be paused while its memory is sent. An earlier QEMU marks a page as sent without resetting
/// the emulated processor's cached right to write there. Later writes go unnoticed, and the guest arrives with outdated
/// pages. With KVM, the kernel tracks the writes.
fn needs_pause(xml: &str, emulator_version: u32) -> bool {
    let is_on_hardware = roxmltree::Document::parse(xml)
        .is_ok_and(|document| document.root_element().attribute("type") == Some(DomainType::Kvm.as_str()));
    !is_on_hardware && emulator_version < FIRST_EXACT_EMULATOR
}

/// Live-migrates a domain through the sockets in `socket_folder`. The domain arrives paused on the target, as
/// `target.name`. On success it no longer exists here; if it could not be sent, it continues to run here.
pub(super) fn send_domain(
    connection: &Connect,
    name: &str,
    target_xml: &str,
    target: &MigrationTarget,
    socket_folder: &Path,
    wanted: StillWanted<'_>,
) -> Result<(), String> {
    let domain = require_domain(connection, name)?;
    let socket = |socket: MigrationSocket| socket_folder.join(socket.file_name()).display().to_string();
    let parameters = MigrateParameters {
        dest_name: Some(target.name.clone()),
        dest_xml: Some(target_xml.to_owned()),
        uri: Some(format!("unix://{}", socket(MigrationSocket::Memory))),
        disks_uri: Some(format!("unix://{}", socket(MigrationSocket::Disks))),
        ..MigrateParameters::default()
    };
    let disk_flag = if target.takes_whole_disk() {
        sys::VIR_MIGRATE_NON_SHARED_DISK
    } else {
        sys::VIR_MIGRATE_NON_SHARED_INC
    };
    let mut flags = sys::VIR_MIGRATE_PEER2PEER | sys::VIR_MIGRATE_PAUSED | disk_flag;
    // Without these flags, libvirt still copies the disk while the guest runs, and pauses it only for the memory.
    if !needs_pause(target_xml, connection.hyp_version().map_err(error_message)?) {
        // Auto-converge throttles a machine that changes its memory faster than the memory can be sent.
        flags |= sys::VIR_MIGRATE_LIVE | sys::VIR_MIGRATE_AUTO_CONVERGE;
    }
    if !wanted() {
        return Err("it was called off".to_owned());
    }
    let engine = format!("qemu+unix:///system?socket={}", socket(MigrationSocket::Engine));
    domain.migrate_to_uri3(Some(&engine), parameters, flags).map_err(error_message)
}

/// How much of a domain was sent, and how much is left, in bytes.
pub(super) fn read_progress(connection: &Connect, name: &str) -> Result<(u64, u64), String> {
    let job = require_domain(connection, name)?.job_info().map_err(error_message)?;
    Ok((job.data_processed.unwrap_or(0), job.data_remaining.unwrap_or(0)))
}

/// True if the domain has an active job, which is taken to be an outgoing migration.
pub(super) fn is_leaving(domain: &Domain) -> bool {
    domain.job_info().is_ok_and(|job| job.r#type.cast_unsigned() != sys::VIR_DOMAIN_JOB_NONE)
}

/// True if the domain may still migrate away, or may already have done so unnoticed.
pub(super) fn may_be_leaving(connection: &Connect, name: &str) -> Result<bool, String> {
    let Some(domain) = find_domain(connection, name)? else { return Ok(true) };
    Ok(is_leaving(&domain) || is_paused_for_migration(&domain).map_err(error_message)?)
}

/// True if the domain is paused because of an outgoing or incoming migration.
pub(super) fn is_paused_for_migration(domain: &Domain) -> Result<bool, Error> {
    let (state, reason) = domain.state()?;
    let migration_reason = DomainStateReason::Paused(Enum::Known(DomainPausedReason::Migration));
    Ok(matches!(state, Enum::Known(DomainState::Paused))
        && matches!(reason, Enum::Known(reason) if reason == migration_reason))
}

/// Aborts the migration of a domain, which continues to run here.
pub(super) fn abort_migration(connection: &Connect, name: &str) -> Result<(), String> {
    let domain = require_domain(connection, name)?;
    #[expect(unsafe_code, reason = "the library has no call for it; the domain outlives it")]
    let result = unsafe { sys::virDomainAbortJob(domain.as_ptr()) };
    if result < 0 { Err(error_message(Error::last_error())) } else { Ok(()) }
}

/// If the domain has arrived completely, returns how long it kept running after the migration began.
pub(super) fn find_arrival(connection: &Connect, name: &str) -> Result<Option<Duration>, String> {
    let Some(domain) = find_domain(connection, name)? else { return Ok(None) };
    let (state, _) = domain.state().map_err(error_message)?;
    if !matches!(state, Enum::Known(DomainState::Paused))
        || is_paused_for_migration(&domain).map_err(error_message)?
    {
        return Ok(None);
    }
    Ok(Some(Duration::from_millis(runtime_while_sent_ms(&domain))))
}

/// Returns how long a received domain kept running during its migration, in milliseconds, or 0 if libvirt no longer has
/// the statistics.
fn runtime_while_sent_ms(domain: &Domain) -> u64 {
    let flags = sys::VIR_DOMAIN_JOB_STATS_COMPLETED | sys::VIR_DOMAIN_JOB_STATS_KEEP_COMPLETED;
    let mut kind = 0;
    let mut list = null_mut();
    let mut count = 0;
    #[expect(unsafe_code, reason = "the library takes the answer without a job for a list at address zero")]
    // SAFETY: libvirt allocates the list, only libvirt reads it, with the length that libvirt returned, and it is freed
    // once.
    unsafe {
        if sys::virDomainGetJobStats(domain.as_ptr(), &mut kind, &mut list, &mut count, flags) < 0 {
            return 0;
        }
        let number = |name: &CStr| {
            let mut value = 0;
            let found =
                !list.is_null() && sys::virTypedParamsGetULLong(list, count, name.as_ptr(), &mut value) == 1;
            if found { value } else { 0 }
        };
        let elapsed = number(sys::VIR_DOMAIN_JOB_TIME_ELAPSED);
        let downtime = number(sys::VIR_DOMAIN_JOB_DOWNTIME);
        if !list.is_null() {
            sys::virTypedParamsFree(list, count);
        }
        elapsed.saturating_sub(downtime)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_guest_that_an_earlier_qemu_emulates_is_paused_for_its_memory() {
        assert!(needs_pause("<domain type='qemu'/>", 7_002_022));
        assert!(!needs_pause("<domain type='qemu'/>", 9_000_000));
        assert!(!needs_pause("<domain type='kvm'/>", 7_002_022));
    }
}
