//! What an eavesdropper on the network can read.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use crate::cluster::rig::{Cluster, quorate};

/// A proxy that forwards connections to a local port and records the traffic in both directions.
struct Listener {
    address: String,
    heard: Arc<Mutex<Vec<u8>>>,
}

impl Listener {
    fn before(port: u16) -> Self {
        let front = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = front.local_addr().unwrap().to_string();
        let heard = Arc::<Mutex<Vec<u8>>>::default();
        let into = heard.clone();
        thread::spawn(move || {
            for near in front.incoming().map_while(Result::ok) {
                let Ok(far) = TcpStream::connect(("127.0.0.1", port)) else { continue };
                for (mut from, mut to) in [(near.try_clone().unwrap(), far.try_clone().unwrap()), (far, near)]
                {
                    let into = into.clone();
                    thread::spawn(move || {
                        let mut piece = vec![0; 64 * 1024];
                        while let Ok(count @ 1..) = from.read(&mut piece) {
                            into.lock().unwrap().extend_from_slice(&piece[..count]);
                            if to.write_all(&piece[..count]).is_err() {
                                break;
                            }
                        }
                        let _ = to.shutdown(Shutdown::Write);
                    });
                }
            }
        });
        Self { address, heard }
    }

    /// Returns the texts that passed unencrypted, and clears the recording.
    fn reads<'a>(&self, texts: &[&'a str]) -> Vec<&'a str> {
        let heard = std::mem::take(&mut *self.heard.lock().unwrap());
        assert!(heard.len() > 400, "only {} bytes went through", heard.len());
        let stands = |text: &&&str| heard.windows(text.len()).any(|piece| piece == text.as_bytes());
        texts.iter().filter(stands).copied().collect()
    }
}

#[test]
fn neither_the_secret_nor_anything_else_can_be_read_on_the_way() {
    const VALUE: &str = "a-value-that-nobody-else-may-read";
    let mut cluster = Cluster::prepared(2);
    cluster.start(0, &[]);
    cluster.ready(0);
    let secret = std::fs::read_to_string(cluster.data(0).join("secret")).unwrap().trim().to_owned();
    let nodes = Listener::before(cluster.members[0].bind);
    let api = Listener::before(cluster.members[0].grpc);
    // The second node joins through the proxy, and keeps using it afterwards.
    let detours = cluster.dir.path().join("detours");
    std::fs::write(&detours, format!(r#"{{"{}": "{}"}}"#, cluster.members[0].bind(), nodes.address)).unwrap();
    let token = cluster.json(0, &["join-token"]).unwrap()["token"].as_str().unwrap().to_owned();
    cluster.start(1, &["--token", &token, "--detours", detours.to_str().unwrap()]);
    cluster.ready(1);
    let put = |endpoint: &str, key: &str| {
        let mut command = quorate();
        command.args(["--endpoint", endpoint, "--secret-file"]).arg(cluster.data(0).join("secret"));
        let output = command.args(["kv", "put", key, VALUE]).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    };
    put(&api.address, "first");
    // This write goes to the second node, which forwards it to the leader.
    put(&format!("127.0.0.1:{}", cluster.members[1].grpc), "second");
    let texts = [secret.as_str(), VALUE, "quorate.v1"];
    assert_eq!(nodes.reads(&texts), Vec::<&str>::new());
    assert_eq!(api.reads(&texts), Vec::<&str>::new());
    // Clients of release 0.1 do not encrypt. HTTP/2 compresses headers, so the secret still does not appear literally.
    put(&format!("http://{}", api.address), "third");
    assert_eq!(api.reads(&texts[..2]), [VALUE]);
}
