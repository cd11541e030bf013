//! `quorate node`: reads the file, sets up the logs, starts the node and waits for its end. A node whose disk
//! cannot be written waits for it, and then restarts.

use std::fs::OpenOptions;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail};
use quorate_host::closed_folders::make_data_dir;
use quorate_host::file_modes::open_private;
use quorate_host::local_discovery::is_node_dir;
use quorate_host::progress::print_progress;
use quorate_host::telemetry::LogFormat;
use quorate_host::{system, telemetry};
use quorate_model::config::Address;
use quorate_transport::AddressOverrides;
use quorate_view::ClusterKind;
use rustix::event::{PollFd, PollFlags, poll};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;

use crate::config_file::{decode_config, read_config_bytes};
use crate::config_path::record_config_path;
use crate::disk::restart::Restart;
use crate::disk::standby;
use crate::disk::watch::describe_stop;
use crate::host_shutdown::is_host_stopping;
use crate::membership::member_mark;
use crate::recovery::offline_recovery::accept_moved_data;
use crate::{Node, NodeOptions, PLAIN_DEMO_VARIABLE, TokenSource, pause};
use quorate_host::disk_check::{DiskCheck, names_unwritable_disk};

/// Arguments of `quorate node`.
#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "Examples:
  quorate node --config configs/node1.yaml
  quorate node --config configs/node1.yaml --check
  quorate join-token | quorate node --config node2.yaml --join 10.0.0.1:7000 --token-file -
  quorate node --config node2.yaml --join 10.0.0.1:7000 --token-file /etc/quorate/token")]
pub struct RunNodeArgs {
    /// The node's config file; `-` reads standard input
    #[arg(long, short, value_name = "FILE")]
    pub config: PathBuf,
    /// Join the cluster of the node at HOST:PORT, or HOST for port 7000; a node that has already joined simply starts
    #[arg(long, value_name = "ADDRESS", value_parser = |text: &str| Address::parse_with_port(text, 7000))]
    pub join: Vec<Address>,
    /// Where the join token comes from
    #[command(flatten)]
    pub token: TokenSource,
    /// Use a data directory from another host or container, which must be stopped; single-node clusters only
    #[arg(long)]
    pub accept_moved_data: bool,
    /// Check and explain the config file, and warn of dangerous or ignored settings, without starting the node
    #[arg(long)]
    pub check: bool,
    /// Write logs as JSON, one object per line
    #[arg(long)]
    pub log_json: bool,
    /// Mark the cluster as a demo
    #[arg(long, hide = true)]
    pub demo: bool,
    /// Exit, and stop everything that runs here, once the other end of this inherited pipe is closed
    #[arg(long, hide = true, value_name = "FD")]
    pub hold: Option<i32>,
    /// Replace the addresses that nodes advertise, using the map in this file: `{"HOST:PORT": "HOST:PORT"}`
    #[arg(long, hide = true, value_name = "FILE")]
    pub detours: Option<PathBuf>,
    /// Read the config from this copy, which the node has made before restarting itself
    #[arg(long, hide = true, value_name = "FILE")]
    pub restarted_config: Option<PathBuf>,
    /// Before reading the config, wait for the command that has paused the node of this data directory
    #[arg(long, hide = true, value_name = "DIR")]
    pub paused_dir: Option<PathBuf>,
}

