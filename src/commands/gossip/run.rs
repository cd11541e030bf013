//! `quorate gossip run`: a member without a cluster. Its directory has a lock and a secret as a node's has, so the same
//! options find it.

use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use quorate_core::config::{Address, HandlerConfig, HandlerEvents};
use quorate_core::units::Millis;
use quorate_gossip::{
    GossipEngine, GossipEvent, GossipKey, GossipProfile, Keyring, MemberConfig, SocketTransport,
};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::time::{sleep, timeout};

use super::keys::read_keyring;
use super::messages::format_notice;
use super::parse_tag;
use crate::api::error::{ApiError, ErrorCode};
use crate::api::{build_gossip_routes, event_to_notice};
use crate::gossip::{KEYRING_FILE, save_keyring, start_member};
use crate::local_discovery::{NodeLockFile, is_node_dir};
use crate::node::DataDir;
use crate::output_format::{OutputFormat, print_progress};
use crate::ports::LocalMember;
use crate::telemetry::{self, LogFormat};
use crate::transport::{self, ClusterSecret, ConnectionLimits, SecretLayer, ServerOptions};
use crate::{host, own_address};

const API_CALL_TIMEOUT: Duration = Duration::from_secs(60);
const GOODBYE_TIMEOUT: Duration = Duration::from_secs(5);
/// For the answer to `gossip leave` and the last lines to get out.
const LINGER: Duration = Duration::from_millis(200);
/// After so long alone, the operator is told what that may mean.
const JOIN_PATIENCE: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
#[command(after_help = "Examples:
  quorate gossip run --bind 0.0.0.0:7946                  the first member; it makes a key
  quorate gossip run --bind 0.0.0.0:7946 --key-file gossip.key --join 10.0.0.1:7946 --tag role=web \\
      --handler user:deploy=/usr/local/bin/deploy --handler query:load=/usr/bin/uptime

Ctrl-c leaves. After SIGTERM or a crash the others list it as failed, and it rejoins when started again.")]
pub(in crate::cli) struct RunMemberArgs {
    /// No other member may have it; by default the host's name
    #[arg(long)]
    name: Option<String>,
    /// Where it listens, on UDP and TCP; 0.0.0.0:7946 means every address
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7946")]
    bind: Address,
    /// Where others reach it, if not there
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<Address>,
    /// Members to join; they are tried until one answers
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    join: Vec<Address>,
    /// The key of the members; needed at the first start only
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Members with another text here are refused, even with the same key
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    cluster: String,
    /// What it says of itself
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_tag)]
    tag: Vec<(String, String)>,
    /// The network: local, lan or wan
    #[arg(long, default_value = "lan")]
    profile: GossipProfile,
    /// A program to run for all events, or for those named: member-join,user:deploy=PATH
    #[arg(long, value_name = "[EVENTS=]PATH", value_parser = parse_handler)]
    handler: Vec<(HandlerEvents, String)>,
    /// After so long a handler is killed
    #[arg(long, value_name = "TIME", default_value = "30s")]
    handler_timeout: Millis,
    /// Run handlers as this account
    #[arg(long, value_name = "NAME")]
    handler_user: Option<String>,
    /// Where commands reach it; they need the secret in its directory
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:0")]
    api: Address,
}

fn parse_handler(text: &str) -> Result<(HandlerEvents, String), String> {
    let (events, path) = match text.split_once('=').filter(|(events, _)| !events.starts_with(['/', '.'])) {
        Some((events, path)) => (events.parse()?, path),
        None => (HandlerEvents::default(), text),
    };
    let path = std::path::absolute(path).ok().filter(|path| path.is_file());
    let path = path.and_then(|path| path.into_os_string().into_string().ok());
    Ok((events, path.ok_or("no such file; a handler is the path of a program, without arguments")?))
}

async fn resolve_address(address: &Address) -> anyhow::Result<Vec<SocketAddr>> {
    let found = tokio::net::lookup_host((address.host.as_str(), address.port)).await;
    Ok(found.with_context(|| format!("cannot resolve {address}"))?.collect())
}

async fn resolve_first(address: &Address) -> anyhow::Result<SocketAddr> {
    resolve_address(address).await?.first().copied().with_context(|| format!("{address} has no address"))
}

/// The keyring of the directory comes first: the key in the file may have been replaced long ago.
fn load_keys(args: &RunMemberArgs, dir: &Path) -> Result<Keyring, ApiError> {
    let kept = dir.join(KEYRING_FILE);
    if kept.exists() {
        let keys = read_keyring(&kept)?;
        let given = args.key_file.as_deref().and_then(|file| read_keyring(file).ok());
        if given.is_some_and(|given| !given.keys().any(|key| keys.keys().any(|kept| kept == key))) {
            print_progress(&format!(
                "the keys in {} are used; remove that file to use --key-file",
                kept.display()
            ));
        }
        return Ok(keys);
    }
    let failed = |error: std::io::Error| ApiError::from_error(&error.into());
    let keys = match &args.key_file {
        Some(file) => read_keyring(file)?,
        None if args.join.is_empty() => {
            print_progress(&format!(
                "made a key; other members need a copy of {} as --key-file",
                kept.display()
            ));
            Keyring::new(GossipKey::generate().map_err(failed)?)
        }
        None => {
            let remedy =
                "copy the file keyring from the directory of one of them, and name it with --key-file";
            return Err(ApiError::new(ErrorCode::Usage, "joining takes the members' key", remedy));
        }
    };
    save_keyring(dir, &keys).map_err(failed)?;
    Ok(keys)
}

