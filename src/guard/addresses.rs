//! Adds, renews, announces and removes the floating addresses of runs. `core/model/address/lifetime.rs` explains why no two
//! hosts have the same one.
//!
//! An address is added after the run record is stored, so that the twin and the next guard know of it, and before the program
//! starts, so that the program can bind to it. It is removed after the last process has ended, so that clients see their
//! connections close.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::mpsc::{SyncSender, sync_channel};

use quorate_host::network::{
    Announcer, HostInterfaces, NetworkInterface, remove_floating_addresses, remove_unmarked_addresses,
    set_floating_address,
};
use quorate_host::system::boot_now;
use quorate_model::address::{AddressRenewal, FloatingAddress, renew_address, renewal_limit};
use quorate_model::effect::StartInstance;
use quorate_model::ids::SlotId;
use quorate_model::observation::InstanceNote;
use quorate_model::patience::PatienceTable;
use quorate_model::units::{BootMs, Millis};

use crate::guard_log::GuardLog;
use crate::records::HeldLease;
use crate::run::{InstanceRun, StartStage};
use crate::supervisor::Supervisor;

/// The first announcements follow one another quickly, in case one is lost.
const QUICK_ANNOUNCEMENTS: u32 = 5;
const QUICK_INTERVAL: Millis = Millis(1_000);
/// Later announcements keep switches from forgetting the host.
const SLOW_INTERVAL: Millis = Millis(60_000);

/// An address that has to be put back this often, each time within the span after the last, is reported.
const REPORTED_REMOVALS: u32 = 3;
const REMOVALS_SPAN: Millis = Millis(5 * 60_000);

/// What the guard remembers about the addresses of one run.
#[derive(Debug, Default)]
pub struct AddressUpkeep {
    announcements: u32,
    next_announcement: BootMs,
    /// The last error, so that it is logged only once.
    error: Option<String>,
    /// True for a run that an earlier guard started, until its addresses are renewed. They may lack the mark until then.
    pub(super) is_adopted: bool,
    /// The link of each address that was held at the last renewal, and when that was.
    held: BTreeMap<IpAddr, (NetworkInterface, BootMs)>,
    /// How often each address had to be put back recently, and when that was last.
    removals: BTreeMap<IpAddr, (u32, BootMs)>,
}

impl AddressUpkeep {
    /// Notes that an address is held on this link. Returns true if its neighbours may know another Ethernet address for it.
    fn note_held(&mut self, ip: IpAddr, link: NetworkInterface, was_missing: bool, log: &GuardLog) -> bool {
        let now = boot_now();
        let before = self.held.insert(ip, (link, now));
        // After a longer gap, the address may simply have expired.
        if was_missing
            && before.is_some_and(|(old, at)| old == link && now.duration_since(at) < QUICK_INTERVAL)
        {
            let (count, last) = self.removals.entry(ip).or_default();
            *count = if now.duration_since(*last) < REMOVALS_SPAN { count.saturating_add(1) } else { 1 };
            *last = now;
            if *count <= REPORTED_REMOVALS {
                log.write_line(&format!("another program removed {ip}; it is put back"));
            }
        }
        was_missing || before.is_none_or(|(old, _)| old != link)
    }

    fn remove(&mut self, addresses: &[IpAddr]) -> std::io::Result<()> {
        self.held.retain(|ip, _| !addresses.contains(ip));
        if self.is_adopted {
            remove_unmarked_addresses(addresses)
        } else {
            remove_floating_addresses(|ip| addresses.contains(&ip))
        }
    }

    /// The notes for the run's report.
    pub(super) fn list_notes(&self, now: BootMs) -> impl Iterator<Item = InstanceNote> {
        let frequent = self.removals.iter().filter(move |(_, (count, last))| {
            *count >= REPORTED_REMOVALS && now.duration_since(*last) < REMOVALS_SPAN
        });
        frequent.map(|(ip, _)| InstanceNote::AddressRemoved(*ip))
    }
}

pub fn list_addresses(start: &StartInstance) -> Vec<IpAddr> {
    start.spec.held_addresses().iter().map(|address| address.ip).collect()
}

impl Supervisor {
    /// Adds the addresses of a run that is about to be launched.
    pub(super) fn add_addresses(&mut self, id: &SlotId) -> Result<(), String> {
        let run = self.slots.get_mut(id).and_then(|slot| slot.run.as_mut());
        let Some(run) = run.filter(|run| run.record.start.spec.holds_addresses()) else { return Ok(()) };
        // A start that fails must not remove an address of the same form that another program has added.
        run.addresses = AddressUpkeep::default();
        hold_addresses(run, self.lease, &self.patience, &read_interfaces(&[]), &mut self.announcer, &self.log)
    }

    /// Sets the lifetimes of all addresses by the current lease. This also brings back an address that a network manager has
    /// removed.
    pub(super) fn renew_addresses(&mut self) {
        let mut interfaces = None;
        let adopted = self.list_runs().filter(|run| run.addresses.is_adopted);
        let adopted: Vec<IpAddr> = adopted.flat_map(|run| list_addresses(&run.record.start)).collect();
        for run in self.slots.values_mut().filter_map(|slot| slot.run.as_mut()) {
            let is_launched = !matches!(run.stage, StartStage::AwaitingTwin { .. });
            if !run.record.start.spec.holds_addresses() || !is_launched || run.settled_outcome().is_some() {
                continue;
            }
            let interfaces = interfaces.get_or_insert_with(|| read_interfaces(&adopted));
            let error =
                hold_addresses(run, self.lease, &self.patience, interfaces, &mut self.announcer, &self.log)
                    .err();
            log_new_error(&self.log, run, error);
        }
    }

