//! Takes a project through its second release with a planted bug, for each invariant of releases.

use super::compose::ComposeProject;
use super::release_tests::{Shop, add_cache};
use super::releases::DeployFlags;
use super::tests::recover_cluster;
use crate::host::images::ImageFlaw;
use crate::planted_bugs::BugKind;
use crate::{Invariant, PlantedBugs};

/// `begin` leads a project whose first release is done to the moment at which the bug begins to act. The same world
/// without the bug has to pass all invariants.
fn assert_only_the_bug_breaks(
    invariant: Invariant,
    bug: BugKind,
    describe: fn(&mut ComposeProject),
    begin: impl Fn(&mut Shop),
) {
    let run_to_end = |judges: PlantedBugs, bugs: PlantedBugs| {
        let mut shop = Shop::with_bugs(judges, describe);
        begin(&mut shop);
        shop.world.ctx.planted_bugs = bugs;
        shop.world.run().violations
    };
    assert_eq!(run_to_end(PlantedBugs::default(), PlantedBugs::default()), []);
    let found = run_to_end(PlantedBugs::default().judged_only_by(invariant), PlantedBugs::with_bug(bug));
    assert_eq!(found.first().map(|found| found.invariant), Some(invariant), "{found:?}");
}

fn release(shop: &mut Shop, flaw: Option<ImageFlaw>) {
    shop.project.upgrade(flaw.map(|flaw| ("app", flaw)));
    shop.deploy(DeployFlags::default());
}

/// The project has no volumes, so nothing but its release keeps its instances on one host.
pub(crate) fn find_in_good_release(invariant: Invariant, bug: BugKind) {
    let describe = |project: &mut ComposeProject| project.shipping.is_stateless = true;
    assert_only_the_bug_breaks(invariant, bug, describe, |shop| release(shop, None));
}

pub(crate) fn find_in_bad_release(invariant: Invariant, bug: BugKind, flaw: ImageFlaw) {
    let describe = |project: &mut ComposeProject| project.shipping.is_routed = true;
    assert_only_the_bug_breaks(invariant, bug, describe, |shop| release(shop, Some(flaw)));
}

pub(crate) fn find_during_step(invariant: Invariant, bug: BugKind) {
    let begin = |shop: &mut Shop| {
        release(shop, None);
        shop.run_until(|shop| shop.find_process("shop-migrate").is_some());
    };
    assert_only_the_bug_breaks(invariant, bug, |_| {}, begin);
}

/// The renamed server writes to a folder of the host.
pub(crate) fn find_in_renaming(invariant: Invariant, bug: BugKind) {
    assert_only_the_bug_breaks(invariant, bug, add_cache, |shop| {
        shop.loose().rename_server();
        shop.deploy(DeployFlags::default());
    });
}

#[test]
fn a_release_after_a_recovery_is_judged() {
    let begin = |shop: &mut Shop| {
        recover_cluster(&mut shop.world);
        release(shop, None);
    };
    for (invariant, bug) in [
        (Invariant::NoReleaseStopsItsOwnServer, BugKind::ReleaseStopsItsServers),
        (Invariant::AProjectSettlesOnOneRelease, BugKind::NodeKeepsFirstVersion),
    ] {
        assert_only_the_bug_breaks(invariant, bug, |project| project.shipping.is_stateless = true, begin);
    }
}
