//! The node's side of the guard: finds or starts it, keeps one session, sends requests, and starts it again when it
//! dies. A request without an answer is an error with a remedy; none is repeated by itself.

use std::collections::{BTreeMap, HashMap};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, bail};
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_core::effect::{StartInstance, StopInstance};
use quorate_core::ids::{NodeId, SlotId};
use quorate_core::observation::{ExecutorFact, GuardReport, SlotReport, Unavailable};
use quorate_core::units::{BootMs, Millis};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use super::handshake::{connect_guard, introduce_node, kill_other_version};
use super::protocol::{
    DEADLINES_LIFTED, DeadlineHolders, GuardMessage, GuardReply, GuardRequest, NumberedRequest, Welcome,
    decode_body, encode_frame, take_frame_body,
};
use super::{HELLO_TIMEOUT, READY};
use crate::instance_logs;
use crate::layout::DataLayout;
use crate::ports::{
    AdmittedRun, CgroupPlacement, EngineRunEnd, ExecutorError, Guard, InstanceLogChunk, InstanceLogQuery,
    RunId,
};
use crate::ticks::aligned_interval;

/// Between two pings.
const PING_INTERVAL: Duration = Duration::from_millis(250);

/// A guard that was silent for so long counts as not answering.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(1_000);

/// How long one answer may take: a slow disk is waited for, a frozen guard is not.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// How to find or start the guard.
#[derive(Debug)]
pub struct GuardOptions {
    /// The program to start it from: this node's own.
    pub program: PathBuf,
    /// The data directory, absolute.
    pub layout: DataLayout,
    /// The node it serves.
    pub node: NodeId,
    /// A pipe: once its other end is closed, the guard ends with all it runs.
    pub hold_pipe: Option<OwnedFd>,
    /// Further arguments of `quorate guard`.
    pub arguments: Vec<String>,
}

/// The guard's state as the node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GuardStatus {
    /// Its process; 0 while there is none.
    pub pid: u32,
    /// Does it answer?
    pub answering: bool,
    /// How many sessions were lost.
    pub lost_sessions: u64,
    /// Why there is no session now.
    pub problem: Option<String>,
    /// The process of the guard's twin; 0 while there is none.
    pub twin_pid: u32,
    /// Why guard and twin do not both hold the deadlines, while they do not.
    pub unarmed: Option<Unavailable>,
    /// When the lease ends that the guard held as the session began. A node that was away goes on if it has not ended
    /// yet.
    pub lease_held_until: BootMs,
    /// Did everything run on then?
    pub deadlines_lifted: bool,
}

/// The node's connection to its guard.
pub struct GuardClient {
    requests: mpsc::Sender<(GuardRequest, oneshot::Sender<GuardReply>)>,
    status: watch::Receiver<GuardStatus>,
    changes: watch::Receiver<u64>,
    last_renewal: AtomicU64,
    guard_renewal: watch::Receiver<u64>,
    layout: DataLayout,
}

impl GuardClient {
    /// Begins to find or start the guard. Dropping the client ends the session; the guard goes on.
    pub fn connect(options: GuardOptions) -> Self {
        let (questions, asked) = mpsc::channel(256);
        let (status_tx, status) = watch::channel(GuardStatus::default());
        let (changes_tx, changes) = watch::channel(0);
        let (renewed_tx, renewed) = watch::channel(0);
        let layout = options.layout.clone();
        let line = GuardClientTask {
            options,
            requests: asked,
            status: status_tx,
            changes: changes_tx,
            guard_renewal: renewed_tx,
        };
        tokio::spawn(line.keep_session());
        Self {
            requests: questions,
            status,
            changes,
            last_renewal: AtomicU64::new(0),
            guard_renewal: renewed,
            layout,
        }
    }

    /// The guard's state, and every change of it.
    pub fn subscribe_status(&self) -> watch::Receiver<GuardStatus> {
        self.status.clone()
    }

    /// The guard's state as an observation. A guard that does not answer is not known to hold anything.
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

    /// Waits until the guard answers.
    pub async fn wait_for_guard(&self, patience: Duration) -> anyhow::Result<()> {
        let mut status = self.status.clone();
        let up = status.wait_for(|status| status.answering);
        if let Ok(Ok(_)) = timeout(patience, up).await {
            return Ok(());
        }
        let problem = self.status.borrow().problem.clone();
        bail!(
            "the guard did not come up within {patience:?}: {}",
            problem.unwrap_or_else(|| "no answer".to_owned())
        )
    }

