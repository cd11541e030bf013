//! Builds the headline: the one sentence above all tables. Without a quorum it never reports a healthy cluster.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::patience::Patience;
use quorate_model::reach::LinkVerdictKind;
use quorate_model::units::Millis;
use quorate_state::event::{Event, EventAudience, Severity};
use quorate_state::plan_report::{Subject, WaitCause, WaitReason};

use crate::context::{OtherSide, ViewContext};
use crate::link_model::SideView;
use crate::model::{ClusterView, Headline, NodeState, NodeView, ServiceView};
use crate::primary_model::PrimaryPhase;
use crate::rollouts::describe_failed_deploy;
use crate::shutdown_model::ShutdownView;
use crate::totals::ServiceTotals;
use crate::wording::{format_count, join_with_and, round_to_seconds};
use crate::words::VerdictWord;
use crate::{host_alerts, nodes, releases, without_quorum, work};

/// True if the viewing node has left its cluster.
pub fn has_left_cluster(view: &ClusterView) -> bool {
    view.verdict.word == VerdictWord::Left
}

pub(super) struct HeadlinePart {
    pub level: Severity,
    /// The headline's word if no other part is more severe.
    word: VerdictWord,
    pub sentence: String,
}

impl HeadlinePart {
    fn new(level: Severity, sentence: String) -> HeadlinePart {
        let word = match level {
            Severity::Ok | Severity::Notice => VerdictWord::Healthy,
            Severity::Warning | Severity::Critical => VerdictWord::Degraded,
        };
        HeadlinePart { level, word, sentence }
    }
}

/// Builds the headline from a view in which everything else is filled in.
pub(super) fn build_headline(
    ctx: &ViewContext<'_>,
    view: &ClusterView,
    totals: &ServiceTotals,
    troubled_jobs: &BTreeSet<ServiceName>,
) -> Headline {
    if view.cluster.id.0.is_empty() {
        let sentence = format!("{} belongs to no cluster yet: bootstrap one here, or join one", view.me);
        return Headline { level: Severity::Warning, word: VerdictWord::NoCluster, sentence };
    }
    if ctx.input.removed {
        let sentence = format!(
            "{} has left this cluster or was left behind by a recovery, and shows what it last knew. To have it join \
             again, get a token from `quorate join-token` on a member, and run on its host: quorate join",
            view.me
        );
        return Headline { level: Severity::Warning, word: VerdictWord::Left, sentence };
    }
    if !view.standing.quorum {
        return headline_without_quorum(ctx, view);
    }
    // A follower hears of everything through the leader, so nothing else that it could say is current.
    if let Some(leader) = ctx.find_silent_leader() {
        let sentence = format!("{} has lost contact with the leader {leader}, and is checking why", view.me);
        return Headline { level: Severity::Warning, word: VerdictWord::Checking, sentence };
    }
    let single = [
        recovery_part(view),
        links_part(view),
        Some(nodes_part(ctx, view)),
        alarm_part(ctx),
        divergence_part(ctx),
        parent_part(view),
        plugins_part(view),
        Some(services_part(view, totals)),
        jobs_part(view, troubled_jobs),
        backups_part(view),
    ];
    let of_hosts = host_alerts::list_for_headline(ctx)
        .into_iter()
        .map(|alert| HeadlinePart::new(alert.level, alert.text));
    let mut parts: Vec<HeadlinePart> = of_hosts.chain(single.into_iter().flatten()).collect();
    parts.extend(work::describe_operations(ctx, view).into_iter().map(|(level, sentence)| {
        let word = if level == Severity::Warning { VerdictWord::Stuck } else { VerdictWord::Moving };
        HeadlinePart { level, word, sentence }
    }));
    parts.extend(fault_tolerance_part(ctx, view));
    parts.extend(
        releases::describe_mixed_releases(view).map(|sentence| HeadlinePart::new(Severity::Notice, sentence)),
    );
    parts.extend(failed_deploy_part(view, totals));
    // Problems come first, because a narrow screen cuts the sentence off.
    parts.sort_by_key(|part| part.level < Severity::Warning);
    let level = parts.iter().map(|part| part.level).max().unwrap_or(Severity::Ok);
    // During an outage, what is well is noise.
    parts.retain(|part| level < Severity::Critical || part.level > Severity::Ok);
    // Only the most severe parts supply the word, so `Moving` and `Stuck` appear only if nothing worse does.
    let word = [VerdictWord::Down, VerdictWord::Degraded, VerdictWord::Stuck, VerdictWord::Moving]
        .into_iter()
        .find(|word| parts.iter().any(|part| part.level == level && part.word == *word));
    Headline {
        level,
        word: word.unwrap_or(VerdictWord::Healthy),
        sentence: parts.into_iter().map(|part| part.sentence).collect::<Vec<_>>().join(". "),
    }
}

