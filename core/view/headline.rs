//! Builds the headline: the one sentence above all tables. It words the problems of the view, followed by what is well
//! and by planned work. Only a problem makes it a warning, and every problem does.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::ids::ServiceName;
use quorate_model::patience::Patience;
use quorate_model::units::Millis;
use quorate_state::event::Severity;

use crate::context::{OtherSide, ViewContext};
use crate::model::cluster::{ClusterView, Headline, NodeState, NodeView, ServiceView};
use crate::model::primaries::PrimaryPhase;
use crate::model::shutdowns::ShutdownView;
use crate::network::link_problems::describe_partition;
use crate::nodes::rows as nodes;
use crate::nodes::upgrades as releases;
use crate::nodes::without_quorum;
use crate::nodes::work;
use crate::releases::rollouts::describe_failed_deploy;
use crate::totals::ServiceTotals;
use crate::trouble::cluster_problems::NO_SPARE_VOTER;
use crate::trouble::problem::{Problem, ProblemKind, ProblemSubject};
use crate::wording::phrases::{MAX_NAMED, format_count, round_to_seconds};
use crate::wording::words::VerdictWord;

struct HeadlinePart {
    level: Severity,
    /// The headline's word if no other part is more severe.
    word: VerdictWord,
    sentence: String,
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

/// The part of the headline that words a problem.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Section {
    /// These are put in front of any headline, also of one without a quorum.
    Disks,
    Hosts,
    Network,
    Nodes,
    Others,
    Services,
    Jobs,
    Backups,
    Operations,
    Voters,
}

fn find_section(view: &ClusterView, problem: &Problem, totals: &ServiceTotals) -> Section {
    match (&problem.kind, &problem.subject) {
        _ if view.find_failed_release(problem).is_some() => Section::Others,
        (ProblemKind::Disk, _) => Section::Disks,
        (ProblemKind::Recovery | ProblemKind::AwaitedHosts, _) | (_, ProblemSubject::Links) => {
            Section::Network
        }
        (ProblemKind::NodeUnheard | ProblemKind::NodeSuspect | ProblemKind::NodeLost, _) => Section::Nodes,
        (ProblemKind::Backup, _) => Section::Backups,
        (ProblemKind::NoSpareVoter, _) => Section::Voters,
        (ProblemKind::Diverged | ProblemKind::Plugin, _) => Section::Others,
        (_, ProblemSubject::Node(_)) => Section::Hosts,
        (_, ProblemSubject::Service(name)) if totals.troubled.contains(name) => Section::Services,
        (_, ProblemSubject::Job(_)) => Section::Jobs,
        (_, ProblemSubject::Operation(_)) => Section::Operations,
        (_, ProblemSubject::Cluster | ProblemSubject::Service(_) | ProblemSubject::Instance(_)) => {
            Section::Others
        }
    }
}

/// Words the first few problems, and counts the others.
fn word_problems(problems: &[&Problem]) -> Vec<HeadlinePart> {
    let word_problem = |problem: &&Problem| {
        let mut part = HeadlinePart::new(problem.level, problem.describe());
        match problem.kind {
            ProblemKind::StuckOperation => part.word = VerdictWord::Stuck,
            ProblemKind::Backup => part.sentence.insert_str(0, "The "),
            ProblemKind::Parent | ProblemKind::Plugin => {
                part.sentence.get_mut(..1).into_iter().for_each(str::make_ascii_uppercase);
            }
            _ => {}
        }
        part
    };
    let mut parts: Vec<HeadlinePart> = problems.iter().take(MAX_NAMED).map(word_problem).collect();
    if let Some(last) = parts.last_mut().filter(|_| problems.len() > MAX_NAMED) {
        last.sentence +=
            &format!(" (and {})", format_count(problems.len() - MAX_NAMED, "more problem", "more problems"));
    }
    parts
}

