//! Decides which ports of an instance its node closes to the public side.

use core::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::{Listen, ServiceSpec, Transport, Workload};
use crate::certificates::PAIR_LABEL;
use crate::front::{COPIES_PORT, HEALTH_PORT};
use crate::routes::HOST_LABEL;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ClosedAddresses {
    /// The instance binds this address, so another program may use the same port on the others.
    Only(IpAddr),
    /// The instance may bind any address. Its floating addresses are there for its clients.
    AllExcept(Vec<IpAddr>),
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClosedPort {
    pub transport: Transport,
    pub number: u16,
    pub addresses: ClosedAddresses,
}

impl ClosedPort {
    pub fn covers(&self, address: IpAddr) -> bool {
        match &self.addresses {
            ClosedAddresses::Only(closed) => *closed == address,
            ClosedAddresses::AllExcept(open) => !open.contains(&address),
        }
    }
}

impl ServiceSpec {
    /// True if only a front or the node uses this port of a process. Others may be in the catalogue for public clients.
    fn is_inner_port(&self, name: Option<&str>, is_main: bool) -> bool {
        if self.health.certificate_port.is_some() && (self.front.is_some() || self.is_outdated_front()) {
            return name == Some(HEALTH_PORT);
        }
        // The issuer of release 0.12 has no key `front`.
        let is_issuer =
            self.labels.contains_key(PAIR_LABEL) && self.ports_by_name(&[]).contains_key(COPIES_PORT);
        is_issuer || (is_main && self.labels.contains_key(HOST_LABEL))
    }

    /// `drawn` are the instance's automatic ports, and `local` is the node's address on its host.
    pub fn list_closed_ports(&self, drawn: &[u16], local: IpAddr) -> Vec<ClosedPort> {
        let bound = ClosedAddresses::Only(local);
        let unbound = ClosedAddresses::AllExcept(self.addresses.iter().map(|address| address.ip).collect());
        let mut closed = Vec::new();
        for (index, (name, port)) in self.list_host_ports(drawn).into_iter().enumerate() {
            let mut close = |transport: Transport, addresses: &ClosedAddresses| {
                closed.push(ClosedPort { transport, number: port.host, addresses: addresses.clone() });
            };
            if matches!(self.workload, Workload::Container(_)) {
                if self.listen.is_some_and(|listen| listen.closes(&port, drawn)) {
                    close(port.transport, &bound);
                }
            } else if self.database.is_some() {
                if self.has_private_ports() {
                    close(Transport::Tcp, if self.addresses.is_empty() { &bound } else { &unbound });
                }
            } else if self.has_private_ports()
                || (self.listen != Some(Listen::All)
                    && drawn.contains(&port.host)
                    && self.is_inner_port(name, index == 0))
            {
                // The file of a process does not say which transport it uses.
                close(Transport::Tcp, &unbound);
                close(Transport::Udp, &unbound);
            }
        }
        closed
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::one;
    use super::*;

    #[test]
    fn only_ports_that_are_published_on_purpose_stay_open() {
        use Transport::{Tcp, Udp};
        let [local, other] = [1, 2].map(|last| IpAddr::from([203, 0, 113, last]));
        let container = "executor: docker\nspec: {image: a, ports: ['auto:80', '53:53/udp']}";
        let process = "spec: {command: [a], port: auto}";
        let everywhere = |number: u16| vec![(Tcp, number, true), (Udp, number, true)];
        for (keys, listen, wanted) in [
            (container, "listen: auto", vec![(Tcp, 20_001, false)]),
            (container, "listen: private", vec![(Tcp, 20_001, false), (Udp, 53, false)]),
            (container, "listen: all", vec![]),
            ("database: redis", "listen: auto", vec![(Tcp, 6379, false)]),
            ("database: redis", "listen: all", vec![]),
            (process, "", vec![]),
            (process, "labels: {host: a.example}", everywhere(20_001)),
            (process, "labels: {host: a.example}\nlisten: all", vec![]),
            ("spec: {command: [a], port: 80}", "labels: {host: a.example}", vec![]),
            ("spec: {command: [a], port: 80}", "listen: private", everywhere(80)),
            ("front: {role: every_node}", "", everywhere(20_001)),
        ] {
            let closed = one(&format!("name: a\n{keys}\n{listen}")).list_closed_ports(&[20_001], local);
            assert!(closed.iter().all(|port| port.covers(local)));
            let found = closed.iter().map(|port| (port.transport, port.number, port.covers(other)));
            assert_eq!(Vec::from_iter(found), wanted, "{keys} {listen}");
        }
        let drawn = [20_001, 20_002, 20_003];
        let mut closed = one("name: a-issuer\nfront: {role: issuer}").list_closed_ports(&drawn, local);
        closed.retain(|port| port.transport == Tcp && port.covers(other));
        assert_eq!(Vec::from_iter(closed.iter().map(|port| port.number)), drawn);
    }
}
