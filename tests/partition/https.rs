//! The recipe for Caddy with Debian's Pebble as the authority, on hosts that have no route to a public one. The clients
//! verify certificates and never retry. With QUORATE_RENEWAL=1, certificates are valid for 90 s, so that the test also
//! sees a renewal, and one that fails.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use quorate_rig::wait::{await_some, await_within};
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::partition::authority::{
    ADDRESS, OUTSIDE, UNKNOWN_SITE, directory_url, run_outside, start_authority,
};
use crate::partition::lab::address;
use crate::partition::rig::{Cluster, quorate, setting};

const SITES: [&str; 2] = ["shop.example", "admin.example"];
const SHORT_LIFETIME: Duration = Duration::from_secs(90);
pub(super) const LONG_LIFETIME: Duration = Duration::from_secs(90_000);

const SERVICES: &str = r#"
name: web
replicas: 2
labels: {host: shop.example}
spec:
  command:
    - python3
    - -c
    - |
      import http.server, os
      class Handler(http.server.SimpleHTTPRequestHandler):
          def do_POST(self):
              assert self.rfile.read(3) == b"a=b"
              self.do_GET()
      http.server.ThreadingHTTPServer(("", int(os.environ["PORT"])), Handler).serve_forever()
  port: auto
health: {tcp: {}}
stop: {linger: 4s}
---
name: admin
exclusive: false
labels: {host: "Admin.example, admin.example"}
spec: {command: [sh, -c, "exec python3 -m http.server $PORT"], port: auto}
health: {tcp: {}}
update: {order: start_first, healthy_for: 1s}
stop: {linger: 4s}
"#;

pub(super) fn trust_only(root: &str) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(root.as_bytes()).unwrap()).unwrap();
    let builder = quorate_host::host_tls::config_builder().unwrap();
    let mut config = builder.with_root_certificates(roots).with_no_client_auth();
    // A resumed session would show the certificate of the first one.
    config.resumption = Resumption::disabled();
    Arc::new(config)
}

type KeptConnection = Option<BufReader<StreamOwned<ClientConnection, TcpStream>>>;

/// Sends one request, on the kept connection if there is one. Returns the status and the server's certificate.
fn fetch(client: &Arc<ClientConfig>, kept: &mut KeptConnection, site: &str) -> io::Result<(u16, Vec<u8>)> {
    let limit = Duration::from_secs(10);
    let mut stream = match kept.take() {
        Some(stream) => stream,
        None => {
            let tcp = TcpStream::connect_timeout(&format!("{ADDRESS}:443").parse().unwrap(), limit)?;
            tcp.set_read_timeout(Some(limit))?;
            let name = ServerName::try_from(site.to_owned()).unwrap();
            BufReader::new(StreamOwned::new(ClientConnection::new(client.clone(), name).unwrap(), tcp))
        }
    };
    stream.get_mut().write_all(format!("GET / HTTP/1.1\r\nHost: {site}\r\n\r\n").as_bytes())?;
    let mut head = String::new();
    while stream.read_line(&mut head)? > 2 {}
    let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
    stream.read_exact(&mut vec![0; length.unwrap_or(0)])?;
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    let status = status.ok_or_else(|| io::Error::other(format!("{site} answered {head:?}")))?;
    let certificate = stream.get_ref().conn.peer_certificates().unwrap()[0].to_vec();
    *kept = Some(stream);
    Ok((status, certificate))
}

/// Waits until a site answers with this status, and returns its certificate.
fn await_status(cluster: &Cluster, client: &Arc<ClientConfig>, site: &str, wanted: u16) -> Vec<u8> {
    await_some(&format!("{site} answers {wanted}"), || {
        match cluster.lab.within(OUTSIDE, || fetch(client, &mut None, site)) {
            Ok((status, certificate)) if status == wanted => Ok(certificate),
            other => Err(format!("{:?}", other.map(|(status, _)| status))),
        }
    })
}

#[derive(Default)]
struct HttpsTally {
    answered: u64,
    failures: Vec<String>,
    certificates: BTreeSet<Vec<u8>>,
}