/// Builds the headline from a view in which everything else is filled in, and from its problems.
pub(super) fn build_headline(
    ctx: &ViewContext<'_>,
    view: &ClusterView,
    problems: &[Problem],
    totals: &ServiceTotals,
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
    let of = |section| {
        Vec::from_iter(problems.iter().filter(|problem| find_section(view, problem, totals) == section))
    };
    let mut parts = word_problems(&of(Section::Hosts));
    parts.extend(word_problems(&of(Section::Network)));
    parts.push(nodes_part(ctx, view, &of(Section::Nodes)));
    parts.extend(word_problems(&of(Section::Others)));
    parts.push(services_part(view, &of(Section::Services), totals));
    parts.extend(maintenance_part(totals));
    parts.extend(jobs_part(view, &of(Section::Jobs)));
    let clones = Some(view.cluster.clones.len()).filter(|count| *count > 0);
    parts.extend(clones.map(|count| HeadlinePart::new(Severity::Ok, format_count(count, "clone", "clones"))));
    parts.extend(word_problems(&of(Section::Backups)));
    parts.extend(word_problems(&of(Section::Operations)));
    let moving = |sentence| HeadlinePart { level: Severity::Notice, word: VerdictWord::Moving, sentence };
    parts.extend(work::describe_operations(ctx, view, &of(Section::Operations)).into_iter().map(moving));
    parts.extend(
        word_problems(&of(Section::Voters))
            .pop()
            .or_else(|| spare_voters_part(ctx, view, &of(Section::Nodes))),
    );
    parts.extend(
        releases::describe_mixed_releases(view).map(|sentence| HeadlinePart::new(Severity::Notice, sentence)),
    );
    if problems.iter().all(|problem| problem.kind != ProblemKind::FailedDeploy) {
        parts.extend(failed_deploy_part(view, totals));
        let taken_back =
            view.list_production_releases().filter_map(|it| Some((it.failure.as_ref()?.taken_back_at?, it)));
        let newest = taken_back.max_by_key(|(at, _)| *at);
        parts.extend(newest.map(|(_, release)| HeadlinePart::new(Severity::Notice, release.describe())));
    }
    let reverts = crate::trouble::host_alerts::list_past_reverts(ctx, None).into_iter().take(MAX_NAMED);
    parts.extend(reverts.map(|note| HeadlinePart::new(Severity::Notice, note)));
    // Problems come first, because a narrow screen cuts the sentence off.
    parts.sort_by_key(|part| part.level < Severity::Warning);
    let level = parts.iter().map(|part| part.level).max().unwrap_or(Severity::Ok);
    // During an outage, what is well is noise.
    parts.retain(|part| level < Severity::Critical || part.level > Severity::Ok);
    // Only the most severe parts supply the word, so `Moving` and `Stuck` appear only if nothing worse does.
    let word = [
        VerdictWord::Down,
        VerdictWord::Degraded,
        VerdictWord::Stuck,
        VerdictWord::Moving,
        VerdictWord::Reduced,
    ]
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

/// Reports absent and cordoned nodes. A node counts as alive only while it is heard.
fn nodes_part(ctx: &ViewContext<'_>, view: &ClusterView, problems: &[&Problem]) -> HeadlinePart {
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
            let level = problems.first().map_or(Severity::Notice, |worst| worst.level);
            (level, format!("{} ({} of {total} alive)", away.join("; "), total - gone))
        }
    };
    for node in list_shutdowns(ShutdownView::InProgress).filter(|node| node.state == NodeState::Alive) {
        level = level.max(Severity::Notice);
        alive = format!("{alive}; {}", node.why.verdict);
    }
    let mut part = match work::describe_cordoned_nodes(ctx, view) {
        Some(cordoned) => HeadlinePart::new(level.max(Severity::Notice), format!("{alive}; {cordoned}")),
        None => HeadlinePart::new(level, alive),
    };
    // A script that reboots one host after another waits for the word `healthy`.
    if problems.is_empty() && !away.is_empty() {
        part.word = VerdictWord::Reduced;
    }
    part
}

fn services_part(view: &ClusterView, problems: &[&Problem], totals: &ServiceTotals) -> HeadlinePart {
    let names = problems.iter().filter_map(|problem| match &problem.subject {
        ProblemSubject::Service(name) => Some(name),
        _ => None,
    });
    let names: BTreeSet<&ServiceName> = names.collect();
    let mut bad: Vec<&Arc<ServiceView>> =
        names.into_iter().filter_map(|name| view.services.get(name)).collect();
    bad.sort_by_key(|service| Reverse((service.verdict.level, service.priority)));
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
        Severity::Critical if !bad.iter().all(|it| it.verdict.level < *level || it.serves_in_part()) => {
            VerdictWord::Down
        }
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

fn maintenance_part(totals: &ServiceTotals) -> Option<HeadlinePart> {
    let first = totals.in_maintenance.first()?;
    let sentence = match totals.in_maintenance.len() - 1 {
        0 => format!("{first} is in maintenance"),
        more => format!(
            "{first} and {} are in maintenance",
            format_count(more, "other service", "other services")
        ),
    };
    Some(HeadlinePart::new(Severity::Notice, sentence))
}

fn jobs_part(view: &ClusterView, troubled: &[&Problem]) -> Option<HeadlinePart> {
    let Some(first) = troubled.first() else {
        return (!view.jobs.is_empty())
            .then(|| HeadlinePart::new(Severity::Ok, format_count(view.jobs.len(), "job", "jobs")));
    };
    let more = match troubled.len() - 1 {
        0 => String::new(),
        more => {
            format!(". {}", format_count(more, "other job needs attention", "other jobs need attention"))
        }
    };
    Some(HeadlinePart::new(first.level, format!("Job {}{more}", first.cause)))
}

/// Summarises the services when none has a problem; some instances may still be starting or moving.
fn healthy_services_part(view: &ClusterView, totals: &ServiceTotals) -> HeadlinePart {
    let ServiceTotals { healthy, wanted, .. } = *totals;
    let sentence = match view.services.len().saturating_sub(totals.helpers) {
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

/// Notes that the cluster cannot lose another voter. That is as severe as the absence of nodes that has led to it.
fn spare_voters_part(ctx: &ViewContext<'_>, view: &ClusterView, absent: &[&Problem]) -> Option<HeadlinePart> {
    if view.standing.voters_spare > 0 {
        return None;
    }
    let sentence = ctx.state.fault_tolerance().unwrap_or_else(|| match view.standing.voters {
        1 => "One voter only: nothing fails over until two more nodes vote".to_owned(),
        _ => NO_SPARE_VOTER.to_owned(),
    });
    Some(HeadlinePart::new(absent.first().map_or(Severity::Notice, |worst| worst.level), sentence))
}
