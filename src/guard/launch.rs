//! Starts one native process, with its folders, account, environment, control group and session. Errors name the spec
//! field at fault. Does not decide whether the process may start.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::fchown;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, anyhow, bail};
use quorate_host::closed_folders::{describe_opening, find_closed_folder};
use quorate_host::data_folder::{check_data_reachable, check_generation};
use quorate_host::instance_folder::{InstanceFolder, InstanceOwner};
use quorate_host::instance_logs::{note_run_start, open_instance_output};
use quorate_host::layout::{DataLayout, process_environment};
use quorate_host::plugins::prepare_launcher;
use quorate_host::ports::RunStart;
use quorate_host::slot_folders::SlotFolders;
use quorate_host::state_disk::forget_removed_instance;
use quorate_host::system::{Account, wall_now};
use quorate_model::effect::StartInstance;
use quorate_model::ids::OperationId;
use quorate_model::plugin::plugin_name;
use quorate_model::spec::{Hook, ServiceSpec, Workload};
use rustix::fs::{Mode, OFlags, open};
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Gid, Uid};
use rustix::thread::{CapabilitySet, CapabilitySets};

use crate::background_io::ProcessLaunch;
use crate::guard_log::GuardLog;
use crate::instance_cgroup::InstanceCgroup;
use crate::launch_errors::{ProgramStart, explain_program_error};
use crate::output_pipe::{OutputPipe, open_output_pipe};

/// The hook that this start runs in place of the program, with its key in the service file.
pub fn find_current_hook(start: &StartInstance) -> Option<(String, &Hook)> {
    start.spec.hooks.find_hook(start.spec.run.hook_step.as_ref()?)
}

/// The setup step that a child has reached before `exec`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum LaunchStep {
    Session = 1,
    Group = 2,
    Account = 3,
    Folder = 4,
    Program = 5,
}

/// The result of the lookups that precede a launch.
#[derive(Debug)]
pub struct PreparedLaunch {
    pub account: Account,
    /// True if the account differs from the guard's.
    switches_account: bool,
}

/// Looks up the account and creates the folders. If the state copy of operation `copied` is still staged, moves it into
/// place. May block on the disk.
pub fn prepare_launch(
    layout: &DataLayout,
    start: &StartInstance,
    copied: Option<OperationId>,
) -> anyhow::Result<PreparedLaunch> {
    if let Some(why) = &start.spec.assets.failure {
        bail!("{why}");
    }
    let prepared = look_up_account(start)?;
    let staged = copied.filter(|operation| layout.staging_dir(*operation).is_dir());
    make_instance_folders(
        layout,
        start,
        staged,
        InstanceOwner::of_workload(&start.spec.workload, &prepared.account),
    )?;
    Ok(prepared)
}

pub fn look_up_account(start: &StartInstance) -> anyhow::Result<PreparedLaunch> {
    let own = Account::current().context("cannot look up the node's account")?;
    let account = match start.spec.workload.host_user() {
        None => own.clone(),
        Some(name) => Account::find(name)
            .with_context(|| format!("spec.user: cannot look up {name:?}"))?
            .ok_or_else(|| anyhow!("spec.user: there is no account {name:?} on this node; make it here"))?,
    };
    let switch = account.uid != own.uid;
    if switch && own.uid != 0 {
        let own = own.name;
        let other = account.name;
        bail!("spec.user: the node runs as {own}, which may not switch to {other}; run it as root");
    }
    Ok(PreparedLaunch { account, switches_account: switch })
}

/// Where a run's output goes: to its pipe, or directly to its log if no pipe can be created.
enum RunOutput {
    Pipe(OutputPipe),
    Log(File),
}

