//! A cache on several hosts, without a server: a key that one of them forgets is forgotten by all, and a key that one
//! lacks is asked of the others. Uses nothing of Quorate but this crate.
//!
//!     export CACHE_KEY=$(head -c 32 /dev/urandom | base64)
//!     cargo run -p quorate-gossip --example shared_cache -- a 127.0.0.1:7951
//!     cargo run -p quorate-gossip --example shared_cache -- b 127.0.0.1:7952 127.0.0.1:7951
//!
//! Then type `put KEY VALUE`, `get KEY` or `forget KEY` into either. The end of the input leaves.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use futures_util::StreamExt;
use quorate_gossip::{
    GossipClock, GossipDelegate, GossipEngine, GossipEvent, GossipHandle, MemberConfig, QueryProgress,
    QueryRequest, SocketTransport, StartValues, TokioClock, drive_engine,
};

#[derive(Clone, Default)]
struct SharedCache(Arc<Mutex<HashMap<Vec<u8>, Vec<u8>>>>);

impl GossipDelegate for SharedCache {
    fn handle_event(&mut self, event: GossipEvent, gossip: &GossipHandle) {
        let mut values = self.0.lock().unwrap();
        match event {
            GossipEvent::Member(change, member) => println!("{}: {change:?}", member.name),
            GossipEvent::User(event) if event.name == "forget" => drop(values.remove(&event.payload)),
            GossipEvent::Query(query) => {
                let value = values.get(&query.payload).cloned();
                // Too late is no harm to a cache.
                let _ = gossip.call_engine(|engine, now| engine.answer_query(now, query.id, value));
            }
            _ => {}
        }
    }
}

async fn find_value(gossip: &GossipHandle, key: &str) -> Option<(String, Vec<u8>)> {
    let request = QueryRequest { name: "get".to_owned(), payload: key.into(), ..QueryRequest::default() };
    let mut progress = gossip.ask_members(request).ok()?;
    loop {
        if let QueryProgress::Answered(member, value) = progress.next().await? {
            return Some((member, value));
        }
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [name, address, others @ ..] = &arguments[..] else { return Err("NAME ADDRESS [OTHER..]".into()) };
    let others = others.iter().map(|other| other.parse()).collect::<Result<Vec<_>, _>>()?;

    let transport = SocketTransport::bind(address.parse()?).await?;
    let clock = TokioClock::default();
    let config = MemberConfig::new(name, transport.local_address()?, std::env::var("CACHE_KEY")?.parse()?);
    let mut engine = GossipEngine::new(config, StartValues::from_system()?, clock.now())?;
    engine.join(clock.now(), &others);
    let cache = SharedCache::default();
    let (gossip, running) = drive_engine(engine, transport, clock, cache.clone());
    let running = tokio::spawn(running);

    while let Some(line) = tokio::task::spawn_blocking(|| std::io::stdin().lines().next()).await? {
        match line?.split_whitespace().collect::<Vec<_>>()[..] {
            ["put", key, value] => drop(cache.0.lock().unwrap().insert(key.into(), value.into())),
            ["forget", key] => {
                gossip.call_engine(|engine, now| engine.send_event(now, "forget", key.as_bytes()))?;
            }
            ["get", key] => match find_value(&gossip, key).await {
                Some((member, value)) => println!("{} (from {member})", value.escape_ascii()),
                None => println!("nobody has it"),
            },
            _ => println!("put KEY VALUE, get KEY or forget KEY"),
        }
    }
    gossip.call_engine(GossipEngine::leave);
    Ok(running.await?)
}
