//! foca behind types of our own. It chooses whom to probe, probes by way of others, and keeps incarnations. It never
//! declares a member failed: that timer is dropped here, and the engine decides by accusers.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::num::{NonZeroU8, NonZeroUsize};
use std::time::Duration;

use bytes::{Buf, BufMut};
use foca::{Foca, Header, Member, Message, NoCustomBroadcast, Notification, State, Timer};
use rand::rngs::StdRng;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::wire::{PeerIdentity, encode};

/// Members that are told at once, and that help with a probe.
pub(crate) const FANOUT: usize = 3;
/// The rest of a datagram is for rumours.
const MAX_SWIM_BYTES: usize = 500;

impl foca::Identity for PeerIdentity {
    type Addr = SocketAddr;

    /// The engine renews, since it has to send a new record with the new identity.
    fn renew(&self) -> Option<Self> {
        None
    }

    fn addr(&self) -> SocketAddr {
        self.address
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self.generation > adversary.generation
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SwimState {
    Alive,
    Suspect,
    Down,
}

/// What foca holds about one address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SwimMember {
    pub(crate) peer: PeerIdentity,
    pub(crate) incarnation: u16,
    pub(crate) state: SwimState,
}

impl From<&Member<PeerIdentity>> for SwimMember {
    fn from(member: &Member<PeerIdentity>) -> Self {
        let state = match member.state() {
            State::Alive => SwimState::Alive,
            State::Suspect => SwimState::Suspect,
            State::Down => SwimState::Down,
        };
        Self { peer: *member.id(), incarnation: member.incarnation(), state }
    }
}

impl From<SwimMember> for Member<PeerIdentity> {
    fn from(member: SwimMember) -> Self {
        let state = match member.state {
            SwimState::Alive => State::Alive,
            SwimState::Suspect => State::Suspect,
            SwimState::Down => State::Down,
        };
        Self::new(member.peer, member.incarnation, state)
    }
}

/// Those of foca's messages that are used; the number is that of a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SwimMessage {
    Ping(u8),
    Ack(u8),
    PingRequest(PeerIdentity, u8),
    IndirectPing(PeerIdentity, u8),
    IndirectAck(PeerIdentity, u8),
    ForwardedAck(PeerIdentity, u8),
    Gossip,
}

impl From<&Message<PeerIdentity>> for SwimMessage {
    fn from(message: &Message<PeerIdentity>) -> Self {
        match *message {
            Message::Ping(number) => Self::Ping(number),
            Message::Ack(number) => Self::Ack(number),
            Message::PingReq { target, probe_number } => Self::PingRequest(target, probe_number),
            Message::IndirectPing { origin, probe_number } => Self::IndirectPing(origin, probe_number),
            Message::IndirectAck { target, probe_number } => Self::IndirectAck(target, probe_number),
            Message::ForwardedAck { origin, probe_number } => Self::ForwardedAck(origin, probe_number),
            // foca sends the others only for calls and settings that are not used here.
            Message::Gossip
            | Message::Announce
            | Message::Feed
            | Message::Broadcast
            | Message::TurnUndead => Self::Gossip,
        }
    }
}

impl From<SwimMessage> for Message<PeerIdentity> {
    fn from(message: SwimMessage) -> Self {
        match message {
            SwimMessage::Ping(number) => Self::Ping(number),
            SwimMessage::Ack(number) => Self::Ack(number),
            SwimMessage::PingRequest(target, probe_number) => Self::PingReq { target, probe_number },
            SwimMessage::IndirectPing(origin, probe_number) => Self::IndirectPing { origin, probe_number },
            SwimMessage::IndirectAck(target, probe_number) => Self::IndirectAck { target, probe_number },
            SwimMessage::ForwardedAck(origin, probe_number) => Self::ForwardedAck { origin, probe_number },
            SwimMessage::Gossip => Self::Gossip,
        }
    }
}

/// Leaves the receiver's address out of a header, since idle traffic is little else than headers.
struct SwimCodec {
    own_address: SocketAddr,
}

/// Why a part of a SWIM packet cannot be written or read.
#[derive(Debug, thiserror::Error)]
enum PacketError {
    #[error("the packet is full")]
    Full,
    #[error("the packet is damaged")]
    Damaged,
}

