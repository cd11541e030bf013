//! The hosts go through what happens to them every month: reboots, power-offs, restarts of the unit and upgrades.
//! QUORATE_FAULTS sets the number of drawn operations, and half as many restarts of the unit come before them.

use std::fs;
use std::net::Ipv4Addr;
use std::time::Instant;

use quorate_rig::wait::await_some;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::fleet::{Fleet, HOSTS};
use super::records::Records;
use super::stack::{DATABASE, SITE, Stack};
use crate::partition::rig::setting;

/// The services that run recorder.sh.
const RECORDERS: [&str; 4] = ["ledger", "vital", "stubborn", UNIT];
/// The recorder that runs as a transient unit, and so cannot have `after_stop`.
const UNIT: &str = "unit";

const SLOW: Ipv4Addr = Ipv4Addr::new(10, 61, 1, 52);

/// A fence device that only writes down its calls.
const FENCE: &str = "#!/bin/sh\necho \"$QUORATE_FENCE_TARGET $1\" >>\"$0.calls\"\necho on\n";

/// Stands for a tunnel of which Quorate knows nothing: it is ordered as `wg-quick@.service` is, and its stop ends the network.
const TUNNEL: &str = "[Unit]\nAfter=network-online.target\n\
                      [Service]\nType=oneshot\nRemainAfterExit=yes\nExecStop=ip link set mgmt down\n\
                      [Install]\nWantedBy=multi-user.target\n";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Reboot,
    PowerOff,
    PowerOffAll,
    RestartUnit,
    UpgradePackage,
}

const OPERATIONS: [Operation; 5] = [
    Operation::Reboot,
    Operation::PowerOff,
    Operation::PowerOffAll,
    Operation::RestartUnit,
    Operation::UpgradePackage,
];

fn describe_recorders(script: &str) -> Vec<Value> {
    // The data may fail over with a loss, so only a handover keeps them whole.
    let state = json!({"dir": "data", "copies": 1, "every": "30s", "max_loss": "5m"});
    let own_keys = [
        ("TERM", json!({"state": state})),
        ("TERM", json!({"priority": "critical"})),
        ("INT", json!({})),
        ("TERM", json!({"executor": "systemd"})),
    ];
    let describe = |(name, (signal, mut service)): (&str, (&str, Value))| {
        service["name"] = json!(name);
        service["spec"] = json!({"command": [script, signal]});
        service["stop"] = json!({"signal": format!("SIG{signal}")});
        service["health"] = json!({"min_uptime": "1s"});
        // They begin on one host, so that even the short form takes each of them off a host that shuts down.
        service["placement"] = json!({"affinity": ["node == n3"]});
        if name != UNIT {
            service["after_stop"] = json!([[script, "after_stop"]]);
        }
        service
    };
    RECORDERS.into_iter().zip(own_keys).map(describe).collect()
}

/// A restarted node reports this service before its health check has answered. With HAProxy, that is only a race.
fn describe_slow_service() -> Value {
    json!({
        "name": "slow",
        "replicas": "every_node",
        "address": SLOW,
        "spec": {"command": ["sleep", "infinity"]},
        "health": {"exec": {"command": ["sleep", "3"]}, "interval": "4s", "timeout": "10s", "min_uptime": "1s"},
    })
}

struct Trial {
    stack: Stack,
}

impl Trial {
    fn begin() -> Self {
        let fleet = Fleet::with_package();
        fs::write(fleet.shared("fence.calls"), "").unwrap();
        fleet.form(&format!("fencing: {{methods: [[{{exec: [{}]}}]]}}", fleet.share("fence", FENCE)));
        let tunnel = fleet.share("tunnel.service", TUNNEL);
        for host in &fleet.hosts {
            host.done(&["install", "-m", "644", &tunnel, "/etc/systemd/system"]);
            host.done(&["systemctl", "enable", "--now", "tunnel.service"]);
        }
        let mut services = describe_recorders(&fleet.share("recorder.sh", include_str!("recorder.sh")));
        services.push(describe_slow_service());
        let trial = Self { stack: Stack::deploy(fleet, &services) };
        trial.stack.move_address("slow", SLOW, trial.stack.await_holder(SITE));
        // An empty list of calls proves something only if the nodes can call the device.
        trial.stack.fleet.hosts[0].done(&["quorate", "fence", "n2", "--test"]);
        assert!(trial.read_shared("fence.calls").contains("n2 status"));
        trial.stack.addresses.check_monitors(&trial.stack.fleet);
        trial
    }

    fn read_shared(&self, name: &str) -> String {
        fs::read_to_string(self.stack.fleet.shared(name)).unwrap()
    }

    fn read_records(&self) -> Records {
        Records::parse(&self.read_shared("records"))
    }

    fn find_recorder(&self, service: &str) -> usize {
        self.stack.fleet.find_host(&self.read_records().runs_of(service).last().unwrap().node).unwrap()
    }

