//! Starts a command beside a native process, with that process's account, folder, environment and control group.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use bytes::{Bytes, BytesMut};
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use quorate_host::cgroup_mounts::list_cgroup_mounts;
use quorate_host::layout::{CgroupNames, DataLayout, process_environment};
use quorate_host::ports::{ExecCommand, ExecEvent, ExecWindow, RunningExec};
use quorate_host::system::{Account, lower_descriptor_limit, reset_priority, with_original_umask};
use quorate_model::effect::StartInstance;
use quorate_model::ids::NodeId;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Mode, OFlags};
use rustix::process::{Gid, Pid, PidfdFlags, Uid, pidfd_open};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};
use tokio::net::unix::pipe::{Receiver, Sender};
use tokio::process::Child;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::{KillSessionOnDrop, KnownProcess};
use crate::health_probe::explain_spawn_error;
use crate::instances::InstancesShared;

const PIECE_BYTES: usize = 64 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A background process may hold the output open, so after the exit the output ends with a pause of this length.
const LAST_OUTPUT_TIMEOUT: Duration = Duration::from_millis(200);

type ExitWatch = watch::Receiver<Option<Result<i32, String>>>;

pub(super) async fn start_command(
    shared: &InstancesShared,
    start: StartInstance,
    main: KnownProcess,
    command: ExecCommand,
    guest: Option<BTreeMap<String, String>>,
) -> Result<RunningExec, String> {
    let has_cgroups = shared.lock_inventory().can_make_cgroups();
    let cgroup = has_cgroups.then(|| CgroupNames::new(&shared.owner).cgroup_path(&start.id.slot, false));
    let target =
        NativeTarget { layout: shared.layout.clone(), node: shared.node.clone(), start, main, cgroup, guest };
    // The start blocks for as long as the instance's group is frozen.
    let started = tokio::task::spawn_blocking(move || target.spawn(&command)).await;
    started.map_err(|error| error.to_string())?.map_err(|error| format!("{error:#}"))
}

struct NativeTarget {
    layout: DataLayout,
    node: NodeId,
    start: StartInstance,
    main: KnownProcess,
    cgroup: Option<String>,
    /// The variables of a command that runs without the instance's account.
    guest: Option<BTreeMap<String, String>>,
}

/// Processes with the same id can read one another's variables, so guests take turns with ids that systemd leaves unused.
fn choose_guest_account() -> anyhow::Result<Account> {
    const FIRST_ID: u32 = 60_800;
    const IDS: u32 = 380;
    static COUNT: AtomicU32 = AtomicU32::new(0);
    ensure!(
        rustix::process::geteuid().is_root(),
        "only a node that runs as root can keep a command from the server's files"
    );
    let uid = FIRST_ID + COUNT.fetch_add(1, Ordering::Relaxed) % IDS;
    Ok(Account { name: uid.to_string(), uid, gid: uid, groups: vec![uid], home: "/nonexistent".to_owned() })
}

impl NativeTarget {
    fn spawn(&self, exec: &ExecCommand) -> anyhow::Result<RunningExec> {
        let (program, arguments) = exec.words.split_first().context("the command is empty")?;
        let workload = &self.start.spec.workload;
        let account = match workload.host_user() {
            _ if self.guest.is_some() => choose_guest_account()?,
            Some(name) => Account::find(name)?.with_context(|| format!("there is no account {name:?}"))?,
            None => Account::current()?,
        };
        let mut folder = workload
            .working_dir()
            .map_or_else(|| self.layout.instance_dir(&self.start.id.slot), PathBuf::from);
        let mut variables = process_environment(&self.layout, &self.node, &self.start, &account);
        if let Some(guest) = &self.guest {
            folder = PathBuf::from("/");
            variables.retain(|name, _| ["PATH", "LANG", "HOME"].contains(&name.as_str()));
            variables.extend(guest.clone());
        }
        let mut command = Command::new(program);
        command.args(arguments).env_clear().envs(variables);
        let ends = match &exec.terminal {
            Some((term, window)) => attach_terminal(command.env("TERM", term), *window, &account)?,
            None => attach_pipes(&mut command, &account)?,
        };
        self.enter_instance(with_original_umask(&mut command), &account, &folder, exec.terminal.is_some())?;
        let spawned = tokio::process::Command::from(command).spawn();
        let child = spawned.map_err(|error| anyhow!(explain_spawn_error(program, &folder, &error)))?;
        Ok(follow_child(child, ends, self.main, self.cgroup.is_some())?)
    }

