//! Breaks one thing on a host that stays alive, under four kinds of services. Each host has its own Docker, and every
//! timing is the default. QUORATE_FAULTS sets the number of faults, which take the five causes in turn.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_rig::parts::{require, require_nginx};
use quorate_rig::wait::await_some;
use serde_json::{Value, json};

use super::fleet::{Fleet, HOSTS};
use super::host::SHARED;
use crate::partition::floating::witnesses::{HTTP_HOST, fetch_page, repeat};
use crate::partition::lab::address;
use crate::partition::rig::setting;

/// The floating address is on the second network, and the nodes talk over the first.
const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 61, 2, 50);
const DATA_DISK: &str = "/var/lib/quorate";
const LIMIT: Duration = Duration::from_secs(30);
/// A failover that loses writes first waits this long. Only a hung disk makes one necessary.
const PATIENCE: Duration = Duration::from_secs(15);

/// An nginx that answers with its node and token, fails its check while the host has `/run/faults/check`, and logs each
/// request where it keeps its data.
const SERVER: &str = r#"#!/bin/sh
for kind in client_body proxy fastcgi uwsgi scgi; do paths="$paths ${kind}_temp_path /tmp;"; done
echo "daemon off; master_process off; user root; pid /tmp/$1.pid; events {}
http { $paths access_log ${QUORATE_STATE_DIR:-$PWD}/requests; server { listen $1;
  location /health { if (-f /run/faults/check) { return 503; } return 200; }
  location / { return 200 '$QUORATE_NODE $QUORATE_FENCING_TOKEN'; } } }" >/tmp/$1.conf
exec /usr/sbin/nginx -e stderr -c /tmp/$1.conf
"#;

/// The image is nearly empty, and its containers mount the programs of their host.
const PREPARE_HOST: &str = "truncate -s 2G $0 && mkfs.ext4 -q -J size=8 $0 && mount -o loop,noinit_itable $0 /var/lib/quorate
mkdir -p /run/faults /srv/image/tmp /srv/image/etc && ip address add $1/24 dev data && ip link set data up
cd /srv/image && cp /etc/passwd /etc/group etc && for folder in bin lib lib64; do ln -s usr/$folder .; done
cat >/etc/systemd/system/docker.service <<UNIT
[Service]
Type=notify
Delegate=yes
KillMode=process
ExecStart=/usr/bin/env dockerd --storage-driver vfs --bridge none --iptables=false --ip-forward=false --exec-opt native.cgroupdriver=cgroupfs
UNIT
systemctl daemon-reload && systemctl start docker && tar -c . | docker import - localhost/bare:1";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cause {
    Engine,
    Disk,
    Link,
    Check,
    /// The guard has too few to start anything.
    Descriptors,
}

const CAUSES: [Cause; 5] = [Cause::Engine, Cause::Disk, Cause::Link, Cause::Check, Cause::Descriptors];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Process,
    Container,
    /// A container with an address, which runs with a process that has data.
    Group,
    Standby,
}

const KINDS: [Kind; 4] = [Kind::Process, Kind::Container, Kind::Group, Kind::Standby];

impl Kind {
    fn service(self) -> &'static str {
        ["process", "container", "shop", "ledger"][self as usize]
    }

    fn port(self) -> u16 {
        8_001 + self as u16
    }
}

