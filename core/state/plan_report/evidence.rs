//! The details of the waits for evidence, for a fencing and for the end of a recovery, and their wording.

use quorate_formats::facts::describe_unarmed;
use quorate_formats::sentences::describe_fencing_delay;
use quorate_model::evidence::NodeProof;
use quorate_model::facts::UnarmedReason;
use quorate_model::ids::{Epoch, NodeId, OperationId, Revision};
use quorate_model::patience::KeepReason;
use quorate_model::units::Millis;

use super::macros::{sent_as_sentence, worded};
use crate::{Act, RecoveryCause};

sent_as_sentence!(EvidenceStatus, FenceStatus, RecoverySummary, MissingStep);

worded! {
    /// How one kind of evidence stands.
    pub enum EvidenceStatus {
        StopAcknowledged(node: NodeId) => "{node} acknowledged the stop";
        StopOrdered { node: NodeId, because: String } => "{node} was told to stop ({because})";
        StopUnheard(node: NodeId) => "{node} was told to stop, but is not heard";
        NoStopOrdered(node: NodeId) => "{node} was not told to stop";

        Fenced(node: NodeId) => "{node} was read back as off";
        HeardDespiteProof(node: NodeId) => "{node} is heard, so it is not off";
        BeingFenced(operation: OperationId, status: FenceStatus) => "operation {operation}: {status}";
        NoFenceMethod(node: NodeId) => "{node} has no fence method";
        FencingFailed(node: NodeId) where fence = Act::Fence(node.clone()) =>
            "every fence method of {node} failed; to try again: {fence}";
        FencingNotAutomatic(node: NodeId) where fence = Act::Fence(node.clone()) =>
            "fencing.auto is off: {fence}";
        CanBeFenced(node: NodeId) where fence = Act::Fence(node.clone()) =>
            "{node} can be fenced: {fence}";

        Rebooted(node: NodeId) => "{node} is back in a new boot, and nothing of it runs there";
        SecondHost(node: NodeId) =>
            "a second host speaks as {node}, and its boot proves nothing; see: quorate why {node}";
        NotRebooted(node: NodeId) => "{node} has not come back in a new boot";

        SilentLongEnough(node: NodeId, wait: Millis) =>
            "{node} was silent for {}: its guard has killed it", wait.format_rounded();
        SilenceAwaited(node: NodeId, wait: Millis) => "{node} must be silent for {}", wait.format_rounded();
        SilenceUseless(why: UselessSilence) => "silence proves nothing here: {why}";
        NotLost(node: NodeId) => "{node} is not lost";
        NotLeading => "this node does not lead, so it has not listened long enough";

        Attested(node: NodeId, proof: NodeProof) => "{}", proof.describe(node);
        NotAttested(node: NodeId) where attest = Act::Attest(node.clone()) =>
            "if you know that {node} is dead: {attest}";

        WordedByLeader(words: String) => "{words}";
    }

    /// Why a node's guard cannot be relied on to have killed an instance.
    pub enum UselessSilence {
        Recovered => "since the recovery only its own report, a fence or an attestation counts";
        Critical => "a critical service keeps running without a lease";
        KeptByFile => "this service keeps running on a node that is cut off (on_isolation: keep)";
        Kept(reason: KeepReason) => "its node was last told to keep it running without a lease ({reason})";
        DeadlineUnconfirmed => "the node has not confirmed that it will stop the instance when its lease expires";
        ShutdownIsOff => "split_brain.autonomous_shutdown is off: nodes do not stop by themselves";
        ShutdownWasOff =>
            "split_brain.autonomous_shutdown was off when it was last heard, so it stops nothing by itself";
        OffForNode => "evidence.silence is off for this node";
        Unarmed(reason: Option<UnarmedReason>) =>
            "guard and twin have not both confirmed that they can kill it{}",
            reason.as_ref().map(|reason| format!(": {}", describe_unarmed(reason).why)).unwrap_or_default();
    }

    /// How far the fencing of a node is, or what holds it up.
    pub enum FenceStatus {
        Delayed(node: NodeId, delay: Millis) => "{}", describe_fencing_delay(node, *delay);
        Requested(node: NodeId) => "fencing of {node} is requested";
        TargetLeads(node: NodeId) => "{node} leads: another node leads first, then it is fenced";
        TargetNotLost(node: NodeId) => "{node} has to be declared lost first";
        TargetHeard(node: NodeId) => "{node} is heard again: letting it back in ends this";
        NoFencer { leader: NodeId } => "{leader} leads and may not fence before it is let back in or hands over";
        Withheld(why: String) => "held back: {why}";
        Attempt { by: NodeId, node: NodeId, attempt: u32, method: String, level: u32, levels: usize } =>
            "{by} fences {node} by {method} (level {level} of {levels}), attempt {attempt}";
        AttemptOfRemovedMethod { by: NodeId, node: NodeId, attempt: u32 } => "{by} fences {node}, attempt {attempt}";
        BetweenAttempts(node: NodeId, attempt: u32) => "fencing of {node} continues after attempt {attempt}";
        SwitchingOn { by: NodeId, node: NodeId } => "{node} was read back as off; {by} switches it on again";
        Off(node: NodeId) => "{node} was read back as off";
        Released(node: NodeId) => "fencing of {node} is not needed any more";
        Failed { node: NodeId, output: String } => "fencing of {node} failed: {output}";
        LeftToOperator { node: NodeId, why: String }
            where fence = Act::Fence(node.clone()), attest = Act::Attest(node.clone()) =>
            "fencing {node} failed: {why}; {fence} tries again, or if you know that it is \
             dead: {attest}";
        WordedByLeader(words: String) => "{words}";
    }

    pub enum RecoverySummary {
        Recovered { cause: RecoveryCause, kept: Revision, epoch: Epoch } =>
            "the cluster was {cause} at revision {kept} and goes on in epoch {epoch}";
        WordedByLeader(words: String) => "{words}";
    }

    /// What has to happen before it is known what runs on a node after a recovery.
    pub enum MissingStep {
        JoinAnew => "has to join anew, be fenced or attested dead";
        Report => "not heard since";
        Inventory => "heard, its inventory is taken next";
        Rejoin => "heard, and let back in once it stopped what is not its own";
        Nothing => "settled";
        WordedByLeader(words: String) => "{words}";
    }
}