    /// Waits until the clients are served and every recorder writes again.
    #[track_caller]
    fn await_work(&self) {
        let progress = |records: &Records, service: &str| {
            let runs = records.runs_of(service);
            (runs.len(), runs.last().map(|run| run.writes))
        };
        let before = self.read_records();
        await_some("every recorder writes", || {
            let now = self.read_records();
            let idle = RECORDERS.iter().find(|service| progress(&now, service) == progress(&before, service));
            idle.map_or(Ok(()), |service| Err(format!("{service} does not; {:?}", self.list_faults())))
        });
        self.stack.await_served();
    }

    /// Replaces a node's process, and checks that no service and no address notices.
    fn restart_node(&self, at: usize, restart: impl FnOnce(&Fleet, usize)) {
        let stack = &self.stack;
        let observe = || {
            (self.read_records().count_runs(), stack.addresses.list_removals(), list_servers(&stack.fleet))
        };
        let before = observe();
        restart(&stack.fleet, at);
        stack.await_whole(at);
        stack.addresses.await_renewals(SITE);
        assert_eq!(observe(), before, "the restart of a node changed its services");
    }

    fn carry_out(&mut self, operation: Operation, at: usize) {
        match operation {
            Operation::Reboot => self.stack.fleet.reboot(at),
            Operation::PowerOff => {
                self.stack.fleet.power_off(&[at]);
                // Nothing may have to wait for the host, not even the critical service.
                self.await_work();
                self.stack.fleet.boot(&[at]);
            }
            Operation::PowerOffAll => {
                self.stack.fleet.power_off(&[0, 1, 2]);
                self.stack.fleet.boot(&[0, 1, 2]);
            }
            Operation::RestartUnit => self.restart_node(at, Fleet::restart_unit),
            Operation::UpgradePackage => self.restart_node(at, Fleet::upgrade_package),
        }
        self.await_work();
        assert_eq!(self.list_faults(), [""; 0]);
        self.stack.await_whole(at);
        self.stack.await_commits_everywhere();
    }

    fn list_faults(&self) -> Vec<String> {
        let mut faults = self.read_records().list_faults(|service| service != UNIT);
        let calls = self.read_shared("fence.calls");
        faults.extend(
            calls.lines().filter(|call| !call.ends_with(" status")).map(|call| format!("fenced: {call}")),
        );
        faults.extend(
            self.stack.addresses.list_double_answers().first().map(|ip| format!("two hosts had {ip}")),
        );
        faults.extend(
            self.stack.database.find_two_primaries().map(|hosts| format!("two primaries: {hosts:?}")),
        );
        faults
    }
}

/// Returns the ids of the oldest process of PostgreSQL and of HAProxy on each host.
fn list_servers(fleet: &Fleet) -> Vec<String> {
    let find =
        |program| fleet.hosts.iter().map(move |host| host.done(&["pgrep", "--oldest", "--exact", program]));
    ["postgres", "haproxy"].into_iter().flat_map(find).collect()
}

#[test]
fn reboots_power_offs_restarts_and_upgrades_lose_nothing_and_run_nothing_twice() {
    let seed = setting("QUORATE_SEED").unwrap_or(1);
    let mut random = StdRng::seed_from_u64(seed);
    let began = Instant::now();
    let mut trial = Trial::begin();
    println!("seed {seed}; the hosts were set up in {:.1?}", began.elapsed());

    let faults = setting("QUORATE_FAULTS").unwrap_or(OPERATIONS.len() as u64);
    let restarts = faults / 2;
    for _ in 0..restarts {
        trial.carry_out(Operation::RestartUnit, trial.stack.await_holder(SITE));
    }
    println!("{restarts} restarts removed no address");

    // The operations are drawn like cards, so that every five rounds have each kind once.
    let mut deck = Vec::new();
    for round in 1..=faults {
        if deck.is_empty() {
            deck.extend(OPERATIONS);
            deck.shuffle(&mut random);
        }
        let operation = deck.pop().unwrap();
        // Work does not return to a host that has rebooted, so drawing among hosts would often hit an idle one.
        let at = match (operation, round <= OPERATIONS.len() as u64, random.random_range(0..4)) {
            (Operation::Reboot, true, _) | (_, false, 0) => trial.stack.await_holder(DATABASE),
            (Operation::PowerOff, true, _) => trial.find_recorder("ledger"),
            (_, false, 1) => random.random_range(0..HOSTS),
            _ => trial.find_recorder(RECORDERS.choose(&mut random).unwrap()),
        };
        println!(
            "round {round}: {operation:?} of {}, at {:.0?}",
            trial.stack.fleet.hosts[at].name,
            began.elapsed()
        );
        trial.carry_out(operation, at);
    }
    assert_eq!(trial.list_faults(), [""; 0]);
    let runs = trial.read_records().count_runs();
    println!("{runs} runs of recorders and {} commits", trial.stack.database.confirmed_numbers().len());
}
