//! Upgrades the nodes of a busy cluster from the released version to this one, and downgrades them again. Each node
//! leads in turn during writes and operations. The test checks the records of clients and workloads, and the State on
//! every disk.

use std::path::Path;

use quorate_rig::clients::{Clients, Served};
use quorate_rig::judge::runs::Reader;
use quorate_rig::wait::await_some;

use crate::cluster::rig::{Cluster, QUORATE};
use crate::compat::logs::Histories;
use crate::compat::released::released;

/// The number of exclusive services. Each has state that migrates with it.
const EXCLUSIVE: usize = 3;

impl Served for Cluster {
    fn count(&self) -> usize {
        self.members.len()
    }

    fn secret(&self) -> String {
        std::fs::read_to_string(self.data(0).join("secret")).unwrap()
    }

    fn approach(&self, at: usize) -> impl FnOnce() -> u16 + Send + 'static {
        let port = self.members[at].grpc;
        move || port
    }
}

/// A cluster during an upgrade or a downgrade.
struct Upgrade {
    cluster: Cluster,
    histories: Histories,
    /// The number of operations started so far.
    operations: usize,
}

impl Upgrade {
    /// Returns the name of the version that a node runs.
    fn release(&self, at: usize) -> &'static str {
        if self.cluster.members[at].program == Path::new(QUORATE) { "new" } else { "released" }
    }

    /// Restarts a node with another program, and adds its disk to the histories while it is stopped.
    fn replace(&mut self, at: usize, program: &Path) {
        let whose = format!("{} {}", self.release(at), self.cluster.members[at].name);
        self.cluster.stop(at);
        self.histories.add(&self.cluster.data(at), &whose);
        self.cluster.go_on(at, program);
    }

    /// Transfers leadership to a node, and runs the next operation while that node leads.
    fn lead(&mut self, at: usize) {
        let name = self.cluster.members[at].name.clone();
        await_some("the node leads", || {
            let leader = self.cluster.leader(at)?;
            if leader == at {
                return Ok(());
            }
            let said = self.cluster.run(leader, &["raft", "transfer", &name]);
            Err(String::from_utf8_lossy(&said.stderr).into_owned())
        });
        let asked = (at + 1) % self.cluster.members.len();
        let solo = format!("solo-{}", self.operations % EXCLUSIVE);
        let replicas = (2 + self.operations % 2).to_string();
        match self.operations % 4 {
            0 => self.cluster.done(asked, &["migrate", &solo, "--wait"]),
            1 => self.cluster.done(asked, &["restart", "web", "--wait"]),
            2 => self.cluster.done(asked, &["scale", "web", &replicas, "--wait"]),
            _ => {
                self.cluster.done(asked, &["drain", &name, "--wait"]);
                self.cluster.done(asked, &["uncordon", &name]);
            }
        }
        println!("{} {name} led operation {}", self.release(at), self.operations);
        self.operations += 1;
        let status = await_some("the status is read", || self.cluster.json(asked, &["status"])).to_string();
        assert!(!status.contains("DIVERGED"), "{status}");
    }

    /// Switches the nodes to `program` one by one. Whenever both versions are running, each node leads once.
    fn change_all(&mut self, order: impl Iterator<Item = usize>, program: &Path) {
        for at in order {
            self.replace(at, program);
            let released =
                (0..self.cluster.members.len()).filter(|at| self.release(*at) == "released").count();
            if released % self.cluster.members.len() != 0 {
                (0..self.cluster.members.len()).for_each(|leader| self.lead(leader));
            }
        }
    }
}

#[test]
fn a_mixed_cluster_loses_no_write_runs_nothing_twice_and_comes_to_one_state_on_the_way_up_and_back() {
    let released = released();
    let rounds = std::env::var("QUORATE_ROUNDS").map_or(1, |text| text.parse().unwrap());
    let mut cluster = Cluster::prepared(3).of(&released);
    // The first node keeps its whole log, and the others take snapshots constantly.
    cluster.append(0, "raft: {snapshot_interval: 1d, snapshot_entries: 10000000}\n");
    (1..3).for_each(|at| cluster.append(at, "raft: {snapshot_interval: 1s, snapshot_entries: 100}\n"));
    let cluster = cluster.form();
    let records = cluster.dir.path().join("records");
    std::fs::create_dir(&records).unwrap();
    let service = |name: &str, extra: &str| {
        let program = released.display();
        let record = records.join(name);
        let command = format!("{program}, workload, --record, {}", record.display());
        format!("name: {name}\n{extra}\nspec: {{command: [{command}]}}\nstop: {{grace: 2s}}\n")
    };
    for number in 0..EXCLUSIVE {
        cluster.deploy(0, &service(&format!("solo-{number}"), "exclusive: true\nstate: {dir: data}"));
    }
    cluster.deploy(0, &service("web", "replicas: 2"));
    cluster.running(0, "web", 2);
    (0..EXCLUSIVE).for_each(|number| _ = cluster.running(0, &format!("solo-{number}"), 1));

    let clients = Clients::start(&cluster);
    let mut upgrade = Upgrade { cluster, histories: Histories::default(), operations: 0 };
    for _ in 0..rounds {
        upgrade.change_all(0..3, Path::new(QUORATE));
        upgrade.change_all((0..3).rev(), &released);
    }
    let Upgrade { mut cluster, mut histories, operations } = upgrade;
    let history = clients.judge(&cluster);
    println!(
        "{operations} operations; {} writes acknowledged, {} refused, {} unknown, {} reads",
        history.acknowledged, history.refused, history.unknown, history.reads
    );
    assert!(history.breaches.is_empty(), "{:#?}", history.breaches);
    assert!(history.acknowledged > 100, "only {} writes were acknowledged", history.acknowledged);

    let mut reader = Reader::default();
    reader.catch_up(&records);
    let exclusive = |slot: &str| slot.starts_with("solo-");
    let twice: Vec<_> = reader.runs.overlaps().into_iter().filter(|one| exclusive(&one.later.slot)).collect();
    assert!(twice.is_empty(), "{twice:#?}");
    let lives = (0..EXCLUSIVE).map(|number| reader.runs.of(&format!("solo-{number}/0")).len()).sum::<usize>();
    assert!(lives > EXCLUSIVE, "nothing moved");

    for at in 0..3 {
        cluster.stop(at);
        histories.add(&cluster.data(at), &format!("released {}", cluster.members[at].name));
    }
    let judged = histories.judge_snapshots(&cluster.data(0));
    println!("snapshots that the log leads to: {judged:?}");
    for release in ["released", "new"] {
        assert!(
            judged.iter().any(|whose| whose.starts_with(release)),
            "no snapshot of the {release} program"
        );
    }
}