    /// Opens the files by which a process joins the instance's group in each tree.
    fn open_procs_files(&self) -> anyhow::Result<Vec<File>> {
        let Some(cgroup) = &self.cgroup else { return Ok(Vec::new()) };
        let paths =
            list_cgroup_mounts().into_iter().map(|mount| mount.path.join(cgroup).join("cgroup.procs"));
        let is_in_use = |path: &PathBuf| std::fs::read(path).is_ok_and(|processes| !processes.is_empty());
        let files: io::Result<Vec<File>> =
            paths.filter(is_in_use).map(|path| File::options().write(true).open(path)).collect();
        files.ok().filter(|files| !files.is_empty()).context("cannot enter the instance's control group")
    }

    #[expect(
        unsafe_code,
        reason = "only a hook between fork and exec can set session, group, account and folder in order"
    )]
    fn enter_instance(
        &self,
        command: &mut Command,
        account: &Account,
        folder: &Path,
        has_terminal: bool,
    ) -> anyhow::Result<()> {
        let main = Pid::from_raw(self.main.pid.cast_signed()).context("the instance has no process")?;
        let main = pidfd_open(main, PidfdFlags::empty()).context("cannot watch the instance's process")?;
        ensure!(self.main.is_running(), "the instance has just ended");
        let procs_files = self.open_procs_files()?;
        let folder = CString::new(folder.as_os_str().as_encoded_bytes())?;
        let groups: Vec<Gid> = account.groups.iter().map(|gid| Gid::from_raw(*gid)).collect();
        let uid = Uid::from_raw(account.uid);
        let gid = Gid::from_raw(account.gid);
        let hook = move || -> io::Result<()> {
            rustix::process::setsid()?;
            if has_terminal {
                rustix::process::ioctl_tiocsctty(rustix::stdio::stdin())?;
            }
            for file in &procs_files {
                rustix::io::write(file, b"0")?;
            }
            // A run is over once its group is empty. If its main process is still alive now that this process is in the
            // group, then the group cannot become empty without this process.
            if poll(&mut [PollFd::new(&main, PollFlags::IN)], Some(&Timespec::default()))? > 0 {
                return Err(rustix::io::Errno::SRCH.into());
            }
            drop_node_settings();
            if uid != rustix::process::getuid() {
                rustix::thread::set_thread_groups(&groups)?;
                rustix::thread::set_thread_res_gid(gid, gid, gid)?;
                rustix::thread::set_thread_res_uid(uid, uid, uid)?;
            }
            Ok(rustix::process::chdir(folder.as_c_str())?)
        };
        // SAFETY: the hook makes system calls on values prepared before the fork and allocates nothing.
        unsafe { command.pre_exec(hook) };
        Ok(())
    }
}

/// Undoes what a child inherits from the node: its advantages, and the signals that it ignores in the background.
#[expect(unsafe_code, reason = "signal actions are reached only through the C library")]
fn drop_node_settings() {
    reset_priority();
    if let Ok(score) = rustix::fs::open(c"/proc/self/oom_score_adj", OFlags::WRONLY, Mode::empty()) {
        let _ = rustix::io::write(score, b"0");
    }
    lower_descriptor_limit();
    for signal in [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT] {
        // SAFETY: restoring the default action is async-signal-safe.
        unsafe { libc::signal(signal, libc::SIG_DFL) };
    }
}

/// The node's ends of a command's standard streams.
struct StreamEnds {
    stdin: OwnedFd,
    stdout: OwnedFd,
    stderr: Option<OwnedFd>,
}

/// The account has to own its end to open it again by a name such as `/dev/stdout`.
fn give_to(account: &Account, end: impl Into<OwnedFd>) -> io::Result<OwnedFd> {
    let end = end.into();
    std::os::unix::fs::fchown(&end, Some(account.uid), None)?;
    Ok(end)
}

fn attach_pipes(command: &mut Command, account: &Account) -> io::Result<StreamEnds> {
    let (their_stdin, stdin) = io::pipe()?;
    let (stdout, their_stdout) = io::pipe()?;
    let (stderr, their_stderr) = io::pipe()?;
    command.stdin(give_to(account, their_stdin)?);
    command.stdout(give_to(account, their_stdout)?).stderr(give_to(account, their_stderr)?);
    Ok(StreamEnds { stdin: stdin.into(), stdout: stdout.into(), stderr: Some(stderr.into()) })
}

