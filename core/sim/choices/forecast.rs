//! The two sides of a comparison: what a choice or a forecast of a node's death promises, and what truly happened.

use quorate_model::ids::{NodeId, SlotId, Token};
use quorate_model::units::Millis;
use quorate_state::State;
use quorate_state::plan_report::{
    Choice, ChoiceAction, ChoiceOutcome, Comeback, DataFate, Decision, DownCause, LostInstance, MemberFate,
    Question, WriteLoss,
};

use crate::choices::history::TrueLoss;

/// How far a true time may be from its forecast, in either direction. No viewer knows how long the fence device will
/// take (0.15 to 0.9 s), when the last heartbeat of a dying node will be sent (0.25 s), or how long an election takes
/// (0.3 s). Each of up to six commits before a start also waits for a pass of the planner.
pub(crate) const TIME_TOLERANCE_MS: u64 = 1_500;
/// A promotion also waits for two hooks, which answer after a random time.
const HOOK_TOLERANCE_MS: u64 = 1_000;
/// Two forks that differ by less than this time differ only by chance.
pub(crate) const NOISE_MS: u64 = 300;

/// What is foretold about one instance.
pub(crate) struct InstancePromise {
    pub(crate) slot: SlotId,
    /// True if the promise is about the primary of the slot's service.
    pub(crate) is_role: bool,
    pub(crate) comeback: Comeback,
    pub(crate) loss: WriteLoss,
    /// The nodes that are as right as the foretold one, because something that the viewer cannot know decides.
    pub(crate) rivals: Vec<NodeId>,
    /// True if no copy of its data ties the instance to the foretold node, so that it goes where there is most room.
    pub(crate) is_free: bool,
    /// True if only the loss is judged, because the viewer cannot know whether and where the instance runs.
    pub(crate) is_place_open: bool,
}

/// When a fence device is foretold to switch a node off, if at all.
pub(crate) struct PowerPromise {
    pub(crate) node: NodeId,
    pub(crate) off_in_ms: Option<Millis>,
}

/// The limits of what the maker of a forecast knew.
#[derive(Clone, Copy)]
pub(crate) struct ViewerHorizon {
    /// The last entry that it had applied.
    pub(crate) known: Token,
    pub(crate) is_in_minority: bool,
    /// How much sooner than foretold a wait may end, because the leader began to count before the viewer followed it.
    pub(crate) late_ms: u64,
    /// How much later than foretold a wait may end, because the viewer counts from too early a moment.
    pub(crate) early_ms: u64,
}

impl ViewerHorizon {
    pub(crate) fn is_on_time(self, true_ms: u64, foretold_ms: u64, tolerance_ms: u64) -> bool {
        true_ms <= foretold_ms.saturating_add(tolerance_ms + self.early_ms)
            && foretold_ms <= true_ms + tolerance_ms + self.late_ms
    }
}

pub(crate) struct JudgedForecast {
    pub(crate) made_us: u64,
    pub(crate) viewer: ViewerHorizon,
    pub(crate) promises: Vec<InstancePromise>,
    /// `None` if the forecast says nothing about a fence device.
    pub(crate) power: Option<PowerPromise>,
}

/// The process that truly stands for a promised instance.
#[derive(Debug)]
pub(crate) struct TrueReturn {
    pub(crate) node: NodeId,
    /// From the forecast to the start or promotion. Negative if that came first.
    pub(crate) in_ms: i64,
    /// False if the process runs on a host that the majority does not reach.
    pub(crate) is_reachable: bool,
    /// True if chance decided whether this instance or another was placed first.
    pub(crate) has_raced: bool,
    pub(crate) loss: TrueLoss,
}

pub(crate) struct TrueOutcome {
    /// One for each promise, in their order. `None` if the instance runs nowhere.
    pub(crate) returns: Vec<Option<TrueReturn>>,
    /// From the forecast until the fence device switched the promised node off. Negative if that came first.
    pub(crate) off_in_ms: Option<i64>,
    /// True if the drain has ended, the displaced data are settled, or the bad version is replaced.
    pub(crate) is_resolved: bool,
}

