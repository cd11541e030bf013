//! Changes the template of Debian's HAProxy to one that passes `haproxy -c` and that HAProxy cannot load.

use std::fs::{self, Permissions};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::process::Output;

use quorate_rig::parts::require_haproxy;
use quorate_rig::wait::await_some;

use crate::partition::lab::address;
use crate::partition::rig::{Cluster, quorate};

const NODES: usize = 3;
const WEB: &str = "name: web\nlabels: {host: '*'}\nhealth: {tcp: {}, timeout: 5s}\n\
                   spec: {command: [sh, -c, 'exec $0 workload --http $HOST:$PORT_HTTP', @QUORATE@], ports: {http: auto}}\n";

/// Deploys the recipe, with one more line in its frontend.
fn deploy_front(cluster: &Cluster, line: &str) -> Output {
    let recipe = quorate().args(["recipe", "haproxy", "--address", "10.61.1.50"]).output().unwrap().stdout;
    let recipe = String::from_utf8(recipe).unwrap();
    let anchor = recipe.lines().find(|it| it.contains("http-request set-var")).unwrap();
    let indent = &anchor[..anchor.len() - anchor.trim_start().len()];
    let front = recipe.replacen(anchor, &format!("{indent}{line}\n{anchor}"), 1);
    let file = cluster.dir.path().join("stack.yaml");
    fs::write(&file, format!("{}---\n{front}", WEB.replace("@QUORATE@", env!("CARGO_BIN_EXE_quorate"))))
        .unwrap();
    cluster.run(0, &["deploy", "-f", file.to_str().unwrap(), "--wait", "--timeout", "90s"])
}

/// Waits until the proxy of every host passes a request on, and its answer contains these words.
#[track_caller]
fn await_served(cluster: &Cluster, words: &str) {
    for at in 0..NODES {
        await_some("the proxy serves the site", || {
            let ask = || {
                let mut stream = TcpStream::connect((address(at, 0), 80))?;
                stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
                let mut answer = String::new();
                stream.read_to_string(&mut answer).map(|_| answer)
            };
            let answer = cluster.lab.within(at, ask).map_err(|error| error.to_string())?;
            if answer.contains(" 200 ") && answer.contains(words) { Ok(()) } else { Err(answer) }
        });
    }
}

fn count_files_with(cluster: &Cluster, words: &str) -> usize {
    let has_words = |at: &usize| {
        let mut search = std::process::Command::new("grep");
        search
            .args(["-rq", "--include=haproxy.cfg", words])
            .arg(cluster.data(*at))
            .status()
            .unwrap()
            .success()
    };
    (0..NODES).filter(has_words).count()
}

/// The closed service gets no endpoint, so 503 shows which requests are routed to it and not to `web`.
fn check_wildcard_in_maintenance(cluster: &Cluster) {
    let closed = WEB
        .replace("name: web", "name: closed")
        .replace("'*'}", "'*.A.example *.b.example/api'}\nroute: {maintenance: true}");
    cluster.deploy_file(0, &closed.replace("@QUORATE@", env!("CARGO_BIN_EXE_quorate")), &["--wait"]);
    for (host, path, status) in [
        ("x.a.example:80", "/", 503),
        ("x.y.a.example", "/", 200),
        ("a.example", "/", 200),
        ("x.b.example", "/api/v1", 503),
        ("x.b.example", "/apis", 404),
    ] {
        await_some(&format!("{host}{path} gets {status}"), || {
            let ask = || {
                let mut stream = TcpStream::connect((address(0, 0), 80))?;
                stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {host}\r\n\r\n").as_bytes())?;
                std::io::read_to_string(stream)
            };
            let answer = cluster.lab.within(0, ask).map_err(|error| error.to_string())?;
            if answer.contains(&format!(" {status} ")) { Ok(()) } else { Err(answer) }
        });
    }
}

#[test]
fn a_template_that_haproxy_cannot_load_fails_the_deploy_and_the_last_good_one_follows_the_catalogue() {
    require_haproxy();
    let mut cluster = Cluster::prepared(NODES);
    fs::set_permissions(cluster.dir.path(), Permissions::from_mode(0o711)).unwrap();
    for at in 0..NODES {
        // No node fails here, so none may be suspected on a busy machine.
        cluster.edit_file(at, |text| {
            text.replace("interval: 250ms, timeout: 2500ms", "interval: 1s, timeout: 20s")
        });
    }
    cluster.form();
    let first = deploy_front(&cluster, "http-response set-header x-file first");
    assert!(first.status.success(), "{first:?}");
    await_served(&cluster, "x-file: first");

    let _taken = Vec::from_iter(
        (0..NODES).map(|at| cluster.lab.within(at, || TcpListener::bind("0.0.0.0:8443")).unwrap()),
    );
    let (broken, most) = std::thread::scope(|scope| {
        let deploy = scope.spawn(|| deploy_front(&cluster, "bind :8443"));
        let mut most = 0;
        await_some("the deploy ends", || {
            most = most.max(count_files_with(&cluster, "bind :8443"));
            deploy.is_finished().then_some(()).ok_or_else(String::new)
        });
        (deploy.join().unwrap(), most)
    });
    let said = String::from_utf8_lossy(&broken.stderr);
    assert!(!broken.status.success() && said.contains("did not load"), "{broken:?}");
    assert_eq!(most, 1, "the number of nodes that had the new file at the same time");
    // The restart changes the port of `web`, which the proxies learn only by a reload.
    cluster.done(0, &["restart", "web", "--wait"]);
    await_served(&cluster, "x-file: first");

    let mended = deploy_front(&cluster, "http-response set-header x-file second");
    assert!(mended.status.success(), "{mended:?}");
    assert_eq!(count_files_with(&cluster, "x-file second"), NODES);
    await_served(&cluster, "x-file: second");
    check_wildcard_in_maintenance(&cluster);
}
