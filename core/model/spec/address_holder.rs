//! Which instance holds a service's addresses.
//!
//! A single exclusive instance holds them itself, from before its start until after its stop. For several instances the
//! cluster runs an *address holder*: an exclusive service named `NAME.address`, whose one instance does nothing and is placed
//! beside a healthy instance of `NAME`.

use std::collections::BTreeMap;

use super::{
    HealthPolicy, OnFailure, Placement, Priority, ProcessWorkload, ResourceLimits, RestartPolicy,
    ServiceSpec, SpecOrigin, StopPolicy, UpdatePolicy, Workload,
};
use crate::address::{FloatingAddress, MIN_ADDRESS_GRACE};
use crate::ids::{AssetName, NameError, ServiceName};
use crate::units::Millis;

impl ServiceName {
    /// The name of this service's address holder.
    pub fn address_holder(&self) -> Result<Self, NameError> {
        Self::new(format!("{self}.address"))
    }
}

impl ServiceSpec {
    /// The addresses that the host has for as long as an instance of this spec runs there.
    pub fn held_addresses(&self) -> &[FloatingAddress] {
        let is_single = self.replicas <= 1 && self.exclusive != Some(false) && !self.keep_on_isolation;
        if is_single && !self.is_on_every_node() && !self.has_primary() { &self.addresses } else { &[] }
    }

    /// The secrets of the `attach` programs. The node reads their newest versions, and no instance gets them.
    pub fn list_attach_secrets(&self) -> impl Iterator<Item = &AssetName> {
        self.addresses.iter().filter_map(|address| address.secret.as_ref())
    }

    /// True if an instance of this spec holds addresses. The service is then exclusive.
    pub fn holds_addresses(&self) -> bool {
        !self.held_addresses().is_empty()
    }

    /// True if the service's addresses belong to an address holder.
    pub fn needs_address_holder(&self) -> bool {
        !self.addresses.is_empty() && !self.holds_addresses()
    }

    /// The grace period after the lease has expired. By default it is zero for low priority. With an address it is
    /// the longest one that does not delay the failover.
    pub fn isolation_grace(&self) -> Millis {
        self.stop.isolated_grace.unwrap_or(match self.priority {
            Priority::Low => Millis(0),
            _ if self.holds_addresses() || self.has_primary() => self.stop.grace.min(MIN_ADDRESS_GRACE),
            _ => self.stop.grace,
        })
    }

    /// True if systemd alone limits an ordinary stop, because the file of an installed unit sets no other grace period.
    pub fn keeps_stop_time_of_unit(&self) -> bool {
        self.workload.host_unit().is_some() && self.stop.grace == StopPolicy::DEFAULT.grace
    }

    /// The longest grace period of a planned stop. A whole operating system needs more than the default of a program.
    /// No deadline rests on this time, because the end of the lease shortens it to `isolation_grace`.
    pub fn planned_grace(&self) -> Millis {
        /// Outlasts the 90 seconds that systemd in a guest gives a unit to stop.
        const MACHINE_GRACE: Millis = Millis(120_000);
        let is_machine = matches!(self.workload, Workload::Machine(_));
        if is_machine && self.stop.grace == StopPolicy::DEFAULT.grace {
            MACHINE_GRACE
        } else {
            self.stop.grace
        }
    }

    /// The grace period that the leader waits for before the silence of a node ends a claim.
    pub fn claim_grace(&self) -> Millis {
        let least = if self.holds_addresses() { MIN_ADDRESS_GRACE } else { Millis(0) };
        self.isolation_grace().max(least)
    }

    /// The spec of this service's address holder, if it needs one. `apply` stores the result, so a change needs a level.
    pub fn address_holder_spec(&self) -> Option<Self> {
        let name = self.needs_address_holder().then(|| self.name.address_holder().ok())??;
        let workload = Workload::Process(ProcessWorkload {
            command: ["/proc/self/exe", "hold-address"].map(str::to_owned).into(),
            environment: BTreeMap::new(),
            working_dir: None,
            user: None,
            port: None,
            limits: ResourceLimits::default(),
        });
        Some(Self {
            priority: self.priority,
            exclusive: Some(true),
            addresses: self.addresses.clone(),
            placement: Placement { affinity: self.placement.affinity.clone(), ..Placement::default() },
            health: HealthPolicy { min_uptime: Some(Millis(0)), ..HealthPolicy::default() },
            stop: StopPolicy { grace: Millis(1_000), isolated_grace: Some(Millis(0)), ..StopPolicy::DEFAULT },
            restart: RestartPolicy {
                backoff_min: Millis(100),
                backoff_max: Millis(5_000),
                ..RestartPolicy::DEFAULT
            },
            // A rollback would bring back addresses that the service no longer names.
            update: Some(UpdatePolicy {
                healthy_for: Millis(0),
                on_failure: Some(OnFailure::Hold),
                ..UpdatePolicy::default()
            }),
            origin: SpecOrigin {
                restricted: self.origin.restricted,
                address_of: Some(self.name.clone()),
                one_off_of: None,
                clone_of: None,
            },
            ..Self::new(name, workload)
        })
    }
}
