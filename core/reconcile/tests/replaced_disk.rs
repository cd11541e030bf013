//! Tests instances that run under the claims of a disk that was wiped.

use super::*;

#[test]
fn a_claim_of_a_wiped_disk_is_acknowledged_by_the_disk_that_came_after_it() {
    let mut case = Case::new("");
    case.claim(|claim| claim.raft_id = RaftId(9));
    assert_eq!(case.effects(), [], "it is not this disk's to run");
    let mut case = case.stop_ordered();
    assert_eq!(case.stop().unwrap().token, token(12));
    case.own.slots.insert(slot(), SlotReport { highest_token: token(12), instance: None });
    assert_eq!(case.effects(), []);
}

#[test]
fn what_an_old_disk_claimed_runs_until_its_stop_is_ordered() {
    let mut case = Case::new("").instance(10, InstancePhase::Running);
    case.claim(|claim| claim.raft_id = RaftId(9));
    assert_eq!(case.effects(), []);
    assert_eq!(case.stop_ordered().stop().unwrap().token, token(12));
}
