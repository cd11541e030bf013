//! The node's client for the guard: finds or starts the guard, keeps one session, sends requests, and restarts the
//! guard when it dies. An unanswered request returns an error with a remedy and is never retried automatically.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, bail};
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_host::instance_logs;
use quorate_host::layout::DataLayout;
use quorate_host::open_files::OpenFiles;
use quorate_host::ports::{
    AdmittedRun, CgroupPlacement, EngineRunEnd, ExecutorError, Guard, InstanceLogChunk, InstanceLogQuery,
    RunId,
};
use quorate_host::ticks::aligned_interval;
use quorate_model::effect::{StartInstance, StopInstance};
use quorate_model::guard::KillMargin;
use quorate_model::ids::{NodeId, SlotId};
use quorate_model::observation::{ExecutorFact, GuardReport, SlotReport, Unavailable};
use quorate_model::patience::{PatienceTable, PatienceVersion};
use quorate_model::primary::MemberOrder;
use quorate_model::units::{BootMs, Millis};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use super::handshake::{connect_guard, introduce_node, kill_guard};
use super::protocol::{
    DeadlineHolders, GuardMessage, GuardReply, GuardRequest, NumberedRequest, Welcome, decode_body,
    encode_frame, take_frame_body,
};
use super::{HELLO_TIMEOUT, READY};

const PING_INTERVAL: Duration = Duration::from_millis(250);

/// A guard that is silent for this long counts as not answering.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(1_000);

/// The timeout for one reply: long enough for a slow disk, but bounded in case the guard is frozen.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// How to find or start the guard.
#[derive(Debug)]
pub struct GuardOptions {
    /// The executable to start the guard from, which is the node's own.
    pub program: PathBuf,
    /// The data directory, absolute.
    pub layout: DataLayout,
    pub node: NodeId,
    /// A pipe whose closing at the other end makes the guard kill all instances and exit.
    pub hold_pipe: Option<OwnedFd>,
    /// Further arguments of `quorate guard`.
    pub arguments: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GuardStatus {
    /// The guard's process id; 0 while there is no guard.
    pub pid: u32,
    pub answering: bool,
    pub lost_sessions: u64,
    /// Why there is no session now.
    pub problem: Option<String>,
    /// The process id of the guard's twin; 0 while there is no twin.
    pub twin_pid: u32,
    /// The reason why the node is not armed; `None` while guard and twin both hold the deadlines.
    pub unarmed: Option<Unavailable>,
    /// How long after a deadline the watchdog may take to reset the host, as of the last time that the node was armed.
    pub watchdog_delay: Millis,
    /// The expiry of the lease that the guard held when the session began. A restarted node continues with this lease
    /// if it has not expired.
    pub lease_held_until: BootMs,
    /// True if that lease had its deadlines lifted, so that instances keep running after it expires.
    pub deadlines_lifted: bool,
    /// True if the guard held the patience of any instance when the session began.
    pub has_patience: bool,
    /// Set while the guard has too few descriptors to start an instance.
    pub shortage: Option<Unavailable>,
}

const FILE_COUNT_INTERVAL: Duration = Duration::from_secs(1);

pub struct GuardClient {
    requests: mpsc::Sender<(GuardRequest, oneshot::Sender<GuardReply>)>,
    status: watch::Receiver<GuardStatus>,
    changes: watch::Receiver<u64>,
    last_renewal: AtomicU64,
    /// The table of patience that was confirmed last, and how many sessions had been lost by then.
    patience: watch::Sender<Option<(u64, PatienceVersion)>>,
    guard_renewal: watch::Receiver<u64>,
    layout: DataLayout,
    /// The slots that belong to a joint freeze now.
    pub(super) frozen_slots: watch::Sender<BTreeSet<SlotId>>,
}

impl GuardClient {
    /// Finds or starts the guard in the background. Dropping the client ends the session, but the guard keeps running.
    pub fn connect(options: GuardOptions) -> Self {
        let (request_sender, request_receiver) = mpsc::channel(256);
        let (status_tx, status) = watch::channel(GuardStatus::default());
        let (changes_tx, changes) = watch::channel(0);
        let (renewed_tx, renewed) = watch::channel(0);
        let layout = options.layout.clone();
        let task = GuardClientTask {
            options,
            requests: request_receiver,
            status: status_tx,
            changes: changes_tx,
            guard_renewal: renewed_tx,
        };
        tokio::spawn(task.keep_session());
        Self {
            requests: request_sender,
            status,
            changes,
            last_renewal: AtomicU64::new(0),
            patience: watch::Sender::new(None),
            guard_renewal: renewed,
            frozen_slots: watch::Sender::new(BTreeSet::new()),
            layout,
        }
    }