fn write_value(value: &impl Serialize, mut to: impl BufMut) -> Result<(), PacketError> {
    let bytes = encode(value);
    if bytes.len() > to.remaining_mut() {
        return Err(PacketError::Full);
    }
    to.put_slice(&bytes);
    Ok(())
}

/// foca hands in slices, so the first chunk is everything.
fn read_value<T: DeserializeOwned>(mut from: impl Buf) -> Result<T, PacketError> {
    let (value, rest) = postcard::take_from_bytes(from.chunk()).map_err(|_| PacketError::Damaged)?;
    let used = from.chunk().len() - rest.len();
    from.advance(used);
    Ok(value)
}

impl foca::Codec<PeerIdentity> for SwimCodec {
    type Error = PacketError;

    fn encode_header(&mut self, header: &Header<PeerIdentity>, to: impl BufMut) -> Result<(), Self::Error> {
        let message = SwimMessage::from(&header.message);
        write_value(&(header.src, header.src_incarnation, header.dst.generation.to_le_bytes(), message), to)
    }

    fn decode_header(&mut self, from: impl Buf) -> Result<Header<PeerIdentity>, Self::Error> {
        let (src, src_incarnation, generation, message): (_, _, _, SwimMessage) = read_value(from)?;
        let dst = PeerIdentity { address: self.own_address, generation: u32::from_le_bytes(generation) };
        Ok(Header { src, src_incarnation, dst, message: message.into() })
    }

    fn encode_member(&mut self, member: &Member<PeerIdentity>, to: impl BufMut) -> Result<(), Self::Error> {
        write_value(&SwimMember::from(member), to)
    }

    fn decode_member(&mut self, from: impl Buf) -> Result<Member<PeerIdentity>, Self::Error> {
        read_value::<SwimMember>(from).map(Into::into)
    }
}

/// A timer of foca's, to be handed back when the engine finds that it is time.
pub(crate) struct SwimTimer(Timer<PeerIdentity>);

/// What foca did or asks for.
pub(crate) enum SwimOutput {
    Send {
        to: PeerIdentity,
        message: SwimMessage,
        bytes: Vec<u8>,
    },
    Received {
        from: PeerIdentity,
        message: SwimMessage,
    },
    AwaitNextProbe(SwimTimer),
    AwaitDirectAnswer(SwimTimer),
    ProbeFailed(PeerIdentity),
    /// The identity at this address changed, or whether it is active.
    Changed(SocketAddr),
    /// This member had to object to a suspicion.
    Objected,
    /// Others hold this member's identity to be down.
    DeclaredDown,
}

#[derive(Default)]
struct SwimOutbox {
    outputs: VecDeque<SwimOutput>,
    /// foca says what it sent only after it has handed over the bytes.
    unsent: Vec<u8>,
    /// foca shows its own only in the headers that it sends.
    incarnation: u16,
}

impl foca::Runtime<PeerIdentity> for SwimOutbox {
    fn notify(&mut self, notification: Notification<'_, PeerIdentity>) {
        let output = match notification {
            Notification::MemberUp(peer) | Notification::MemberDown(peer) | Notification::Rename(_, peer) => {
                SwimOutput::Changed(peer.address)
            }
            Notification::DataSent(header) => {
                if std::mem::replace(&mut self.incarnation, header.src_incarnation) < header.src_incarnation {
                    self.outputs.push_back(SwimOutput::Objected);
                }
                let bytes = std::mem::take(&mut self.unsent);
                SwimOutput::Send { to: header.dst, message: (&header.message).into(), bytes }
            }
            Notification::DataReceived(header) => {
                SwimOutput::Received { from: header.src, message: (&header.message).into() }
            }
            Notification::ProbeFailed(_, peer) => SwimOutput::ProbeFailed(*peer),
            Notification::Defunct => SwimOutput::DeclaredDown,
            Notification::Active | Notification::Idle | Notification::Rejoin(_) => return,
        };
        self.outputs.push_back(output);
    }

    fn send_to(&mut self, _: PeerIdentity, bytes: &[u8]) {
        self.unsent = bytes.to_vec();
    }

    fn submit_after(&mut self, timer: Timer<PeerIdentity>, _: Duration) {
        self.outputs.extend(match timer {
            Timer::ProbeRandomMember(_) => Some(SwimOutput::AwaitNextProbe(SwimTimer(timer))),
            Timer::SendIndirectProbe { .. } => Some(SwimOutput::AwaitDirectAnswer(SwimTimer(timer))),
            _ => None,
        });
    }
}

