//! The status lines of a node that cannot decide: it has no cluster, no leader or no quorum. What happens on another side
//! is a guess, and says "probably".

use std::collections::BTreeSet;

use quorate_model::ids::{NodeId, ServiceName};
use quorate_state::Act;
use quorate_state::plan_report::{ChoiceAction, Comeback, Decision, Question};
use quorate_view::{ClusterView, LinkVerdictKind, NodeState, NodeView, Severity, SideView, VerdictWord};

use super::hosts::word_strain;
use super::silence::measure_common_silence;
use crate::choice_table::{age_loss, find_lead_outcome, find_worst_loss};
use crate::fitted_text::{FittedText, forms};
use crate::narrator::{Narrator, StatusLines};
use crate::outcomes::{word_loss, word_outcome};
use crate::phrases::{count_noun, name_some, pick, service_of};
use crate::remedy::Remedy;

#[derive(Debug, Clone)]
pub(crate) enum QuorumTopic {
    NoCluster,
    Left,
    /// A follower has lost its leader, and its verdicts on the other nodes are not sound yet.
    LeaderMissing(NodeId),
    /// Enough voters are heard, but no leader has a quorum.
    Electing(Shortfall),
    /// Too few voters are heard, and the others may have a quorum.
    Minority(Shortfall),
    /// No side has a quorum.
    Nowhere(Shortfall),
}

/// What the viewer's side lacks, and what follows for its instances.
#[derive(Debug, Clone)]
pub(crate) struct Shortfall {
    here: Vec<NodeId>,
    /// The nodes that are not heard, the voters first.
    silent: Vec<NodeId>,
    silent_voters: usize,
    /// The voters on the viewer's side.
    voters: u32,
    since_ms: Option<u64>,
    is_split: bool,
    /// The node from which to look at the other side.
    contact: Option<NodeId>,
    /// The nodes here that have a log, for a forced quorum.
    survivors: Vec<NodeId>,
    /// The nodes here that the other side will power off, each with the time until then. The viewer comes first.
    doomed: Vec<(NodeId, u64)>,
    /// The services that keep running without a lease.
    kept: Vec<String>,
    next_stop_ms: Option<u64>,
    has_stopped: bool,
    /// The services that have stopped, and those that will, if the cluster stops only what could run twice.
    stops: Option<(Vec<String>, Vec<String>)>,
}

impl QuorumTopic {
    pub fn find(view: &ClusterView) -> Option<Self> {
        if view.cluster.id.0.is_empty() {
            return Some(Self::NoCluster);
        }
        if quorate_view::has_left_cluster(view) {
            return Some(Self::Left);
        }
        let status = &view.standing;
        let own_side = view.links.sides.iter().find(|side| side.mine).filter(|_| view.links.sides.len() > 1);
        // In the first seconds of a split, a small side still counts on the quorum that it last heard of.
        let is_small = own_side.is_some_and(|side| side.voters * 2 <= side.voters_total);
        if status.quorum && !is_small {
            let leader = view.nodes.get(status.leader.as_ref()?).filter(|leader| leader.name != view.me)?;
            let is_missing = view.verdict.word == VerdictWord::Checking
                || leader.state == NodeState::Suspect
                || own_side.is_some_and(|side| !side.nodes.contains(&leader.name));
            return is_missing.then(|| Self::LeaderMissing(leader.name.clone()));
        }
        let shortfall = Shortfall::of(view, own_side);
        if status.is_electing() {
            return Some(Self::Electing(shortfall));
        }
        let is_large = |side: &SideView| !side.mine && side.voters * 2 > side.voters_total;
        let others_may_decide = status.others_may_decide || view.links.sides.iter().any(is_large);
        // A node cannot tell the death of the only voter from a cut, and needs to know how to continue without it.
        let lacks_only_voter = status.voters == 1 && !status.quorum;
        Some(if others_may_decide && !lacks_only_voter {
            Self::Minority(shortfall)
        } else {
            Self::Nowhere(shortfall)
        })
    }

    pub fn level(&self) -> Severity {
        match self {
            Self::NoCluster | Self::Left | Self::LeaderMissing(_) | Self::Electing(_) => Severity::Warning,
            Self::Minority(_) | Self::Nowhere(_) => Severity::Critical,
        }
    }

    /// Returns the question about the node whose power-off the lines announce.
    pub fn find_question(&self) -> Option<Question> {
        let Self::Minority(shortfall) = self else { return None };
        shortfall.doomed.first().map(|(node, _)| Question::LostNode { node: node.clone() })
    }