enum Outcome {
    /// The cause does not concern the service.
    Stays,
    Moves,
    /// The service waits, and `why` says these words.
    Waits(&'static str),
}

fn expect_outcome(cause: Cause, kind: Kind) -> Outcome {
    match (cause, kind) {
        (Cause::Engine, Kind::Process | Kind::Standby)
        | (Cause::Link, Kind::Process | Kind::Container | Kind::Standby) => Outcome::Stays,
        // Its only data are on the disk that hangs.
        (Cause::Disk, Kind::Group) => Outcome::Waits("its disk hangs"),
        _ => Outcome::Moves,
    }
}

fn describe_services(server: &str) -> Vec<Value> {
    let service = |name: &str, port: u16, is_container: bool, more: Value| {
        let mut file = json!({"name": name, "spec": {"command": [server, port.to_string()]}, "health": {"http": {"port": port, "path": "/health"}}});
        if is_container {
            let mounts = ["/usr", "/run/faults", SHARED].map(|path| format!("{path}:{path}:ro"));
            file["executor"] = json!("docker");
            let keys =
                json!({"image": "localhost/bare:1", "pull": "never", "network": "host", "mounts": mounts});
            file["spec"].as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
        }
        file.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        file
    };
    let of_kind = |kind: Kind, is_container, more| service(kind.service(), kind.port(), is_container, more);
    vec![
        of_kind(Kind::Process, false, json!({})),
        of_kind(Kind::Container, true, json!({})),
        service("stock", 8_000, false, json!({"state": {"dir": "data"}})),
        of_kind(Kind::Group, true, json!({"address": ADDRESS, "placement": {"with": "stock"}})),
        of_kind(Kind::Standby, false, json!({"state": {"dir": "data", "copies": 1, "max_loss": "5m"}})),
    ]
}

/// For each service and each of its instances, by node and token: when the first answer came, and when the last answered
/// request was sent.
type Answers = BTreeMap<Kind, BTreeMap<String, (Instant, Instant)>>;

struct Ward {
    answers: Arc<Mutex<Answers>>,
    fleet: Fleet,
}

impl Ward {
    fn deploy() -> Self {
        require_nginx();
        require(
            "docker",
            ["/usr/bin/dockerd", "/usr/sbin/dockerd"].iter().any(|it| std::fs::exists(it).unwrap()),
        );
        let fleet = Fleet::with_package();
        std::thread::scope(|scope| {
            for (at, host) in fleet.hosts.iter().enumerate() {
                let (image, own) = (format!("{SHARED}/disk{at}"), address(at, 1).to_string());
                scope.spawn(move || host.done(&["sh", "-ec", PREPARE_HOST, &image, &own]));
            }
        });
        fleet.form("");
        let services = describe_services(&fleet.share("server", SERVER));
        let file = fleet
            .share("services.yaml", &Vec::from_iter(services.iter().map(Value::to_string)).join("\n---\n"));
        fleet.hosts[0].done(&["quorate", "deploy", "-f", &file, "--wait"]);
        let answers = Arc::<Mutex<Answers>>::default();
        // Each host is asked by its own address, so that a second instance would be seen.
        for at in 0..HOSTS {
            repeat(fleet.lab.mover(HTTP_HOST), Arc::downgrade(&answers), move |answers| {
                for kind in KINDS {
                    let sent = Instant::now();
                    if let Ok(instance) = fetch_page((address(at, 0), kind.port()).into()) {
                        let mut answers = answers.lock().unwrap();
                        answers
                            .entry(kind)
                            .or_default()
                            .entry(instance)
                            .or_insert((Instant::now(), sent))
                            .1 = sent;
                    }
                }
                std::thread::sleep(Duration::from_millis(100));
            });
        }
        Self { answers, fleet }
    }

    /// Brings all services to one host, and waits until they are healthy there and the standby has a copy.
    fn gather_on(&self, at: usize) {
        let host = &self.fleet.hosts[at];
        self.fleet.await_nodes();
        await_some("all services are healthy on the host", || {
            let rows = self.fleet.list(at, "instances")?;
            for row in rows.iter().filter(|row| row["node"] != host.name && row["service"] != "shop") {
                // A move that has already begun is refused.
                let _ = host.run(&["quorate", "migrate", row["slot"].as_str().unwrap(), "--to", &host.name]);
            }
            let is_there = |row: &Value| row["node"] == host.name && row["health"] == "healthy";
            let services = self.fleet.list(at, "services")?;
            // After a start from its standby copy, `ledger` keeps a warning until an operator accepts the loss.
            let is_calm =
                services.iter().all(|it| it["verdict"]["word"] == "healthy" || it["name"] == "ledger");
            let has_copy =
                self.fleet.json(at, &["state", "ledger/0"])?.to_string().contains("\"within_max_loss\":true");
            (rows.iter().all(is_there) && is_calm && has_copy)
                .then_some(())
                .ok_or_else(|| format!("{rows:?} {has_copy}"))
        });
    }

