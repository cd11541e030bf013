//! The details of the waits for a limit, an operation, a stop, data or another service, and their wording.

use quorate_formats::verdicts::write_referral;
use quorate_model::data_backup::WantedBackup;
use quorate_model::disk::DiskTrouble;
use quorate_model::ids::{GroupName, NodeId, ServiceName, SlotId, Version};
use quorate_model::job::RunKey;
use quorate_model::units::Millis;

use super::macros::{sent_as_sentence, worded};
use super::reasons::list_with_verb;
use super::{Refusal, WaitCause};
use crate::command::{JobAction, RolloutAction};
use crate::{Act, Advice, MigrationPhase, describe_lost_writes};

sent_as_sentence!(Throttle, OperationWait, StopPurpose, DataWait, RelationWait);

worded! {
    /// The limit or the order that holds up a drain, a rollout or a shutdown.
    pub enum Throttle {
        HealthyMinimum { service: ServiceName, minimum: usize, missing: Vec<SlotId> } =>
            "{minimum} healthy {} of {service} must stay, and {} not healthy now",
            if *minimum == 1 { "instance" } else { "instances" }, list_with_verb(missing, "is", "are");
        StopsLast(slot: SlotId) => "{slot} stops last, because {} runs on every node", slot.service;
        Behind(cause: Box<WaitCause>) where way = cause => "{cause}";

        // A drain.
        RunEndsFirst(run: RunKey) where cancel = Act::SteerJob(run.job.clone(), JobAction::Cancel(Some(run.number))) =>
            "{run} ends first; to stop it: {cancel}";
        RunsTwice(slot: SlotId, node: NodeId) => "{slot} runs on {node} too: one of the two stops first";
        SourceInDoubt(node: NodeId, refusal: Refusal) =>
            "nothing is moved from {node} until it is heard or lost: {refusal}";
        SlotUnreported(node: NodeId, slot: SlotId) => "{node} has to report on {slot} first";
        MoveLimit { in_flight: u32, limit: u32 } => "{in_flight} of {limit} moves are under way";
        SiblingMovesFirst(other: SlotId) => "{other} moves first: one instance of a service at a time";
        MovesFirst(next: SlotId) => "{next} moves first";
        DataRemain(slot: SlotId, node: NodeId) => "the newest data of {slot} are still on {node}";
        DataFitNowhere(slot: SlotId, cause: Box<WaitCause>) where empty = Act::StartEmpty(slot.clone()) =>
            "the data of {slot} cannot be moved: {cause}. To give them up: {empty}";

        // A rollout.
        OutsideWindow { service: ServiceName, windows: String }
            where promote = Act::SteerRollout(service.clone(), RolloutAction::Promote) =>
            "it begins in its group's window, {windows}; or now: {promote}";
        GroupOrder(ahead: ServiceName) => "{ahead} of its group comes first";
        ReleaseOrder(ahead: ServiceName, release: u64) => "{ahead} comes first in release {release}";
        ReleaseTurn(release: u64) => "it waits for its turn in release {release}";
        ReleaseBackup(project: GroupName, release: u64) =>
            "release {release} waits for a backup of {project}; see `quorate backups {project}`";
        DataInspection(release: u64) => "release {release} has failed, and goes back if its data are unchanged";
        StayingHealthy(slot: SlotId, span: Millis) => "{slot} has to stay healthy for {span}";
        BecomingHealthy(slot: SlotId, version: Version) => "{slot} has to become healthy in version {version} first";
        ReplacedAfterMove(slot: SlotId) => "{slot} is being moved, and is replaced afterwards";
        SpareUnplaced(spare: SlotId) =>
            "the spare instance {spare} needs a node first: see `quorate why {spare}`, or deploy with update.order: \
             stop_first";
        SpareUnhealthy(spare: SlotId) => "the spare instance {spare} has to be healthy first";

        // A host that shuts down.
        MovingAway(slot: SlotId, phase: MigrationPhase) => "{slot} is moving away: {}", phase.name();
        StillRunning(run: RunKey) => "{run} is still running";
        MovesInProgress(count: usize) => "{count} moves are in progress";
        MoveOrder(order: RelationWait) => "{order}";
        AddressStays(owner: ServiceName, node: NodeId) =>
            "the address of {owner} stays for as long as only {node} can serve it";
        AddressFollowsPrimary(owner: ServiceName) => "the address of {owner} moves once there is a new primary";
        PrimarySwitchesOver(slot: SlotId) =>
            "{slot} is the primary, and switches over once the replicas have caught up";
        StopsAfterPrimary(slot: SlotId) => "{slot} stops after the primary of {}", slot.service;
        MemberNeeded(slot: SlotId) =>
            "{slot} stays until the other members of {} can take writes without it", slot.service;

        WordedByLeader(words: String) => "{words}";
    }

    /// What the operation that is waited for is doing.
    pub enum OperationWait {
        Migration { source: NodeId, target: Option<NodeId>, phase: MigrationPhase } =>
            "migration from {source}{}: {}",
            target.as_ref().map(|target| format!(" to {target}")).unwrap_or_default(), phase.name();
        CancelledMove(slot: SlotId) => "the move of {slot} ends or is undone first";
        WordedByLeader(words: String) => "{words}";
    }

    /// Why the end of an instance is waited for.
    pub enum StopPurpose {
        Ordered(because: String) => "{because}";
        NodeLost(node: NodeId) => "{node} is lost";
        Move(target: NodeId) => "it moves to {target}";
        StartElsewhere => "it ends before it starts elsewhere";
        StartAgain => "it stops before it starts again";
        LastCopy => "its state is copied once nothing runs there";
        WordedByLeader(words: String) => "{words}";
    }

    /// Why an instance cannot start with its data, and what an operator can do.
    pub enum DataWait {
        Unreachable { home: UnreachableData, standbys: Vec<UnusedStandby>, remedy: DataRemedy }
            where lossless = home, other = remedy =>
            "{home}. {}{remedy}", standbys.iter().map(|standby| format!("{standby}. ")).collect::<Vec<_>>().concat();
        ChosenCopyRefused { slot: SlotId, node: NodeId, refusal: Refusal } where keep = Act::KeepData(slot.clone()) =>
            "the copy that was chosen for it is on {node}, which cannot take it: {refusal}. To withdraw the choice: \
             {keep}";
        Reverted { slot: SlotId, home: NodeId, standby: NodeId, is_standby_up: bool }
            where take = Act::UseCopy(slot.clone(), standby.clone(), None), keep = Act::KeepData(slot.clone()) =>
            "its data on {home} went back to an earlier state, as from a snapshot, and the standby copy on {standby} is \
             newer. To start on that copy and lose what was written after it{}: {take}. To lose every write since the \
             snapshot instead: {keep}",
            if *is_standby_up { String::new() } else { format!(", once {standby} is in reach again") };
        RevertedWithoutCopy { slot: SlotId, home: NodeId } where keep = Act::KeepData(slot.clone()) =>
            "its data on {home} went back to an earlier state, as from a snapshot, and no standby has a sound copy of the \
             later data. To start on them and lose every write since the snapshot: {keep}";
        MoveFailed { slot: SlotId, home: NodeId, refusal: Refusal, why: String }
            where migrate = Act::Migrate(slot.clone(), None) =>
            "its data are on {home}, which cannot take it ({refusal}), and moving them failed: {why}. To try again: \
             {migrate}";
        WordedByLeader(words: String) => "{words}";
    }

    pub enum UnreachableData {
        Lost(node: NodeId) where back = Act::BringBack(node.clone()) =>
            "its newest data are on {node}, which is lost, and it will start when {node} is back";
        LeftBehind(node: NodeId) where rejoin = Advice::for_left_behind(node) =>
            "its newest data are on {node}, which the recovery left behind: {rejoin}";
        ClonedLeftBehind(node: NodeId) where attest = Advice::for_cloned_left_behind(node) =>
            "its newest data are on {node}, which the recovery left behind: {attest}";
        Left(node: NodeId) => "its newest data were on {node}, which has left the cluster";
        CannotWrite(node: NodeId, trouble: DiskTrouble) =>
            "its newest data are on {node}, and {}", trouble.describe_with_remedy(node);
        Shutdown { node: NodeId, is_over: bool } =>
            "its newest data are on {node}, which {}, and it will start when {node} is back",
            if *is_over { "has shut down" } else { "is shutting down" };
        SilentInShutdown(node: NodeId) =>
            "its newest data are on {node}, which fell silent during its shutdown, and it will start when {node} is back";
        NotPrepared { node: NodeId, why: String, has_new_disk: bool } =>
            "{node} {}cannot provide its data: {why}",
            if *has_new_disk { "has joined with a new data directory, and " } else { "" };
    }

    /// Why an instance will not start on a standby copy without an operator.
    pub enum UnusedStandby {
        Lost(node: NodeId) => "Its standby {node} is lost too";
        NoCopy(node: NodeId) => "Its standby {node} reports no complete copy";
        Refuses(node: NodeId, refusal: Refusal) => "Its standby {node} cannot take it: {refusal}";
        PartnerWaits { node: NodeId, partner: SlotId } =>
            "The standby copy on {node} is not used, because {partner} runs with it and has no usable copy there";
        Suspect(node: NodeId) => "The standby copy on {node} is suspect: it may be damaged, because a disk trace missed a write";
        GivenUp(node: NodeId) => "The standby copy on {node} is from before other data were chosen";
        NoLossAllowed(node: NodeId) => "The standby copy on {node} is not used, because state.max_loss is 0s";
        Outdated(node: NodeId) => "The standby copy on {node} is from before the instance was last placed";
        UnknownAge(node: NodeId) =>
            "The standby copy on {node} is of unknown age, because that host rebooted or the cluster was recovered";
        TooOld { node: NodeId, lag: Millis, limit: Millis } =>
            "The standby copy on {node} lacks {}, and state.max_loss is {limit}", describe_lost_writes(Some(*lag));
    }

    pub enum DataRemedy {
        Rebuild(slot: SlotId) where empty = Act::StartEmpty(slot.clone()) =>
            "To rebuild it from the primary now: {empty}";
        Withdraw(slot: SlotId) where keep = Act::KeepData(slot.clone()) =>
            "To withdraw the choice of that copy, and start it on its newest data: {keep}";
        Restore(slot: SlotId) where restore = Act::Restore(slot.clone(), WantedBackup::Latest) =>
            "To start it on another node from the newest backup: {restore}";
        ChooseData(slot: SlotId) => "{}", write_referral("To start it on an older copy or empty instead", slot);
    }

    /// The relation to another service that holds up a start, a stop or a move.
    pub enum RelationWait {
        Unready { service: ServiceName, other: ServiceName, is_needed: bool, status: Unreadiness } where way = status =>
            "{service} {} {other}, which {status}", if *is_needed { "needs" } else { "starts after" };
        Deleted { service: ServiceName, other: ServiceName } => "{service} depends on {other}, which no longer exists";
        HostUnplaced { service: ServiceName, host: ServiceName } =>
            "{service} runs with {host}, which runs on no node now";
        StopUnproven { dependant: SlotId, service: ServiceName, node: NodeId } =>
            "{dependant} needs {service}, and nothing proves yet that {dependant} has stopped on {node}";
        EarlierWriter { writer: SlotId, service: ServiceName, node: NodeId } =>
            "{service} takes over data of {writer}, which first has to stop on {node}";
        StopsBefore { first: SlotId, slot: SlotId, relation: String } =>
            "{first} stops before {slot}, because it {relation}";
        MovesBefore { first: SlotId, slot: SlotId } => "{first} moves before {slot}";
        MovesWith(slot: SlotId, host: ServiceName) => "{slot} moves with {host}";
        WordedByLeader(words: String) => "{words}";
    }

    /// Why a service does not let those start that depend on it.
    pub enum Unreadiness {
        Stopped => "is stopped";
        Failed(name: ServiceName) where restart = Act::Restart(name.clone()) =>
            "has failed; to run it again: {restart}";
        Unfinished => "has not finished yet";
        AboutToStop => "is about to stop";
        Moving => "is moving";
        NoPrimary => "has no healthy primary";
        NoInstance => "has no healthy instance";
        UnhealthyOn(node: NodeId) => "is not healthy on {node}";
    }
}