fn headline_without_quorum(ctx: &ViewContext<'_>, view: &ClusterView) -> Headline {
    let me = ctx.me();
    let quorum_status = &view.standing;
    let left = quorum_status.lease_left_ms;
    let claim_count = ctx.granted_to(me).claims as usize;
    let own = match (claim_count, left) {
        (0, _) => format!("{me} runs nothing"),
        (_, 0) => {
            format!("The lease of {me} has ended, so {me} {}", describe_lease_end(ctx, "keeps", "stops"))
        }
        (_, left) => format!(
            "The lease of {me} ends in {}; then {me} {}",
            round_to_seconds(Millis(left)).format_rounded(),
            describe_lease_end(ctx, "will keep", "will stop")
        ),
    };
    let own = without_quorum::describe_what_is_left(ctx, &view.countdowns).unwrap_or(own);
    let raft = &ctx.input.observed.raft;
    let leading = raft.leading;
    let silent = round_to_seconds(Millis(quorum_status.data_age_ms)).format_rounded();
    let split = describe_partition(view).map(|split| format!("{split}. ")).unwrap_or_default();
    if quorum_status.is_electing() {
        let is_new_leader = leading && (raft.is_catching_up || raft.quorum_ack_age.is_none());
        let cause = match leading {
            true if is_new_leader => {
                format!("{me} was elected leader, and is still catching up with the log")
            }
            true => format!("{me} is the leader, but no quorum has acknowledged it for {silent}"),
            false => {
                format!("{me} has not heard from a leader for {silent}; an election is probably in progress")
            }
        };
        let level = if left > 0 { Severity::Warning } else { Severity::Critical };
        let word = if leading && !is_new_leader { VerdictWord::Unanswered } else { VerdictWord::Electing };
        return Headline { level, word, sentence: format!("{split}{cause}. Writes wait. {own}") };
    }
    let way = ctx.quorum_advice.as_deref().unwrap_or_default();
    let way = match ctx.other_side() {
        OtherSide::CannotDecide => {
            format!("To get quorum back: {way}; if they are lost for good: {}", recover_command(ctx))
        }
        // A node cannot tell the death of the only voter from a cut, and has no other way to continue.
        OtherSide::MayDecide | OtherSide::Unknown if quorum_status.voters == 1 => {
            format!("{way}; if it is lost for good: {}", recover_command(ctx))
        }
        OtherSide::MayDecide | OtherSide::Unknown => way.to_owned(),
    };
    Headline {
        level: Severity::Critical,
        word: VerdictWord::NoQuorum,
        sentence: format!(
            "{split}Writes are refused here: {me} hears {} of {} and needs {}. {own}. {way}",
            quorum_status.voters_heard,
            format_count(quorum_status.voters as usize, "voter", "voters"),
            quorum_status.voters_needed
        ),
    }
}

/// The command that previews a forced quorum of the nodes with a log that the viewer hears.
fn recover_command(ctx: &ViewContext<'_>) -> String {
    let heard = ctx.state.log_keepers().filter(|(_, record)| ctx.can_hear(record.raft_id));
    let survivors: Vec<&str> = heard.map(|(node, _)| node.as_str()).collect();
    format!("quorate raft recover --survivors {}", survivors.join(","))
}

