//! Decides that a program hangs, from the connections that it leaves in its queue. A long queue alone means only that the
//! program is busy, so one and the same client has to stay in it.

use core::net::SocketAddr;
use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::SlotId;
use quorate_model::probes::{ACCEPT_PATIENCE, MAX_FINDINGS};
use quorate_model::units::BootMs;

/// When each waiting client was first seen.
#[derive(Debug, Default)]
pub struct WaitingClients(BTreeMap<(SlotId, SocketAddr), BootMs>);

impl WaitingClients {
    /// Takes all clients that wait now, and returns the instances that have kept one waiting for too long.
    pub fn find_hung(&mut self, waiting: Vec<(SlotId, SocketAddr)>, now: BootMs) -> Vec<SlotId> {
        let before = std::mem::take(&mut self.0);
        for client in waiting {
            let since = before.get(&client).copied().unwrap_or(now);
            self.0.insert(client, since);
        }
        let overdue = self.0.iter().filter(|(_, since)| now >= **since + ACCEPT_PATIENCE);
        BTreeSet::from_iter(overdue.map(|((slot, _), _)| slot))
            .into_iter()
            .take(MAX_FINDINGS)
            .cloned()
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_that_moves_is_no_hang() {
        let mut clients = WaitingClients::default();
        let is_hung = |(second, port): (u64, u16)| {
            let waiting = vec![("web/0".parse().unwrap(), SocketAddr::from(([10, 0, 0, 1], port)))];
            !clients.find_hung(waiting, BootMs(second * 1_000)).is_empty()
        };
        let rounds = [(0, 1), (10, 2), (20, 1), (25, 1), (30, 1), (35, 3)];
        assert_eq!(rounds.map(is_hung), [false, false, false, false, true, false]);
    }
}
