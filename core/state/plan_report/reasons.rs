//! The reasons for [`WaitCause::Other`] and [`WaitCause::Operator`], and their wording.

use core::net::IpAddr;

use quorate_formats::peer_errors::describe_left_behind;
use quorate_formats::sentences::describe_divergence;
use quorate_model::ids::{Epoch, NodeId, OperationId, Revision, ServiceName, SlotId, Token, Version};
use quorate_model::level::REJOIN_REMEDY;
use quorate_model::observation::Unavailable;
use quorate_model::spec::ExecutorKind;
use serde::{Deserialize, Serialize};

use super::macros::worded;
use super::{Refusal, WaitCause};
use crate::command::RolloutAction;
use crate::{Act, Advice, MigrationPhase, advise};

worded! {
    /// Why something waits. A reason travels between nodes as its tag and its sentence, so variants may be added and changed
    /// freely. Only [`Self::Diverged`] arrives with its values: code outside the planner must not decide on any other.
    #[derive(strum::IntoStaticStr)]
    #[strum(serialize_all = "snake_case")]
    pub enum WaitReason {
        // The data of a slot.
        DataJustFound => "its newest data were just found, and it starts there next";
        DataUnchecked(node: NodeId, slot: SlotId) =>
            "the cluster was recovered, and {node} has not yet reported whether it has newer data of {slot}";
        MoveUnfinished => "a move of it has to end first";
        HomeNotReady(node: NodeId, refusal: Refusal) =>
            "its data are on {node}, which is not ready for it yet: {refusal}";
        HomeOutage { fault: String } => "{fault}; its data will move unless that recovers first";
        LastingHomeOutage { fault: String, slot: SlotId } where migrate = Act::Migrate(slot.clone(), None) =>
            "{fault}, and restart.move_after is never; to move its data: {migrate}";
        DataMoveFirst(home: NodeId, refusal: Refusal) =>
            "its data are moved first, because {home} cannot take it: {refusal}";
        LeftDataUnreported(node: NodeId) => "it has left data on {node}, which has not reported on them yet";
        ContinuesWithLeftData(node: NodeId) => "it continues with the data that it left on {node}";
        StandbyUnreported(node: NodeId) => "{node} may have a standby copy of its data, and has yet to report";
        StandbyLossOpen(node: NodeId) =>
            "it will start on the standby copy on {node} if that is still within state.max_loss once the old instance \
             is known there to have stopped";
        TakingStandby { because: String } => "it is about to start, because {because}";

        // The start of an instance.
        PlacedNext => "it will be placed as soon as another change to it has been recorded";
        PinnedToGoneNode(node: NodeId, slot: SlotId) where migrate = Act::Migrate(slot.clone(), None) =>
            "it may only run on {node}, which is gone; to start it on another node: {migrate}";
        PinnedWithoutHeir(node: NodeId) =>
            "it may only run on {node}, which is gone, and no other node can take it; first add a node, or see `quorate \
             nodes` for one that is lost or cordoned";
        PinnedWithGoneData(node: NodeId, way_out: Box<Advice>) where way = way_out =>
            "it may only run on {node}, which is gone with its data; {way}";
        NeedsUpgradeToLeave { why: String } => "it cannot leave the hosts that are gone yet: {why}";
        AddressClaimed(ip: IpAddr, other: SlotId, node: NodeId) =>
            "{other} may still hold {ip} on {node}; see quorate why {other}";
        AddressConfigured { ip: IpAddr, interface: String, node: NodeId } =>
            "{ip} is already configured on {interface} of {node}, and not by Quorate; remove it there";
        StrayUnit { unit: String, node: NodeId } =>
            "{unit} already runs on {node}, and Quorate did not start it; run there: systemctl disable --now {unit}";
        StrayUnitUnheard { unit: String, node: NodeId, way_back: Box<Advice> }
            where back = way_back, attest = Act::Attest(node.clone()) =>
            "{unit} ran on {node} without Quorate when that node was last heard; {back}, fence it, or if you \
             know that it is dead: {attest}";
        UnitUnchecked { unit: String, node: NodeId } => "{node} is checking whether {unit} already runs there";
        UnitUnknown { unit: String, node: NodeId, why: String } =>
            "{node} cannot tell whether {unit} already runs there: {why}; repair systemd or its bus on {node}";
        BecameExclusive { slot: SlotId, instances: usize } =>
            "{} became exclusive while {slot} had {instances} instances: none starts until one is left", slot.service;
        ReplacedMember { former: ServiceName, successor: ServiceName } where delete = Act::Delete(former.clone()) =>
            "{former} is no longer in the file of its project, and must not run beside {successor}, which writes to its \
             data; add it to the file again, or remove it: {delete}";
        Database(wait: Box<super::DatabaseWait>) where way = wait => "{wait}";
        MakingRoom(node: NodeId, slots: Vec<SlotId>) =>
            "room is made on {node}: {} first", list_with_verb(slots, "stops", "stop");
        Held { service: ServiceName, hold: String } where unhold = Act::Unhold(service.clone()) =>
            "{service} is {hold}; to end the hold now: {unhold}";
        StopUnproven(slot: SlotId, node: NodeId, way_back: Box<Advice>)
            where back = way_back, attest = Act::Attest(node.clone()) =>
            "no proof yet that {slot} stopped on {node}: {back}, fence it, or if you know that it is dead: \
             {attest}";

        // An image or an artifact that a node gets ready.
        CheckingSupply { node: NodeId, supply: String } => "{node} looks for {supply}";
        FetchingSupply { node: NodeId, progress: String } => "{node} {progress}";
        Preparing { node: NodeId, progress: String } => "{node} is starting it: {progress}";
        SupplyFailed { node: NodeId, supply: String, why: String } => "{node} cannot get {supply}: {why}";

        // An instance that has a node.
        AwaitsOwnNode(node: NodeId) => "it runs only on {node}, which is lost; the other nodes have their own instances";
        Rejoining(node: NodeId) => "{node} is let back in";
        NotReported(node: NodeId) => "{node} has not reported to this leader yet";
        Rebooted(node: NodeId) => "{node} has rebooted and is not let back in yet";
        LeaseExpired(node: NodeId) => "the lease of {node} ran out, and it is not let back in yet";
        PhaseUnknown { node: NodeId, why: String } => "{node} cannot tell whether it runs: {why}";
        CannotRestart(node: NodeId, kind: ExecutorKind, cause: Unavailable) =>
            "{node} cannot start it again, because {kind} is unavailable there: {}; {}", cause.why, cause.remedy;
        AwaitsEngine(node: NodeId, kind: ExecutorKind, cause: Unavailable) =>
            "it waits for {kind} on {node}, which is unavailable: {}; {}", cause.why, cause.remedy;
        UnitStopping { unit: String, node: NodeId } =>
            "systemd on {node} is stopping {unit}, which may take as long as its TimeoutStopSec allows";
        StuckOnDisk { slot: SlotId, node: NodeId, trouble: String } where fence = Act::Fence(node.clone()) =>
            "{slot} has not ended, and {trouble}. If the process waits for that disk, it cannot be killed; repair the \
             disk, or power the host off: {fence}";
        MovesUnlessRecovered { fault: String, companion: Option<Box<SlotId>>, is_restart: bool } =>
            "{fault}; it will move{} to another node unless it recovers first{}",
            describe_companion(companion.as_deref()),
            if *is_restart { " (set health.start_period to give a restart more time)" } else { "" };
        Stays { slot: SlotId, node: NodeId, companion: Option<Box<SlotId>>, why: Box<StayReason> } where way = why =>
            "{slot} stays on {node}{}, because {why}", describe_companion(companion.as_deref());

        // A move.
        Moving(slot: SlotId, phase: MigrationPhase) => "{slot}: {}", phase.name();
        NewLeader { leader: NodeId, unheard: NodeId } =>
            "{leader} leads since a moment ago, and has yet to hear {unheard}";
        CheckingData(node: NodeId) => "{node} is checking whether the data can move";
        CannotLetGo(node: NodeId, kind: ExecutorKind, cause: Unavailable) =>
            "{kind} on {node} cannot let it go: {}; {}", cause.why, cause.remedy;
        TargetNotReady(node: NodeId, refusal: Refusal) => "the target {node} is not ready: {refusal}";
        SourceNotReady(node: NodeId, refusal: Refusal) => "{node} cannot take it back yet: {refusal}";
        CopyFailed { node: NodeId, why: String, target: NodeId } =>
            "it goes to {target}, because copying state to {node} failed: {why}";
        PlacingCopy(node: NodeId) => "{node} is putting the copy of the data in place";
        MoveFailed { slot: SlotId, why: String } where migrate = Act::Migrate(slot.clone(), None) =>
            "{slot} could not be moved: {why}; move it by hand: {migrate}";
        HeldBack { slot: SlotId, runs: Version, newest: Version, has_failed: bool }
            where restart = Act::Restart(slot.service.clone()) =>
            "{slot} runs version {runs}, and a move would start version {newest}, {}",
            describe_unfinished_version(&restart, *has_failed);

        // A rollout.
        Unhealthy(slots: Vec<SlotId>, version: Version) =>
            "{} not healthy yet in version {version}", list_with_verb(slots, "is", "are");
        NoPrimary(name: ServiceName) => "{name} has no primary yet; see quorate why {name}";
        Paused(name: ServiceName)
            where resume = Act::SteerRollout(name.clone(), RolloutAction::Resume),
                undo = Act::SteerRollout(name.clone(), RolloutAction::Undo) =>
            "it is paused: {resume}, or {undo}";
        PausedWithoutWayBack(name: ServiceName) where resume = Act::SteerRollout(name.clone(), RolloutAction::Resume) =>
            "it is paused: {resume}";
        ReleaseHeld(project: ServiceName, release: u64) where back = Act::RollBack(project.clone(), None) =>
            "release {release} has failed and is held; deploy a corrected one, or take it back: {back}";
        ReleaseWithoutWayBack(release: u64) => "release {release} has failed and was not taken back; deploy a corrected one";
        StepRunning(step: SlotId) => "{step} is a step of a release, and has to finish first";
        CanaryHealthy(name: ServiceName) where choice = advise_on_canary(name) => "the canary is healthy: {choice}";

        // A node that returns.
        DoubtedBoot(node: NodeId) => "{node} is heard in a new boot, which may be that of a clone";
        ForcedFence(node: NodeId, operation: OperationId) =>
            "{node} is heard, but is not let back in while operation {operation} fences it";
        FenceAttempt { node: NodeId, by: NodeId, operation: OperationId } =>
            "{node} is heard again, but {by} fences it at this moment: what comes of operation {operation} is known \
             first";
        CatchingUp { node: NodeId, applied: Revision, needed: Revision } =>
            "{node} is heard again and catches up first: it has applied revision {applied} of {needed}";
        StaleInstance(node: NodeId, slot: SlotId, token: Token) =>
            "{node} is heard again and first stops {slot}@{token}, which is not its any more";
        GuardUnheard(node: NodeId) =>
            "{node} is heard, but its guard does not tell what runs there, or holds a longer lease from before the \
             recovery";
        FoldersUnreported(node: NodeId) => "{node} is heard, but it has yet to report its state folders";
        DisarmingUnreported(node: NodeId) => "{node} is heard, but it has yet to tell that it is not armed";
        LeftBehind { node: NodeId, data: Epoch, cluster: Epoch } where rejoin = Act::Rejoin(node.clone()) =>
            "{}: {REJOIN_REMEDY}", describe_left_behind(node, *data, *cluster);
        ClonedLeftBehind(node: NodeId) where attest = Advice::for_cloned_left_behind(node) =>
            "the recovery left {node} behind while a clone of it was heard: {attest}";
        Diverged(node: NodeId, revision: Revision) => "{}", describe_divergence(node, *revision);

        // A node that leaves.
        LeavesAfterInstances(node: NodeId, count: usize) =>
            "{node} leaves once nothing runs there; instances left: {count}";
        LeaveFailed { node: NodeId, why: String } where leave = Act::Leave(node.clone()) =>
            "{node} has not left, because {why}; correct that, and try again: {leave}";
        LeavesAfterMoves(node: NodeId) => "{node} leaves once the moves that concern it have ended";
        LeavesAfterData(node: NodeId, slot: SlotId) => "{node} leaves once the data of {slot} have moved";
        LeavesAfterInventory(node: NodeId) =>
            "{node} leaves once it is known what runs there: the cluster was recovered";
        LeavesQuorumNext(node: NodeId) => "{node} holds nothing any more and is taken out of the quorum next";
        DataStuck(node: NodeId, slot: SlotId)
            where migrate = Act::Migrate(slot.clone(), None), empty = Act::StartEmpty(slot.clone()) =>
            "{node} cannot leave: the data of {slot} could not be moved. To try again: {migrate}. To \
             give them up: {empty}";
        DataUndecided(node: NodeId, slot: SlotId) =>
            "{node} cannot leave while it has data that {slot} left behind. To decide: quorate state {slot}";

        // Reasons that come with their words: from a member's report, from the watch on clocks, or from the leader.
        MemberBehind(words: String) => "{words}";
        WrongClock(words: String) => "{words}";
        WordedByLeader(words: String) => "{words}";
        Tagged(reason: TaggedReason) => "{reason}";
    }

    /// Why an instance that fails on its node does not move, with the way out.
    pub enum StayReason {
        // The node is probably not the cause.
        FailsOnAllNodes(slot: SlotId) =>
            "{} fails on its other nodes too, so the cause is probably not the node; see quorate logs {slot}",
            slot.service;
        FailedElsewhere(slot: SlotId, nodes: Vec<NodeId>) where migrate = Act::Migrate(slot.clone(), None) =>
            "it has also failed on {}, so the cause is probably not the node; see quorate logs {slot}, or try another \
             node again: {migrate}", join_names(nodes);
        HardlyRan { carrier: SlotId } where migrate = Act::Migrate(carrier.clone(), None) =>
            "it has hardly run since it was deployed, and a move would interrupt {carrier}; to move both: {migrate}";

        // Its file, or that of a companion, ties it to the node.
        HasPrimary(name: ServiceName, slot: SlotId) where migrate = Act::Migrate(slot.clone(), None) =>
            "{name} has a primary, and its members move only on request: {migrate}";
        NeverMoves(name: ServiceName, slot: SlotId) where migrate = Act::Migrate(slot.clone(), None) =>
            "{name} has restart.move_after: never; to move it: {migrate}";
        WritesToHost(name: ServiceName, slot: SlotId) where migrate = Act::Migrate(slot.clone(), None) =>
            "what {name} has written to its host would stay behind; to move it anyway: {migrate}, or set \
             restart.move_after";

        // A move would not succeed.
        MoveWaits(cause: Box<WaitCause>) where way = cause => "{cause}";
        ImmovableData(obstacles: String) => "{obstacles}";
        NoOtherNode(refusals: Vec<(NodeId, Refusal)>) =>
            "no other node can take it: {}",
            refusals.iter().map(|(node, refusal)| format!("{node} ({refusal})")).collect::<Vec<_>>().join(", ");
        StartsNowhere(cause: Box<WaitCause>) => "it could not start on another node either: {cause}";
        MovesEnded { slot: SlotId, last: OperationId, is_cancelled: bool }
            where migrate = Act::Migrate(slot.clone(), None) =>
            "{}; see quorate why operation/{last}, and try again: {migrate}",
            if *is_cancelled { "an operator has cancelled its move" } else { "its moves keep failing" };

        // Its node cannot write.
        NoStandby(slot: SlotId) =>
            "that disk has the newest data of {slot}, and no standby copy is within state.max_loss; repair the disk, \
             or see the choices: quorate state {slot}";
        Bystander(node: NodeId, slot: SlotId) where fence = Act::Fence(node.clone()) =>
            "{node} would have to give up its lease, and {slot} still works there and could not follow; repair the \
             disk, or stop both: {fence}";
    }
}

