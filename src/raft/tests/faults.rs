//! A layer over the real network that can cut or slow the link between two nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_host::ports::{PeerCall, PeerError, PeerNetwork, PeerSender};
use quorate_model::ids::Endpoint;
use quorate_transport::Dialer;

type Answer = BoxFuture<'static, Result<Bytes, PeerError>>;

#[derive(Default)]
pub struct Faults {
    /// The cut links. Messages from the first node of a pair to the second are lost.
    cut: Mutex<BTreeSet<(u64, u64)>>,
    /// The nodes whose requests to confirm their leadership are lost.
    mute: Mutex<BTreeSet<u64>>,
    /// How many more appends that change the membership may reach these nodes.
    memberships_left: Mutex<BTreeMap<u64, u32>>,
    /// How long each answer is delayed.
    pub round_trip: Mutex<Duration>,
}

impl Faults {
    /// Cuts the link between two nodes in both directions.
    pub fn cut(&self, a: u64, b: u64) {
        self.cut.lock().unwrap().extend([(a, b), (b, a)]);
    }

    /// Drops everything that `from` sends to `to`, including its answers to the messages of `to`.
    pub fn cut_one_way(&self, from: u64, to: u64) {
        self.cut.lock().unwrap().insert((from, to));
    }

    /// Drops only this node's requests to confirm its leadership.
    pub fn mute(&self, node: u64) {
        self.mute.lock().unwrap().insert(node);
    }

    /// Lets one more membership change reach this node, and drops all later ones.
    pub fn pass_one_membership(&self, node: u64) {
        self.memberships_left.lock().unwrap().insert(node, 1);
    }

    /// True if the append is a membership change to drop. Only an append with a membership contains a segment name.
    fn is_membership_lost(&self, to: u64, append: &[u8]) -> bool {
        let mut all = self.memberships_left.lock().unwrap();
        let left = all.get_mut(&to).filter(|_| append.windows(3).any(|word| word == b"lan"));
        left.is_some_and(|left| std::mem::replace(left, left.saturating_sub(1)) == 0)
    }

    pub fn heal(&self) {
        self.memberships_left.lock().unwrap().clear();
        self.cut.lock().unwrap().clear();
        self.mute.lock().unwrap().clear();
    }

    fn lost(&self, from: u64, to: u64) -> bool {
        self.cut.lock().unwrap().contains(&(from, to))
    }
}

pub struct FaultyNet {
    pub me: u64,
    pub dialer: Dialer,
    pub faults: Arc<Faults>,
}

impl PeerNetwork for FaultyNet {
    fn sender_to(&self, peer: u64, endpoints: &[Endpoint]) -> Arc<dyn PeerSender> {
        let inner = self.dialer.sender_to(peer, endpoints);
        Arc::new(FaultyLink { inner, me: self.me, peer, faults: self.faults.clone() })
    }
}

struct FaultyLink {
    inner: Arc<dyn PeerSender>,
    me: u64,
    peer: u64,
    faults: Arc<Faults>,
}

impl FaultyLink {
    fn lose(&self, within: Duration) -> Answer {
        let lost = PeerError::TimedOut { peer: self.peer, within_ms: 0 };
        Box::pin(async move {
            tokio::time::sleep(within).await;
            Err(lost)
        })
    }

    /// Sends the message and returns its answer, unless a cut drops the message or the answer.
    fn pass(&self, within: Duration, send: impl FnOnce() -> Answer) -> Answer {
        if self.faults.lost(self.me, self.peer) {
            return self.lose(within);
        }
        let answer = send();
        let lost = self.lose(within);
        let me = self.me;
        let peer = self.peer;
        let faults = self.faults.clone();
        Box::pin(async move {
            let answer = answer.await;
            let round_trip = *faults.round_trip.lock().unwrap();
            if !round_trip.is_zero() {
                tokio::time::sleep(round_trip).await;
            }
            if faults.lost(peer, me) { lost.await } else { answer }
        })
    }
}

impl PeerSender for FaultyLink {
    fn send_append(&self, message: Bytes, within: Duration) -> Answer {
        if self.faults.is_membership_lost(self.peer, &message) {
            return self.lose(Duration::from_millis(200));
        }
        // A real stream that has lost data times out much sooner than the wait for a slow disk.
        self.pass(Duration::from_millis(200), || self.inner.send_append(message, within))
    }

    fn send_call(&self, call: PeerCall, message: Bytes, within: Duration) -> Answer {
        if call == PeerCall::ConfirmTerm && self.faults.mute.lock().unwrap().contains(&self.me) {
            return self.lose(within);
        }
        self.pass(within, || self.inner.send_call(call, message, within))
    }

    fn send_snapshot(&self, head: Bytes, body: Bytes, stall: Duration) -> Answer {
        self.pass(Duration::from_millis(200), || self.inner.send_snapshot(head, body, stall))
    }
}