fn open_output(
    layout: &DataLayout,
    log: &GuardLog,
    launch: &ProcessLaunch,
    account: &Account,
) -> anyhow::Result<RunOutput> {
    let id = &launch.start.id;
    let restart = launch.start.restart;
    let folder = layout.logs_dir(&id.slot);
    let file = open_instance_output(&folder).context("cannot open the output file")?;
    if rustix::process::getuid().is_root() {
        // The service may read its own output.
        fchown(&file, Some(account.uid), Some(account.gid)).context("cannot give it its output file")?;
    }
    let after = launch.previous_exit.as_ref().map(ToString::to_string).unwrap_or_default();
    if launch.prepared.is_some()
        && let Err(error) = note_run_start(&folder, wall_now(), RunStart { token: id.token, restart, after })
    {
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

/// Starts the process. Returns its id and its pipe, which the caller must keep open until the log writer reads it.
pub fn launch_process(
    layout: &DataLayout,
    log: &GuardLog,
    launch: &ProcessLaunch,
) -> anyhow::Result<(u32, Option<OutputPipe>)> {
    let ProcessLaunch { node, start, group, prepared, .. } = launch;
    let Workload::Process(workload) = &start.spec.workload else {
        bail!("{}: is not a native process", start.id)
    };
    let prepared = match prepared {
        Some(prepared) => &**prepared,
        None => &look_up_account(start)?,
    };
    let account = &prepared.account;
    let (output, pipe) = match open_output(layout, log, launch, account)? {
        RunOutput::Pipe(output) => (output.pipe.try_clone()?, Some(output)),
        RunOutput::Log(file) => (file, None),
    };
    let hook = find_current_hook(start);
    let (command_key, words) =
        hook.as_ref().map_or(("spec.command", &workload.command), |(key, hook)| (key, &hook.command));
    let program = words.first().context("spec.command: is empty; name a program")?;
    let mut environment = process_environment(layout, node, start, account);
    let mut command = match plugin_name(program).filter(|_| hook.is_none()) {
        Some(name) => prepare_launcher(layout.root(), name, &mut environment)?,
        None => Command::new(program),
    };
    command.args(&words[1..]).stdout(output.try_clone()?).stderr(output);
    let main = InstanceProgram { key: command_key, program, command, environment };
    // The guard's loop reaps the child. Dropping the handle neither waits nor kills.
    Ok((main.spawn(layout, start, group.as_ref(), prepared)?.id(), pipe))
}

/// A program that is to run as a part of an instance.
pub struct InstanceProgram<'a> {
    /// The key of the service file that names the program.
    pub key: &'a str,
    pub program: &'a str,
    /// The command, with its arguments and output.
    pub command: Command,
    pub environment: BTreeMap<String, String>,
}

impl InstanceProgram<'_> {
    /// Starts the program in the instance's control group and folder, under its account.
    pub fn spawn(
        self,
        layout: &DataLayout,
        start: &StartInstance,
        group: Option<&InstanceCgroup>,
        prepared: &PreparedLaunch,
    ) -> anyhow::Result<Child> {
        let Self { key: command_key, program, mut command, environment } = self;
        let PreparedLaunch { account, switches_account: switch } = prepared;
        command.env_clear().envs(&environment).stdin(Stdio::null());
        let working_dir = start.spec.workload.working_dir();
        let folder = match working_dir {
            Some(folder) => PathBuf::from(folder),
            None => layout.instance_dir(&start.id.slot),
        };
        let procs_files = group
            .map(InstanceCgroup::open_procs_files)
            .transpose()
            .context("cannot enter the control group")?
            .unwrap_or_default();
        let (progress, progress_writer) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
        install_child_setup(
            &mut command,
            procs_files,
            switch.then(|| account.clone()),
            may_bind_low_ports(&start.spec),
            // A clone is the first to be killed when memory runs out.
            if start.spec.is_of_clone() { "1000" } else { "0" },
            &folder,
            File::from(progress_writer),
        )?;
        let spawned = command.spawn();
        drop(command);
        let mut steps = [0_u8; 16];
        let reached =
            rustix::io::read(&progress, &mut steps).ok().and_then(|count| steps[..count].last().copied());
        match spawned {
            Ok(child) => Ok(child),
            Err(error) if reached == Some(LaunchStep::Program as u8) => {
                let search_path = environment.get("PATH").map_or("", String::as_str);
                let attempt = ProgramStart { program, folder: &folder, search_path, account };
                Err(anyhow!("{command_key}: {}", explain_program_error(&attempt, &error)))
            }
            Err(error) => {
                let key = if working_dir.is_some() { "spec.working_dir" } else { "spec.user" };
                Err(explain_launch_error(reached, &error, (key, &folder), account))
            }
        }
    }
}

/// True if the service declares a port below 1024, so that it need not run as root to listen there. A restricted
/// operator does not get this right, with which a service could pose as one of the host's own.
fn may_bind_low_ports(spec: &ServiceSpec) -> bool {
    !spec.origin.restricted
        && spec.list_host_ports(&[]).iter().any(|(_, port)| (1..1_024).contains(&port.host))
}

/// Drops every capability but the one for low ports, and passes that one on to the program.
fn keep_bind_capability() -> rustix::io::Result<()> {
    let bind = CapabilitySet::NET_BIND_SERVICE;
    rustix::thread::set_capabilities(
        None,
        CapabilitySets { effective: bind, permitted: bind, inheritable: bind },
    )?;
    rustix::thread::configure_capability_in_ambient_set(bind, true)
}