fn attach_terminal(command: &mut Command, window: ExecWindow, account: &Account) -> io::Result<StreamEnds> {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let ours = openpt(flags)?;
    unlockpt(&ours)?;
    set_window(&ours, window);
    let theirs = give_to(account, ioctl_tiocgptpeer(&ours, flags)?)?;
    command.stdin(theirs.try_clone()?).stdout(theirs.try_clone()?).stderr(theirs);
    Ok(StreamEnds { stdin: ours.try_clone()?, stdout: ours, stderr: None })
}

/// Does nothing on a pipe.
fn set_window(terminal: &OwnedFd, window: ExecWindow) {
    let _ = tcsetwinsize(
        terminal,
        Winsize { ws_col: window.columns, ws_row: window.rows, ws_xpixel: 0, ws_ypixel: 0 },
    );
}

fn follow_child(
    child: Child,
    ends: StreamEnds,
    main: KnownProcess,
    has_cgroup: bool,
) -> io::Result<RunningExec> {
    let leader = child.id().and_then(KnownProcess::find);
    let session = KillSessionOnDrop(leader);
    let (announce, mut exit) = watch::channel(None);
    // A task of its own, so that the command ends with the instance although nobody reads its output.
    let waiter = AbortOnDropHandle::new(tokio::spawn(async move {
        announce.send_replace(Some(wait_for_exit(child, leader, main).await));
    }));
    let terminal = ends.stdout.try_clone()?;
    let mut outputs = vec![read_output(ends.stdout, exit.clone(), ExecEvent::Stdout)?];
    outputs.extend(ends.stderr.map(|end| read_output(end, exit.clone(), ExecEvent::Stderr)).transpose()?);
    let ended = async move {
        drop(waiter.await);
        // Without a control group, the guard might not find what the command has left in the background.
        if has_cgroup {
            session.release();
        }
        ExecEvent::Ended(
            exit.borrow_and_update().clone().unwrap_or_else(|| Err("the node is stopping".to_owned())),
        )
    };
    rustix::io::ioctl_fionbio(&ends.stdin, true)?;
    Ok(RunningExec {
        events: stream::select_all(outputs).chain(stream::once(ended)).boxed(),
        stdin: Box::pin(Sender::from_owned_fd_unchecked(ends.stdin)?),
        resize: Box::new(move |window| {
            set_window(&terminal, window);
            std::future::ready(()).boxed()
        }),
    })
}

/// Kills the command once the main process has ended, so that a stop does not wait out its grace period for a shell.
async fn wait_for_exit(
    mut child: Child,
    leader: Option<KnownProcess>,
    main: KnownProcess,
) -> Result<i32, String> {
    loop {
        if let Ok(status) = tokio::time::timeout(POLL_INTERVAL, child.wait()).await {
            let status = status.map_err(|error| error.to_string())?;
            return Ok(status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0)));
        }
        if !main.is_running() {
            drop(KillSessionOnDrop(leader));
        }
    }
}

fn read_output(
    end: OwnedFd,
    exit: ExitWatch,
    wrap: fn(Bytes) -> ExecEvent,
) -> io::Result<BoxStream<'static, ExecEvent>> {
    rustix::io::ioctl_fionbio(&end, true)?;
    let pieces =
        stream::unfold((Receiver::from_owned_fd_unchecked(end)?, exit), |(end, mut exit)| async move {
            let mut piece = BytesMut::with_capacity(PIECE_BYTES);
            let quiet = async {
                drop(exit.wait_for(Option::is_some).await);
                tokio::time::sleep(LAST_OUTPUT_TIMEOUT).await;
            };
            tokio::select! {
                biased;
                () = read_piece(&end, &mut piece) => {}
                () = quiet => {}
            }
            (!piece.is_empty()).then(|| (piece.freeze(), (end, exit)))
        });
    Ok(pieces.map(wrap).boxed())
}

/// Leaves the piece empty at the end, which a terminal reports as an error. Unlike tokio's own reading, this does not
/// take a short read to mean that nothing is left, since a terminal returns at most 4 KiB at a time.
async fn read_piece(end: &Receiver, piece: &mut BytesMut) {
    while end.readable().await.is_ok()
        && end.try_read_buf(piece).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    {}
}
