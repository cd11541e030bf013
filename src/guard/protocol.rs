//! The messages between node, guard and twin on the unix socket: a hello with the version, then length-prefixed
//! postcard frames. Does not know how messages are handled.

use std::collections::BTreeMap;

use anyhow::{Context, bail};
use quorate_host::ports::{CgroupPlacement, EngineRunEnd, ExecutorError, RunId};
use quorate_model::effect::{StartInstance, StopInstance};
use quorate_model::encoding::describe_damage;
use quorate_model::guard::KillMargin;
use quorate_model::ids::{NodeId, SlotId};
use quorate_model::observation::{ExecutorFact, SlotReport, Unavailable};
use quorate_model::patience::PatienceTable;
use quorate_model::units::{BootMs, Millis};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Raised whenever the messages below or their meaning change. Node and guard come from one binary, but a running guard
/// outlives an upgrade. It starts fronts and databases from its own binary, so every release raises this too.
pub const PROTOCOL_VERSION: u16 = 19;

/// The longest frame; an inventory of thousands of instances stays well below.
pub const MAX_FRAME: usize = 16 << 20;

/// The prefix of a node's hello, in every version.
const HELLO: &[u8; 8] = b"QUOGUARD";

/// The prefix of a twin's hello.
const TWIN_HELLO: &[u8; 8] = b"QUOGTWIN";

