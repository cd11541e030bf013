//! Starting one native process: its folders, its account, its environment, its control group, its own session. Errors
//! name the field of the spec. Does not know whether the process may be started.

use std::fs::File;
use std::io;
use std::os::unix::fs::fchown;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, anyhow, bail};
use quorate_core::effect::StartInstance;
use quorate_core::ids::OperationId;
use quorate_core::plugin::plugin_name;
use quorate_core::spec::Workload;
use rustix::fs::{Mode, OFlags, open};
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Gid, Uid};

use crate::data_folder::{SlotFolders, check_generation};
use crate::guard::background_io::ProcessLaunch;
use crate::guard::guard_log::GuardLog;
use crate::guard::instance_cgroup::InstanceCgroup;
use crate::guard::launch_errors::{ProgramStart, explain_program_error};
use crate::guard::output_pipe::{OutputPipe, open_output_pipe};
use crate::host::{Account, wall_now};
use crate::instance_folder::{InstanceFolder, InstanceOwner};
use crate::instance_logs::{note_run_start, open_instance_output};
use crate::layout::{DataLayout, process_environment};
use crate::plugins::prepare_launcher;
use crate::ports::RunStart;

/// How far a child came before its program ran.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum LaunchStep {
    Session = 1,
    Group = 2,
    Account = 3,
    Folder = 4,
    Program = 5,
}

/// What is looked up and made before a process starts.
#[derive(Debug)]
pub struct PreparedLaunch {
    account: Account,
    /// Is the account another than the guard's?
    switches_account: bool,
}

/// Looks up the account and makes the folders. The state copy of `copied` is moved into place if it still waits. May
/// take as long as the disk does.
pub fn prepare_launch(
    layout: &DataLayout,
    start: &StartInstance,
    copied: Option<OperationId>,
) -> anyhow::Result<PreparedLaunch> {
    if let Some(why) = &start.spec.assets.failure {
        bail!("{why}");
    }
    let own = Account::current().context("cannot look up the node's account")?;
    let account = match start.spec.workload.host_user() {
        None => own.clone(),
        Some(name) => Account::find(name)
            .with_context(|| format!("spec.user: cannot look up {name:?}"))?
            .ok_or_else(|| anyhow!("spec.user: there is no account {name:?} on this node; make it here"))?,
    };
    let switch = account.uid != own.uid;
    if switch && own.uid != 0 {
        let (own, other) = (own.name, account.name);
        bail!("spec.user: the node runs as {own}, which may not switch to {other}; run it as root");
    }
    let staged = copied.filter(|operation| layout.staging_dir(*operation).is_dir());
    make_instance_folders(layout, start, staged, InstanceOwner::of_workload(&start.spec.workload, &account))?;
    Ok(PreparedLaunch { account, switches_account: switch })
}

/// What a run writes to: its pipe, or its log itself where there can be none.
enum RunOutput {
    Pipe(OutputPipe),
    Log(File),
}

fn open_output(layout: &DataLayout, log: &GuardLog, launch: &ProcessLaunch) -> anyhow::Result<RunOutput> {
    let (id, restart, account) = (&launch.start.id, launch.start.restart, &launch.prepared.account);
    let folder = layout.logs_dir(&id.slot);
    let file = open_instance_output(&folder).context("cannot open the output file")?;
    if rustix::process::getuid().is_root() {
        // The service may read its own output.
        fchown(&file, Some(account.uid), Some(account.gid)).context("cannot give it its output file")?;
    }
    let after = launch.previous_exit.as_ref().map(ToString::to_string).unwrap_or_default();
    if let Err(error) = note_run_start(&folder, wall_now(), RunStart { token: id.token, restart, after }) {
        log.write_line(&format!("{id}: its start is missing in its log: {error}"));
    }
    Ok(match open_output_pipe(layout, id, restart, account) {
        Ok(pipe) => RunOutput::Pipe(pipe),
        Err(error) => {
            log.write_line(&format!("{id}: it writes straight to its log: {error:#}"));
            RunOutput::Log(file)
        }
    })
}

/// Starts the process. Returns its id, and its pipe, which has to be kept until it is read.
pub fn launch_process(
    layout: &DataLayout,
    log: &GuardLog,
    launch: &ProcessLaunch,
) -> anyhow::Result<(u32, Option<OutputPipe>)> {
    let ProcessLaunch { node, start, group, prepared, .. } = launch;
    let Workload::Process(wanted) = &start.spec.workload else {
        bail!("{}: is not a native process", start.id)
    };
    let PreparedLaunch { account, switches_account: switch } = &**prepared;
    let (output, pipe) = match open_output(layout, log, launch)? {
        RunOutput::Pipe(output) => (output.pipe.try_clone()?, Some(output)),
        RunOutput::Log(file) => (file, None),
    };
    let program = wanted.command.first().context("spec.command: is empty; name a program")?;
    let mut environment = process_environment(layout, node, start, account);
    let mut command = match plugin_name(program) {
        Some(name) => prepare_launcher(layout.root(), name, &mut environment)?,
        None => Command::new(program),
    };
    command
        .args(&wanted.command[1..])
        .env_clear()
        .envs(&environment)
        .stdin(Stdio::null())
        .stdout(output.try_clone()?)
        .stderr(output);
    let folder = match &wanted.working_dir {
        Some(folder) => PathBuf::from(folder),
        None => layout.instance_dir(&start.id.slot),
    };
    let procs_files = group
        .as_ref()
        .map(InstanceCgroup::open_procs_files)
        .transpose()
        .context("cannot enter the control group")?
        .unwrap_or_default();
    let (progress, teller) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
    install_child_setup(
        &mut command,
        procs_files,
        switch.then(|| account.clone()),
        &folder,
        File::from(teller),
    )?;
    let spawned = command.spawn();
    drop(command);
    let mut steps = [0_u8; 16];
    let reached =
        rustix::io::read(&progress, &mut steps).ok().and_then(|count| steps[..count].last().copied());
    match spawned {
        // Reaped with all others; dropping the handle neither waits nor kills.
        Ok(child) => Ok((child.id(), pipe)),
        Err(error) if reached == Some(LaunchStep::Program as u8) => {
            let search_path = environment.get("PATH").map_or("", String::as_str);
            let attempt = ProgramStart { program, folder: &folder, search_path, account: &account.name };
            Err(anyhow!("spec.command: {}", explain_program_error(&attempt, &error)))
        }
        Err(error) => Err(explain_launch_error(reached, &error, &folder, account)),
    }
}