    pub fn word(&self, narrator: &Narrator<'_>) -> StatusLines {
        let mut lines = self.word_state(narrator);
        // The other nodes are probably alive then, so a recovery would be the wrong advice.
        if let Some(cause) = narrator.view.find_own_strain().and_then(|problem| problem.kind.strain_cause())
            && !matches!(self, Self::NoCluster | Self::Left)
        {
            let alerts = narrator.offer(&Remedy::ShowAlerts, "see the alert");
            lines.advice = word_strain(&narrator.view.me, cause).followed_by(&forms![
                "That is the probable cause; {alerts}. Check the network too.",
                "That is the probable cause; {alerts}."
            ]);
        }
        lines
    }

    fn word_state(&self, narrator: &Narrator<'_>) -> StatusLines {
        let me = &narrator.view.me;
        match self {
            Self::NoCluster => narrator.lines(
                "NO CLUSTER",
                forms!["{me} belongs to no cluster yet.", "This node belongs to no cluster yet."],
                forms!["Nothing can run here until it does."],
                forms!["Bootstrap a cluster here, or join one."],
            ),
            Self::Left => narrator.lines(
                "LEFT",
                forms![
                    "{me} has left this cluster, or was left behind by a recovery.",
                    "This node has left its cluster.",
                ],
                forms!["It starts nothing, and shows what it last knew."],
                forms![
                    "To join again, get a token from `quorate join-token` on a member, and run `quorate join` here. To retire this host, run `sudo quorate uninstall`.",
                    "To join again, get a token from `quorate join-token` on a member, and run `quorate join` here.",
                    "To join again, run `quorate join` on this host.",
                ],
            ),
            Self::LeaderMissing(leader) => narrator.lines(
                "CHECKING",
                forms!["Lost contact with the leader {leader}.", "Lost contact with the leader."],
                forms!["Changes may wait. Running services continue for now."],
                forms!["Wait a few seconds: the nodes are checking who is left."],
            ),
            Self::Electing(shortfall) => shortfall.word_election(narrator),
            Self::Minority(shortfall) => shortfall.word_minority(narrator),
            Self::Nowhere(shortfall) => shortfall.word_lost_quorum(narrator),
        }
    }
}

impl Shortfall {
    fn of(view: &ClusterView, own_side: Option<&SideView>) -> Self {
        let near: BTreeSet<&NodeId> = own_side.into_iter().flat_map(|side| &side.nodes).collect();
        let is_here = |node: &&NodeView| match own_side {
            Some(_) => near.contains(&node.name),
            None => node.name == view.me || (node.observed && node.state == NodeState::Alive),
        };
        let (here, mut silent): (Vec<&NodeView>, Vec<&NodeView>) =
            view.nodes.values().map(|node| &**node).partition(is_here);
        silent.sort_by_key(|node| !node.voter);
        let cut = view.links.verdicts.iter().find(|verdict| {
            matches!(verdict.kind, LinkVerdictKind::CleanPartition | LinkVerdictKind::SelfIsolated)
        });
        let far_leaders = view
            .links
            .sides
            .iter()
            .filter(|side| !side.mine)
            .filter_map(|side| side.leader.as_ref().filter(|leader| side.nodes.contains(leader)));
        let alive = silent.iter().filter(|node| node.state <= NodeState::Suspect).map(|node| &node.name);
        let with_log: Vec<NodeId> =
            here.iter().filter(|it| !it.agent && !it.cell).map(|it| it.name.clone()).collect();
        // Without a quorum, the countdowns say what becomes of the instances: one without a time keeps running.
        let countdowns = || view.countdowns.iter().filter(|countdown| countdown.priority.is_some());
        let kept = countdowns().filter(|countdown| !countdown.done && countdown.in_ms.is_none());
        let kept: BTreeSet<&str> = kept.map(|countdown| service_of(&countdown.subject)).collect();
        let list_services = |is_done: bool| {
            let chosen = countdowns().filter(|it| it.done == is_done && (is_done || it.in_ms.is_some()));
            let names: BTreeSet<&str> = chosen.map(|countdown| service_of(&countdown.subject)).collect();
            names.into_iter().map(str::to_owned).collect()
        };
        Self {
            silent_voters: silent.iter().filter(|node| node.voter).count(),
            voters: own_side.map_or(view.standing.voters_heard, |side| side.voters),
            since_ms: measure_common_silence(view, &silent),
            is_split: cut.is_some_and(|cut| cut.kind == LinkVerdictKind::CleanPartition),
            contact: far_leaders.chain(alive).next().cloned(),
            survivors: with_log,
            doomed: list_doomed(view, &here),
            kept: kept.into_iter().map(str::to_owned).collect(),
            next_stop_ms: countdowns().filter_map(|countdown| countdown.in_ms).min(),
            has_stopped: countdowns().any(|countdown| countdown.done),
            stops: view.cluster.has_patience.then(|| (list_services(true), list_services(false))),
            here: here.iter().map(|node| node.name.clone()).collect(),
            silent: silent.iter().map(|node| node.name.clone()).collect(),
        }
    }

