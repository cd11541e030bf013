//! The news that a member still has to pass on, each a limited number of times.

use std::net::SocketAddr;

use crate::wire::{Rumour, measure};

/// A later rumour with the same subject takes the place of an earlier one.
#[derive(PartialEq)]
enum RumourSubject<'a> {
    Presence(SocketAddr),
    Accusation(SocketAddr, &'a str),
    Keys,
}

fn find_subject(rumour: &Rumour) -> Option<RumourSubject<'_>> {
    match rumour {
        Rumour::Record(record) => Some(RumourSubject::Presence(record.peer.address)),
        Rumour::Failed { peer, .. } | Rumour::Left { peer, .. } => {
            Some(RumourSubject::Presence(peer.address))
        }
        Rumour::Accusation { peer, accuser, .. } => Some(RumourSubject::Accusation(peer.address, accuser)),
        Rumour::Keys(_) => Some(RumourSubject::Keys),
        Rumour::Event(..) | Rumour::Query(_) => None,
    }
}

struct QueuedRumour {
    rumour: Rumour,
    bytes: usize,
    times_sent: u32,
}

#[derive(Default)]
pub(crate) struct RumourQueue(Vec<QueuedRumour>);

impl RumourQueue {
    pub(crate) fn push(&mut self, rumour: Rumour) {
        if let Some(subject) = find_subject(&rumour) {
            self.retain(|queued| find_subject(queued).as_ref() != Some(&subject));
        }
        self.0.push(QueuedRumour { bytes: measure(&rumour), rumour, times_sent: 0 });
    }

    pub(crate) fn retain(&mut self, is_kept: impl Fn(&Rumour) -> bool) {
        self.0.retain(|queued| is_kept(&queued.rumour));
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Rumour> {
        self.0.iter().map(|queued| &queued.rumour)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.iter().map(|queued| queued.bytes).sum()
    }

    /// What fits into `room` bytes, those first that were sent least often.
    pub(crate) fn take_fitting(&mut self, mut room: usize, transmissions: u32) -> Vec<Rumour> {
        self.0.sort_by_key(|queued| queued.times_sent);
        let mut taken = Vec::new();
        self.0.retain_mut(|queued| {
            if queued.bytes <= room {
                room -= queued.bytes;
                queued.times_sent += 1;
                taken.push(queued.rumour.clone());
            }
            queued.times_sent < transmissions
        });
        taken
    }
}