/// What the child does between fork and exec. It must not allocate: system calls only.
#[expect(
    unsafe_code,
    reason = "only a hook between fork and exec can set session, group, account and folder in order"
)]
fn install_child_setup(
    command: &mut Command,
    procs_files: Vec<File>,
    account: Option<Account>,
    folder: &Path,
    teller: File,
) -> anyhow::Result<()> {
    let folder = std::ffi::CString::new(folder.as_os_str().as_encoded_bytes())
        .context("spec.working_dir: holds a zero byte")?;
    let groups: Vec<Gid> =
        account.iter().flat_map(|account| account.groups.iter().map(|gid| Gid::from_raw(*gid))).collect();
    let ids = account.map(|account| (Uid::from_raw(account.uid), Gid::from_raw(account.gid)));
    let hook = move || -> io::Result<()> {
        let tell = |step: LaunchStep| rustix::io::write(&teller, &[step as u8]);
        tell(LaunchStep::Session)?;
        unblock_signals();
        rustix::process::setsid()?;
        tell(LaunchStep::Group)?;
        for procs_file in &procs_files {
            rustix::io::write(procs_file, b"0")?;
        }
        // The guard is spared when memory is short; what it runs is not.
        if let Ok(score) = open(c"/proc/self/oom_score_adj", OFlags::WRONLY, Mode::empty()) {
            let _ = rustix::io::write(score, b"0");
        }
        tell(LaunchStep::Account)?;
        if let Some((uid, gid)) = ids {
            rustix::thread::set_thread_groups(&groups)?;
            rustix::thread::set_thread_res_gid(gid, gid, gid)?;
            rustix::thread::set_thread_res_uid(uid, uid, uid)?;
        }
        tell(LaunchStep::Folder)?;
        rustix::process::chdir(folder.as_c_str())?;
        tell(LaunchStep::Program)?;
        Ok(())
    };
    // SAFETY: the hook makes system calls on values prepared before the fork and allocates nothing.
    unsafe { command.pre_exec(hook) };
    Ok(())
}

#[expect(unsafe_code, reason = "signal masks are reached only through the C library")]
fn unblock_signals() {
    // SAFETY: the set is initialised before it is read; both calls are async-signal-safe.
    unsafe {
        let mut none = std::mem::MaybeUninit::<libc::sigset_t>::uninit();
        libc::sigemptyset(none.as_mut_ptr());
        libc::sigprocmask(libc::SIG_SETMASK, none.as_ptr(), std::ptr::null_mut());
    }
}

fn explain_launch_error(
    reached: Option<u8>,
    error: &io::Error,
    folder: &Path,
    account: &Account,
) -> anyhow::Error {
    match reached {
        Some(step) if step == LaunchStep::Folder as u8 => {
            anyhow!("spec.working_dir: {} cannot enter {}: {error}", account.name, folder.display())
        }
        Some(step) if step == LaunchStep::Account as u8 => {
            anyhow!("spec.user: cannot become {}: {error}", account.name)
        }
        Some(step) if step == LaunchStep::Group as u8 => anyhow!("cannot enter the control group: {error}"),
        _ => anyhow!("cannot make a process: {error}"),
    }
}

/// The slot's folder and state folder, with a staged copy of the state moved into place. Refuses a state folder of another
/// generation than the start names.
fn make_instance_folders(
    layout: &DataLayout,
    start: &StartInstance,
    staged: Option<OperationId>,
    runs_as: InstanceOwner,
) -> anyhow::Result<()> {
    let slot = &start.id.slot;
    let own = InstanceFolder::open_or_create(&layout.instance_dir(slot), runs_as.clone())?;
    let Some(dir) = start.spec.state_dir.as_deref() else { return Ok(()) };
    match (start.spec.data_generation, staged) {
        (Some(generation), _) => check_generation(layout, slot, generation)?,
        (None, Some(operation)) => {
            SlotFolders::open(layout, slot, dir, runs_as)?.replace_with_copy(operation, start.id.token)?;
        }
        (None, None) => {}
    }
    own.open_or_create_state(dir).map(drop)
}
