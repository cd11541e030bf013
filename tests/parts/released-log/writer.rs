//! Writes a log command by command, for what neither the simulator nor the drawn commands are sure to do.

use std::sync::Arc;

use quorate_model::ids::{BootId, ClusterId, DiskId, MachineId, Revision, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{ServiceSpec, SpecDefaults, parse_service};
use quorate_model::units::WallMs;
use quorate_state::command::{Actor, Command, NodeAdmission, NodeFacts, Proposal};
use quorate_state::{ClusterSettings, Rejection, Reply, State};

pub const NODES: [&str; 3] = ["n1", "n2", "n3"];

pub struct Writer {
    pub state: State,
    pub log: Vec<Vec<Proposal>>,
}

impl Writer {
    /// A cluster of three nodes that uses the newest level of the release.
    pub fn new() -> Self {
        let mut writer = Self { state: State::empty(), log: Vec::new() };
        let cluster = ClusterId("written".to_owned());
        let settings = ClusterSettings::default();
        writer.accept(Command::Bootstrap { cluster, name: "written".to_owned(), settings });
        for name in NODES {
            writer.accept(Command::AdmitNode(admission(name)));
        }
        writer.accept(Command::RaiseLevel { to: FeatureLevel::NEWEST });
        writer
    }

    /// Appends a command, whatever the answer is.
    pub fn propose(&mut self, command: Command) -> Result<Reply, Rejection> {
        let actor = Actor::Operator { name: "alice".to_owned(), from: "cli@n1".to_owned() };
        let revision = Revision(self.state.revision.0 + 1);
        let proposed_at = WallMs(1_000 * revision.0);
        let entry = vec![Proposal { request_id: None, actor, proposed_at, expected_revision: None, command }];
        let result = self.state.apply(revision, &entry).answers.remove(0).result;
        self.log.push(entry);
        result
    }

    #[track_caller]
    pub fn accept(&mut self, command: Command) -> Reply {
        self.propose(command).expect("the command is accepted")
    }

    #[track_caller]
    pub fn refuse(&mut self, command: Command) {
        self.propose(command).expect_err("the command is refused");
    }

    /// Gives a slot to a node, in the newest version of its service.
    #[track_caller]
    pub fn grant(&mut self, slot: &str, node: &str) {
        let slot: SlotId = parse(slot);
        let node = parse(node);
        let version = self.state.services.get(&slot.service).expect("the service is deployed").version;
        let record = self.state.nodes.get(&node).expect("the node is a member");
        let boot = record.boot.clone();
        let lease_epoch = record.lease_epoch;
        let because = "it fits".to_owned();
        self.accept(Command::Grant { slot, node, boot, lease_epoch, version, operation: None, because });
    }
}

/// A name of any kind.
#[track_caller]
pub fn parse<T: std::str::FromStr>(text: &str) -> T {
    text.parse().ok().expect("the name is valid")
}

/// A service or job from the keys of its file, with a command added.
pub fn spec(keys: &str) -> Arc<ServiceSpec> {
    let text = format!("{keys}\nspec: {{command: [run]}}\n");
    Arc::new(parse_service(&text, &SpecDefaults::default()).unwrap_or_else(|why| panic!("{why}")))
}

pub fn admission(name: &str) -> NodeAdmission {
    let facts =
        NodeFacts { armed: true, terms_number: 1, ..NodeFacts::new(parse(name), env!("CARGO_PKG_VERSION")) };
    let machine = MachineId(format!("machine-{name}"));
    let disk = DiskId(format!("disk-{name}"));
    NodeAdmission { machine, disk, boot: BootId("boot".to_owned()), witness: false, weight: 1, facts }
}
