//! Tunnels the connections between the engines of two hosts while a machine migrates. Each connection arrives at a unix
//! socket here and is forwarded through the other node to a socket there. The bytes are not interpreted.

use std::os::fd::AsRawFd;

use futures::{Stream, StreamExt};
use quorate_host::lock::lock;
use quorate_proto::cluster::Packet;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::context::local_work::LocalWork;
use crate::data::live_migration::local_instances;
use crate::peers::client::{BulkCalls, decode_packet, encode_packet};
use crate::peers::protocol::OpenMigrationSocket;

/// Bytes read from a socket at once.
const CHUNK_BYTES: usize = 256 * 1024;
/// The most concurrent tunnels to this node. A migration needs a handful.
const MAX_CONNECTIONS: usize = 64;
static CONNECTION_PERMITS: Semaphore = Semaphore::const_new(MAX_CONNECTIONS);

/// Forwards every connection to a local socket to the other host.
pub(crate) async fn forward_connections(
    listener: UnixListener,
    client: BulkCalls,
    open: OpenMigrationSocket,
) {
    let mut connections = JoinSet::new();
    while let Ok((connection, _)) = listener.accept().await {
        let mut client = client.clone();
        connections.spawn(async move {
            let (send, packets) = mpsc::channel(8);
            let _ = send.send(encode_packet(&open)).await;
            match client.door(ReceiverStream::new(packets)).await {
                Ok(back) => drop(copy_both_ways(connection, back.into_inner(), send, |packet| packet).await),
                Err(status) => {
                    tracing::warn!(door = open.socket.file_name(), why = status.message(), "door stays shut");
                }
            }
        });
        while connections.try_join_next().is_some() {}
    }
}

/// The receiving end of a tunnel. Connects to the local engine, or to the socket that the engine opened for the
/// incoming machine.
pub(crate) async fn open_tunnel(
    local_work: &LocalWork,
    mut packets: Streaming<Packet>,
) -> Result<impl Stream<Item = Result<Packet, Status>> + Send + 'static, Status> {
    let first = packets.next().await.ok_or_else(|| Status::invalid_argument("no door was named"))??;
    let OpenMigrationSocket { operation, socket: wanted } = decode_packet(&first)?;
    let permit = CONNECTION_PERMITS.try_acquire();
    let permit = permit.map_err(|_| {
        Status::resource_exhausted(format!("{MAX_CONNECTIONS} connections go through doors here"))
    })?;
    let socket = {
        let all = lock(&local_work.incoming_machines);
        let incoming =
            all.get(&operation).and_then(|incoming| Some((incoming.executor, incoming.target.clone()?)));
        drop(all);
        let (kind, target) =
            incoming.ok_or_else(|| Status::not_found("no machine is expected by that operation"))?;
        let migrator = local_instances(local_work).and_then(|instances| instances.live_migrator(kind));
        let migrator = migrator.map_err(|error| Status::unavailable(error.to_string()))?;
        migrator.find_target_socket(&target, wanted).map_err(Status::unavailable)?
    };
    // The socket's owner may have replaced it by now, so connect through the descriptor that was found, not by name.
    let connection = UnixStream::connect(format!("/proc/self/fd/{}", socket.as_raw_fd())).await;
    let connection =
        connection.map_err(|error| Status::unavailable(format!("{}: {error}", wanted.file_name())))?;
    let (send, back) = mpsc::channel(8);
    tokio::spawn(async move {
        let _held = permit;
        drop(copy_both_ways(connection, packets, send, Ok).await);
    });
    Ok(ReceiverStream::new(back))
}

/// Copies bytes in both directions until both sides have ended or one fails.
async fn copy_both_ways<T: Send + Sync + 'static>(
    local: UnixStream,
    mut from: Streaming<Packet>,
    to: mpsc::Sender<T>,
    wrapped: fn(Packet) -> T,
) -> anyhow::Result<()> {
    let (mut read, mut write) = local.into_split();
    let out = async move {
        loop {
            let mut body = vec![0; CHUNK_BYTES];
            let count = read.read(&mut body).await?;
            if count == 0 {
                return anyhow::Ok(());
            }
            body.truncate(count);
            to.send(wrapped(Packet { body: body.into() })).await?;
        }
    };
    let back = async move {
        while let Some(packet) = from.next().await {
            write.write_all(&packet?.body).await?;
        }
        write.shutdown().await?;
        anyhow::Ok(())
    };
    tokio::try_join!(out, back)?;
    Ok(())
}
