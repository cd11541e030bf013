//! `quorate node`: reads the file, sets up the logs, starts the node and waits for its end.

use std::fs::OpenOptions;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail};
use quorate_core::config::{self, Address, Config};
use quorate_core::view::ClusterKind;
use rustix::event::{PollFd, PollFlags, poll};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;

use crate::file_modes::{PASS_THROUGH, make_folder, open_private};
use crate::home_path;
use crate::host;
use crate::node::recovery::offline_recovery::accept_moved_data;
use crate::node::{Node, NodeOptions, PLAIN_DEMO_VARIABLE, TokenSource};
use crate::telemetry::{self, LogFormat};
use crate::transport::AddressOverrides;

/// Arguments of `quorate node`.
#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "Examples:
  quorate node --config configs/node1.yaml
  quorate node --config configs/node1.yaml --check
  quorate join-token | quorate node --config node2.yaml --join 10.0.0.1:7000 --token-file -
  quorate node --config node2.yaml --join 10.0.0.1:7000 --token-file /etc/quorate/token")]
pub struct RunNodeArgs {
    /// The node's file
    #[arg(long, short, value_name = "FILE")]
    pub config: PathBuf,
    /// Join the cluster of the node that listens there; on its own data the node simply starts
    #[arg(long, value_name = "ADDRESS")]
    pub join: Vec<Address>,
    /// Where its token comes from
    #[command(flatten)]
    pub token: TokenSource,
    /// Take over the data of a host or container that runs no more; for the only node of a cluster
    #[arg(long)]
    pub accept_moved_data: bool,
    /// Say what the file means, what is dangerous in it and what nothing will heed; start nothing
    #[arg(long)]
    pub check: bool,
    /// Write logs as JSON, one object a line
    #[arg(long)]
    pub log_json: bool,
    /// Mark the cluster as a demo
    #[arg(long, hide = true)]
    pub demo: bool,
    /// End, with everything that runs here, once the other end of this inherited pipe is closed
    #[arg(long, hide = true, value_name = "FD")]
    pub hold: Option<i32>,
    /// Dial other addresses than nodes publish, as this file says: `{"HOST:PORT": "HOST:PORT"}`
    #[arg(long, hide = true, value_name = "FILE")]
    pub detours: Option<PathBuf>,
}

/// Runs a node until it is told to end. `default_dir` is where its data lies if the file does not say.
pub fn run(args: &RunNodeArgs, default_dir: &Path) -> anyhow::Result<()> {
    let mut config = read_config(&args.config)?;
    config.join.addresses.extend(args.join.iter().cloned());
    let data_dir = config.data_dir.clone().map_or_else(|| default_dir.to_owned(), PathBuf::from);
    args.token.apply_to(&mut config, &args.config, &data_dir)?;
    make_folder(&data_dir, PASS_THROUGH)
        .with_context(|| format!("cannot make data_dir {}", data_dir.display()))?;
    host::set_private_umask();
    let log = config.log.file.clone().map_or_else(|| data_dir.join("quorate.log"), PathBuf::from);
    let form = if args.log_json { LogFormat::Json } else { LogFormat::Text };
    let _logs = telemetry::log_to_file(&log, &config.log.level.to_string(), form)?;
    if log.starts_with(&data_dir) {
        // Of an earlier release. One that lies elsewhere is read by whom its operator lets read it.
        let _ = open_private(&log, OpenOptions::new().append(true));
    }
    if args.accept_moved_data {
        accept_moved_data(&data_dir).inspect_err(|error| tracing::error!("{error:#}"))?;
    }
    let hold = args.hold.map(open_inherited_pipe).transpose()?.map(Arc::new);
    let kind = if args.demo { ClusterKind::Demo } else { ClusterKind::Real };
    let options = NodeOptions {
        is_plain_on_loopback: args.demo && std::env::var_os(PLAIN_DEMO_VARIABLE).is_some(),
        cluster_name: if args.demo { "demo" } else { "quorate" }.to_owned(),
        config,
        data_dir,
        cluster_kind: kind,
        // By no path of the disk's: an update may have put another release there, or nothing.
        program: "/proc/self/exe".into(),
        hold: hold.clone(),
        address_overrides: args
            .detours
            .as_deref()
            .map(AddressOverrides::read)
            .transpose()?
            .unwrap_or_default(),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    // Signals from here on end the node in order.
    let end = {
        let _context = runtime.enter();
        ShutdownSignals::new(hold)?
    };
    let node = match Node::start(options) {
        Ok(node) => node,
        Err(error) => {
            tracing::error!("{error:#}");
            return Err(error);
        }
    };
    if let Err(error) = host::notify_service_manager("READY=1") {
        tracing::warn!(%error, "systemd was not told that the node is up");
    }
    let why = runtime.block_on(end.wait_for_signal());
    tracing::info!(why, "the node ends; its instances run on under the guard");
    node.shutdown();
    Ok(())
}

/// Reads a node's file; an error names every mistake in it.
pub fn read_config(path: &Path) -> anyhow::Result<Config> {
    let bytes = std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    let text = config::decode_text(&bytes).with_context(|| format!("{}", path.display()))?;
    let mut config = config::parse(&text).with_context(|| format!("{}", path.display()))?;
    for path in [&mut config.data_dir, &mut config.log.file].into_iter().flatten() {
        *path = home_path::fill_in_home(path)?;
    }
    Ok(config)
}

/// A copy of an inherited pipe's end, not inherited further.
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
    interrupt: Signal,
    hang_up: Signal,
    pipe_closed: oneshot::Receiver<()>,
    /// Keeps `let_go` open on a node that has no such pipe.
    _pipe_sender: Option<oneshot::Sender<()>>,
}

impl ShutdownSignals {
    fn new(hold: Option<Arc<OwnedFd>>) -> anyhow::Result<Self> {
        let (tell, let_go) = oneshot::channel();
        let free = match hold {
            None => Some(tell),
            Some(hold) => {
                std::thread::Builder::new().name("hold".to_owned()).spawn(move || {
                    wait_until_closed(&hold);
                    // Nobody waits any more when the node ends for another reason.
                    let _ = tell.send(());
                })?;
                None
            }
        };
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hang_up: signal(SignalKind::hangup())?,
            pipe_closed: let_go,
            _pipe_sender: free,
        })
    }

    async fn wait_for_signal(mut self) -> &'static str {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => return "told to end",
                _ = self.interrupt.recv() => return "interrupted",
                _ = &mut self.pipe_closed => return "let go",
                // A closed terminal is no reason to end.
                _ = self.hang_up.recv() => {}
            }
        }
    }
}

/// Waits for the other end of a pipe to go. The guard waits at the same pipe, so its mode is left alone.
fn wait_until_closed(pipe: &OwnedFd) {
    loop {
        let mut waiting = [PollFd::new(pipe, PollFlags::IN)];
        match poll(&mut waiting, None) {
            Err(rustix::io::Errno::INTR) => {}
            Err(_) => return,
            Ok(_) if waiting[0].revents().intersects(PollFlags::HUP | PollFlags::ERR | PollFlags::NVAL) => {
                return;
            }
            // Nobody is meant to write; what comes all the same is taken off.
            Ok(_) => {
                if rustix::io::read(pipe, &mut [0_u8; 64]) == Ok(0) {
                    return;
                }
            }
        }
    }
}
