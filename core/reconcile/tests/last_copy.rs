//! The last copy of a moved instance's state is made once nothing writes to it any more.

use quorate_state::MigrationPhase;

use super::{Case, node, token};

#[test]
fn the_last_copy_waits_for_whatever_runs_at_the_source() {
    let mut case = Case::new("").migrating(MigrationPhase::Switchover, 1, "n1");
    // A recovery found an instance on the source, under a token that the migration does not know.
    case.claim(|claim| (claim.node, claim.token) = (node("n2"), token(14)));
    assert_eq!(case.fetch(), None);
    case.state.slots.update(&super::slot(), |record| record.claims.clear());
    assert_eq!(case.fetch(), Some((2, "n2".to_owned())));
}