/// The prefix of the reply to a node with another protocol version.
const OTHER_VERSION_HELLO: &[u8; 8] = b"QUOGOTHR";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GuardCaller {
    Node(NodeId),
    Twin,
    /// A node or twin of a release with another protocol version.
    OtherVersion,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NumberedRequest {
    /// Echoed in the reply.
    pub number: u64,
    pub request: GuardRequest,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum GuardRequest {
    Ping,
    Start(#[serde(with = "quorate_formats::stored")] StartInstance),
    /// Hold the deadline of an instance that an engine is about to start.
    Admit(#[serde(with = "quorate_formats::stored")] StartInstance, CgroupPlacement),
    EngineStarted {
        run: RunId,
        /// Its main process.
        pid: u32,
    },
    /// The engine did not start the run, or the run has ended.
    EngineEnded {
        run: RunId,
        end: EngineRunEnd,
    },
    /// End a slot's instance and raise its token.
    Stop(StopInstance),
    Renew {
        /// Increases with each renewal. The guard ignores older renewals.
        number: u64,
        valid_until: BootMs,
        #[serde(with = "quorate_formats::stored")]
        kill_margin: KillMargin,
    },
    /// Remove a slot's record and output, and put aside what it stored.
    Forget(SlotId),
    /// Report every slot.
    Inventory,
    /// Report how each running instance was started.
    Runs,
    /// Report what the host can do.
    Facts,
    /// Omit these slots from reports until they are used again. A slot is hidden only if it is idle and the given token
    /// is still its highest.
    Hide(Vec<(SlotId, quorate_model::ids::Token)>),
    /// Include all hidden slots in reports again.
    Reveal,
    /// Give a member of a service with a primary its next duty.
    OrderMember(quorate_model::primary::MemberOrder),
    /// Hold a slot's processes still.
    Freeze {
        slot: SlotId,
        /// Identifies the freeze.
        ticket: u64,
        /// The guard thaws the slot after this long.
        limit: Millis,
    },
    /// End the freeze with this ticket. Refused if the slot did not stay still throughout.
    Thaw(SlotId, u64),
    /// End the run with this token, and leave the slot's highest token as it is.
    Halt(StopInstance),
    /// Replace the table of patience. Answered once the twin holds it too.
    HoldPatience(PatienceTable),
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum GuardMessage {
    /// The session is accepted.
    Welcome(Welcome),
    /// The session is refused, and why.
    Rejected(String),
    Reply {
        number: u64,
        reply: Box<GuardReply>,
    },
    /// Something started, ended or failed.
    Changed,
    /// Whether the twin also holds the deadlines. Sent on every change.
    Holders(DeadlineHolders),
}

/// Whether the guard's twin holds the deadlines too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadlineHolders {
    /// The twin's process id; 0 while there is no twin.
    pub twin_pid: u32,
    /// The reason why the node is not armed; `None` while guard and twin both hold every deadline.
    pub unarmed: Option<Unavailable>,
    /// How long after a deadline the watchdog may take to reset the host; zero without a watchdog.
    pub watchdog_delay: Millis,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TwinRequest {
    /// The stored records changed: read the lease and these slots again, and confirm it.
    Reload {
        /// Echoed in the reply.
        number: u64,
        /// Slots whose record changed.
        slots: Vec<SlotId>,
    },
    /// Exit: the guard does not accept this twin.
    End,
    /// Read the table of patience again. The reply to the next `Reload` confirms it.
    ReloadPatience,
}

/// A twin's confirmation that it holds every deadline that was stored when the request was sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TwinReply {
    pub number: u64,
    /// Instances that the twin cannot guarantee to kill, with the reason.
    pub unkillable: Vec<(SlotId, String)>,
    /// Why the configured watchdog does not hold the deadlines, if it does not.
    pub watchdog_problem: Option<String>,
    /// How long after a deadline the watchdog may take to reset the host; zero without a watchdog.
    pub watchdog_delay: Millis,
}

/// How the guard introduces itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    pub pid: u32,
    /// The highest renewal number that the guard holds. The next renewal must be higher.
    pub renewal: u64,
    /// When the guard's lease expires; 0 if it holds none.
    pub valid_until: BootMs,
    /// True if instances keep running when that lease expires.
    pub deadlines_lifted: bool,
    /// True if the guard holds the patience of any instance.
    pub has_patience: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum GuardReply {
    /// The request is done or in progress.
    Done,
    /// Not done.
    Refused(ExecutorError),
    /// The deadline is held, so the engine may start the instance. Names its control group, where there is one.
    Admitted(Option<String>),
    /// Every slot.
    Inventory(#[serde(with = "quorate_formats::report::TaggedSlotsForm")] BTreeMap<SlotId, SlotReport>),
    /// How each running instance was started.
    Runs(#[serde(with = "quorate_formats::stored")] Vec<StartInstance>),
    /// What the host can do.
    Facts(#[serde(with = "quorate_formats::stored")] ExecutorFact),
    /// No process of the slot runs.
    Frozen {
        /// When the guard thaws the slot by itself; `None` if the slot has no process.
        thaw_at: Option<BootMs>,
        /// The frozen processes.
        processes: Vec<u32>,
    },
}

/// Encodes the first frame of a node's session. The format never changes, so that both ends can detect a version
/// mismatch.
pub fn encode_hello(node: &NodeId) -> Vec<u8> {
    encode_greeting(HELLO, PROTOCOL_VERSION, node.as_str())
}

/// The first frame of a twin's session.
pub fn encode_twin_hello(version: u16) -> Vec<u8> {
    encode_greeting(TWIN_HELLO, version, "")
}

/// Encodes the guard's reply to a node with another protocol version. This format never changes either.
pub fn encode_other_version(version: u16) -> Vec<u8> {
    encode_greeting(OTHER_VERSION_HELLO, version, "")
}

fn encode_greeting(opening: &[u8; 8], version: u16, name: &str) -> Vec<u8> {
    let mut body = opening.to_vec();
    body.extend(version.to_le_bytes());
    body.extend(name.as_bytes());
    frame_body(&body)
}

/// True if this is the hello of a twin of any version.
pub fn is_twin_hello(body: &[u8]) -> bool {
    body.starts_with(TWIN_HELLO)
}

/// Returns the guard's version if this reply reports a version mismatch.
pub fn parse_other_version(body: &[u8]) -> Option<u16> {
    let (version, _) = body.strip_prefix(OTHER_VERSION_HELLO)?.split_first_chunk::<2>()?;
    Some(u16::from_le_bytes(*version))
}

/// Parses the body of a hello. `own` is the guard's protocol version.
pub fn parse_hello(body: &[u8], own: u16) -> anyhow::Result<GuardCaller> {
    let twin = is_twin_hello(body);
    let rest = body.strip_prefix(if twin { TWIN_HELLO } else { HELLO });
    let Some((version, name)) = rest.and_then(|rest| rest.split_first_chunk::<2>()) else {
        bail!("this is the guard of a node and speaks to that node only");
    };
    if u16::from_le_bytes(*version) != own {
        return Ok(GuardCaller::OtherVersion);
    }
    if twin {
        return Ok(GuardCaller::Twin);
    }
    let name = std::str::from_utf8(name).context("the node's name is not text")?;
    Ok(GuardCaller::Node(name.parse()?))
}

/// A body with its length in front.
pub fn frame_body(body: &[u8]) -> Vec<u8> {
    let mut framed = (body.len() as u32).to_le_bytes().to_vec();
    framed.extend(body);
    framed
}

pub fn encode_frame<T: Serialize>(message: &T) -> anyhow::Result<Vec<u8>> {
    let body = postcard::to_vec(message).context("cannot encode a message")?;
    if body.len() > MAX_FRAME {
        bail!("a message of {} bytes is longer than the {MAX_FRAME} a frame may have", body.len());
    }
    Ok(frame_body(&body))
}

pub fn decode_body<T: DeserializeOwned>(body: &[u8]) -> anyhow::Result<T> {
    postcard::from_bytes(body)
        .map_err(|error| anyhow::anyhow!(describe_damage(&error)))
        .context("cannot read a message of the other end")
}

/// Takes the first whole frame's body off `buffer`, if there is one.
pub fn take_frame_body(buffer: &mut Vec<u8>) -> anyhow::Result<Option<Vec<u8>>> {
    let Some((length, rest)) = buffer.split_first_chunk::<4>() else { return Ok(None) };
    let length = u32::from_le_bytes(*length) as usize;
    if length > MAX_FRAME {
        bail!("a frame of {length} bytes was announced; {MAX_FRAME} is the most");
    }
    let Some(body) = rest.get(..length) else { return Ok(None) };
    let body = body.to_vec();
    buffer.drain(..4 + length);
    Ok(Some(body))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_release_replaces_the_guard() {
        let release = env!("CARGO_PKG_VERSION").trim_end_matches("-dev");
        assert_eq!((release, PROTOCOL_VERSION), ("0.14.0", 19), "raise the protocol with the release");
    }

    #[test]
    fn frames_come_apart_wherever_they_are_cut() {
        let question = NumberedRequest { number: 7, request: GuardRequest::Forget("web/0".parse().unwrap()) };
        let mut bytes = encode_frame(&question).unwrap();
        bytes.extend(encode_frame(&question).unwrap());
        let mut buffer = Vec::new();
        let mut seen = Vec::new();
        for byte in bytes {
            buffer.push(byte);
            while let Some(body) = take_frame_body(&mut buffer).unwrap() {
                seen.push(decode_body::<NumberedRequest>(&body).unwrap());
            }
        }
        assert_eq!(seen, [question.clone(), question]);
        assert!(buffer.is_empty());
        assert!(take_frame_body(&mut vec![0xff; 8]).is_err());
    }

    #[test]
    fn both_ends_can_tell_that_they_are_of_different_versions() {
        let node = NodeId::new("a").unwrap();
        let read = |frame: Vec<u8>| parse_hello(&frame[4..], PROTOCOL_VERSION).unwrap();
        assert_eq!(read(encode_twin_hello(PROTOCOL_VERSION)), GuardCaller::Twin);
        assert_eq!(read(encode_hello(&node)), GuardCaller::Node(node.clone()));
        assert_eq!(read(encode_twin_hello(PROTOCOL_VERSION + 1)), GuardCaller::OtherVersion);
        assert_eq!(
            parse_hello(&encode_hello(&node)[4..], PROTOCOL_VERSION + 1).unwrap(),
            GuardCaller::OtherVersion
        );
        assert_eq!(parse_other_version(&encode_other_version(99)[4..]), Some(99));
        let welcome = GuardMessage::Welcome(Welcome {
            pid: 1,
            renewal: 2,
            valid_until: BootMs(3),
            deadlines_lifted: false,
            has_patience: false,
        });
        assert_eq!(parse_other_version(&encode_frame(&welcome).unwrap()[4..]), None);
        assert!(parse_hello(b"GET / HTTP/1.1", PROTOCOL_VERSION).is_err());
    }
}