worded! {
    /// The form in which nodes from level 14 on are sent a [`WaitReason`].
    #[derive(Serialize, Deserialize)]
    pub enum TaggedReason {
        Worded(_tag: String, sentence: String) => "{sentence}";
        Diverged(node: NodeId, revision: Revision) => "{}", describe_divergence(node, *revision);
    }
}

/// The commands that end the wait of a healthy canary.
pub fn describe_canary_choice(name: &ServiceName) -> String {
    advise_on_canary(name).to_string()
}

fn advise_on_canary(name: &ServiceName) -> Advice {
    advise!(
        "{promote}, or {undo}",
        promote = Act::SteerRollout(name.clone(), RolloutAction::Promote),
        undo = Act::SteerRollout(name.clone(), RolloutAction::Undo)
    )
}

fn describe_unfinished_version(restart: &Act, has_failed: bool) -> String {
    if has_failed {
        return format!("which does not stay up: deploy a mended file, or try again with {restart}");
    }
    format!("whose rollout did not finish: {restart} finishes it, or deploy the earlier file")
}

fn describe_companion(companion: Option<&SlotId>) -> String {
    companion.map(|slot| format!(" with {slot}")).unwrap_or_default()
}

fn join_names(names: &[impl ToString]) -> String {
    names.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

pub(super) fn list_with_verb(slots: &[SlotId], singular: &str, plural: &str) -> String {
    format!("{} {}", join_names(slots), if slots.len() == 1 { singular } else { plural })
}