    /// Removes a run's addresses. Returns false if one may be left; the run must then stay open.
    pub(super) fn release_addresses(&mut self, id: &SlotId) -> bool {
        let run = self.slots.get_mut(id).and_then(|slot| slot.run.as_mut());
        let Some(run) = run.filter(|run| run.record.start.spec.holds_addresses()) else { return true };
        let addresses = list_addresses(&run.record.start);
        let Err(error) = run.addresses.remove(&addresses) else { return true };
        log_new_error(&self.log, run, Some(format!("address: cannot be removed: {error}")));
        false
    }

    /// Removes the floating addresses of runs whose record is missing or cannot be read.
    pub(super) fn remove_unknown_addresses(&self) {
        let known: Vec<IpAddr> = self.list_runs().flat_map(|run| list_addresses(&run.record.start)).collect();
        if let Err(error) = remove_floating_addresses(|ip| !known.contains(&ip)) {
            self.log.write_line(&format!("an address without a record cannot be removed: {error}"));
        }
    }
}

fn read_interfaces(adopted: &[IpAddr]) -> Result<HostInterfaces, String> {
    HostInterfaces::read_with_unmarked(adopted)
        .map_err(|error| format!("the interfaces cannot be listed: {error}"))
}

fn log_new_error(log: &GuardLog, run: &mut InstanceRun, error: Option<String>) {
    if let Some(text) = error.as_ref().filter(|_| error != run.addresses.error) {
        log.write_line(&format!("{}: {text}", run.record.start.id));
    }
    run.addresses.error = error;
}

fn hold_addresses(
    run: &mut InstanceRun,
    lease: Option<HeldLease>,
    patience: &PatienceTable,
    interfaces: &Result<HostInterfaces, String>,
    announcer: &mut Announcer,
    log: &GuardLog,
) -> Result<(), String> {
    let lease = lease.unwrap_or_default().extended_for(&run.record.start.id, patience);
    let limit = renewal_limit(lease.valid_until, run.record.start.isolation)
        .filter(|_| !lease.are_deadlines_lifted());
    let upkeep = &mut run.addresses;
    let is_due = boot_now() >= upkeep.next_announcement;
    let mut result = Ok(());
    for address in run.record.start.spec.held_addresses() {
        let held =
            interfaces.as_ref().map_err(Clone::clone).and_then(|all| hold_address(address, limit, all));
        match held {
            Ok(None) => {}
            Ok(Some((link, was_missing))) => {
                let is_new = upkeep.note_held(address.ip, link, was_missing, log);
                let has_failed =
                    !link.is_up || ((is_new || is_due) && announcer.announce(address.ip, link).is_err());
                if is_new || has_failed {
                    upkeep.announcements = 0;
                }
            }
            Err(why) => {
                // The lifetime that was set before may be longer than the lease allows now.
                let _ = upkeep.remove(&[address.ip]);
                result = Err(format!("address: {why}"));
            }
        }
    }
    upkeep.is_adopted &= upkeep.held.len() < run.record.start.spec.held_addresses().len();
    if is_due || upkeep.announcements == 0 {
        upkeep.announcements = upkeep.announcements.saturating_add(1);
        let interval =
            if upkeep.announcements < QUICK_ANNOUNCEMENTS { QUICK_INTERVAL } else { SLOW_INTERVAL };
        upkeep.next_announcement = boot_now() + interval;
    }
    result
}

/// Adds or renews one address. Returns its link and whether the address is new there, or `None` after the limit.
fn hold_address(
    address: &FloatingAddress,
    limit: Option<BootMs>,
    interfaces: &HostInterfaces,
) -> Result<Option<(NetworkInterface, bool)>, String> {
    let ip = address.ip;
    let describe = |error| format!("{ip} cannot be added: {error}");
    let link = interfaces.choose_link(address)?;
    let previous = interfaces.find_floating(ip);
    if previous.is_some_and(|index| index != link.index) {
        remove_floating_addresses(|other| other == ip).map_err(describe)?;
    }
    match renew_address(limit, boot_now, |lifetime| set_floating_address(ip, link, lifetime))
        .map_err(describe)?
    {
        AddressRenewal::Held => Ok(Some((link, previous != Some(link.index)))),
        AddressRenewal::Skipped => Ok(None),
        AddressRenewal::TooLate => Err(format!("the lease expired while {ip} was being renewed")),
    }
}

/// Removes addresses for the twin. It uses a thread, because a call can wait for the kernel's network lock, and that must not
/// delay a kill.
#[derive(Default)]
pub struct AddressRemover(Option<SyncSender<Vec<IpAddr>>>);

impl AddressRemover {
    /// Requests the removal, unless an earlier request is still waiting. The twin repeats its requests.
    pub fn request_removal(&mut self, addresses: Vec<IpAddr>) {
        if addresses.is_empty() {
            return;
        }
        if self.0.is_none() {
            let (sender, requests) = sync_channel::<Vec<IpAddr>>(1);
            let work = move || {
                requests.iter().for_each(|all| drop(remove_floating_addresses(|ip| all.contains(&ip))));
            };
            self.0 = std::thread::Builder::new()
                .name("twin-addresses".to_owned())
                .spawn(work)
                .ok()
                .map(|_| sender);
        }
        if let Some(sender) = &self.0 {
            let _ = sender.try_send(addresses);
        }
    }
}
