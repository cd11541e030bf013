//! Tests the edge cases of leases, as the holder, the issuer and the guard see them.

use quorate_model::effect::{Isolation, StartInstance};
use quorate_model::guard::{EndedRun, GuardRules, GuardedSlot, check_lease, kill_deadline};
use quorate_model::ids::{BootId, LeaseEpoch, Revision, Version};
use quorate_model::lease::{
    Lease, LeaseAnswer, LeaseHolder, LeaseIssuer, LeaseStanding, LeaseTerms, PendingHeartbeat,
};
use quorate_model::units::{BootMs, Millis};
use quorate_state::command::Command;

use crate::world::{World, node};

const EPOCH: LeaseEpoch = LeaseEpoch(1);
const TERMS: LeaseTerms = LeaseTerms {
    number: 1,
    heartbeat: Millis(100),
    lease: Millis(500),
    kill_margin: Millis(20),
    clock_drift_pcm: 0,
};

fn standing(boot: &BootId) -> Option<LeaseStanding<'_>> {
    Some(LeaseStanding { alive: true, boot, lease_epoch: EPOCH, armed: false })
}

fn answer(heartbeat: u64) -> LeaseAnswer {
    LeaseAnswer { heartbeat, lease_epoch: EPOCH, revision: Revision(1), terms: TERMS }
}

#[test]
fn a_lease_has_time_left_until_it_ends_or_is_known_to_have_expired() {
    for (expired, now, left) in [(false, 99, 1), (false, 100, 0), (false, 101, 0), (true, 99, 0)] {
        let lease =
            Lease { epoch: EPOCH, valid_until: BootMs(100), revision: Revision(1), terms: TERMS, expired };
        assert_eq!((lease.time_left(BootMs(now)), lease.is_live(BootMs(now))), (Millis(left), left > 0));
    }
}

#[test]
fn a_drift_above_one_half_counts_as_one_half() {
    let wait = |clock_drift_pcm| LeaseTerms { clock_drift_pcm, ..TERMS }.silence_wait(Millis(480)).0;
    assert_eq!([0, 50_000, 90_000].map(wait), [1_050, 3_050, 3_050]);
}

#[test]
fn only_the_newest_64_heartbeats_can_be_answered_and_renewals_are_counted() {
    let boot = BootId::default();
    let mut holder = LeaseHolder::new(boot.clone(), None, None, BootMs(0));
    for number in 1..=65 {
        assert_eq!(holder.next_heartbeat(standing(&boot), BootMs(number)).heartbeat, number);
    }
    let renew = |number| Some(holder.accept_answer(&answer(number), standing(&boot), BootMs(70))?.number);
    assert_eq!([1, 2, 4, 3].map(renew), [None, Some(1), Some(2), None]);
    assert_eq!(holder.next_heartbeat(standing(&boot), BootMs(80)).last_answered, 4);
}

#[test]
fn an_answer_renews_only_a_living_node_in_its_boot_and_lease_epoch() {
    let boot = BootId::default();
    let other = BootId("other".to_owned());
    let own = standing(&boot).unwrap();
    for (own, wants_rejoin, is_renewed) in [
        (Some(own), false, true),
        (None, false, false),
        (Some(LeaseStanding { lease_epoch: LeaseEpoch(2), ..own }), false, false),
        (Some(LeaseStanding { alive: false, ..own }), true, false),
        (standing(&other), true, false),
    ] {
        let mut holder = LeaseHolder::new(boot.clone(), None, None, BootMs(0));
        assert_eq!(holder.next_heartbeat(own, BootMs(0)).wants_rejoin, wants_rejoin, "{own:?}");
        assert_eq!(holder.accept_answer(&answer(1), own, BootMs(1)).is_some(), is_renewed, "{own:?}");
    }
}

#[test]
fn a_node_is_answered_again_once_its_loss_was_refused() {
    let boot = BootId::default();
    let mut issuer = LeaseIssuer::default();
    issuer.close_epoch(&node("n1"), EPOCH);
    issuer.reopen_epoch(&node("n1"));
    let asked = PendingHeartbeat {
        node: node("n1"),
        boot: boot.clone(),
        lease_epoch: EPOCH,
        wants_rejoin: false,
        armed: false,
        heartbeat: 7,
    };
    issuer.add_heartbeat(asked, 1);
    assert!(issuer.has_pending());
    assert_eq!(issuer.take_answers(1, Revision(1), TERMS, |_| standing(&boot)), [(node("n1"), answer(7))]);
}

#[test]
fn an_instance_is_dead_its_grace_after_the_lease_unless_it_may_stay() {
    let kinds = [Isolation::Keep, Isolation::Kill, Isolation::Stop { grace: Millis(30) }];
    assert_eq!(
        kinds.map(|kind| kill_deadline(BootMs(100), kind)),
        [None, Some(BootMs(100)), Some(BootMs(130))]
    );
}

#[test]
fn a_guard_starts_nothing_from_the_end_of_the_lease_on() {
    let admits =
        |now, rules| check_lease(Isolation::Kill, true, Some(BootMs(100)), BootMs(now), rules).is_ok();
    assert_eq!([99, 100, 101].map(|now| admits(now, GuardRules::ALL)), [true, false, false]);
    assert!(admits(101, GuardRules { live_lease: false, ..GuardRules::ALL }));
}

#[test]
fn a_first_start_is_never_a_restart_of_what_ran_before() {
    let Command::Deploy { spec } = World::new(&["n1"]).deploy_command("name: web") else { unreachable!() };
    let first = StartInstance {
        id: "web/0@1.7".parse().unwrap(),
        spec,
        version: Version(1),
        restart: 0,
        isolation: Isolation::Keep,
        host: String::new(),
        state_from: None,
        keeps_disk: false,
    };
    let ended = Some(EndedRun { token: first.id.token, restart: 0, ran_here: true });
    let slot = GuardedSlot { ended, ..GuardedSlot::default() };
    assert!(!slot.has_run_before(&first));
    assert!(slot.has_run_before(&StartInstance { restart: 1, ..first }));
}
