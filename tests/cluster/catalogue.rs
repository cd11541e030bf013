//! Clients that find a service through DNS and the SDKs while the service is rolled out and its nodes fail.

use std::collections::BTreeSet;
use std::net::UdpSocket;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use hickory_server::proto::op::{Message, Query};
use hickory_server::proto::rr::RecordType;
use quorate_rig::wait::await_some;

use crate::cluster::dns::run_dig;
use crate::cluster::foreign::{Curl, project_file, run_to_success};
use crate::cluster::programs::{ProgramAccess, fetch_page};
use crate::cluster::rig::{Cluster, free_ports};

struct WebCluster {
    cluster: Cluster,
    dns_ports: Vec<u16>,
    port: u16,
}

impl WebCluster {
    fn start() -> Self {
        let dns_ports = free_ports(4);
        let cluster = (0..3).fold(Cluster::prepared(3).on_own_hosts(), |cluster, at| {
            cluster.also(at, &format!("dns: {{port: {}}}\n", dns_ports[at]))
        });
        let web = Self { cluster: cluster.form(), port: dns_ports[3], dns_ports };
        web.deploy_version(0);
        (0..3).for_each(|at| web.await_hosts(at, 3));
        web
    }

    fn deploy_version(&self, version: usize) {
        let server = project_file("tests/cluster/page_server.py");
        let port = self.port;
        let spec = format!(
            "spec: {{command: [python3, {server:?}], port: {port}, environment: {{VERSION: {version}}}}}"
        );
        self.cluster.write_text("web.yaml", &format!("name: web\nreplicas: 3\non_isolation: keep\n{spec}\nhealth: {{tcp: {{port: {port}}}, interval: 200ms, failures: 20}}"));
        self.cluster.expect_text("deploy -f web.yaml --wait", "web");
    }

    fn resolve_hosts(&self, at: usize) -> Vec<String> {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let mut question = Message::query();
        let mut answer = [0; 512];
        question.add_query(Query::query("web.service.quorate.".parse().unwrap(), RecordType::A));
        socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        socket.send_to(&question.to_vec().unwrap(), ("127.0.0.1", self.dns_ports[at])).unwrap();
        let length = socket.recv(&mut answer).unwrap();
        Message::from_vec(&answer[..length])
            .unwrap()
            .answers
            .iter()
            .map(|record| record.data.to_string())
            .collect()
    }

    fn await_hosts(&self, at: usize, count: usize) {
        await_some("so many are listed", || {
            Some(self.resolve_hosts(at))
                .filter(|hosts| hosts.len() != count)
                .map_or(Ok(()), |hosts| Err(hosts.join(" ")))
        });
    }
}

#[test]
fn no_request_fails_during_rollouts() {
    let web = &WebCluster::start();
    let wanted = 1_000;
    let sent = &AtomicUsize::new(0);
    let resolver = &ProgramAccess::to_cluster(&web.cluster).client().resolve_service("web").unwrap();
    let mut answers = BTreeSet::new();
    let mut rollouts = 0;
    std::thread::scope(|scope| {
        let deployer = scope.spawn(|| {
            while sent.load(Ordering::Relaxed) < wanted {
                rollouts += 1;
                web.deploy_version(rollouts);
            }
        });
        while !deployer.is_finished() {
            let number = sent.fetch_add(1, Ordering::Relaxed);
            let host = if number.is_multiple_of(2) {
                resolver.pick_endpoint().map(|it| it.host)
            } else {
                web.resolve_hosts(number % 3).pop()
            };
            answers.insert(
                host.ok_or("nobody is listed".to_owned()).and_then(|host| fetch_page(&host, web.port)),
            );
        }
    });
    assert_eq!(
        answers,
        (0..=rollouts).map(|version| Ok(format!("HTTP/1.0 200 OK\r\n\r\n{version}"))).collect()
    );
    println!("{sent:?} requests during {rollouts} rollouts: none failed");
}

#[test]
fn a_dead_node_leaves_the_answers_and_one_without_quorum_answers_on() {
    let mut web = WebCluster::start();
    let access = ProgramAccess::to_cluster(&web.cluster);
    let curl = Curl::of_node(&web.cluster, 0);
    let resolver = access.client().resolve_service("web").unwrap();
    let nearest = Vec::from_iter(
        "abcdefgh".chars().map(|key| resolver.pick_endpoint_near(&key.to_string()).unwrap().id),
    );
    let script = "import quorate; web = quorate.Resolver('web'); print(*(web.pick_endpoint(key).id for key in 'abcdefgh'))";
    assert_eq!(run_to_success(access.command("python3").args(["-c", script])).trim(), nearest.join(" "));
    for (key, id) in ('a'..).zip(&nearest) {
        assert_eq!(
            curl.expect_json(&format!("GET /catalogue/web?near={key}&limit=1"), 200)["endpoints"][0]["id"],
            **id
        );
    }

    let leader = web.cluster.leader(0).unwrap();
    let others = [1, 2].map(|step| (leader + step) % 3);
    let killed = Instant::now();
    web.cluster.kill(leader);
    others.iter().for_each(|at| web.await_hosts(*at, 2));
    println!("the dead leader is out of the answers after {:.2?}", killed.elapsed());
    let curl = Curl::of_node(&web.cluster, others[0]);
    assert!(curl.send("GET /catalogue/web").text.contains("the node is suspect"));
    curl.await_json("GET /catalogue/web", |listing| {
        assert!(
            others.iter().all(|at| !web.resolve_hosts(*at).contains(&format!("127.0.0.{}", leader + 1))),
            "{listing}"
        );
        listing.to_string().contains("the node is lost")
    });
    await_some("the SDK follows", || {
        (resolver.list_endpoints().len() == 2).then_some(()).ok_or(String::new())
    });

    web.cluster.net().cut_off(&others[..1]);
    let listing = curl.await_json("GET /catalogue/web", |listing| listing["stale"] == true);
    assert_eq!(listing["endpoints"][0]["node"], format!("n{}", others[0] + 1), "{listing}");
    let answer = run_dig(web.dns_ports[others[0]], "web.service.quorate");
    assert!(answer.contains("Stale Answer") && answer.contains("ANSWER: 1"), "{answer}");
}
