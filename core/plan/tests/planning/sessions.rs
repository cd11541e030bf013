//! Tests when a session ends, and which session leads the group afterwards.

use quorate_model::session::{SessionId, SessionSpec};
use quorate_model::units::{BootMs, Millis};
use quorate_plan::SessionClock;
use quorate_state::command::{Command, SessionChange};

use crate::world::World;

fn open_session(world: &mut World, key: u128, ttl: u64) -> SessionId {
    let id = SessionId { group: "db".parse().unwrap(), key };
    let spec =
        SessionSpec { identifier: key.to_string(), ttl: Millis(ttl), campaigns: true, ..Default::default() };
    world.ask(Command::ChangeSession(SessionChange::Open(id.clone(), spec)));
    id
}

#[test]
fn the_next_in_line_leads_once_the_holder_must_have_given_up() {
    let mut world = World::of_this_release(&["n1"]);
    let mut clock = SessionClock::default();
    let [holder, next, last] =
        [(9, 1_000), (5, 60_000), (1, 60_000)].map(|(key, ttl)| open_session(&mut world, key, ttl));
    let record = world.state.sessions.get(&holder).unwrap().clone();
    let wait = record.spec.silence_wait(world.state.cluster.settings.terms).0;
    assert!(wait > 1_000 && clock.note_renewal(&world.state, &holder, BootMs(0)));
    assert_eq!(clock.plan_expiry(&world.state, BootMs(wait - 1)), []);

    // The wait starts again, because another leader may have renewed the session meanwhile.
    clock.restart_counting();
    assert_eq!([wait, 2 * wait - 1].map(|now| clock.plan_expiry(&world.state, BootMs(now)).len()), [0, 0]);
    let [end] = clock.plan_expiry(&world.state, BootMs(2 * wait)).try_into().unwrap();
    clock.restart_counting();
    assert!(!clock.note_renewal(&world.state, &holder, BootMs(2 * wait)), "its end may be in the log");
    world.ask(end);
    let [next, last] = [next, last].map(|id| world.state.sessions.get(&id).unwrap().leader_token);
    assert!(next > record.leader_token && last.is_none());
}

#[test]
fn an_evicted_leader_is_not_renewed_and_not_followed_at_once() {
    let mut world = World::of_this_release(&["n1"]);
    let [holder, next] = [1, 2].map(|key| open_session(&mut world, key, 1_000));
    world.ask(Command::ChangeSession(SessionChange::Evict(holder.group.clone(), "1".to_owned())));
    assert!(!SessionClock::default().note_renewal(&world.state, &holder, BootMs(0)));
    assert_eq!(world.state.sessions.get(&next).unwrap().leader_token, None);
}
