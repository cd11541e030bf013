//! Tests the preconditions for granting and ending a claim, by removing one at a time.

use quorate_model::ids::{BootId, LeaseEpoch, MachineId, OperationId, Revision, Version};
use quorate_model::level::FeatureLevel;
use quorate_model::units::Millis;

use super::testkit::{Cluster, node, service, slot};
use crate::command::{Command, OperationStep};
use crate::{
    Claim, Evidence, InventoryStatus, MigrationPhase, NodeProof, NodeRecord, NodeStanding, OperationKind,
};

impl Cluster {
    /// Returns a cluster of n1 and n2, and the claim of n1 on the exclusive db/0.
    pub(super) fn with_claim() -> (Self, Claim) {
        let mut c = Self::of(&["n1", "n2"]);
        c.deploy("db", "");
        c.grant("db/0", "n1");
        let claim = c.claims("db/0").remove(0);
        (c, claim)
    }

    pub(super) fn change_n1(&mut self, change: impl FnOnce(&mut NodeRecord)) {
        self.state.nodes.update(&node("n1"), change);
    }

    pub(super) fn change_claim(&mut self, change: impl FnOnce(&mut Claim)) {
        self.state.slots.update(&slot("db/0"), |record| change(&mut record.claims[0]));
    }
}

/// Returns a cluster in which db/0 is moving to n2 and its claim on n1 has ended.
fn between_nodes() -> (Cluster, OperationId) {
    let (mut c, claim) = Cluster::with_claim();
    let id = c.began(Command::Migrate { slot: slot("db/0"), to: None, parent: None });
    c.advance(id, OperationStep::Prepare { target: node("n2"), live: false }).unwrap();
    c.advance(id, OperationStep::Switchover).unwrap();
    c.acknowledge("db/0", claim.token);
    (c, id)
}

fn in_version(mut grant: Command, number: Version) -> Command {
    let Command::Grant { version, .. } = &mut grant else { unreachable!() };
    *version = number;
    grant
}

#[test]
fn only_a_migration_grants_an_older_version_and_a_rollout_follows_it() {
    for (version, rollouts) in [(Version(1), 1), (Version(2), 0)] {
        let (mut c, id) = between_nodes();
        c.deploy("db", "stop: {grace: 1s}");
        c.state.level = FeatureLevel::V0_3;
        assert_eq!(c.running(), [id]);
        let grant = c.grant_of("db/0", "n2", Some(id));
        assert!(c.refused(in_version(grant.clone(), Version(9))).contains("is wanted in version"));
        c.ok(in_version(grant, version));
        assert_eq!(c.running().len(), 1 + rollouts);
    }
    let mut c = Cluster::of(&["n1"]);
    c.deploy("db", "");
    let outdated = c.grant_of("db/0", "n1", None);
    c.deploy("db", "stop: {grace: 1s}");
    assert!(c.refused(outdated).contains("is wanted in version"));
}

#[test]
fn a_slot_that_returns_to_its_source_is_granted_though_it_is_not_wanted() {
    let (mut c, id) = between_nodes();
    c.state.services.update(&service("db"), |record| record.stopped = true);
    assert!(c.refused(c.grant_of("db/0", "n2", Some(id))).contains("is not wanted"));
    c.advance(id, OperationStep::RollBack { because: "stopped".to_owned() }).unwrap();
    assert_eq!(c.migration(id).phase, MigrationPhase::RollingBack);
    c.ok(c.grant_of("db/0", "n1", Some(id)));
}

#[test]
fn one_pass_is_enough_for_a_machine_or_if_the_source_is_lost() {
    for (live, is_lost, is_granted) in
        [(None, false, false), (None, true, true), (Some(Version(1)), false, true)]
    {
        let (mut c, id) = between_nodes();
        c.state.operations.update(&id, |operation| {
            let OperationKind::Migration(migration) = &mut operation.kind else { unreachable!() };
            (migration.passes, migration.live) = (1, live);
        });
        if is_lost {
            c.lose("n1");
        }
        assert_eq!(c.try_to(c.grant_of("db/0", "n2", Some(id))).is_ok(), is_granted);
    }
}

