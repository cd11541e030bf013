//! The way from one service to S3, with a fault that lasts for one call of restic. The next call finds a sound storage,
//! and so is able to act on a wrong result.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use quorate_host::lock::lock;
use quorate_rig::s3::relay::{Fault, Relay, RequestKind};
use quorate_rig::wait::await_within;

use super::node::PATIENCE;
use crate::cluster::rig::runs;

/// The node kills a listing after 120 seconds, counted from a moment before the call is recorded.
const KILLED_AFTER: Duration = Duration::from_secs(118);
const LISTING_BOUND: Duration = Duration::from_secs(135);
/// Other calls get 15 minutes from the node. Old releases of restic give up after about one, and new ones use all 15.
const RETRY_BOUND: Duration = Duration::from_secs(75);
/// In those calls, neither restic nor the node would react to silence for minutes.
const SILENCE_BOUND: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SentRequest {
    /// restic's command, such as `prune`.
    pub(super) command: String,
    pub(super) kind: RequestKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FaultEnd {
    ResticExited,
    /// Only the node sees the exit status, so this is told from the length of the call.
    KilledByNode,
    LiftedAfter(Duration),
}

#[derive(Clone, Copy)]
struct StruckCall {
    pid: u64,
    began: SystemTime,
    struck_at: Instant,
}

#[derive(Default)]
struct ServiceTraffic {
    calls_file: PathBuf,
    rule: Option<(SentRequest, Fault)>,
    struck: Option<StruckCall>,
    seen: Vec<SentRequest>,
}

impl ServiceTraffic {
    fn note_request(&mut self, kind: RequestKind) -> Option<Fault> {
        let calls = fs::read_to_string(&self.calls_file).ok()?;
        let (pid, command) = calls.lines().next_back()?.split_once(' ')?;
        let pid: u64 = pid.parse().ok()?;
        let request = SentRequest { command: command.to_owned(), kind };
        if !self.seen.contains(&request) {
            self.seen.push(request.clone());
        }
        let (_, fault) = self.rule.as_ref().filter(|(wanted, _)| *wanted == request)?;
        let began = self.calls_file.metadata().ok()?.modified().ok()?;
        let struck = self.struck.get_or_insert(StruckCall { pid, began, struck_at: Instant::now() });
        (struck.pid == pid).then_some(*fault)
    }
}

pub(super) struct FaultyStorage {
    pub(super) relay: Relay,
    traffic: Arc<Mutex<ServiceTraffic>>,
}

impl FaultyStorage {
    pub(super) fn start(server: SocketAddr, calls_file: PathBuf) -> Self {
        let traffic = Arc::new(Mutex::new(ServiceTraffic { calls_file, ..ServiceTraffic::default() }));
        let noted = traffic.clone();
        Self { relay: Relay::start(server, move |kind| lock(&noted).note_request(kind)), traffic }
    }

    /// The requests since the work began, in the order in which each was first sent.
    pub(super) fn list_requests(&self) -> Vec<SentRequest> {
        lock(&self.traffic).seen.clone()
    }

    /// Begins some work, and returns once the fault has struck and ended.
    pub(super) fn disturb(
        &self,
        rule: Option<&(SentRequest, Fault)>,
        begin: impl FnOnce(),
    ) -> Option<FaultEnd> {
        lock(&self.traffic).seen.clear();
        lock(&self.traffic).rule = rule.cloned();
        begin();
        let (request, fault) = rule?;
        let call = await_within(PATIENCE, "the fault strikes", || {
            let traffic = lock(&self.traffic);
            traffic.struck.ok_or_else(|| format!("{:?}", traffic.seen.last()))
        });
        let is_listing = ["list", "snapshots"].contains(&request.command.as_str());
        let bound = match fault {
            _ if is_listing => LISTING_BOUND,
            Fault::Silent => SILENCE_BOUND,
            Fault::Forbidden | Fault::Unavailable | Fault::CutShort => RETRY_BOUND,
        };
        let end = await_within(PATIENCE, "the fault ends", || {
            if !runs(call.pid) {
                let is_killed = is_listing && call.began.elapsed().is_ok_and(|length| length >= KILLED_AFTER);
                Ok(if is_killed { FaultEnd::KilledByNode } else { FaultEnd::ResticExited })
            } else if call.struck_at.elapsed() >= bound {
                Ok(FaultEnd::LiftedAfter(bound))
            } else {
                Err("restic still runs".to_owned())
            }
        });
        lock(&self.traffic).rule = None;
        self.relay.end_silence();
        Some(end)
    }
}