/// The time that is left until something happens, which is zero once it has happened.
pub(crate) fn clamp_to_future(in_ms: i64) -> u64 {
    u64::try_from(in_ms).unwrap_or(0)
}

impl InstancePromise {
    /// `are_copies_final` is true if the viewer has heard from the standbys since they made their last copies.
    fn new(state: &State, slot: SlotId, comeback: Comeback, loss: WriteLoss, are_copies_final: bool) -> Self {
        let standbys = state.standby_nodes(&slot);
        let takes_copy = matches!(&comeback, Comeback::Restarts { node, .. } if standbys.contains(node))
            && loss != WriteLoss::Everything;
        let rivals = if takes_copy && !are_copies_final { standbys.to_vec() } else { Vec::new() };
        let is_free = matches!(comeback, Comeback::Restarts { .. }) && !takes_copy;
        Self { slot, is_role: false, comeback, loss, rivals, is_free, is_place_open: false }
    }

    /// The member that is furthest wins an election, and the members' last reports do not tell which one that is.
    fn into_role(self, state: &State) -> Self {
        let members = state.data.iter().filter(|(slot, _)| slot.service == self.slot.service);
        let rivals = members.filter_map(|(_, data)| Some(data.home.as_ref()?.node.clone())).collect();
        Self { is_role: true, rivals, is_free: false, ..self }
    }

    fn of_outcome(
        state: &State,
        decision: &Decision,
        choice: &Choice,
        outcome: &ChoiceOutcome,
    ) -> Option<Self> {
        let slot: SlotId = outcome.slot.parse().ok()?;
        let is_role = state.primaries.contains_key(&slot.service);
        let mut promise =
            Self::new(state, slot, outcome.comeback.clone(), outcome.loss, !decision.is_inferred);
        if is_role {
            promise = promise.into_role(state);
        }
        if matches!(choice.action, ChoiceAction::UseCopy { .. } | ChoiceAction::ForcePrimary { .. }) {
            promise.rivals.clear();
            promise.is_free = false;
        }
        Some(promise)
    }

    /// `None` for a replica, whose forecast describes its service and not itself.
    pub(crate) fn of_lost_instance(state: &State, instance: &LostInstance) -> Option<Self> {
        let target = match &instance.member {
            Some(MemberFate::Spared | MemberFate::WritesWait) => return None,
            Some(MemberFate::Succeeded { node, .. }) => Some(node.clone()),
            Some(MemberFate::NoPrimary { .. }) => None,
            None => instance.to.clone(),
        };
        let comeback = match target.zip(instance.back_in_ms) {
            Some((node, in_ms)) => Comeback::Restarts { node, in_ms },
            None => Comeback::Down { until: DownCause::Other },
        };
        let loss = match instance.data {
            Some(DataFate::Standby { loss_ms: Some(ms) }) => WriteLoss::UpTo { ms },
            Some(DataFate::Standby { loss_ms: None } | DataFate::OlderCopy { .. }) => WriteLoss::Unknown,
            Some(DataFate::Empty) => WriteLoss::Everything,
            None if instance.leaves_data => WriteLoss::Unknown,
            Some(DataFate::Waits) | None => WriteLoss::Nothing,
        };
        let promise = Self::new(state, instance.slot.parse().ok()?, comeback, loss, false);
        Some(if instance.member.is_some() { promise.into_role(state) } else { promise })
    }

    pub(crate) fn tolerance_ms(&self) -> u64 {
        TIME_TOLERANCE_MS + if self.is_role { HOOK_TOLERANCE_MS } else { 0 }
    }