    pub fn subscribe_status(&self) -> watch::Receiver<GuardStatus> {
        self.status.clone()
    }

    /// Returns the guard's status as an observation. A guard that does not answer is reported as not armed, because
    /// nothing shows that it holds the deadlines.
    pub fn guard_report(&self) -> GuardReport {
        let status = self.status.borrow();
        let unarmed = if status.answering {
            status.unarmed.clone()
        } else {
            Some(Unavailable {
                why: "the guard does not answer".to_owned(),
                remedy: "wait: the node starts it again by itself; its log says why".to_owned(),
            })
        };
        GuardReport {
            pid: status.pid,
            twin_pid: status.twin_pid,
            answering: status.answering,
            armed: unarmed.is_none(),
            unarmed,
        }
    }

    /// Returns how long after a deadline the watchdog may take to reset the host; zero without a watchdog.
    pub fn watchdog_delay(&self) -> Millis {
        self.status.borrow().watchdog_delay
    }

    pub async fn wait_for_guard(&self, limit: Duration) -> anyhow::Result<()> {
        let mut status = self.status.clone();
        let up = status.wait_for(|status| status.answering);
        if let Ok(Ok(_)) = timeout(limit, up).await {
            return Ok(());
        }
        let problem = self.status.borrow().problem.clone();
        bail!(
            "the guard did not come up within {limit:?}: {}",
            problem.unwrap_or_else(|| "no answer".to_owned())
        )
    }

    /// Sends the guard the lease's expiry and the kill margin, and returns once the guard has stored them. Without a
    /// margin, instances keep running when the lease expires. Calls must be made in the order of their heartbeats.
    pub async fn renew_lease(
        &self,
        valid_until: BootMs,
        kill_margin: Option<Millis>,
    ) -> Result<(), ExecutorError> {
        let kill_margin = kill_margin.map_or(KillMargin::DeadlinesLifted, KillMargin::Within);
        let held = *self.guard_renewal.borrow();
        // The guard ignores old numbers, so a restarted node must continue above the highest one that the guard holds.
        let number = self.last_renewal.fetch_max(held, Ordering::SeqCst).max(held) + 1;
        self.last_renewal.fetch_max(number, Ordering::SeqCst);
        self.expect_done(GuardRequest::Renew { number, valid_until, kill_margin }).await
    }

    /// Returns once guard and twin hold this table. Calls must not overlap.
    pub async fn hold_patience(
        &self,
        version: PatienceVersion,
        table: PatienceTable,
    ) -> Result<(), ExecutorError> {
        let session = self.status.borrow().lost_sessions;
        self.expect_done(GuardRequest::HoldPatience(table)).await?;
        self.patience.send_replace(Some((session, version)));
        Ok(())
    }

    /// The version of the table that guard and twin hold, if any. The guard of a new session may have any table.
    pub fn held_patience(&self) -> Option<PatienceVersion> {
        let status = self.status.borrow();
        let confirmed = self.patience.borrow().filter(|(session, _)| *session == status.lost_sessions);
        confirmed.map(|(_, version)| version).or(status.has_patience.then(PatienceVersion::default))
    }

    async fn send_request(&self, request: GuardRequest) -> Result<GuardReply, ExecutorError> {
        let unavailable = |why: &str| ExecutorError::GuardUnavailable(why.to_owned());
        if !self.status.borrow().answering {
            let problem = self.status.borrow().problem.clone();
            return Err(ExecutorError::GuardUnavailable(problem.unwrap_or_else(|| "no session".to_owned())));
        }
        let (reply_sender, answer) = oneshot::channel();
        self.requests
            .try_send((request, reply_sender))
            .map_err(|_| unavailable("too many questions wait for it"))?;
        match timeout(REPLY_TIMEOUT, answer).await {
            Err(_) => Err(unavailable("no answer in time; whether it was done is unknown")),
            Ok(Err(_)) => Err(unavailable("it went away; whether it was done is unknown")),
            Ok(Ok(GuardReply::Refused(error))) => Err(error),
            Ok(Ok(answer)) => Ok(answer),
        }
    }