/// foca's errors are dropped: it has recovered when it returns one, and only a sender with the key can cause them.
pub(crate) struct SwimProtocol {
    foca: Foca<PeerIdentity, SwimCodec, StdRng, NoCustomBroadcast>,
    outbox: SwimOutbox,
}

fn make_config(transmissions: u32) -> foca::Config {
    let transmissions = u8::try_from(transmissions).ok().and_then(NonZeroU8::new);
    foca::Config {
        num_indirect_probes: NonZeroUsize::new(FANOUT).unwrap_or(NonZeroUsize::MIN),
        max_transmissions: transmissions.unwrap_or(NonZeroU8::MAX),
        max_packet_size: NonZeroUsize::new(MAX_SWIM_BYTES).unwrap_or(NonZeroUsize::MIN),
        remove_down_after: None,
        notify_down_members: false,
        ..foca::Config::simple()
    }
}

impl SwimProtocol {
    pub(crate) fn new(own: PeerIdentity, transmissions: u32, random: StdRng) -> Self {
        let codec = SwimCodec { own_address: own.address };
        Self {
            foca: Foca::new(own, make_config(transmissions), random, codec),
            outbox: SwimOutbox::default(),
        }
    }

    pub(crate) fn set_transmissions(&mut self, transmissions: u32) {
        let _ = self.foca.set_config(make_config(transmissions));
    }

    pub(crate) fn next_output(&mut self) -> Option<SwimOutput> {
        self.outbox.outputs.pop_front()
    }

    /// The active members other than this one.
    pub(crate) fn count_peers(&self) -> usize {
        self.foca.num_members()
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = SwimMember> {
        self.foca.iter_membership_state().map(Into::into)
    }

    pub(crate) fn find_member(&self, address: SocketAddr) -> Option<SwimMember> {
        self.foca.iter_membership_state().find(|member| member.id().address == address).map(Into::into)
    }

    pub(crate) fn incarnation(&self) -> u16 {
        self.outbox.incarnation
    }

    pub(crate) fn has_news(&self) -> bool {
        self.foca.updates_backlog() > 0
    }

    pub(crate) fn handle_bytes(&mut self, bytes: &[u8]) {
        let _ = self.foca.handle_data(bytes, &mut self.outbox);
    }

    pub(crate) fn handle_timer(&mut self, timer: SwimTimer) {
        let _ = self.foca.handle_timer(timer.0, &mut self.outbox);
    }

    pub(crate) fn send_gossip(&mut self) {
        let _ = self.foca.gossip(&mut self.outbox);
    }

    /// Only an objection is spread by foca. Everything else has a rumour, which says more.
    pub(crate) fn apply_update(&mut self, peer: PeerIdentity, incarnation: u16, state: SwimState) {
        let is_objection = state == SwimState::Alive && incarnation > 0;
        let update = SwimMember { peer, incarnation, state }.into();
        let _ = self.foca.apply_many(std::iter::once(update), is_objection, &mut self.outbox);
    }

    /// Rises above the incarnation that is suspected, unless it is above already.
    pub(crate) fn object_to(&mut self, incarnation: u16) {
        if incarnation >= self.outbox.incarnation {
            self.apply_update(*self.foca.identity(), incarnation, SwimState::Suspect);
            self.outbox.incarnation = self.outbox.incarnation.max(incarnation.saturating_add(1));
        }
    }

    pub(crate) fn change_identity(&mut self, own: PeerIdentity) {
        // Unless foca knows the old identity to be down, it tells everybody so, and they would report a failure.
        let mut ignored = SwimOutbox::default();
        let old = Member::down(*self.foca.identity());
        let _ = self.foca.apply_many(std::iter::once(old), false, &mut ignored);
        self.outbox.incarnation = 0;
        let _ = self.foca.change_identity(own, &mut self.outbox);
        // Starts the probes again.
        let _ = self.foca.apply_many(std::iter::empty(), false, &mut self.outbox);
    }

    /// Does nothing to a member that is not down.
    pub(crate) fn forget_member(&mut self, peer: PeerIdentity) {
        self.handle_timer(SwimTimer(Timer::RemoveDown(peer)));
    }
}
