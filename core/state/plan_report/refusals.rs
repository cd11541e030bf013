//! The details of the refusals of placement, and their wording.

use core::net::IpAddr;

use quorate_model::disk::DiskTrouble;
use quorate_model::ids::{NodeId, OperationId, ServiceName, SlotId};
use quorate_model::observation::Unavailable;
use quorate_model::probes::ProcessNeed;
use quorate_model::room::RoomShortage;
use quorate_model::spec::ExecutorKind;

use super::Refusal;
use super::macros::{sent_as_sentence, worded};
use crate::Prerequisite;

sent_as_sentence!(NodeDoubt, NodeUnfitness, RelationConflict);

worded! {
    /// Why a node takes no work at all for now.
    pub enum NodeDoubt {
        NotAdmitted => "not admitted";
        Removed => "no longer a node of the cluster";
        Unsettled => "what runs there is not known since the cluster was recovered";
        Fenced => "fenced";
        Attested => "declared dead";
        ShuttingDown => "shutting down";
        ShutDown => "shut down";
        Lost => "lost";
        Suspect(why: Option<String>) => "suspect: {}", why.as_deref().unwrap_or("silent");
        NotJudged => "not judged yet";
        NotHeard => "not heard by this leader yet";
        SoftwareUnchecked => "it has not checked its installed programs yet";
        Rebooted => "rebooted and not let back in yet";
        LeaseExpired => "its lease ran out and it is not let back in yet";
        ToBeFenced(operation: OperationId) => "to be fenced by operation {operation}";
        WordedByLeader(words: String) => "{words}";
    }

    /// What a node lacks in order to run a service.
    pub enum NodeUnfitness {
        NoExecutor(kind: ExecutorKind) => "no executor {kind} there";
        ExecutorUnavailable(kind: ExecutorKind, cause: Unavailable) =>
            "{kind} is unavailable: {}; {}", cause.why, cause.remedy;
        CannotWrite(node: NodeId, trouble: Box<DiskTrouble>) => "{}", trouble.describe_with_remedy(node);
        NoRoom(shortage: RoomShortage) => "no room for its data: {shortage}";
        Lacks(prerequisite: Box<Prerequisite>) => "{}", prerequisite.describe_lack();
        LacksSoftware(need: Box<ProcessNeed>) => "{}; run `quorate doctor` on that host", need.describe_lack();
        NoCatalogue => "an agent has no catalogue to render templates from";
        Cell(obstacle: CellObstacle) => "a cell takes {obstacle}";
        UnpinnedData(cell: NodeId) =>
            "a cell takes {} only with the constraint node == {cell}, since that could not leave again",
            CellObstacle::StateFolder;
        AddressInCell => "a cell cannot hold a floating address";
        MayNotAddAddresses => "the node may not add addresses; run it as root, or with CAP_NET_ADMIN and CAP_NET_RAW";
        NoLink { interface: String, ip: IpAddr } => "{interface}, the interface for {ip}, has no link";
        OwnerAbsent { owner: ServiceName, has_primary: bool } =>
            "no {} of {owner} runs there", if *has_primary { "primary" } else { "healthy instance" };

        // These come with their words: from the node's rules or plugins, from its networks, or from the leader.
        RulesOrPlugins(words: String) => "{words}";
        NoNetwork(words: String) => "{words}";
        WordedByLeader(words: String) => "{words}";
    }

    /// Why a cell cannot take a service. A cell restarts instances by itself, and shares no files with its parent.
    pub enum CellObstacle {
        Ends => "no work that ends";
        Companion => "nothing with placement.with";
        Assets => "nothing with an artifact or configuration";
        Ports => "nothing with named or automatic ports";
        Hooks => "nothing with primary, before_start or after_stop";
        Withdrawal => "nothing with health.on_failure: withdraw";
        StateFolder => "a state folder";
    }

    /// The relation that rules a node out.
    pub enum RelationConflict {
        Apart { service: ServiceName, other: ServiceName } => "{service} stays apart from {other}, which is there";
        HostAbsent { service: ServiceName, host: ServiceName } => "{service} runs with {host}, which is not there";
        PartnerInTheWay(partner: SlotId) =>
            "{} is exclusive, and {partner} has to stop or finish its move first", partner.service;
        BoundElsewhere(slot: SlotId) => "{slot} belongs on another node";
        CompanionRefused { companion: ServiceName, service: ServiceName, why: Box<Refusal> } =>
            "{companion} runs with {service}, and does not fit there: {why}";
        WordedByLeader(words: String) => "{words}";
    }
}