    async fn expect_done(&self, request: GuardRequest) -> Result<(), ExecutorError> {
        match self.send_request(request).await? {
            GuardReply::Done => Ok(()),
            other => Err(unexpected_reply(&other)),
        }
    }
}

fn unexpected_reply(answer: &GuardReply) -> ExecutorError {
    ExecutorError::Failed(format!("the guard answered something else than was asked: {answer:?}"))
}

impl GuardClient {
    /// Omits idle slots from reports until they are used again.
    pub async fn hide_slots(
        &self,
        slots: Vec<(SlotId, quorate_model::ids::Token)>,
    ) -> Result<(), ExecutorError> {
        self.expect_done(GuardRequest::Hide(slots)).await
    }

    /// Holds a slot still for at most `limit`. Returns when the guard will thaw it, or `None` if it has no process,
    /// and its processes.
    pub async fn freeze_slot(
        &self,
        slot: SlotId,
        ticket: u64,
        limit: Millis,
    ) -> Result<(Option<BootMs>, Vec<u32>), ExecutorError> {
        match self.send_request(GuardRequest::Freeze { slot, ticket, limit }).await? {
            GuardReply::Frozen { thaw_at, processes } => Ok((thaw_at, processes)),
            other => Err(unexpected_reply(&other)),
        }
    }

    /// Ends a freeze. Fails unless the slot has stayed still since [`Self::freeze_slot`] returned.
    pub async fn thaw_slot(&self, slot: SlotId, ticket: u64) -> Result<(), ExecutorError> {
        self.expect_done(GuardRequest::Thaw(slot, ticket)).await
    }

    /// Includes all hidden slots in reports again.
    pub async fn reveal_slots(&self) -> Result<(), ExecutorError> {
        self.expect_done(GuardRequest::Reveal).await
    }
}

impl Guard for GuardClient {
    fn start_process(&self, start: StartInstance) -> BoxFuture<'_, Result<(), ExecutorError>> {
        self.expect_done(GuardRequest::Start(start)).boxed()
    }

    fn admit_run(
        &self,
        start: StartInstance,
        placement: CgroupPlacement,
    ) -> BoxFuture<'_, Result<Option<AdmittedRun>, ExecutorError>> {
        async {
            match self.send_request(GuardRequest::Admit(start, placement)).await? {
                GuardReply::Admitted(group) => Ok(Some(AdmittedRun { cgroup: group })),
                GuardReply::Done => Ok(None),
                other => Err(unexpected_reply(&other)),
            }
        }
        .boxed()
    }

    fn report_engine_started(&self, run: RunId, pid: u32) -> BoxFuture<'_, Result<(), ExecutorError>> {
        self.expect_done(GuardRequest::EngineStarted { run, pid }).boxed()
    }

    fn report_engine_ended(&self, run: RunId, end: EngineRunEnd) -> BoxFuture<'_, Result<(), ExecutorError>> {
        self.expect_done(GuardRequest::EngineEnded { run, end }).boxed()
    }

    fn order_member(&self, order: MemberOrder) -> BoxFuture<'_, Result<(), ExecutorError>> {
        self.expect_done(GuardRequest::OrderMember(order)).boxed()
    }

    fn stop_instance(&self, stop: StopInstance) -> BoxFuture<'_, Result<(), ExecutorError>> {
        self.expect_done(GuardRequest::Stop(stop)).boxed()
    }

    fn halt_instance(&self, stop: StopInstance) -> BoxFuture<'_, Result<(), ExecutorError>> {
        self.expect_done(GuardRequest::Halt(stop)).boxed()
    }

    fn remove_slot_folders(&self, slot: SlotId) -> BoxFuture<'_, Result<(), ExecutorError>> {
        self.expect_done(GuardRequest::Forget(slot)).boxed()
    }

    fn list_slots(&self) -> BoxFuture<'_, Result<BTreeMap<SlotId, SlotReport>, ExecutorError>> {
        async {
            match self.send_request(GuardRequest::Inventory).await? {
                GuardReply::Inventory(all) => Ok(all),
                other => Err(unexpected_reply(&other)),
            }
        }
        .boxed()
    }

    fn running_starts(&self) -> BoxFuture<'_, Result<Vec<StartInstance>, ExecutorError>> {
        async {
            match self.send_request(GuardRequest::Runs).await? {
                GuardReply::Runs(all) => Ok(all),
                other => Err(unexpected_reply(&other)),
            }
        }
        .boxed()
    }

    fn executor_fact(&self) -> BoxFuture<'_, Result<ExecutorFact, ExecutorError>> {
        async {
            match self.send_request(GuardRequest::Facts).await? {
                GuardReply::Facts(facts) => Ok(facts),
                other => Err(unexpected_reply(&other)),
            }
        }
        .boxed()
    }

    fn subscribe_changes(&self) -> watch::Receiver<u64> {
        self.changes.clone()
    }

    fn read_logs(
        &self,
        slot: SlotId,
        query: InstanceLogQuery,
    ) -> BoxFuture<'_, Result<InstanceLogChunk, ExecutorError>> {
        let folder = self.layout.logs_dir(&slot);
        async move {
            let read = tokio::task::spawn_blocking(move || instance_logs::read_output(&folder, query)).await;
            let failed =
                |error: String| ExecutorError::Failed(format!("cannot read the output of {slot}: {error}"));
            read.map_err(|error| failed(error.to_string()))?.map_err(|error| failed(error.to_string()))
        }
        .boxed()
    }
}