    /// Says what stops when the leases end. `everything` is the subject, such as `Everything here`.
    fn word_stops(&self, narrator: &Narrator<'_>, everything: &str) -> FittedText {
        let status = &narrator.view.standing;
        // The countdowns of a side that still has a quorum are the leader's plans, which it will not carry out.
        if status.quorum {
            let when = narrator.count_down(status.lease_left_ms);
            if self.stops.is_some() {
                return forms![
                    "This node's lease ends {when}. Services that could run twice then stop.",
                    "Some services here may stop."
                ];
            }
            return forms![
                "This node's lease ends {when}. Most services then stop.",
                "Most services here will stop."
            ];
        }
        if let Some((stopped, stopping)) = &self.stops
            && !(stopped.is_empty() && stopping.is_empty())
        {
            return self.word_each_fate(narrator, stopped, stopping);
        }
        let kept = name_some(&self.kept, "and");
        let counted = count_noun(self.kept.len(), "service");
        let fate = match self.next_stop_ms {
            Some(ms) if status.lease_left_ms > 0 => format!("stops {}", narrator.count_down(ms)),
            Some(_) => "is probably stopping".to_owned(),
            None if self.has_stopped => "has probably stopped".to_owned(),
            None if self.kept.is_empty() => return forms!["No changes are accepted, and nothing starts."],
            None => {
                let keeps = pick(self.kept.len(), "keeps", "keep");
                return forms![
                    "{kept} {keeps} running, but no changes are accepted.",
                    "{counted} {keeps} running, but no changes are accepted.",
                ];
            }
        };
        let stops = if self.kept.is_empty() {
            forms!["{everything} {fate}."]
        } else {
            forms!["{everything} but {kept} {fate}.", "{everything} but {counted} {fate}."]
        };
        stops.followed_by(&forms!["No changes are accepted."]).or(forms!["Services stop without a quorum."])
    }

    /// Names the services that stop, because they are the exception, and do not all stop at one time.
    fn word_each_fate(&self, narrator: &Narrator<'_>, stopped: &[String], stopping: &[String]) -> FittedText {
        let when = narrator.count_down(self.next_stop_ms.unwrap_or_default());
        let fates = [
            (stopped, format!("{} probably stopped", pick(stopped.len(), "has", "have"))),
            (stopping, format!("{} {when}", pick(stopping.len(), "stops", "will stop, the first"))),
            (&self.kept[..], format!("{} running", pick(self.kept.len(), "keeps", "keep"))),
        ];
        let word = |subject: fn(&[String]) -> String| {
            let present = fates.iter().filter(|(names, _)| !names.is_empty());
            present.map(|(names, fate)| format!("{} {fate}.", subject(names))).collect::<Vec<_>>().join(" ")
        };
        let named = word(|names| name_some(names, "and"));
        let counted = word(|names| count_noun(names.len(), "service"));
        forms!["{named}", "{counted}"]
            .followed_by(&forms!["No changes are accepted."])
            .or(forms!["Some services stop without a quorum."])
    }

    fn word_election(&self, narrator: &Narrator<'_>) -> StatusLines {
        let status = &narrator.view.standing;
        let voters = format!("{} of {} voters", status.voters_heard, status.voters);
        let happened = if narrator.view.verdict.word == VerdictWord::Unanswered {
            forms!["This node is the leader, but no quorum acknowledges it."]
        } else if self.silent_voters > 0 {
            // The count of voters that are heard may still include the silent ones.
            forms!["This node knows of no leader."]
        } else {
            forms!["{voters} are electing a leader."]
        };
        let silent = name_some(&self.silent, "and");
        let does = pick(self.silent.len(), "does", "do");
        let cause = if self.silent.is_empty() {
            FittedText::default()
        } else {
            forms!["{silent} {does} not answer."]
        };
        let cost = match status.lease_left_ms {
            0 => self.word_stops(narrator, "Everything here"),
            left => {
                let when = narrator.count_down(left);
                forms![
                    "Changes wait for the leader. Services keep running, unless there is still none when their leases end; this node's ends {when}.",
                    "Changes wait for the leader. Services keep running for now.",
                ]
            }
        };
        let links = narrator.offer(&Remedy::ShowLinks, "check the links");
        let advice = forms![
            "Wait: an election usually takes a few seconds. If it does not end, {links}.",
            "Wait: an election usually takes a few seconds.",
        ];
        narrator.lines("ELECTING", happened.followed_by(&cause), cost, advice)
    }

