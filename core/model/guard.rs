//! The rules that a guard keeps whatever its node asks: which starts it admits, and by when an instance has to be dead
//! after the lease was lost. The guard and the simulator call these same functions.

use crate::effect::{Isolation, StartInstance};
use crate::ids::Token;
use crate::units::BootMs;

/// Rules that the simulator's tests switch off, to show what each prevents. A guard keeps them all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GuardRules {
    /// Nothing starts by a token below the highest that the slot has seen, nor by that of a stop.
    pub current_token: bool,
    /// Nothing starts without a live lease, except a restart in place of what may run without one.
    pub live_lease: bool,
}

impl GuardRules {
    /// Every rule holds.
    pub const ALL: Self = Self { current_token: true, live_lease: true };
}

/// What a guard knows of a slot.
#[derive(Debug, Clone, Copy, Default)]
pub struct GuardedSlot {
    /// The highest token that it accepted.
    pub highest_token: Token,
    /// Did a stop bring that token?
    pub stopped: bool,
    /// What runs, starts or stops.
    pub run: Option<GuardedRun>,
    /// The last run, unless another start or a stop came after it.
    pub ended: Option<EndedRun>,
}

impl GuardedSlot {
    /// Is this a restart of what ran here by the same token?
    pub fn has_run_before(&self, start: &StartInstance) -> bool {
        start.restart > 0 && self.ended.is_some_and(|old| old.token == start.id.token && old.ran_here)
    }
}

/// Something that runs, starts or stops.
#[derive(Debug, Clone, Copy)]
pub struct GuardedRun {
    /// The token it was started by.
    pub token: Token,
    /// How often it had been restarted in place.
    pub restart: u32,
    /// May its next restart end it? Not while it starts, nor once it is being stopped for another reason.
    pub replaceable: bool,
}

/// A run that is over, or never began.
#[derive(Debug, Clone, Copy)]
pub struct EndedRun {
    /// The token it was started by.
    pub token: Token,
    /// How often it had been restarted in place.
    pub restart: u32,
    /// Did an instance run by this token in this boot?
    pub ran_here: bool,
}

/// What to do with a start that is admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    /// Nothing: it runs already, or ended since.
    AlreadyDone,
    /// End the unhealthy run first: this start follows it.
    ReplaceRun,
    /// Start it.
    Start,
}

/// Why a start is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartRefusal {
    /// Its token is void.
    StaleToken,
    /// Another run of the slot is not gone yet.
    StillRunning,
    /// The lease ran out or was never given.
    NoLease,
}

/// Judges a start. `lease_end` is that of the lease that the guard holds.
pub fn admit_start(
    slot: &GuardedSlot,
    start: &StartInstance,
    lease_end: Option<BootMs>,
    now: BootMs,
    rules: GuardRules,
) -> Result<Admission, StartRefusal> {
    let token = start.id.token;
    let void = token < slot.highest_token || (token == slot.highest_token && slot.stopped);
    if void && rules.current_token {
        return Err(StartRefusal::StaleToken);
    }
    if let Some(run) = slot.run {
        return match run.token == token {
            true if start.restart <= run.restart => Ok(Admission::AlreadyDone),
            true if run.replaceable => Ok(Admission::ReplaceRun),
            _ => Err(StartRefusal::StillRunning),
        };
    }
    if slot.ended.is_some_and(|old| old.token == token && start.restart <= old.restart) {
        return Ok(Admission::AlreadyDone);
    }
    check_lease(start.isolation, slot.has_run_before(start), lease_end, now, rules).map(|()| Admission::Start)
}

/// The lease's part of [`admit_start`], checked again right before the program runs: the disk or the engine may have
/// taken longer than the lease lasted. Without a lease only what may run without one starts, and only if it
/// `ran_before` under the same token.
pub fn check_lease(
    isolation: Isolation,
    ran_before: bool,
    lease_end: Option<BootMs>,
    now: BootMs,
    rules: GuardRules,
) -> Result<(), StartRefusal> {
    let live = lease_end.is_some_and(|end| now < end);
    let in_place = isolation == Isolation::Keep && ran_before;
    if live || in_place || !rules.live_lease { Ok(()) } else { Err(StartRefusal::NoLease) }
}