/// Runs a node until it is signalled to stop. `default_dir` is the data directory if the config file names none.
pub fn run(args: &RunNodeArgs, default_dir: &Path) -> anyhow::Result<()> {
    // The command that has paused this node may still be changing the config file.
    if let Some(dir) = &args.paused_dir {
        pause::wait_until_over(dir);
    }
    let config_bytes = read_config_bytes(args.restarted_config.as_deref().unwrap_or(&args.config))?;
    let mut config = decode_config(&config_bytes, &args.config)?;
    let restart = Restart::prepare(args, config_bytes);
    config.join.addresses.extend(args.join.iter().cloned());
    let data_dir = config.data_dir.clone().map_or_else(|| default_dir.to_owned(), PathBuf::from);
    args.token.apply_to(&mut config, &args.config, &data_dir)?;
    // Before anything is written, which would otherwise lie hidden below the mount later.
    if config.join.token.is_none() {
        member_mark::check_data_not_missing(&args.config, &data_dir, &config.node)?;
    }
    make_data_dir(&data_dir).with_context(|| format!("cannot make data_dir {}", data_dir.display()))?;
    system::set_private_umask();
    let log = config.log.file.clone().map_or_else(|| data_dir.join("quorate.log"), PathBuf::from);
    let form = if args.log_json { LogFormat::Json } else { LogFormat::Text };
    // Only a member waits for its disk. Whoever starts a new node is there to read the error.
    let is_member = is_node_dir(&data_dir) && !args.accept_moved_data;
    let mut disk = DiskCheck::new(&data_dir);
    let mut check_disk = || if is_member { disk.make_room_to_start().err() } else { None };
    let disk_trouble = check_disk();
    let logs = match telemetry::log_to_file(&log, &config.log.level.to_string(), form) {
        Err(_) if disk_trouble.is_some() => None,
        opened => Some(opened?),
    };
    if log.starts_with(&data_dir) {
        // Close a log that an earlier release left readable. The operator controls access to a log outside the data
        // directory.
        let _ = open_private(&log, OpenOptions::new().append(true));
    }
    pause::wait_until_over(&data_dir);
    record_config_path(&data_dir, &args.config);
    if args.accept_moved_data {
        accept_moved_data(&data_dir).inspect_err(|error| tracing::error!("{error:#}"))?;
    }
    let hold = args.hold.map(open_inherited_pipe).transpose()?.map(Arc::new);
    let kind = if args.demo { ClusterKind::Demo } else { ClusterKind::Real };
    let options = NodeOptions {
        is_plain_on_loopback: args.demo && std::env::var_os(PLAIN_DEMO_VARIABLE).is_some(),
        cluster_name: if args.demo { "demo" } else { crate::reporting::notifications::DEFAULT_CLUSTER_NAME }
            .to_owned(),
        config,
        data_dir: data_dir.clone(),
        cluster_kind: kind,
        is_token_given: args.token.is_given(),
        // Not a path on disk: an upgrade may have replaced or removed the binary there.
        program: "/proc/self/exe".into(),
        hold: hold.clone(),
        address_overrides: args
            .detours
            .as_deref()
            .map(AddressOverrides::read)
            .transpose()?
            .unwrap_or_default(),
    };
    let new_runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build();
    let signal_runtime = new_runtime()?;
    // From here on, signals shut the node down gracefully.
    let end = {
        let _context = signal_runtime.enter();
        ShutdownSignals::new(hold.clone())?
    };
    let (ending_sender, ending) = oneshot::channel();
    let dir = data_dir.clone();
    std::thread::Builder::new().name("signals".to_owned()).spawn(move || {
        let ending = signal_runtime.block_on(end.wait_for_signal(&dir));
        // A join waits up to a minute for the cluster, and has stored nothing that needs a graceful end.
        if !has_joined(&dir) {
            print_progress("the node was stopped before it had joined");
            std::process::exit(1);
        }
        let _ = ending_sender.send(ending);
    })?;
    let started = match disk_trouble {
        Some(trouble) => Err(trouble),
        None => match Node::start(options.clone()) {
            Ok(node) => Ok(node),
            Err(error) => {
                let message = format!("{error:#}");
                tracing::error!("{message}");
                let named =
                    (is_member && names_unwritable_disk(&message)).then(|| describe_stop(&message, None));
                Err(check_disk().or(named).ok_or(error)?)
            }
        },
    };
    if started.is_ok()
        && let Err(error) = member_mark::save_mark(&args.config, &data_dir)
    {
        tracing::warn!("a start without the disk of data_dir would not be noticed: {error:#}");
    }
    if started.is_ok()
        && let Err(error) = system::notify_service_manager("READY=1\nSTATUS=")
    {
        tracing::warn!(%error, "systemd was not told that the node is up");
    }
    let runtime = new_runtime()?;
    let wait_for_disk = async {
        match &started {
            Ok(node) => node.wait_for_restart().await,
            Err(trouble) => standby::wait_for_disk(&options, trouble.clone()).await?,
        }
        anyhow::Ok(Ending::DiskRecovered)
    };
    let ending = runtime.block_on(async {
        tokio::select! {
            biased;
            ending = ending => ending.context("the thread that waits for signals failed"),
            recovered = wait_for_disk => recovered,
        }
    })?;
    // Dropping `logs` writes the buffered lines.
    match ending {
        Ending::Exit(why) => {
            tracing::info!(why, "the node ends; its instances run on under the guard");
            if started.as_ref().is_ok_and(Node::has_left) {
                member_mark::remove_mark(&args.config, &data_dir);
            }
            drop(started.map(Node::shutdown));
            Ok(())
        }
        Ending::HostShutdown => {
            // A node that could not start has nothing to hand over with. The guard then stops the instances.
            if let Ok(node) = started {
                if node.has_left() {
                    member_mark::remove_mark(&args.config, &data_dir);
                }
                runtime.block_on(node.hand_over());
                drop(node.shutdown());
            }
            Ok(())
        }
        Ending::Pause => {
            tracing::info!("the node pauses for a command; its instances run on under the guard");
            // The directory stays locked until the process has closed every file in it.
            let _data = started.map(Node::shutdown);
            drop(logs);
            restart.after_pause(&data_dir).execute(hold.as_deref())
        }
        Ending::DiskRecovered => {
            tracing::warn!("the disk can be written again, so the node restarts; its instances keep running");
            drop(logs);
            let failed = restart.execute(hold.as_deref());
            drop(started.map(Node::shutdown));
            failed
        }
    }
}

