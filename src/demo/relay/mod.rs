//! The network of a demo: for each link between two nodes the relay has a port that the one dials to reach the other.
//! So each direction of each segment can be cut, late or lossy without root. Clients dial nodes directly.
//!
//! ```text
//! n1 --dials n2 on a--> listener n1>n2/a == connection, with the link's faults ==> n2     link_faults: every link's
//! ```

mod connection;
mod datagrams;
mod link_faults;
mod listener;
mod relayed_link;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;

use anyhow::Context;
use quorate_host::system;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub(super) use crate::relay::link_faults::{DirectedLink, InjectedFault, LinkFaults, LinkScope, ScopeError};
use crate::relay::listener::RelayListener;
use crate::relay::relayed_link::{RelayedLink, TargetMonitor};

#[derive(Debug, Clone)]
pub(super) struct RelayNode {
    pub name: String,
    /// The address that it serves other nodes on.
    pub node_address: SocketAddr,
    /// The address on which the node serves clients, and bulk transfers for other nodes.
    pub api_address: SocketAddr,
}

/// The addresses that a node uses because of the relay.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct NodeRoutes {
    /// The node's own address on each segment, in segment order.
    pub addresses: Vec<SocketAddr>,
    /// For each published address of another node, the relay address that this node dials instead.
    pub address_overrides: BTreeMap<String, String>,
}

/// A running relay. Dropping it closes all its connections.
#[derive(Debug)]
pub(super) struct Relay {
    link_faults: Arc<LinkFaults>,
    node_routes: BTreeMap<String, NodeRoutes>,
    end: CancellationToken,
    runtime: tokio::runtime::Handle,
    thread: Option<JoinHandle<()>>,
}

/// A link before its runtime exists.
struct LinkPlan {
    listener: RelayListener,
    node_index: usize,
    target: SocketAddr,
    faults: [watch::Receiver<InjectedFault>; 2],
}

impl Relay {
    /// The number of ports that the relay needs for this many nodes and segments.
    pub(super) fn port_count(nodes: usize, segments: usize) -> usize {
        let for_clients = nodes * segments.saturating_sub(1);
        for_clients + nodes * nodes.saturating_sub(1) * (segments + 1)
    }

    /// Opens all links between these nodes on these segments, using the given free ports. The relay runs on its own
    /// thread, so that the demo's other work cannot slow the network down.
    pub(super) fn open(nodes: &[RelayNode], segments: &[&str], ports: &[u16]) -> anyhow::Result<Self> {
        let mut ports = ports.iter().copied();
        let mut new_listener = || -> anyhow::Result<RelayListener> {
            Ok(RelayListener::new(ports.next().context("the relay was given too few ports")?)?)
        };
        let names: Vec<String> = nodes.iter().map(|node| node.name.clone()).collect();
        let links = Arc::new(LinkFaults::new(&names, segments));
        // The relay needs many descriptors. Child processes get the original limit back.
        system::raise_descriptor_limit();
        let (no_fault_sender, no_fault) = watch::channel(InjectedFault::default());
        let mut node_routes = BTreeMap::<String, NodeRoutes>::new();
        let mut plans = Vec::new();
        for (node, at) in nodes.iter().zip(0..) {
            let routes = node_routes.entry(node.name.clone()).or_default();
            routes.addresses.push(node.node_address);
            // A node needs one address per segment but listens only on the first, so the relay provides the others.
            for _ in segments.iter().skip(1) {
                let listener = new_listener()?;
                routes.addresses.push(listener.address);
                let faults = [no_fault.clone(), no_fault.clone()];
                plans.push(LinkPlan { listener, node_index: at, target: node.node_address, faults });
            }
        }
        for from in nodes {
            for (to, at) in nodes.iter().zip(0..).filter(|(to, _)| to.name != from.name) {
                let published =
                    node_routes.get(&to.name).map(|routes| routes.addresses.clone()).unwrap_or_default();
                // The API is reached only over the first segment, because a node has a single address for clients.
                let api = segments.first().map(|segment| (*segment, to.api_address, to.api_address));
                let targets =
                    segments.iter().zip(published).map(|(segment, known)| (*segment, known, to.node_address));
                for (segment, known, target) in targets.chain(api) {
                    let link = |from: &RelayNode, to: &RelayNode| DirectedLink {
                        from: from.name.clone(),
                        to: to.name.clone(),
                        segment: segment.to_owned(),
                    };
                    let (Some(out), Some(back)) =
                        (links.watch_link(&link(from, to)), links.watch_link(&link(to, from)))
                    else {
                        continue;
                    };
                    let listener = new_listener()?;
                    let address_overrides =
                        &mut node_routes.entry(from.name.clone()).or_default().address_overrides;
                    address_overrides.insert(known.to_string(), listener.address.to_string());
                    plans.push(LinkPlan { listener, node_index: at, target, faults: [out, back] });
                }
            }
        }
        let end = CancellationToken::new();
        let (runtime, thread) = spawn_relay(nodes.to_vec(), plans, no_fault_sender, end.clone())?;
        Ok(Self { link_faults: links, node_routes, end, runtime, thread: Some(thread) })
    }

    /// The faults of all links. Changes to them take effect in the running relay.
    pub(super) fn link_faults(&self) -> &Arc<LinkFaults> {
        &self.link_faults
    }