/// The task that owns the session with the guard.
struct GuardClientTask {
    options: GuardOptions,
    requests: mpsc::Receiver<(GuardRequest, oneshot::Sender<GuardReply>)>,
    status: watch::Sender<GuardStatus>,
    changes: watch::Sender<u64>,
    guard_renewal: watch::Sender<u64>,
}

impl GuardClientTask {
    async fn keep_session(mut self) {
        let mut pause = Duration::from_millis(20);
        while !self.requests.is_closed() {
            match self.connect_or_start().await {
                Ok((stream, welcome)) => {
                    pause = Duration::from_millis(20);
                    let problem = self.run_session(stream, welcome).await;
                    self.status.send_modify(|status| {
                        *status = GuardStatus {
                            lost_sessions: status.lost_sessions + 1,
                            problem: problem.err().map(|error| format!("{error:#}")),
                            ..GuardStatus::default()
                        };
                    });
                }
                Err(error) => {
                    self.status.send_modify(|status| status.problem = Some(format!("{error:#}")));
                    sleep(pause).await;
                    pause = (pause * 2).min(Duration::from_secs(1));
                }
            }
            // Drop queued requests, so that their callers fail at once instead of timing out.
            while self.requests.try_recv().is_ok() {}
        }
    }

    /// Opens a session with the running guard, or starts a guard first.
    async fn connect_or_start(&self) -> anyhow::Result<(UnixStream, Welcome)> {
        let path = self.options.layout.guard_socket();
        let mut stream = match connect_guard(&path).await {
            Ok(stream) => stream,
            Err(_) => {
                self.start_guard().await?;
                connect_guard(&path).await?
            }
        };
        match timeout(HELLO_TIMEOUT, introduce_node(&mut stream, &self.options.node)).await {
            Ok(Ok(Some(welcome))) => Ok((stream, welcome)),
            Ok(Ok(None)) => {
                kill_guard(&stream).await?;
                bail!("a guard of another release was ended; what it held is taken over by the next")
            }
            Ok(Err(error)) => Err(error),
            Err(_) => bail!("a guard is there but does not answer; it may be frozen"),
        }
    }

    /// Starts a guard that does not stay this process's child.
    async fn start_guard(&self) -> anyhow::Result<()> {
        let mut command = tokio::process::Command::new(&self.options.program);
        command.arg("guard").arg("--detach").arg("--data-dir").arg(self.options.layout.root());
        command
            .args(&self.options.arguments)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        if let Some(before) = quorate_host::system::original_descriptor_limit() {
            command.env(quorate_host::system::DESCRIPTORS_VARIABLE, before);
        }
        if let Some(hold) = &self.options.hold_pipe {
            command.args(["--hold", "0"]).stdin(Stdio::from(hold.try_clone()?));
        }
        // Services inherit their umask from the guard.
        quorate_host::system::with_original_umask(command.as_std_mut());
        let program = self.options.program.display();
        let child = command.spawn().with_context(|| format!("cannot start the guard from {program}"))?;
        let output = timeout(Duration::from_secs(10), child.wait_with_output()).await;
        let output = output.context("the guard took longer than 10 s to start")??;
        if output.status.success() && output.stdout.starts_with(READY.as_bytes()) {
            return Ok(());
        }
        bail!("the guard did not start: {}", String::from_utf8_lossy(&output.stderr).trim())
    }