/// Sends requests until the tally is dropped.
fn send_requests(tally: &Weak<Mutex<HttpsTally>>, client: &Arc<ClientConfig>, site: &str, keeps: bool) {
    let mut kept = None;
    loop {
        let outcome = fetch(client, &mut kept, site);
        kept = kept.filter(|_| keeps);
        let Some(tally) = tally.upgrade() else { return };
        match outcome {
            Ok((200, certificate)) => {
                let mut tally = tally.lock().unwrap();
                tally.answered += 1;
                tally.certificates.insert(certificate);
            }
            Ok((status, _)) => tally.lock().unwrap().failures.push(format!("{site} answered {status}")),
            Err(error) => tally.lock().unwrap().failures.push(format!("{site}: {error}")),
        }
        drop(tally);
        // The pause leaves CPU time for the cluster.
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[track_caller]
pub(super) fn carry_out(cluster: &Cluster, at: usize, arguments: &[&str]) {
    let output = cluster.run(at, &[arguments, &["--wait", "--timeout", "120s"]].concat());
    assert!(output.status.success(), "{arguments:?}: {output:?}");
}

pub(super) fn deploy_text(cluster: &Cluster, text: &str) {
    let file = cluster.dir.path().join("services.yaml");
    fs::write(&file, text).unwrap();
    carry_out(cluster, 0, &["deploy", "-f", file.to_str().unwrap()]);
}

/// The recipe, with standby copies as frequent as a test needs them.
pub(super) fn print_front(cluster: &Cluster, options: &[&str]) -> String {
    let directory = directory_url();
    let mut recipe = quorate();
    recipe.args(["recipe", "caddy", "--email", "ops@shop.example"]).args(options);
    recipe.args(["--acme-ca", &directory, "--acme-ca-root"]).arg(cluster.dir.path().join("pebble.pem"));
    let text = String::from_utf8(recipe.output().unwrap().stdout).unwrap();
    text.replace("every: 15s", "every: 1s")
}

fn find_alert(cluster: &Cluster, at: usize) -> Result<Option<String>, String> {
    let alerts = cluster.json(at, &["alerts"])?;
    let alert = alerts["items"].as_array().unwrap().iter().find(|alert| alert["key"] == "service/front");
    Ok(alert.map(|alert| alert["text"].as_str().unwrap().to_owned()))
}

fn await_alert(cluster: &Cluster, at: usize, fits: impl Fn(Option<&str>) -> bool) {
    await_some("the front's alert is as expected", || {
        let alert = find_alert(cluster, at)?;
        if fits(alert.as_deref()) { Ok(()) } else { Err(format!("{alert:?}")) }
    });
}

/// Rolls both services out under load, and goes on until the clients have seen this many certificates.
fn roll_out_under_load(cluster: &Cluster, client: &Arc<ClientConfig>, certificates: usize) {
    let tally = Arc::new(Mutex::new(HttpsTally::default()));
    let clients = [(0, true), (0, false), (1, true), (1, false)].map(|(site, keeps)| {
        let (enter_host, tally, client) =
            (cluster.lab.mover(OUTSIDE), Arc::downgrade(&tally), client.clone());
        std::thread::spawn(move || {
            enter_host();
            send_requests(&tally, &client, SITES[site], keeps);
        })
    });
    let began = Instant::now();
    loop {
        std::thread::scope(|threads| {
            threads.spawn(|| carry_out(cluster, 0, &["restart", "web"]));
            carry_out(cluster, 0, &["restart", "admin"]);
        });
        if tally.lock().unwrap().certificates.len() >= certificates {
            break;
        }
        assert!(began.elapsed() < SHORT_LIFETIME, "a certificate was not renewed");
    }
    let HttpsTally { answered, failures, .. } = std::mem::take(&mut *tally.lock().unwrap());
    drop(tally);
    clients.into_iter().for_each(|client| client.join().unwrap());
    println!("{} of {answered} requests failed in {:.0?} of rollouts", failures.len(), began.elapsed());
    assert_eq!(failures, Vec::<String>::new());
}

/// Waits for a standby copy that is newer than this call. Returns the host of the front.
fn await_new_copy(cluster: &Cluster) -> usize {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis();
    await_some("the standby has a new copy", || {
        let state = cluster.json(0, &["state", "front/0"])?;
        let row = &state["items"][0];
        let is_new = row["standbys"][0]["taken_at"].as_u64().is_some_and(|at| u128::from(at) > now);
        (0..OUTSIDE).find(|at| is_new && row["node"] == cluster.name(*at)).ok_or_else(|| row.to_string())
    })
}

/// Hides one instance after the other from Caddy alone, so that both stay in the catalogue.
fn hide_instances(cluster: &Cluster, client: &Arc<ClientConfig>) {
    let front = await_new_copy(cluster);
    let change_rules = |rules: &str| {
        assert!(cluster.lab.within(front, || Command::new("nft").arg(rules).status()).unwrap().success());
    };
    // An instance that the rollout has replaced is listed until it has stopped.
    let hosts = await_some("web is on exactly two hosts", || {
        let instances = cluster.json(0, &["instances", "web"])?;
        let rows = instances["items"].as_array().unwrap();
        let hosts: Vec<usize> =
            (0..OUTSIDE).filter(|at| rows.iter().any(|row| row["node"] == cluster.name(*at))).collect();
        if rows.len() == 2 && hosts.len() == 2 { Ok(hosts) } else { Err(instances.to_string()) }
    });
    let count_slow_answers = |hidden: usize, verdict: &str| {
        let both = format!("{{ {}, {} }}", address(hidden, 0), address(hidden, 1));
        let rule = format!("meta skuid caddy ip daddr {both} tcp flags == syn {verdict}");
        change_rules(&format!(
            "table ip hide {{ chain out {{ type filter hook output priority 0; {rule}; }}; }}"
        ));
        let slow = (0..20).filter(|_| {
            let began = Instant::now();
            let (status, _) = cluster.lab.within(OUTSIDE, || fetch(client, &mut None, SITES[0])).unwrap();
            assert_eq!(status, 200);
            began.elapsed() > Duration::from_secs(1)
        });
        // These come first, so one of them meets the hidden instance before Caddy skips it.
        let post = format!(
            "curl -ksS --noproxy '*' -o /dev/null -w '%{{http_code}}' -d a=b \
             --resolve shop.example:443:{ADDRESS} https://shop.example/"
        );
        for _ in 0..2 {
            assert_eq!(run_outside(&cluster.lab, cluster.dir.path(), &post).unwrap(), "200");
        }
        let count = slow.count();
        change_rules("delete table ip hide");
        count
    };
    let slow = count_slow_answers(hosts[0], "drop");
    assert!(slow < 10, "{slow} of 20 requests waited for the unreachable instance");
    // The instance that Caddy skips is now the only one that answers.
    count_slow_answers(hosts[1], "reject with tcp reset");
}

/// Forms a cluster of three nodes, beside a host for the authority and the clients.
pub(super) fn form_cluster() -> Cluster {
    let mut cluster = Cluster::prepared(OUTSIDE + 1);
    fs::set_permissions(cluster.dir.path(), Permissions::from_mode(0o711)).unwrap();
    for at in 0..OUTSIDE {
        // Under load, no node may be suspected on a busy machine.
        cluster.edit_file(at, |text| {
            text.replace("interval: 250ms, timeout: 2500ms", "interval: 500ms, timeout: 5s").replace(
                "election_min: 200ms, election_max: 300ms",
                "election_min: 500ms, election_max: 800ms",
            )
        });
    }
    cluster.form_of(&[0, 1, 2]);
    cluster
}

#[test]
fn caddy_keeps_its_certificates_through_rollouts_and_a_failover() {
    let renews = setting("QUORATE_RENEWAL").is_some();
    let mut cluster = form_cluster();
    let authority = start_authority(
        &cluster.lab,
        cluster.dir.path(),
        if renews { SHORT_LIFETIME } else { LONG_LIFETIME },
    );
    let client = trust_only(&authority.root);
    let typo =
        |host: &str| format!("name: typo\nreplicas: 0\nlabels: {{host: {host}}}\nspec: {{command: [a]}}\n");
    deploy_text(&cluster, &format!("{SERVICES}---\n{}", print_front(&cluster, &["--address", ADDRESS])));
    let await_sites = |cluster: &Cluster| SITES.map(|site| await_status(cluster, &client, site, 200));
    await_sites(&cluster);
    assert_eq!(authority.count_accounts(), 1, "the first orders have each registered an account");
    let redirect =
        format!("curl -sS --noproxy '*' -w '%{{redirect_url}}' -H 'Host: shop.example' {ADDRESS}/a");
    assert_eq!(run_outside(&cluster.lab, cluster.dir.path(), &redirect).unwrap(), "https://shop.example/a");

    deploy_text(&cluster, &typo(UNKNOWN_SITE));
    let has_reason = |text: &str| text.contains(UNKNOWN_SITE) && text.contains("urn:ietf:params:acme:error");
    await_alert(&cluster, 1, |alert| alert.is_some_and(has_reason));
    // A name has a certificate although its service has no instance.
    deploy_text(&cluster, &typo("idle.example"));
    await_status(&cluster, &client, "idle.example", 503);
    await_alert(&cluster, 1, |alert| alert.is_none());

    roll_out_under_load(&cluster, &client, if renews { 4 } else { 2 });
    hide_instances(&cluster, &client);

    // Without the authority, the front can serve only what it already has.
    let before = await_sites(&cluster);
    drop(authority);
    let home = await_new_copy(&cluster);
    cluster.power_off(home);
    assert!(await_sites(&cluster) == before, "the certificates have changed");

    if renews {
        let survivor = (home + 1) % OUTSIDE;
        // The certificate that is reported first expires soonest. The alert has to come while the sites still work.
        let names_site = |text: &str| text.contains(".example") && text.contains("connection refused");
        let alert =
            await_within(SHORT_LIFETIME, "an alert names the failing renewal", || {
                match find_alert(&cluster, survivor)? {
                    Some(text) if names_site(&text) => Ok(text),
                    other => Err(format!("{other:?}")),
                }
            });
        println!("{alert}");
        assert!(await_sites(&cluster) == before);
    }
}
