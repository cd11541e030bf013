//! Gives each service with a port a host name and an address, which it keeps until it is deleted.

use core::net::Ipv4Addr;
use std::collections::BTreeSet;

use quorate_model::ids::ServiceName;
use quorate_model::names::{AddressRange, NAME_SUFFIX, RANGE_SETTING, format_range};

use super::{CommandResult, EntryApplier, refused};
use crate::event::{Event, Severity};
use crate::{NameRecord, RecordTable, Reply, ServiceRecord};

impl EntryApplier<'_> {
    pub(super) fn set_address_range(&mut self, range: Option<AddressRange>) -> CommandResult {
        if self.state.address_range == range {
            return Ok(Reply::Unchanged);
        }
        let endpoints = self.state.nodes.values().flat_map(|node| &node.facts.endpoints);
        let hidden = endpoints
            .filter_map(|endpoint| endpoint.host.parse::<Ipv4Addr>().ok())
            .find(|host| range.is_some_and(|range| range.contains(*host)));
        if let Some(host) = hidden {
            return Err(refused(
                format!("this range contains {host}, the address of a node"),
                "choose an unused range",
            ));
        }
        self.state.address_range = range;
        self.state.names = RecordTable::new();
        self.state.cluster.settings_changed = self.state.revision;
        // The initial value at bootstrap is not reported as a change.
        if !self.state.nodes.is_empty() {
            self.emit_event(Event::SettingsChanged(vec![format!(
                "{RANGE_SETTING} = {}",
                format_range(range)
            )]));
        }
        self.update_names(&RecordTable::new());
        Ok(Reply::Accepted)
    }

    /// Follows the services that differ from `earlier`.
    pub(super) fn update_names(&mut self, earlier: &RecordTable<ServiceName, ServiceRecord>) {
        let Some(range) = self.state.address_range else { return };
        if earlier.hash() == self.state.services.hash() {
            return;
        }
        let changed: BTreeSet<ServiceName> = self.state.services.changed_keys(earlier).cloned().collect();
        for service in changed {
            self.update_name(range, &service, false);
            self.update_name(range, &service, true);
        }
    }

    fn update_name(&mut self, range: AddressRange, service: &ServiceName, is_for_replicas: bool) {
        let prefix = if is_for_replicas { "replica." } else { "" };
        let name = format!("{prefix}{service}{NAME_SUFFIX}").to_ascii_lowercase();
        let owner = self.state.names.get(&name).map(|known| known.service.clone());
        let is_own = owner.as_ref() == Some(service);
        let Some(record) = self.state.services.get(service) else {
            if is_own {
                self.state.names.remove(&name);
            }
            return;
        };
        let has_port = !record.is_job() && record.spec.find_offered_port().is_some();
        if is_own || !has_port || (is_for_replicas && !record.spec.has_primary()) {
            return;
        }
        let why = if let Some(owner) = owner {
            format!("{owner} has that name; rename one of them")
        } else if let Some(address) = self.draw_address(range) {
            self.state.names.insert(name, NameRecord { service: service.clone(), is_for_replicas, address });
            return;
        } else {
            format!("{range} is used up; set a larger {RANGE_SETTING}")
        };
        self.emit_note(
            "service",
            service,
            Severity::Warning,
            format!("{service} is not reachable as {name}, because {why}"),
        );
    }

    /// An address is used again only after all others, so that a client that remembers it reaches no other service.
    fn draw_address(&mut self, range: AddressRange) -> Option<Ipv4Addr> {
        let first = self.state.drawn_addresses;
        let mut taken = BTreeSet::new();
        if first >= range.capacity() {
            taken.extend(self.state.names.values().map(|name| name.address));
        }
        let count =
            (first..first + range.capacity()).find(|count| !taken.contains(&range.address_at(*count)))?;
        self.state.drawn_addresses = count + 1;
        Some(range.address_at(count))
    }
}