    /// Sends requests and reads messages until the session breaks.
    async fn run_session(&mut self, stream: UnixStream, welcome: Welcome) -> anyhow::Result<()> {
        self.guard_renewal.send_replace(welcome.renewal);
        self.status.send_modify(|status| {
            *status = GuardStatus {
                pid: welcome.pid,
                answering: true,
                problem: None,
                lost_sessions: status.lost_sessions,
                twin_pid: 0,
                // The guard's next message reports whether it is armed.
                unarmed: Some(Unavailable {
                    why: "the guard has not said yet who holds the deadlines".to_owned(),
                    remedy: "wait a moment".to_owned(),
                }),
                watchdog_delay: status.watchdog_delay,
                lease_held_until: welcome.valid_until,
                deadlines_lifted: welcome.deadlines_lifted,
                has_patience: welcome.has_patience,
                shortage: None,
            };
        });
        self.changes.send_modify(|count| *count += 1);
        let (mut reader, mut writer) = stream.into_split();
        let mut waiting: HashMap<u64, oneshot::Sender<GuardReply>> = HashMap::new();
        let mut number = 0_u64;
        let mut last_heard = Instant::now();
        let mut buffer = Vec::new();
        let mut chunk = vec![0_u8; 64 * 1024];
        let mut files_counted_at = Instant::now();
        let mut was_exhausted = false;
        let mut ping = aligned_interval(PING_INTERVAL);
        loop {
            let request = tokio::select! {
                received = self.requests.recv() => {
                    let Some((request, reply_sender)) = received else { return Ok(()) };
                    waiting.insert(number + 1, reply_sender);
                    Some(request)
                }
                read = reader.read(&mut chunk) => {
                    let count = read.context("the session with the guard broke")?;
                    if count == 0 {
                        bail!("the guard is gone");
                    }
                    buffer.extend_from_slice(&chunk[..count]);
                    last_heard = Instant::now();
                    self.read_messages(&mut buffer, &mut waiting)?;
                    None
                }
                _ = ping.tick() => {
                    waiting.retain(|_, reply_sender| !reply_sender.is_closed());
                    // Measured from outside, because a guard without descriptors may be unable to say so.
                    if files_counted_at.elapsed() >= FILE_COUNT_INTERVAL {
                        files_counted_at = Instant::now();
                        let files = OpenFiles::of_process(welcome.pid);
                        // Without any descriptor, a guard can neither see an exit nor renew an address. It keeps a reserve,
                        // so its limit was lowered or it leaks, and a new guard has neither problem.
                        let is_exhausted = files.is_some_and(|files| files.used >= files.limit);
                        if is_exhausted && was_exhausted {
                            kill_guard(reader.as_ref()).await?;
                            bail!("the guard could open no further file, and is replaced");
                        }
                        was_exhausted = is_exhausted;
                        let shortage = files.and_then(OpenFiles::explain_guard_shortage);
                        self.status.send_if_modified(|it| std::mem::replace(&mut it.shortage, shortage.clone()) != shortage);
                    }
                    Some(GuardRequest::Ping)
                }
            };
            let answering = last_heard.elapsed() < SILENCE_TIMEOUT;
            self.status
                .send_if_modified(|status| std::mem::replace(&mut status.answering, answering) != answering);
            if let Some(request) = request {
                number += 1;
                let frame = encode_frame(&NumberedRequest { number, request })?;
                // A frozen guard reads nothing, so the write needs a timeout.
                match timeout(REPLY_TIMEOUT, writer.write_all(&frame)).await {
                    Ok(written) => written.context("the session with the guard broke")?,
                    Err(_) => bail!("the guard takes no questions; it may be frozen"),
                }
            }
        }
    }

    fn read_messages(
        &self,
        buffer: &mut Vec<u8>,
        waiting: &mut HashMap<u64, oneshot::Sender<GuardReply>>,
    ) -> anyhow::Result<()> {
        while let Some(frame) = take_frame_body(buffer)? {
            match decode_body::<GuardMessage>(&frame)? {
                GuardMessage::Reply { number, reply: answer } => {
                    if let Some(reply_sender) = waiting.remove(&number) {
                        let _ = reply_sender.send(*answer);
                    }
                }
                GuardMessage::Holders(DeadlineHolders { twin_pid: twin, unarmed, watchdog_delay }) => {
                    self.status.send_modify(|status| {
                        // The node reads the delay a moment after it found itself armed, so a twin that is lost in
                        // between must not reset it.
                        if unarmed.is_none() {
                            status.watchdog_delay = watchdog_delay;
                        }
                        (status.twin_pid, status.unarmed) = (twin, unarmed);
                    });
                    self.changes.send_modify(|count| *count += 1);
                }
                GuardMessage::Changed => self.changes.send_modify(|count| *count += 1),
                GuardMessage::Welcome(_) | GuardMessage::Rejected(_) => bail!("the guard greets twice"),
            }
        }
        Ok(())
    }
}