/// Says what the viewing node does with its instances without a lease, in the tense of the two verbs.
pub(super) fn describe_lease_end(ctx: &ViewContext<'_>, keep: &str, stop: &str) -> String {
    if ctx.state.are_deadlines_lifted(ctx.me()) {
        return format!("probably {keep} its instances running (split_brain.autonomous_shutdown is off)");
    }
    let claims = || ctx.state.claims_on_node(ctx.me());
    if claims().any(|(slot, claim)| ctx.state.patience_of(slot, claim) != Patience::NONE) {
        let kept = claims().filter(|(_, claim)| claim.critical).count();
        return match (kept, claims().count() - kept) {
            (_, 0) => format!("{keep} its instances running"),
            (0, _) => format!("{stop} each of its instances at its deadline"),
            (_, stopped) => {
                format!("{keep} {kept} of its instances running and {stop} {stopped}, each at its deadline")
            }
        };
    }
    let mut own = ctx.state.slots.claimed_by(ctx.me()).filter_map(|slot| ctx.service_of(slot));
    let kept =
        if own.any(|it| it.spec.keep_on_isolation) { " and those with on_isolation: keep" } else { "" };
    format!("{stop} its instances, except critical ones{kept}")
}

/// Reports an open recovery. This part leads the headline until every node is accounted for.
pub(super) fn recovery_part(view: &ClusterView) -> Option<HeadlinePart> {
    let recovery = view.cluster.recovery.as_ref().filter(|recovery| recovery.open)?;
    Some(HeadlinePart::new(
        Severity::Warning,
        format!(
            "The cluster was {} (epoch {}): acknowledged writes after revision {} may be gone, and nothing \
             exclusive starts before it is known what runs on {}",
            recovery.what,
            recovery.epoch,
            recovery.last_revision,
            join_with_and(recovery.unheard.iter())
        ),
    ))
}

/// Reports absent and cordoned nodes. A node counts as alive only while it is heard.
fn nodes_part(ctx: &ViewContext<'_>, view: &ClusterView) -> HeadlinePart {
    let away = |node: &&Arc<NodeView>| match node.state {
        NodeState::Fenced => {
            ctx.state.nodes.get(&node.name)?.proof().map(|proof| nodes::describe_proof(&node.name, proof))
        }
        NodeState::Lost if node.shutdown.is_some() => Some(node.why.verdict.clone()),
        NodeState::Lost => Some(format!("{} is lost", node.name)),
        NodeState::Suspect => Some(node.why.verdict.clone()),
        NodeState::Alive if node.name != view.me && !ctx.can_reach(&node.name) => {
            Some(format!("{} is not heard", node.name))
        }
        NodeState::Alive => None,
    };
    let away: Vec<String> = view.nodes.values().filter_map(|node| away(&node)).collect();
    let total = view.nodes.len();
    let list_shutdowns = |shutdown| view.nodes.values().filter(move |node| node.shutdown == Some(shutdown));
    let (mut level, mut alive) = match (away.len(), total) {
        (0, 1) => (Severity::Ok, "The only node is alive".to_owned()),
        (0, _) => (Severity::Ok, format!("All {total} nodes are alive")),
        (gone, _) => {
            let is_planned = gone == list_shutdowns(ShutdownView::Complete).count();
            let level = if is_planned { Severity::Notice } else { Severity::Warning };
            (level, format!("{} ({} of {total} alive)", away.join("; "), total - gone))
        }
    };
    for node in list_shutdowns(ShutdownView::InProgress).filter(|node| node.state == NodeState::Alive) {
        level = level.max(Severity::Notice);
        alive = format!("{alive}; {}", node.why.verdict);
    }
    match work::describe_cordoned_nodes(ctx, view) {
        Some(cordoned) => HeadlinePart::new(level.max(Severity::Notice), format!("{alive}; {cordoned}")),
        None => HeadlinePart::new(level, alive),
    }
}

fn alarm_part(ctx: &ViewContext<'_>) -> Option<HeadlinePart> {
    let alarm = ctx.state.events.iter().rev().find(|record| matches!(record.event, Event::Alarm(_)))?;
    Some(HeadlinePart::new(Severity::Critical, alarm.describe(EventAudience::View)))
}

fn parent_part(view: &ClusterView) -> Option<HeadlinePart> {
    let why = view.nodes.values().find_map(|node| node.parent_trouble.as_ref())?;
    Some(HeadlinePart::new(Severity::Warning, format!("This cell cannot reach its parent: {why}")))
}

fn plugins_part(view: &ClusterView) -> Option<HeadlinePart> {
    let mut alive = view.nodes.values().filter(|node| node.state == NodeState::Alive);
    let (node, why) =
        alive.find_map(|node| Some((node, node.plugins.values().find_map(|it| it.trouble.as_ref())?)))?;
    Some(HeadlinePart::new(Severity::Warning, format!("On {}, {why}", node.name)))
}