/// Installs the hook that the child runs between fork and exec. The hook must not allocate, and makes only system
/// calls.
#[expect(
    unsafe_code,
    reason = "only a hook between fork and exec can set session, group, account and folder in order"
)]
fn install_child_setup(
    command: &mut Command,
    procs_files: Vec<File>,
    account: Option<Account>,
    binds_low_ports: bool,
    oom_score: &'static str,
    folder: &Path,
    progress_writer: File,
) -> anyhow::Result<()> {
    let folder = std::ffi::CString::new(folder.as_os_str().as_encoded_bytes())
        .context("spec.working_dir: holds a zero byte")?;
    let groups: Vec<Gid> =
        account.iter().flat_map(|account| account.groups.iter().map(|gid| Gid::from_raw(*gid))).collect();
    let ids = account.map(|account| (Uid::from_raw(account.uid), Gid::from_raw(account.gid)));
    let hook = move || -> io::Result<()> {
        let report_step = |step: LaunchStep| rustix::io::write(&progress_writer, &[step as u8]);
        report_step(LaunchStep::Session)?;
        unblock_signals();
        rustix::process::setsid()?;
        report_step(LaunchStep::Group)?;
        for procs_file in &procs_files {
            rustix::io::write(procs_file, b"0")?;
        }
        // Instances inherit neither the guard's priority nor its protection from the OOM killer.
        quorate_host::system::reset_priority();
        if let Ok(score) = open(c"/proc/self/oom_score_adj", OFlags::WRONLY, Mode::empty()) {
            let _ = rustix::io::write(score, oom_score.as_bytes());
        }
        report_step(LaunchStep::Account)?;
        if let Some((uid, gid)) = ids {
            rustix::thread::set_thread_groups(&groups)?;
            rustix::thread::set_thread_res_gid(gid, gid, gid)?;
            let keeps =
                binds_low_ports && !uid.is_root() && rustix::thread::set_keep_capabilities(true).is_ok();
            rustix::thread::set_thread_res_uid(uid, uid, uid)?;
            if keeps {
                // This fails if the node lacks the capability itself. The program then starts without any, and may
                // still succeed where the host allows low ports to all.
                let _ = keep_bind_capability();
            }
        }
        report_step(LaunchStep::Folder)?;
        rustix::process::chdir(folder.as_c_str())?;
        report_step(LaunchStep::Program)?;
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

/// `key` is the spec field to blame if the working folder cannot be entered.
fn explain_launch_error(
    reached: Option<u8>,
    error: &io::Error,
    (key, folder): (&str, &Path),
    account: &Account,
) -> anyhow::Error {
    match reached {
        Some(step) if step == LaunchStep::Folder as u8 => {
            let is_denied = error.kind() == io::ErrorKind::PermissionDenied;
            let why = match find_closed_folder(folder, Some(account)).filter(|_| is_denied) {
                Some(closed) => {
                    format!("{} is closed to it; {}", closed.display(), describe_opening(&closed))
                }
                None => error.to_string(),
            };
            anyhow!("{key}: {} cannot enter {}: {why}", account.name, folder.display())
        }
        Some(step) if step == LaunchStep::Account as u8 => {
            anyhow!("spec.user: cannot become {}: {error}", account.name)
        }
        Some(step) if step == LaunchStep::Group as u8 => anyhow!("cannot enter the control group: {error}"),
        _ => anyhow!("cannot make a process: {error}"),
    }
}

/// Creates the slot's folder and state folder, and moves a staged state copy into place. Fails if the state folder has
/// a different generation than the start expects, so that an instance never runs on the wrong data.
fn make_instance_folders(
    layout: &DataLayout,
    start: &StartInstance,
    staged: Option<OperationId>,
    runs_as: InstanceOwner,
) -> anyhow::Result<()> {
    let slot = &start.id.slot;
    forget_removed_instance(layout, slot)?;
    // The checks come first, so that a start that is refused creates nothing on a bare mount point.
    if let Some(dir) = start.spec.state.dir.as_deref() {
        match (start.spec.run.data_generation, staged) {
            (Some(generation), _) => check_generation(layout, slot, dir, generation)?,
            (None, Some(operation)) => {
                SlotFolders::open(layout, slot, dir, runs_as.clone())?
                    .replace_with_copy(operation, start.id.token)?;
            }
            (None, None) => check_data_reachable(layout, slot, dir)?,
        }
    }
    let own = InstanceFolder::open_or_create(&layout.instance_dir(slot), runs_as)?;
    start.spec.state.dir.as_deref().map_or(Ok(()), |dir| own.open_or_create_state(dir).map(drop))
}
