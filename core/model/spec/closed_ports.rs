//! Decides which ports of an instance its node closes to the public side.

use core::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::{ServiceSpec, Transport, Workload};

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
    /// `drawn` are the instance's automatic ports, and `local` is the node's address on its host.
    pub fn list_closed_ports(&self, drawn: &[u16], local: IpAddr) -> Vec<ClosedPort> {
        let bound = ClosedAddresses::Only(local);
        let unbound = ClosedAddresses::AllExcept(self.addresses.iter().map(|address| address.ip).collect());
        let mut closed = Vec::new();
        for (_, port) in self.list_host_ports(drawn) {
            let mut close = |transport: Transport, addresses: &ClosedAddresses| {
                closed.push(ClosedPort { transport, number: port.host, addresses: addresses.clone() });
            };
            if matches!(self.workload, Workload::Container(_)) {
                if self.listen.is_some_and(|listen| listen.closes(&port, drawn)) {
                    close(port.transport, &bound);
                }
            } else if self.has_private_ports() {
                close(Transport::Tcp, if self.addresses.is_empty() { &bound } else { &unbound });
            } else if self.database.is_none() && drawn.contains(&port.host) {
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
        let process = "spec: {command: [a], ports: {http: 80, health: auto}}";
        for (keys, listen, wanted) in [
            (container, "listen: auto", vec![(Tcp, 20_001, false)]),
            (container, "listen: private", vec![(Tcp, 20_001, false), (Udp, 53, false)]),
            (container, "listen: all", vec![]),
            ("database: redis", "listen: auto", vec![(Tcp, 6379, false)]),
            ("database: redis", "listen: all", vec![]),
            (process, "", vec![(Tcp, 20_001, true), (Udp, 20_001, true)]),
        ] {
            let closed = one(&format!("name: a\n{keys}\n{listen}")).list_closed_ports(&[20_001], local);
            assert!(closed.iter().all(|port| port.covers(local)));
            let found = closed.iter().map(|port| (port.transport, port.number, port.covers(other)));
            assert_eq!(Vec::from_iter(found), wanted, "{keys} {listen}");
        }
    }
}