    /// True while the foretold start has not happened, and may still come in time.
    fn is_awaited(&self, truth: Option<&TrueReturn>, elapsed_ms: u64) -> bool {
        let (has_happened, due_ms) = match &self.comeback {
            Comeback::Stays { .. } => (truth.is_some(), 0),
            Comeback::Restarts { in_ms, .. } => (truth.is_some_and(|it| it.in_ms >= 0), in_ms.0),
            Comeback::Down { .. } => return false,
        };
        !has_happened && elapsed_ms <= due_ms.saturating_add(self.tolerance_ms())
    }
}

impl JudgedForecast {
    /// `state` is that of the viewer.
    pub(crate) fn of_choice(
        state: &State,
        decision: &Decision,
        choice: &Choice,
        made_us: u64,
        viewer: ViewerHorizon,
    ) -> Self {
        let off_in_ms = choice.powered_off_in_ms;
        let power = match &decision.question {
            // The operator switches the host off by hand.
            _ if matches!(choice.action, ChoiceAction::Attest { .. }) => None,
            Question::LostNode { node } => Some(PowerPromise { node: node.clone(), off_in_ms }),
            Question::MissingData { node, .. } if off_in_ms.is_some() => {
                Some(PowerPromise { node: node.clone(), off_in_ms })
            }
            _ => None,
        };
        let outcomes = choice.outcomes.iter();
        let promises = outcomes.filter_map(|it| InstancePromise::of_outcome(state, decision, choice, it));
        Self { made_us, viewer, promises: promises.collect(), power }
    }

    /// Each promise, with what became of its instance.
    pub(crate) fn pair_with<'a>(
        &'a self,
        truth: &'a TrueOutcome,
    ) -> impl Iterator<Item = (&'a InstancePromise, Option<&'a TrueReturn>)> {
        self.promises.iter().zip(truth.returns.iter().map(Option::as_ref))
    }

    /// True while something that is foretold has not happened, and may still come in time.
    pub(crate) fn is_awaited(&self, truth: &TrueOutcome, now_us: u64) -> bool {
        let elapsed_ms = (now_us.saturating_sub(self.made_us) / 1_000).saturating_sub(self.viewer.early_ms);
        let off_in_ms = self.power.as_ref().and_then(|power| power.off_in_ms);
        let may_be_cut = off_in_ms.is_some_and(|due| elapsed_ms <= due.0.saturating_add(TIME_TOLERANCE_MS));
        (may_be_cut && truth.off_in_ms.is_none())
            || self.pair_with(truth).any(|(promise, found)| promise.is_awaited(found, elapsed_ms))
    }

    /// One line for each promise, with the forecast beside the truth.
    pub(crate) fn describe_beside(&self, truth: &TrueOutcome) -> Vec<String> {
        let describe = |(promise, found): (&InstancePromise, Option<&TrueReturn>)| {
            let subject = if promise.is_role { "the role of " } else { "" };
            let happened = found.map_or_else(|| "it runs nowhere".to_owned(), |found| format!("{found:?}"));
            let InstancePromise { slot, comeback, loss, .. } = promise;
            format!("{subject}{slot}: foretold {comeback:?}, losing {loss:?}; happened: {happened}")
        };
        let power = self.power.iter().map(|PowerPromise { node, off_in_ms }| {
            format!("{node} is powered off: foretold in {off_in_ms:?}; happened in {:?} ms", truth.off_in_ms)
        });
        self.pair_with(truth).map(describe).chain(power).collect()
    }
}

impl TrueOutcome {
    /// For each instance, the process that serves after this outcome and the one that serves after another.
    pub(crate) fn pair_serving<'a>(
        &'a self,
        other: &'a Self,
    ) -> impl Iterator<Item = (Option<&'a TrueReturn>, Option<&'a TrueReturn>)> {
        let serving = |found: &'a Option<TrueReturn>| found.as_ref().filter(|found| found.is_reachable);
        self.returns.iter().map(serving).zip(other.returns.iter().map(serving))
    }
}
