//! Runs an engine as one future, on any executor. The network, the clock and the program's reactions are handed in.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};

use crate::engine::{GossipEngine, OutgoingPacket};
use crate::error::GossipError;
use crate::event::{GossipEvent, QueryId, QueryProgress, QueryRequest};
use crate::keyring::Keyring;
use crate::member::GossipMember;
use crate::snapshot::RejoinSnapshot;

/// After so many packets the timers and other tasks have their turn.
const PACKETS_PER_TURN: usize = 64;

/// Carries packets between members. It need not protect them: they are sealed.
pub trait GossipTransport {
    /// Must not wait. A packet that cannot be sent is dropped.
    fn send_packet(&mut self, packet: OutgoingPacket);

    /// The next packet that has arrived, by datagram or by stream.
    fn poll_packet(&mut self, context: &mut Context<'_>) -> Poll<Vec<u8>>;
}

/// The time and the timers of a runtime.
pub trait GossipClock: Send + Sync + 'static {
    /// The time since any fixed moment. It never goes back.
    fn now(&self) -> Duration;

    /// Ends once `now` has reached the deadline.
    fn sleep_until(&self, deadline: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>>;
}

/// The program's side. Its methods run within the driver and should return quickly; they may use the handle.
pub trait GossipDelegate {
    /// Something has happened. A program that answers no queries should decline them, or those who ask wait in vain.
    fn handle_event(&mut self, event: GossipEvent, gossip: &GossipHandle);

    /// Keep this for `MemberConfig::snapshot`. It comes before the events that it covers.
    fn save_snapshot(&mut self, _snapshot: &RejoinSnapshot) {}

    /// Keep this for `MemberConfig::keys`. It comes before others are told that this member has the keys.
    fn save_keys(&mut self, _keys: &Keyring) {}
}

struct DrivenEngine {
    engine: GossipEngine,
    waker: Option<Waker>,
    askers: BTreeMap<QueryId, UnboundedSender<QueryProgress>>,
}

/// The way to an engine that is being driven. It can be cloned and used from any thread.
#[derive(Clone)]
pub struct GossipHandle {
    shared: Arc<Mutex<DrivenEngine>>,
    clock: Arc<dyn GossipClock>,
}

impl GossipHandle {
    fn lock(&self) -> MutexGuard<'_, DrivenEngine> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change_shared<T>(&self, change: impl FnOnce(&mut DrivenEngine, Duration) -> T) -> T {
        let mut shared = self.lock();
        let result = change(&mut shared, self.clock.now());
        let waker = shared.waker.take();
        drop(shared);
        waker.into_iter().for_each(Waker::wake);
        result
    }

    /// Calls the engine with the present time. The driver then sends what that has led to.
    pub fn call_engine<T>(&self, call: impl FnOnce(&mut GossipEngine, Duration) -> T) -> T {
        self.change_shared(|shared, now| call(&mut shared.engine, now))
    }

    /// Looks at the engine.
    pub fn read_engine<T>(&self, read: impl FnOnce(&GossipEngine, Duration) -> T) -> T {
        read(&self.lock().engine, self.clock.now())
    }

    /// All members by name.
    pub fn members(&self) -> Vec<GossipMember> {
        self.read_engine(GossipEngine::members)
    }

    /// Asks members. The progress comes as a stream that ends with the query, and not to the delegate.
    pub fn ask_members(
        &self,
        request: QueryRequest,
    ) -> Result<UnboundedReceiver<QueryProgress>, GossipError> {
        self.change_shared(|shared, now| {
            let (sender, progress) = unbounded();
            shared.askers.insert(shared.engine.start_query(now, request)?, sender);
            Ok(progress)
        })
    }
}

/// Returns a handle, and the future to spawn. That ends once the member has left. Dropping it is a crash to the others.
pub fn drive_engine(
    engine: GossipEngine,
    mut transport: impl GossipTransport,
    clock: impl GossipClock,
    mut delegate: impl GossipDelegate,
) -> (GossipHandle, impl Future<Output = ()>) {
    let shared = Arc::new(Mutex::new(DrivenEngine { engine, waker: None, askers: BTreeMap::new() }));
    let handle = GossipHandle { shared, clock: Arc::new(clock) };
    let gossip = handle.clone();
    let mut timer = None;
    let running = poll_fn(move |context| {
        let (deadline, has_left) = take_turn(&gossip, &mut transport, &mut delegate, context);
        if has_left {
            gossip.lock().askers.clear();
            return Poll::Ready(());
        }
        timer.take_if(|(set_for, _)| *set_for != deadline);
        let (_, sleep) = timer.get_or_insert_with(|| (deadline, gossip.clock.sleep_until(deadline)));
        if sleep.as_mut().poll(context).is_ready() {
            timer = None;
            context.waker().wake_by_ref();
        }
        Poll::Pending
    });
    (handle, running)
}

/// Returns the next deadline, and whether the member has left.
fn take_turn(
    gossip: &GossipHandle,
    transport: &mut impl GossipTransport,
    delegate: &mut impl GossipDelegate,
    context: &mut Context<'_>,
) -> (Duration, bool) {
    let mut shared = gossip.lock();
    let DrivenEngine { engine, waker, askers } = &mut *shared;
    *waker = Some(context.waker().clone());
    // Read before the packets: a process that is stopped after the last of them must not judge by the later time.
    let mut now = gossip.clock.now();
    for count in 1..=PACKETS_PER_TURN {
        let Poll::Ready(packet) = transport.poll_packet(context) else { break };
        now = gossip.clock.now();
        engine.handle_packet(now, &packet);
        if count == PACKETS_PER_TURN {
            context.waker().wake_by_ref();
        }
    }
    if engine.next_timeout() <= now {
        engine.handle_timeout(now);
    }
    let keys = engine.take_changed_keys();
    let snapshot = engine.take_snapshot();
    let packets: Vec<_> = std::iter::from_fn(|| engine.next_packet()).collect();
    let events: Vec<_> =
        std::iter::from_fn(|| engine.next_event()).filter_map(|it| divert_progress(it, askers)).collect();
    let outcome = (engine.next_timeout(), engine.has_left());
    drop(shared);
    keys.iter().for_each(|keys| delegate.save_keys(keys));
    packets.into_iter().for_each(|packet| transport.send_packet(packet));
    snapshot.iter().for_each(|snapshot| delegate.save_snapshot(snapshot));
    events.into_iter().for_each(|event| delegate.handle_event(event, gossip));
    outcome
}

/// Returns the event, unless somebody waits for it at a stream.
fn divert_progress(
    event: GossipEvent,
    askers: &mut BTreeMap<QueryId, UnboundedSender<QueryProgress>>,
) -> Option<GossipEvent> {
    let GossipEvent::Progress(id, progress) = event else { return Some(event) };
    let Some(asker) = askers.get(&id) else { return Some(GossipEvent::Progress(id, progress)) };
    let is_last = matches!(progress, QueryProgress::Ended { .. });
    // The asker may have lost interest.
    let _ = asker.unbounded_send(progress);
    if is_last {
        askers.remove(&id);
    }
    None
}