    /// Tells the guard until when the lease lasts and how long a kill may take, and returns once the guard holds that.
    /// Without a margin everything runs on when the lease ends. Calls must come in the order of the heartbeats they
    /// rest on.
    pub async fn renew_lease(
        &self,
        valid_until: BootMs,
        kill_margin: Option<Millis>,
    ) -> Result<(), ExecutorError> {
        let kill_margin = kill_margin.unwrap_or(DEADLINES_LIFTED);
        let held = *self.guard_renewal.borrow();
        // Numbered here, above all that the guard ever held: a node that restarts counts on.
        let number = self.last_renewal.fetch_max(held, Ordering::SeqCst).max(held) + 1;
        self.last_renewal.fetch_max(number, Ordering::SeqCst);
        self.expect_done(GuardRequest::Renew { number, valid_until, kill_margin }).await
    }

    async fn send_request(&self, request: GuardRequest) -> Result<GuardReply, ExecutorError> {
        let away = |why: &str| ExecutorError::GuardUnavailable(why.to_owned());
        if !self.status.borrow().answering {
            let problem = self.status.borrow().problem.clone();
            return Err(ExecutorError::GuardUnavailable(problem.unwrap_or_else(|| "no session".to_owned())));
        }
        let (tell, answer) = oneshot::channel();
        self.requests.try_send((request, tell)).map_err(|_| away("too many questions wait for it"))?;
        match timeout(REPLY_TIMEOUT, answer).await {
            Err(_) => Err(away("no answer in time; whether it was done is unknown")),
            Ok(Err(_)) => Err(away("it went away; whether it was done is unknown")),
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
    /// Leaves idle slots out of reports until they are used again.
    pub async fn hide_slots(
        &self,
        slots: Vec<(SlotId, quorate_core::ids::Token)>,
    ) -> Result<(), ExecutorError> {
        self.expect_done(GuardRequest::Hide(slots)).await
    }

    /// Reports all of them again.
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

    fn stop_instance(&self, stop: StopInstance) -> BoxFuture<'_, Result<(), ExecutorError>> {
        self.expect_done(GuardRequest::Stop(stop)).boxed()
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

/// The task that speaks with the guard.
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
            // Whoever waits for an answer gets an error at once, not after its time-out.
            while self.requests.try_recv().is_ok() {}
        }
    }

    /// Opens a session with the guard that runs, or with a new one.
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
                kill_other_version(&stream).await?;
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
        if let Some(before) = crate::host::original_descriptor_limit() {
            command.env(crate::host::DESCRIPTORS_VARIABLE, before);
        }
        if let Some(hold) = &self.options.hold_pipe {
            command.args(["--hold", "0"]).stdin(Stdio::from(hold.try_clone()?));
        }
        // Services get it from the guard.
        crate::host::with_original_umask(command.as_std_mut());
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
                // The guard says so itself in its next message.
                unarmed: Some(Unavailable {
                    why: "the guard has not said yet who holds the deadlines".to_owned(),
                    remedy: "wait a moment".to_owned(),
                }),
                lease_held_until: welcome.valid_until,
                deadlines_lifted: welcome.deadlines_lifted,
            };
        });
        self.changes.send_modify(|count| *count += 1);
        let (mut reader, mut writer) = stream.into_split();
        let mut waiting: HashMap<u64, oneshot::Sender<GuardReply>> = HashMap::new();
        let (mut number, mut heard) = (0_u64, Instant::now());
        let mut buffer = Vec::new();
        let mut chunk = vec![0_u8; 64 * 1024];
        let mut ping = aligned_interval(PING_INTERVAL);
        loop {
            let request = tokio::select! {
                asked = self.requests.recv() => {
                    let Some((request, tell)) = asked else { return Ok(()) };
                    waiting.insert(number + 1, tell);
                    Some(request)
                }
                read = reader.read(&mut chunk) => {
                    let count = read.context("the session with the guard broke")?;
                    if count == 0 {
                        bail!("the guard is gone");
                    }
                    buffer.extend_from_slice(&chunk[..count]);
                    heard = Instant::now();
                    self.read_messages(&mut buffer, &mut waiting)?;
                    None
                }
                _ = ping.tick() => {
                    waiting.retain(|_, tell| !tell.is_closed());
                    Some(GuardRequest::Ping)
                }
            };
            let answering = heard.elapsed() < SILENCE_TIMEOUT;
            self.status
                .send_if_modified(|status| std::mem::replace(&mut status.answering, answering) != answering);
            if let Some(request) = request {
                number += 1;
                let frame = encode_frame(&NumberedRequest { number, request })?;
                // A frozen guard takes nothing in; the wait for it must not be for ever.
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
                    if let Some(tell) = waiting.remove(&number) {
                        let _ = tell.send(*answer);
                    }
                }
                GuardMessage::Holders(DeadlineHolders { twin_pid: twin, unarmed }) => {
                    self.status.send_modify(|status| (status.twin_pid, status.unarmed) = (twin, unarmed));
                    self.changes.send_modify(|count| *count += 1);
                }
                GuardMessage::Changed => self.changes.send_modify(|count| *count += 1),
                GuardMessage::Welcome(_) | GuardMessage::Rejected(_) => bail!("the guard greets twice"),
            }
        }
        Ok(())
    }
}