    fn set_fault(&self, at: usize, cause: Cause, is_on: bool) {
        let host = &self.fleet.hosts[at];
        let pick = |on, off| if is_on { on } else { off };
        match cause {
            Cause::Check => drop(host.done(&[pick("touch", "rm"), "/run/faults/check"])),
            Cause::Engine => drop(host.done(&["systemctl", pick("stop", "start"), "docker"])),
            Cause::Link => self.fleet.lab.plug(at, 1, !is_on),
            Cause::Disk => drop(host.done(&["fsfreeze", pick("--freeze", "--unfreeze"), DATA_DISK])),
            Cause::Descriptors => {
                let pid_of = |value: &Value| value.as_u64().filter(|pid| *pid > 1).unwrap().to_string();
                let guard = pid_of(&self.fleet.list(at, "nodes").unwrap()[at]["guard_pid"]);
                let limit = pick("$(($(ls /proc/$0/fd | wc -l) + 4))", "$(ulimit -Hn)");
                host.done(&["sh", "-c", &format!("prlimit --pid $0 --nofile={limit}:"), &guard]);
                // What already runs needs no further descriptor, so each program has to crash.
                for row in self.fleet.list(at, "instances").unwrap().iter().filter(|_| is_on) {
                    host.done(&["sh", "-c", "kill -QUIT $0", &pid_of(&row["pid"])]);
                }
            }
        }
    }

    /// Waits for an answer to a request after `since`, from this host or from another. Returns how long that took.
    fn await_answer(&self, kind: Kind, since: Instant, (at, is_here): (usize, bool)) -> Duration {
        let took = await_some(&format!("{kind:?} answers"), || {
            let answers = &self.answers.lock().unwrap()[&kind];
            let mut fitting = answers.iter().filter(|(instance, (_, last))| {
                *last > since && instance.starts_with(&self.fleet.hosts[at].name) == is_here
            });
            fitting
                .next()
                .map(|(_, (first, _))| first.saturating_duration_since(since))
                .ok_or_else(|| format!("{answers:?}"))
        });
        if kind == Kind::Group {
            let ask = || fetch_page((ADDRESS, kind.port()).into()).map_err(|error| error.to_string());
            await_some("the address answers", || self.fleet.lab.within(HTTP_HOST, ask));
        }
        took
    }

    fn assert_nothing_ran_twice(&self) {
        for (kind, instances) in self.answers.lock().unwrap().iter() {
            let mut spans = Vec::from_iter(instances.values());
            spans.sort();
            assert!(spans.windows(2).all(|pair| pair[0].1 < pair[1].0), "{kind:?}: {instances:?}");
        }
    }
}

impl Drop for Ward {
    fn drop(&mut self) {
        // No process that waits for a frozen disk can be killed.
        self.fleet.hosts.iter().for_each(|host| drop(host.run(&["fsfreeze", "--unfreeze", DATA_DISK])));
    }
}

#[test]
fn each_service_leaves_a_sick_host_or_says_why_it_waits() {
    let ward = Ward::deploy();
    for round in 0..setting("QUORATE_FAULTS").unwrap_or(2) as usize {
        let (cause, sick) = (CAUSES[round % CAUSES.len()], round % HOSTS);
        ward.gather_on(sick);
        let began = Instant::now();
        ward.set_fault(sick, cause, true);
        let mut kinds = KINDS;
        // A service that stays has to answer after the others have moved.
        kinds.sort_by_key(|kind| !matches!(expect_outcome(cause, *kind), Outcome::Moves));
        for kind in kinds {
            let seen = match expect_outcome(cause, kind) {
                Outcome::Stays => {
                    ward.await_answer(kind, Instant::now(), (sick, true));
                    "is not affected".to_owned()
                }
                Outcome::Moves => {
                    let took = ward.await_answer(kind, began, (sick, false));
                    let limit =
                        if (cause, kind) == (Cause::Disk, Kind::Standby) { LIMIT + PATIENCE } else { LIMIT };
                    // In the gate, other tests compete for the processors.
                    assert!(
                        took < limit || setting("QUORATE_FAULTS").is_none(),
                        "{cause:?}, {kind:?}: {took:?}"
                    );
                    format!("answers elsewhere after {took:.1?}")
                }
                Outcome::Waits(words) => await_some("the screen names the cause", || {
                    let said = ward.fleet.hosts[(sick + 1) % HOSTS].run(&["quorate", "why", "stock"])?;
                    if said.contains(words) { Ok(format!("waits: {said}")) } else { Err(said) }
                }),
            };
            println!("{cause:?} on {}: {kind:?} {seen}", ward.fleet.hosts[sick].name);
        }
        ward.set_fault(sick, cause, false);
        ward.assert_nothing_ran_twice();
    }
    let healed = Instant::now();
    for kind in KINDS {
        await_some("every service answers after the last fault", || {
            let answers = &ward.answers.lock().unwrap()[&kind];
            answers.values().any(|(_, last)| *last > healed).then_some(()).ok_or_else(|| format!("{kind:?}"))
        });
    }
    ward.assert_nothing_ran_twice();
}