/// Why this run of the process ends.
#[derive(Debug, Clone, Copy)]
enum Ending {
    Exit(&'static str),
    /// The host is going down, so no other node process will adopt the instances.
    HostShutdown,
    /// A command works on the data directory, and the node starts again afterwards.
    Pause,
    /// The node could not write, and starts again now that it can.
    DiskRecovered,
}

/// True if the node has stored a membership, or has begun to. The secret is stored first.
fn has_joined(data_dir: &Path) -> bool {
    data_dir.join("secret").exists()
}

/// Duplicates an inherited pipe descriptor with close-on-exec set.
fn open_inherited_pipe(fd: i32) -> anyhow::Result<OwnedFd> {
    if fd < 0 {
        bail!("--hold {fd} is no file descriptor");
    }
    #[expect(unsafe_code, reason = "an inherited descriptor is known by its number alone")]
    // SAFETY: it is borrowed for the one call that copies it, which fails if it is not open.
    let inherited = unsafe { BorrowedFd::borrow_raw(fd) };
    rustix::io::fcntl_dupfd_cloexec(inherited, 3).with_context(|| format!("--hold {fd} is not open"))
}

/// The signals, and the end of the inherited pipe, that end a node.
struct ShutdownSignals {
    terminate: Signal,
    /// How an init system other than systemd says that the host is shutting down.
    power_off: Signal,
    interrupt: Signal,
    hang_up: Signal,
    /// Sent by the kernel when the command that started this node in the background has ended.
    starter_ended: Signal,
    pipe_closed: oneshot::Receiver<()>,
    /// Keeps `pipe_closed` pending on a node that has no such pipe.
    _pipe_sender: Option<oneshot::Sender<()>>,
}

impl ShutdownSignals {
    fn new(hold: Option<Arc<OwnedFd>>) -> anyhow::Result<Self> {
        let (sender, pipe_closed) = oneshot::channel();
        let unused_sender = match hold {
            None => Some(sender),
            Some(hold) => {
                std::thread::Builder::new().name("hold".to_owned()).spawn(move || {
                    wait_until_closed(&hold);
                    // The receiver is gone if the node already stopped for another reason.
                    let _ = sender.send(());
                })?;
                None
            }
        };
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            power_off: signal(SignalKind::from_raw(rustix::process::Signal::POWER.as_raw()))?,
            interrupt: signal(SignalKind::interrupt())?,
            hang_up: signal(SignalKind::hangup())?,
            starter_ended: signal(SignalKind::user_defined2())?,
            pipe_closed,
            _pipe_sender: unused_sender,
        })
    }

    async fn wait_for_signal(mut self, data_dir: &Path) -> Ending {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => {
                    return if is_host_stopping().await { Ending::HostShutdown } else { Ending::Exit("told to end") };
                }
                _ = self.power_off.recv() => return Ending::HostShutdown,
                _ = self.interrupt.recv() => return Ending::Exit("interrupted"),
                _ = &mut self.pipe_closed => return Ending::Exit("let go"),
                // A closed terminal is no reason to end.
                _ = self.hang_up.recv() => if pause::is_requested(data_dir) {
                    return Ending::Pause;
                },
                _ = self.starter_ended.recv() => if !has_joined(data_dir) {
                    return Ending::Exit("the command that started it was interrupted");
                },
            }
        }
    }
}

/// Waits until the other end of a pipe is closed. The guard waits on the same pipe, so its blocking mode is left
/// unchanged.
fn wait_until_closed(pipe: &OwnedFd) {
    loop {
        let mut waiting = [PollFd::new(pipe, PollFlags::IN)];
        match poll(&mut waiting, None) {
            Err(rustix::io::Errno::INTR) => {}
            Err(_) => return,
            Ok(_) if waiting[0].revents().intersects(PollFlags::HUP | PollFlags::ERR | PollFlags::NVAL) => {
                return;
            }
            // Nothing should be written to the pipe. Discard any bytes that arrive anyway.
            Ok(_) => {
                if rustix::io::read(pipe, &mut [0_u8; 64]) == Ok(0) {
                    return;
                }
            }
        }
    }
}