fn backups_part(view: &ClusterView) -> Option<HeadlinePart> {
    let of_data = view
        .data
        .values()
        .filter_map(|data| Some((data.instance.as_str(), data.backups.as_ref()?.describe_trouble(view.at)?)));
    let of_nodes = view.cluster.backups.iter().filter_map(|(name, status)| {
        view.nodes.get(name).filter(|node| node.state == NodeState::Alive && !node.drained)?;
        Some((name.as_str(), status.describe_trouble(view.at)?))
    });
    let mut troubles = of_data.chain(of_nodes);
    let (name, why) = troubles.next()?;
    let more = match troubles.count() {
        0 => String::new(),
        more => format!(
            ". {}",
            format_count(more, "other backup needs attention", "other backups need attention")
        ),
    };
    Some(HeadlinePart::new(Severity::Warning, format!("The backup of {name} {why}{more}")))
}

/// Reports a node whose State differs from that of the other nodes.
fn divergence_part(ctx: &ViewContext<'_>) -> Option<HeadlinePart> {
    let of_node =
        |subject: &&Subject| matches!(subject, Subject::Node(node) if ctx.state.nodes.contains_key(node));
    let waiting = ctx.input.waiting.keys().filter(of_node).flat_map(|node| ctx.current_waits(node));
    let alarms = waiting.filter_map(|waiting| match waiting.cause {
        WaitCause::Operator(reason @ WaitReason::Diverged(..)) => Some(reason.to_string()),
        _ => None,
    });
    alarms.map(|detail| HeadlinePart::new(Severity::Critical, detail)).next()
}

fn services_part(view: &ClusterView, totals: &ServiceTotals) -> HeadlinePart {
    let mut bad: Vec<&Arc<ServiceView>> =
        totals.troubled.iter().filter_map(|name| view.services.get(name)).collect();
    bad.sort_by(|one, two| {
        two.verdict
            .level
            .cmp(&one.verdict.level)
            .then(two.priority.cmp(&one.priority))
            .then(one.name.cmp(&two.name))
    });
    let Some(worst) = bad.first() else { return healthy_services_part(view, totals) };
    let more = match bad.len() - 1 {
        0 => String::new(),
        more => format!(
            ". {}",
            format_count(more, "other service needs attention", "other services need attention")
        ),
    };
    let Headline { level, word, sentence } = &worst.verdict;
    let stuck = bad.iter().all(|service| service.verdict.word == VerdictWord::Stuck);
    let subject = format!("{} ({})", worst.name, worst.priority);
    let is_electing = worst.primary.as_ref().is_some_and(|primary| primary.phase == PrimaryPhase::Electing);
    let description = match word {
        VerdictWord::Stuck => sentence.clone(),
        VerdictWord::Displaced | VerdictWord::Exposed => format!("{subject}: {sentence}"),
        // The sentence of an election already says that there is no primary.
        VerdictWord::NoPrimary if is_electing => format!("{subject}: {sentence}"),
        VerdictWord::NoPrimary => format!("{subject} has no primary: {sentence}"),
        VerdictWord::NoWrites => format!("{subject} accepts no writes: {sentence}"),
        VerdictWord::Failed => format!("{subject} has failed: {sentence}"),
        _ => format!("{subject} is {word}: {sentence}"),
    };
    let word = match level {
        Severity::Critical => VerdictWord::Down,
        _ if stuck => VerdictWord::Stuck,
        _ => VerdictWord::Degraded,
    };
    HeadlinePart { level: *level, word, sentence: format!("{description}{more}") }
}

/// Reports the newest deploy that failed and was rolled back, until that service is deployed again.
fn failed_deploy_part(view: &ClusterView, totals: &ServiceTotals) -> Option<HeadlinePart> {
    let services = totals.rolled_back.iter().filter_map(|name| view.services.get(name));
    let newest = services.max_by_key(|service| service.versions.first().map(|version| version.at))?;
    let more = match totals.rolled_back.len() - 1 {
        0 => String::new(),
        more => {
            format!(" ({} rolled back too)", format_count(more, "other service was", "other services were"))
        }
    };
    Some(HeadlinePart::new(Severity::Notice, describe_failed_deploy(newest)? + &more))
}