    fn word_minority(&self, narrator: &Narrator<'_>) -> StatusLines {
        let here = name_some(&self.here, "and");
        let there = name_some(&self.silent, "or");
        let since = narrator.count_up(self.since_ms);
        let voters = format!("{} of {} voters", self.voters, narrator.view.standing.voters);
        let happened = forms![
            "You are on the minority side ({voters}): {here} could not reach {there}{since}.",
            "You are on the minority side ({here}), cut off{since}.",
            "You are on the minority side, cut off{since}.",
            "You are on the minority side.",
        ];
        let cost =
            self.word_power_off(narrator).unwrap_or_else(|| self.word_stops(narrator, "Everything here"));
        let attach =
            self.contact.as_ref().and_then(|node| narrator.voice.find_input(&Remedy::Attach(node.clone())));
        narrator.voice.note_act(&Act::RepairNetwork);
        let advice = match (attach, &self.contact) {
            (Some(input), _) => {
                let attach = input.to_instruction();
                forms![
                    "Repair the network. The other side probably has quorum: {attach} to act from there.",
                    "Repair the network, or {attach} to act from the majority.",
                    "Repair the network, or {attach}.",
                ]
            }
            (None, Some(node)) => {
                if self.is_split {
                    forms!["Repair the network, or act from {node}, which probably has quorum."]
                } else {
                    // A node that hears nobody cannot tell whether the others hear one another.
                    forms!["Repair the network, or act from {node} if it has quorum."]
                }
            }
            (None, None) => FittedText::default(),
        };
        let advice = advice.or(forms!["Repair the network, or act from the other side."]);
        let whole = self.advise_on_dead_hosts(narrator).map(|more| format!("{} {more}", advice.richest()));
        narrator.lines(
            if self.is_split { "SPLIT-BRAIN" } else { "CUT OFF" },
            happened,
            cost.followed_by(&word_silent_restart(narrator)),
            FittedText::new(whole).or(advice),
        )
    }

    /// To a node that hears nobody, hosts without power look like a broken network.
    fn advise_on_dead_hosts(&self, narrator: &Narrator<'_>) -> Option<String> {
        if self.is_split || self.survivors.is_empty() {
            return None;
        }
        let voters = narrator.pick_startable(&self.silent[..self.silent_voters]);
        if voters.is_empty() {
            return None;
        }
        let names = name_some(&voters, "and");
        let recover = narrator.name_act(Act::Recover(self.survivors.clone()));
        Some(format!(
            "If the other hosts are down instead, and no recovery was run, start {names}. Last resort if they are off \
             for good, which may lose writes: `{recover}`"
        ))
    }

    fn word_power_off(&self, narrator: &Narrator<'_>) -> Option<FittedText> {
        let (first, in_ms) = self.doomed.first()?;
        let when = narrator.count_down(*in_ms);
        let is_me = *first == narrator.view.me;
        let subject = if is_me { format!("THIS HOST ({first})") } else { first.to_string() };
        let plain = if is_me { "THIS HOST" } else { "A node here" };
        let others: Vec<&NodeId> = self.doomed.iter().skip(1).map(|(node, _)| node).collect();
        let too = if others.is_empty() {
            String::new()
        } else {
            format!(", and {} too", name_some(&others, "and"))
        };
        let question = Question::LostNode { node: first.clone() };
        let outcome =
            narrator.find_decision(&question).map(|it| word_outcome(narrator, it, &ChoiceAction::Wait));
        let then = outcome.unwrap_or_default().map(|outcome| format!("Probable outcome: {outcome}."));
        let power_off = forms![
            "{subject} will probably be powered off {when}{too}.",
            "{subject} will probably be powered off {when}.",
            "{plain} will probably be powered off {when}.",
        ];
        let details = self.word_stops(narrator, "Everything here").followed_by(&then);
        Some(power_off.followed_by(&details).or(forms!["{plain} will probably be powered off."]))
    }