pub(super) async fn run_member(
    args: RunMemberArgs,
    dir: &Path,
    output: OutputFormat,
) -> Result<(), ApiError> {
    if is_node_dir(dir) {
        let remedy = "write gossip: {port: 7946} into the node's file, or name another --data-dir";
        return Err(ApiError::new(
            ErrorCode::Usage,
            format!("{} is a node's directory", dir.display()),
            remedy,
        ));
    }
    let data = DataDir::open(dir).map_err(|error| ApiError::from_error(&error))?;
    host::set_private_umask();
    let keys = load_keys(&args, data.root())?;
    serve_member(args, data, keys, output).await.map_err(|error| {
        match error.downcast::<quorate_gossip::GossipError>() {
            Ok(refusal) => ApiError { code: ErrorCode::Usage, ..refusal.into() },
            Err(error) => ApiError::from_error(&error),
        }
    })
}

async fn serve_member(
    args: RunMemberArgs,
    mut data: DataDir,
    keys: Keyring,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let _logs = telemetry::log_to_file(&data.root().join("quorate.log"), "info", LogFormat::Text)?;
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let mut seeds = Vec::new();
    for address in &args.join {
        seeds.extend(resolve_address(address).await?);
    }
    let bind = resolve_first(&args.bind).await?;
    let transport = SocketTransport::bind(bind).await.with_context(|| format!("cannot listen on {bind}"))?;
    let mut address = transport.local_address()?;
    if let Some(advertised) = &args.advertise {
        address = resolve_first(advertised).await?;
    } else if address.ip().is_unspecified() {
        let towards_seed = seeds.iter().copied().find_map(own_address::address_towards);
        address.set_ip(towards_seed.map_or_else(own_address::find_own_address, Ok)?);
    }
    if let Some(seed) = seeds.iter().find(|seed| address.ip().is_loopback() && !seed.ip().is_loopback()) {
        anyhow::bail!("{seed} cannot reach this member at {address}; add --bind 0.0.0.0:{}", bind.port());
    }
    let name = args.name.unwrap_or_else(host::name);
    let config = MemberConfig {
        cluster: args.cluster,
        tags: args.tag.into_iter().collect(),
        timing: args.profile.into(),
        ..MemberConfig::new(name.clone(), address, keys)
    };
    let (timeout_of_run, user) = (args.handler_timeout, args.handler_user);
    let handlers = args.handler.into_iter();
    let handlers: Vec<_> = handlers
        .map(|(events, path)| HandlerConfig { events, path, timeout: timeout_of_run, user: user.clone() })
        .collect();
    handlers.iter().try_for_each(crate::gossip::check_handler)?;
    let (member, running) = start_member(config, transport, data.root(), &handlers)?;
    let events = member.events.subscribe();
    // A terminal or a pipe that takes nothing must not hold up the probes.
    std::thread::Builder::new().name("print".to_owned()).spawn(move || print_events(events, output))?;
    member.handle.call_engine(|engine, now| engine.join(now, &seeds));

    let grpc = start_api(&args.api, &data, &member).await?.to_string();
    let (pid, bind) = (std::process::id(), address.to_string());
    data.write_lock_content(&NodeLockFile { pid, node: name, bind, grpc, http: String::new() })?;
    if let Err(error) = host::notify_service_manager("READY=1") {
        tracing::warn!(%error, "systemd was not told that the member is up");
    }
    if !seeds.is_empty() {
        tokio::spawn(warn_if_alone(member.clone()));
    }
    let mut running = std::pin::pin!(running);
    tokio::select! {
        () = &mut running => {}
        _ = terminate.recv() => return Ok(()),
        _ = interrupt.recv() => {
            member.handle.call_engine(GossipEngine::leave);
            timeout(GOODBYE_TIMEOUT, running).await.context("the goodbye did not get out in time")?;
        }
    }
    sleep(LINGER).await;
    Ok(())
}

/// Returns where it listens.
async fn start_api(address: &Address, data: &DataDir, member: &LocalMember) -> anyhow::Result<SocketAddr> {
    let secret = match data.load_secret()? {
        Some(secret) => secret,
        None => {
            let secret = GossipKey::generate()?.to_base64();
            data.save_secret(&secret)?;
            secret
        }
    };
    let secret = ClusterSecret::new(&secret)?;
    let listener = transport::bind(resolve_first(address).await?).await?;
    let bound = listener.local_addr()?;
    let options = ServerOptions {
        connections: ConnectionLimits::from_descriptors(host::raise_descriptor_limit()),
        answer_timeout: API_CALL_TIMEOUT,
        tls: Some(transport::make_server_config(&secret, &[address.host.clone(), host::name()])?),
        requires_tls: Arc::new(AtomicBool::new(true)),
    };
    let (routes, layer) = (build_gossip_routes(member.clone()), SecretLayer::new(secret));
    tokio::spawn(async {
        if let Err(error) = transport::serve(listener, routes, layer, options, std::future::pending()).await {
            tracing::error!("the API ended: {error:#}");
        }
    });
    Ok(bound)
}

async fn warn_if_alone(member: LocalMember) {
    sleep(JOIN_PATIENCE).await;
    if member.handle.read_engine(|engine, _| engine.is_alone()) {
        print_progress(
            "no member has let this one in yet; it goes on trying. One with another key or --cluster does not answer, \
             and UDP and TCP have to be open both ways",
        );
    }
}

fn print_events(mut events: broadcast::Receiver<GossipEvent>, output: OutputFormat) {
    loop {
        match events.blocking_recv() {
            // A member runs on when nobody reads its output.
            Ok(event) => {
                drop(std::io::stdout().write_all(format_notice(&event_to_notice(&event), output).as_bytes()));
            }
            Err(RecvError::Lagged(count)) => print_progress(&format!("{count} events were not printed")),
            Err(RecvError::Closed) => return,
        }
    }
}
