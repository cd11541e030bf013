//! The driver on real sockets of the loopback interface.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_gossip::limits::{MAX_ANSWER_BYTES, MAX_STREAM_BYTES};
use quorate_gossip::{
    GossipClock, GossipDelegate, GossipEngine, GossipEvent, GossipHandle, GossipKey, Keyring, MemberChange,
    MemberConfig, QueryProgress, QueryRequest, SocketTransport, StartValues, TokioClock, drive_engine,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

struct LongAnswers(UnboundedSender<(MemberChange, String)>);

impl GossipDelegate for LongAnswers {
    fn handle_event(&mut self, event: GossipEvent, gossip: &GossipHandle) {
        match event {
            GossipEvent::Member(change, member) => drop(self.0.send((change, member.name))),
            GossipEvent::Query(query) => gossip
                .call_engine(|engine, now| {
                    engine.answer_query(now, query.id, Some(vec![7; MAX_ANSWER_BYTES]))
                })
                .unwrap(),
            _ => {}
        }
    }
}

async fn start_member(name: &str) -> (GossipHandle, UnboundedReceiver<(MemberChange, String)>) {
    let transport = SocketTransport::bind(([127, 0, 0, 1], 0).into()).await.unwrap();
    let keys = Keyring::new(GossipKey::from_bytes([1; 32]));
    let config = MemberConfig::new(name, transport.local_address().unwrap(), keys);
    let clock = TokioClock::default();
    let engine = GossipEngine::new(config, StartValues::from_system().unwrap(), clock.now()).unwrap();
    let (sender, changes) = unbounded_channel();
    let (gossip, running) = drive_engine(engine, transport, clock, LongAnswers(sender));
    tokio::spawn(running);
    (gossip, changes)
}

#[tokio::test]
async fn members_join_past_idle_connections_give_long_answers_and_leave() {
    let steps = async {
        let (a, mut changes) = start_member("a").await;
        let (b, mut changes_of_b) = start_member("b").await;
        let address = a.read_engine(|engine, _| engine.address());
        let _idle: Vec<_> = (0..35).map(|_| std::net::TcpStream::connect(address).unwrap()).collect();
        b.call_engine(|engine, now| engine.join(now, &[address]));
        while changes.recv().await.unwrap() != (MemberChange::Joined, "b".to_owned()) {}
        while changes_of_b.recv().await.unwrap() != (MemberChange::Joined, "a".to_owned()) {}

        let timeout = Some(Duration::from_secs(30));
        let request = QueryRequest { name: "all".to_owned(), timeout, ..QueryRequest::default() };
        let progress: Vec<_> = a.ask_members(request).unwrap().collect().await;
        assert!(progress.contains(&QueryProgress::Answered("b".to_owned(), vec![7; MAX_ANSWER_BYTES])));
        assert_eq!(progress.last(), Some(&QueryProgress::Ended { silent: vec![], unfinished: vec![] }));

        b.call_engine(GossipEngine::leave);
        while changes.recv().await.unwrap() != (MemberChange::Left, "b".to_owned()) {}
        // The driver of b ends, and drops the delegate.
        while changes_of_b.recv().await.is_some() {}
    };
    tokio::time::timeout(Duration::from_secs(60), steps).await.unwrap();
}

#[tokio::test]
async fn streams_that_never_end_are_closed_before_they_fill_the_memory() {
    let transport = SocketTransport::bind(([127, 0, 0, 1], 0).into()).await.unwrap();
    let mut ends = FuturesUnordered::new();
    for _ in 0..3 {
        let mut stream = TcpStream::connect(transport.local_address().unwrap()).await.unwrap();
        ends.push(async move {
            if stream.write_all(&vec![0; MAX_STREAM_BYTES - 1]).await.is_ok() {
                drop(stream.read(&mut [0]).await);
            }
        });
    }
    // This is shorter than the stream timeout, so only the memory limit can have closed the stream.
    tokio::time::timeout(Duration::from_secs(8), ends.next()).await.unwrap();
}