/// When an instance has to be dead if the lease ends at `lease_end`; `None` if it may run on.
pub fn kill_deadline(lease_end: BootMs, isolation: Isolation) -> Option<BootMs> {
    match isolation {
        Isolation::Keep => None,
        Isolation::Kill => Some(lease_end),
        Isolation::Stop { grace } => Some(lease_end + grace),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::ids::Version;
    use crate::spec::{SpecDefaults, parse_service};
    use crate::units::Millis;

    const LEASE: Option<BootMs> = Some(BootMs(100));

    fn start(token: &str, restart: u32, isolation: Isolation) -> StartInstance {
        let spec = parse_service("name: web\nspec: {command: [web]}", &SpecDefaults::default()).unwrap();
        StartInstance {
            id: format!("web/0@{token}").parse().unwrap(),
            spec: Arc::new(spec),
            version: Version(1),
            restart,
            isolation,
            host: String::new(),
            state_from: None,
            keeps_disk: false,
        }
    }

    fn judge(slot: &GuardedSlot, start: &StartInstance, now: u64) -> Result<Admission, StartRefusal> {
        admit_start(slot, start, LEASE, BootMs(now), GuardRules::ALL)
    }

    #[test]
    fn a_token_below_the_highest_or_of_a_stop_starts_nothing() {
        let slot = GuardedSlot { highest_token: "1.7".parse().unwrap(), ..GuardedSlot::default() };
        let by = |token| start(token, 0, Isolation::Kill);
        assert_eq!(judge(&slot, &by("1.6"), 50), Err(StartRefusal::StaleToken));
        assert_eq!(judge(&slot, &by("1.7"), 50), Ok(Admission::Start));
        let stopped = GuardedSlot { stopped: true, ..slot };
        assert_eq!(judge(&stopped, &by("1.7"), 50), Err(StartRefusal::StaleToken));
        assert_eq!(judge(&stopped, &by("2.1"), 50), Ok(Admission::Start));
        let off = GuardRules { current_token: false, ..GuardRules::ALL };
        assert_eq!(admit_start(&stopped, &by("1.6"), LEASE, BootMs(50), off), Ok(Admission::Start));
    }

    #[test]
    fn without_a_live_lease_only_what_may_stay_and_has_run_here_starts_again() {
        let token = "1.7".parse().unwrap();
        let ended = |ran_here| Some(EndedRun { token, restart: 0, ran_here });
        let slot =
            |ran_here| GuardedSlot { highest_token: token, ended: ended(ran_here), ..GuardedSlot::default() };
        let again = |isolation| start("1.7", 1, isolation);
        assert_eq!(judge(&slot(true), &again(Isolation::Keep), 100), Ok(Admission::Start));
        assert_eq!(judge(&slot(true), &again(Isolation::Keep), 99), Ok(Admission::Start));
        assert_eq!(judge(&slot(false), &again(Isolation::Keep), 100), Err(StartRefusal::NoLease));
        let grace = Isolation::Stop { grace: Millis(900) };
        assert_eq!(judge(&slot(true), &again(grace), 100), Err(StartRefusal::NoLease));
        let other = start("1.8", 1, Isolation::Keep);
        assert_eq!(judge(&slot(true), &other, 100), Err(StartRefusal::NoLease));
        assert_eq!(
            admit_start(&slot(true), &other, None, BootMs(0), GuardRules::ALL),
            Err(StartRefusal::NoLease)
        );
    }

    #[test]
    fn one_run_of_a_slot_at_a_time_and_each_restart_once() {
        let token = "1.7".parse().unwrap();
        let running = |restart, replaceable| GuardedSlot {
            highest_token: token,
            run: Some(GuardedRun { token, restart, replaceable }),
            ..GuardedSlot::default()
        };
        let by = |token, restart| start(token, restart, Isolation::Kill);
        assert_eq!(judge(&running(1, true), &by("1.7", 1), 50), Ok(Admission::AlreadyDone));
        assert_eq!(judge(&running(1, true), &by("1.7", 2), 50), Ok(Admission::ReplaceRun));
        assert_eq!(judge(&running(1, false), &by("1.7", 2), 50), Err(StartRefusal::StillRunning));
        assert_eq!(judge(&running(1, true), &by("1.8", 0), 50), Err(StartRefusal::StillRunning));
        let ended = Some(EndedRun { token, restart: 1, ran_here: true });
        let over = GuardedSlot { highest_token: token, ended, ..GuardedSlot::default() };
        assert_eq!(judge(&over, &by("1.7", 1), 50), Ok(Admission::AlreadyDone));
        assert_eq!(judge(&over, &by("1.7", 2), 50), Ok(Admission::Start));
    }
}
