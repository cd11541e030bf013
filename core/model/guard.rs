//! The rules that a guard enforces regardless of what its node requests: which starts it admits, and by when an
//! instance must be dead after the lease expires. The guard and the simulator call these same functions.
//!
//! # Safety
//!
//! The node process may freeze, crash or act on an old State, so the guard checks every start itself:
//!
//! - A delayed start arrives after a later start or stop. Its token is stale, and it is refused.
//! - A start is repeated. The guard recognizes its token and restart count, and does nothing.
//! - The slot's previous run has not exited yet. The start is refused, unless it is a restart that may replace that
//!   run.
//! - The lease expires while a start is being prepared. [`check_lease`] runs again right before the program does.
//! - The node stops renewing its lease. Every instance that needs a lease is killed by its [`kill_deadline`], which
//!   passes before the leader accepts silence as evidence.

use crate::effect::{Isolation, StartInstance};
use crate::ids::Token;
use crate::patience::Patience;
use crate::units::{BootMs, Millis};

/// How long a guard may take to kill an instance whose lease has expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KillMargin {
    Within(Millis),
    /// Instances keep running when the lease expires.
    DeadlinesLifted,
}

impl Default for KillMargin {
    /// A lease that cannot be read must never lift the deadlines.
    fn default() -> Self {
        Self::Within(Millis(0))
    }
}

/// Switches that let the simulator's tests disable a rule, to show what the rule prevents. A real guard enables all of
/// them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GuardRules {
    /// Nothing starts with a token below the slot's highest, or with the token of a stop.
    pub current_token: bool,
    /// Nothing starts without a live lease, except a restart in place of an instance that may run without one.
    pub live_lease: bool,
}

impl GuardRules {
    pub const ALL: Self = Self { current_token: true, live_lease: true };
}

#[derive(Debug, Clone, Copy, Default)]
pub struct GuardedSlot {
    pub highest_token: Token,
    /// True if the highest token came from a stop.
    pub stopped: bool,
    /// The run that is starting, running or stopping.
    pub run: Option<GuardedRun>,
    /// The last run, unless another start or a stop came after it.
    pub ended: Option<EndedRun>,
}

impl GuardedSlot {
    /// True if `start` restarts an instance that already ran here under the same token.
    pub fn has_run_before(&self, start: &StartInstance) -> bool {
        start.restart > 0 && self.ended.is_some_and(|old| old.token == start.id.token && old.ran_here)
    }
}

/// A run that is starting, running or stopping.
#[derive(Debug, Clone, Copy)]
pub struct GuardedRun {
    pub token: Token,
    /// The number of restarts in place before this run.
    pub restart: u32,
    /// True if the next restart may end this run. False while the run is starting, or is being stopped for another
    /// reason.
    pub replaceable: bool,
}

/// A run that has ended, or that failed to start.
#[derive(Debug, Clone, Copy)]
pub struct EndedRun {
    pub token: Token,
    /// The number of restarts in place before this run.
    pub restart: u32,
    /// True if an instance ran under this token in this boot.
    pub ran_here: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    /// Do nothing: the instance is already running, or has run and ended.
    AlreadyDone,
    /// End the unhealthy run first, then start.
    ReplaceRun,
    Start,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartRefusal {
    /// The start's token was superseded by a later start or stop.
    StaleToken,
    /// Another run of the slot is not gone yet.
    StillRunning,
    /// The lease has expired, or was never granted.
    NoLease,
}

/// Decides whether to admit a start. `lease_end` is the expiry of the lease that the guard holds.
pub fn admit_start(
    slot: &GuardedSlot,
    start: &StartInstance,
    patience: Patience,
    lease_end: Option<BootMs>,
    now: BootMs,
    rules: GuardRules,
) -> Result<Admission, StartRefusal> {
    let token = start.id.token;
    let is_stale = token < slot.highest_token || (token == slot.highest_token && slot.stopped);
    if is_stale && rules.current_token {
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
    let isolation = patience.apply_to(start.isolation);
    check_lease(isolation, slot.has_run_before(start), lease_end, now, rules).map(|()| Admission::Start)
}

/// The lease check of [`admit_start`]. It is repeated right before the program runs, because a slow disk or engine may
/// have outlasted the lease. Without a lease, an instance starts only if it may run without one and `ran_before` under
/// the same token.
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

/// The time by which an instance must be dead if the lease expires at `lease_end`; `None` if it may keep running.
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
        admit_start(slot, start, Patience::NONE, LEASE, BootMs(now), GuardRules::ALL)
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
        assert_eq!(
            admit_start(&stopped, &by("1.6"), Patience::NONE, LEASE, BootMs(50), off),
            Ok(Admission::Start)
        );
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
            admit_start(&slot(true), &other, Patience::NONE, None, BootMs(0), GuardRules::ALL),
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