    fn word_lost_quorum(&self, narrator: &Narrator<'_>) -> StatusLines {
        let status = &narrator.view.standing;
        let needed = status.voters_needed;
        let left = format!("{} of {} voters", self.voters, status.voters);
        let is = pick(self.voters as usize, "is", "are");
        let silent = name_some(&self.silent, "and");
        let has = pick(self.silent.len(), "has", "have");
        let since = narrator.count_up(self.since_ms);
        let named = if self.silent.is_empty() {
            FittedText::default()
        } else {
            forms![
                "{silent} {has} been silent{since}. Only {left} {is} left, and a quorum needs {needed}.",
                "{silent} {has} been silent{since}. {left} {is} too few.",
            ]
        };
        let happened = named.or(forms!["Only {left} {is} left, and a quorum needs {needed}."]);
        let missing = needed.saturating_sub(self.voters).max(1) as usize;
        let counted = count_noun(missing, "voter");
        let voters = &narrator.pick_startable(&self.silent[..self.silent_voters]);
        let whom = match missing {
            _ if voters.len() == missing => name_some(voters, "and"),
            1 if !voters.is_empty() => name_some(voters, "or"),
            _ => counted.clone(),
        };
        let survivors = &self.survivors;
        // The short forms name no survivors, because a list that is cut off would be a wrong one.
        let exact = if survivors.is_empty() {
            FittedText::default()
        } else {
            let recover = narrator.name_act(Act::Recover(survivors.clone()));
            forms![
                "Bring {whom} back. Last resort, which may lose writes: `{recover}`",
                "Bring {whom} back. Risky last resort: `{recover}`",
            ]
        };
        let advice = exact.or(forms![
            "Bring {whom} back. Last resort: `quorate raft recover --help`",
            "Bring {counted} back. Last resort: `quorate raft recover --help`",
            "Bring {counted} back.",
        ]);
        narrator.lines("NO QUORUM", happened, self.word_stops(narrator, "Everything"), advice)
    }
}

fn list_doomed(view: &ClusterView, here: &[&NodeView]) -> Vec<(NodeId, u64)> {
    let planned = view.decisions.iter().filter(|decision| decision.is_inferred).filter_map(|decision| {
        let Question::LostNode { node } = &decision.question else { return None };
        Some((node.clone(), decision.find_choice(&ChoiceAction::Wait)?.powered_off_in_ms?.0))
    });
    // An older node expects a fence for any exclusive instance. That is sure only for one that outlives its lease.
    let outlives_lease = |slot: &String| {
        let service = service_of(slot).parse::<ServiceName>().ok().and_then(|name| view.services.get(&name));
        service.is_some_and(|service| service.spec.may_run_without_lease())
    };
    let expected = here.iter().filter(|node| node.fencing.exclusive.iter().any(outlives_lease));
    let expected = expected.filter_map(|node| Some((node.name.clone(), node.fencing.expected_ms?)));
    let mut doomed: Vec<(NodeId, u64)> =
        if view.decisions.is_empty() { expected.collect() } else { planned.collect() };
    // The times differ by milliseconds, and would reorder the nodes from one view to the next.
    doomed.sort_by_key(|(node, _)| (*node != view.me, node.clone()));
    doomed
}

/// Names an instance that the other side restarts with a loss, without powering its node off.
fn word_silent_restart(narrator: &Narrator<'_>) -> FittedText {
    let word = |decision: &Decision| {
        let wait =
            decision.find_choice(&ChoiceAction::Wait).filter(|wait| wait.powered_off_in_ms.is_none())?;
        let worst = find_worst_loss(wait, find_lead_outcome(decision))?;
        let Comeback::Restarts { in_ms, .. } = &worst.comeback else { return None };
        let name = narrator.name_slot(&worst.slot);
        let [loss, ..] = word_loss(narrator, age_loss(wait, worst, narrator.age_ms))?;
        Some(if in_ms.0 > narrator.age_ms {
            let when = narrator.count_down(in_ms.0);
            format!("{name} probably restarts on the other side {when}, and {loss}.")
        } else {
            format!("{name} has probably restarted on the other side, and {loss}.")
        })
    };
    let decisions = narrator.view.decisions.iter().map(|decision| &**decision);
    FittedText::new(decisions.filter(|decision| decision.is_inferred).find_map(word))
}