    /// Returns once every change made so far has taken effect.
    pub(super) async fn wait_for_changes(&self) {
        // The relay has a single thread, so the tasks that a change woke run before this one.
        let _ = self.runtime.spawn(async {}).await;
    }

    /// The addresses that a node uses because of the relay.
    pub(super) fn node_routes(&self, node: &str) -> NodeRoutes {
        self.node_routes.get(node).cloned().unwrap_or_default()
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.end.cancel();
        if let Some(thread) = self.thread.take() {
            // Nothing can be done here about a panic of the thread.
            let _ = thread.join();
        }
    }
}

fn spawn_relay(
    nodes: Vec<RelayNode>,
    plans: Vec<LinkPlan>,
    no_fault_sender: watch::Sender<InjectedFault>,
    end: CancellationToken,
) -> anyhow::Result<(tokio::runtime::Handle, JoinHandle<()>)> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    let relayed_links = {
        let _context = runtime.enter();
        let monitors: Vec<TargetMonitor> =
            nodes.iter().map(|node| TargetMonitor::spawn(node.node_address)).collect();
        let relayed_links =
            plans.into_iter().filter_map(|plan| Some((monitors.get(plan.node_index)?.clone(), plan)));
        let to_link = |(monitor, plan): (TargetMonitor, LinkPlan)| RelayedLink {
            listener: plan.listener,
            target: plan.target,
            faults: plan.faults,
            target_monitor: monitor,
        };
        relayed_links.map(to_link).collect::<Vec<RelayedLink>>()
    };
    let run = move || {
        for link in relayed_links {
            runtime.spawn(link.serve());
        }
        runtime.block_on(end.cancelled());
        drop(no_fault_sender);
    };
    let thread = std::thread::Builder::new().name("relay".to_owned()).spawn(run);
    Ok((handle, thread.context("cannot start the relay")?))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::task::JoinSet;
    use tokio::time::{Instant, sleep, timeout};
    use tokio_util::task::AbortOnDropHandle;

    use super::*;

    const SHORT: Duration = Duration::from_millis(300);
    const LONG: Duration = Duration::from_secs(20);

    /// Sends back whatever it receives, until it is dropped.
    struct Echo {
        address: SocketAddr,
        _task: AbortOnDropHandle<()>,
    }

    async fn echo() -> Echo {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let task = tokio::spawn(async move {
            let mut lines = JoinSet::new();
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                lines.spawn(async move {
                    let (mut read, mut write) = stream.split();
                    let _ = tokio::io::copy(&mut read, &mut write).await;
                });
            }
        });
        Echo { address, _task: AbortOnDropHandle::new(task) }
    }

    fn stop(name: &str, node: &Echo) -> RelayNode {
        RelayNode { name: name.into(), node_address: node.address, api_address: node.address }
    }

    /// Dials until a node answers: the relay finds that out within moments.
    async fn dial(address: &str) -> TcpStream {
        let deadline = Instant::now() + LONG;
        loop {
            match TcpStream::connect(address).await {
                Ok(stream) => return stream,
                Err(error) => assert!(Instant::now() < deadline, "{address}: {error}"),
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    async fn hears(stream: &mut TcpStream, text: &str) {
        let mut heard = vec![0; text.len()];
        timeout(LONG, stream.read_exact(&mut heard)).await.unwrap().unwrap();
        assert_eq!(String::from_utf8(heard).unwrap(), text);
    }

    async fn answers(stream: &mut TcpStream) {
        stream.write_all(b"said").await.unwrap();
        hears(stream, "said").await;
    }

    #[tokio::test]
    async fn each_way_between_two_nodes_has_a_road_of_its_own_that_can_be_cut() {
        let one = echo().await;
        let two = echo().await;
        let ports = quorate_host::free_ports::free_ports(Relay::port_count(2, 2)).unwrap();
        let relay = Relay::open(&[stop("n1", &one), stop("n2", &two)], &["a", "b"], &ports).unwrap();
        let post = relay.node_routes("n1");
        let there = relay.node_routes("n2").addresses;
        assert_eq!((there.len(), there[0]), (2, two.address));
        let on = |segment: usize| post.address_overrides[&there[segment].to_string()].clone();

        let mut first = dial(&on(0)).await;
        answers(&mut first).await;
        let all = LinkScope { nodes: vec!["n1".into()], segment: Some("a".into()), ..LinkScope::default() };
        relay.link_faults().change_faults(&all, |fault| fault.cut = true).unwrap();
        relay.wait_for_changes().await;
        assert!(timeout(SHORT, TcpStream::connect(on(0))).await.is_err(), "nobody gets in on a");
        first.write_all(b"held").await.unwrap();
        assert!(timeout(SHORT, first.read(&mut [0; 4])).await.is_err());
        answers(&mut dial(&on(1)).await).await;
        answers(&mut dial(&there[1].to_string()).await).await;

        relay.link_faults().change_faults(&all, |fault| *fault = InjectedFault::default()).unwrap();
        hears(&mut first, "held").await;
        answers(&mut dial(&on(0)).await).await;

        drop(two);
        let deadline = Instant::now() + LONG;
        while TcpStream::connect(on(0)).await.is_ok() {
            assert!(Instant::now() < deadline, "a dead node's host refuses");
            sleep(Duration::from_millis(10)).await;
        }
        drop(relay);
        assert!(TcpStream::connect(on(1)).await.is_err(), "nothing of the relay is left");
    }
}