fn jobs_part(view: &ClusterView, troubled: &BTreeSet<ServiceName>) -> Option<HeadlinePart> {
    let jobs = troubled.iter().rev().filter_map(|name| view.jobs.get(name));
    let Some(first) = jobs.max_by_key(|job| job.verdict.level) else {
        return (!view.jobs.is_empty())
            .then(|| HeadlinePart::new(Severity::Ok, format_count(view.jobs.len(), "job", "jobs")));
    };
    let more = match troubled.len() - 1 {
        0 => String::new(),
        more => {
            format!(". {}", format_count(more, "other job needs attention", "other jobs need attention"))
        }
    };
    Some(HeadlinePart::new(first.verdict.level, format!("Job {}{more}", first.why.verdict)))
}

/// Summarises the services when none has a problem; some instances may still be starting or moving.
fn healthy_services_part(view: &ClusterView, totals: &ServiceTotals) -> HeadlinePart {
    let ServiceTotals { healthy, wanted, .. } = *totals;
    let sentence = match view.services.len() {
        0 => "No service is deployed".to_owned(),
        total => format!(
            "{}, {healthy} of {} healthy",
            format_count(total, "service", "services"),
            format_count(wanted as usize, "instance", "instances")
        ),
    };
    match healthy < wanted {
        true => HeadlinePart { level: Severity::Notice, word: VerdictWord::Moving, sentence },
        false => HeadlinePart::new(Severity::Ok, sentence),
    }
}

/// Warns if the cluster cannot lose another voter.
fn fault_tolerance_part(ctx: &ViewContext<'_>, view: &ClusterView) -> Option<HeadlinePart> {
    let quorum_status = &view.standing;
    if quorum_status.voters_spare > 0 {
        return None;
    }
    let (level, sentence) = match (ctx.state.fault_tolerance(), quorum_status.voters) {
        (Some(why), _) if view.nodes.len() == 1 => (Severity::Notice, why),
        (Some(why), _) => (Severity::Warning, why),
        (None, 1) => {
            (Severity::Notice, "One voter only: nothing fails over until two more nodes vote".to_owned())
        }
        (None, _) => (Severity::Warning, "No voter to spare: losing one more costs quorum".to_owned()),
    };
    Some(HeadlinePart::new(level, sentence))
}

/// Reports network problems between nodes. Failed nodes are reported by `nodes_part`.
pub(super) fn links_part(view: &ClusterView) -> Option<HeadlinePart> {
    let mut found = view.links.verdicts.iter().filter(|verdict| !verdict.kind.is_about_one_node());
    let worst = found.next()?;
    let more = match found.count() {
        0 => String::new(),
        more => format!("; {} more", format_count(more, "network problem", "network problems")),
    };
    if let Some(split) = describe_partition(view) {
        return Some(HeadlinePart::new(Severity::Critical, format!("{split}{more}")));
    }
    Some(HeadlinePart::new(Severity::Warning, format!("{}{more}", worst.evidence.join("; "))))
}

/// Describes the network partition and its sides, if there is one.
fn describe_partition(view: &ClusterView) -> Option<String> {
    let cut = view.links.verdicts.iter().find(|verdict| verdict.kind == LinkVerdictKind::CleanPartition)?;
    let describe = |side: &SideView| {
        let nodes: Vec<&str> = side.nodes.iter().map(NodeId::as_str).collect();
        format!("{} ({} of {} voters)", nodes.join(", "), side.voters, side.voters_total)
    };
    let own = view.links.sides.iter().filter(|side| side.mine).map(|side| match side.quorum {
        true => format!("you are on the majority side, which has quorum: {}", describe(side)),
        false if side.voters * 2 > side.voters_total => {
            format!("you are on the majority side, which has no leader yet: {}", describe(side))
        }
        false => format!("you are on the minority side: {}", describe(side)),
    });
    // Nothing is heard from another side, so its quorum is a guess. That it has too few voters is certain.
    let others = view.links.sides.iter().filter(|side| !side.mine && (side.nodes.len() > 1 || side.quorum));
    let others = others.map(|side| match side.quorum {
        true => format!("The other side probably has quorum: {}", describe(side)),
        false => format!("Cut off without quorum: {}", describe(side)),
    });
    Some(format!(
        "SPLIT-BRAIN for {}: {}",
        round_to_seconds(Millis(cut.since_ms)).format_rounded(),
        own.chain(others).collect::<Vec<_>>().join(". ")
    ))
}