#[test]
fn a_stopping_copy_is_in_the_way_only_on_its_own_node() {
    let mut c = Cluster::of(&["n1", "n2"]);
    c.deploy("web", "exclusive: false");
    let token = c.grant("web/0", "n1");
    assert!(c.refused(c.grant_of("web/0", "n2", None)).contains("still claimed"));
    c.stop("web/0", token);
    assert!(c.refused(c.grant_of("web/0", "n1", None)).contains("still claimed"));
    c.grant("web/0", "n2");
}

#[test]
fn a_proof_ends_a_claim_only_if_it_is_the_one_named_and_later_than_the_claim() {
    let proofs: [fn(Revision) -> NodeProof; 2] = [
        |revision| NodeProof::Fenced { operation: OperationId(revision.0), revision },
        |revision| NodeProof::Attested { by: String::new(), reason: String::new(), revision },
    ];
    for proof_at in proofs {
        let (mut c, claim) = Cluster::with_claim();
        c.lose("n1");
        let after = |entries| proof_at(Revision(claim.since.0.saturating_add_signed(entries)));
        for (committed, named, ends) in [(-1, -1, false), (0, 0, false), (1, 2, false), (1, 1, true)] {
            c.change_n1(|record| {
                let NodeStanding::Lost { proof, .. } = &mut record.standing else { unreachable!() };
                *proof = Some(after(committed));
            });
            let ended = c.end("db/0", claim.token, after(named).as_evidence());
            assert_eq!(ended.is_ok(), ends, "{:?}", after(named));
        }
    }
}

#[test]
fn a_reboot_ends_a_claim_only_if_it_is_the_committed_new_boot_of_the_same_host() {
    let (mut c, claim) = Cluster::with_claim();
    for (machine, committed, named, ends) in [
        ("machine-n1", "boot-n1", "boot-n1", false),
        ("machine-n1", "second", "third", false),
        ("another", "second", "second", false),
        ("machine-n1", "second", "second", true),
    ] {
        c.change_n1(|record| record.machine = MachineId(machine.to_owned()));
        c.change_n1(|record| record.boot = BootId(committed.to_owned()));
        let ended = c.end("db/0", claim.token, Evidence::Rebooted { boot: BootId(named.to_owned()) });
        assert_eq!(ended.is_ok(), ends, "{named} of {machine}");
    }
}

#[test]
fn silence_ends_a_claim_only_if_every_condition_holds() {
    let ends = |change: fn(&mut Cluster)| {
        let (mut c, claim) = Cluster::with_claim();
        let lease_epoch = c.lose("n1");
        let waited = c.state.cluster.settings.terms.silence_wait(claim.grace);
        change(&mut c);
        c.end("db/0", claim.token, Evidence::Silence { lease_epoch, waited }).is_ok()
    };
    assert!(ends(|_| {}));
    assert!(ends(|c| c.change_claim(|claim| claim.lease_epoch = LeaseEpoch(0))));
    assert!(!ends(|c| c.change_claim(|claim| claim.lease_epoch = LeaseEpoch(2))));
    assert!(!ends(|c| c.change_claim(|claim| claim.grace = claim.grace + Millis(1))));
    assert!(!ends(|c| c.change_n1(|record| record.standing = NodeStanding::Alive)));
    assert!(!ends(|c| c.change_n1(|record| record.lease_epoch = LeaseEpoch(2))));
    assert!(!ends(|c| c.change_n1(|record| record.inventory = InventoryStatus::Taken)));
    assert!(!ends(|c| c.change_n1(|record| record.facts.armed = false)));
    assert!(!ends(|c| c.change_n1(|record| record.facts.silence_counts = false)));
    assert!(!ends(|c| c.state.cluster.settings.autonomous_shutdown = false));
}
