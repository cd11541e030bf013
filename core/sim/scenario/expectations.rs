//! Compares a scenario's expectations with the actual state of the world.

use quorate_view::{ClusterView, Explanation, explain_subject};

use crate::host::context::SimContext;
use crate::host::{SimHost, node_view};
use crate::scenario::node_name;
use crate::scenario::parse::state_word;
use crate::script::{Expectation, ExpectedFact};

/// Checks the expectations that are due now, and returns those that are not met.
pub(crate) fn check_expectations(
    expect: &[Expectation],
    hosts: &[SimHost],
    ctx: &mut SimContext,
) -> Vec<String> {
    let leader = find_quorate_leader(hosts, ctx);
    let view = leader.and_then(|leader| node_view::build_view(&hosts[leader], ctx, None));
    let mut unmet = Vec::new();
    let now = ctx.now_us;
    for expectation in expect.iter().filter(|expectation| expectation.at_us == now) {
        let (wanted, found) = check_expectation(&expectation.fact, leader, view.as_ref(), hosts, ctx);
        match found {
            Ok(()) => ctx.tell_story("expect", format_args!("{wanted}: yes")),
            Err(found) => {
                ctx.tell_story("expect", format_args!("{wanted}: NO, {found}"));
                let at = crate::scenario::write::format_moment(expectation.at_us);
                unmet.push(format!("at {at}: {wanted}: {found}"));
            }
        }
    }
    unmet
}

/// The leader of the newest term, if a quorum acknowledged it within a lease.
fn find_quorate_leader(hosts: &[SimHost], ctx: &SimContext) -> Option<usize> {
    let leads = |host: &&SimHost| {
        host.is_running()
            && host.node.as_ref().is_some_and(|node| {
                let lease = node.state.cluster.settings.terms.lease;
                let age = node.replica.quorum_ack_age(host.clock_at(ctx.now_us));
                node.replica.has_committed_in_term() && age.is_some_and(|age| age < lease)
            })
    };
    hosts.iter().filter(leads).max_by_key(|host| host.disk.log.term).map(|host| host.index)
}

/// Returns a description of the expectation and, as an error, what was found instead if it is not met.
fn check_expectation(
    expected: &ExpectedFact,
    leader: Option<usize>,
    view: Option<&ClusterView>,
    hosts: &[SimHost],
    ctx: &mut SimContext,
) -> (String, Result<(), String>) {
    let who = |leader: Option<usize>| leader.map_or_else(|| "nobody".to_owned(), node_name);
    let require = |holds: bool, found: String| if holds { Ok(()) } else { Err(found) };
    let nobody = || Err("nobody leads who could say".to_owned());
    match expected {
        ExpectedFact::Leads(wanted) => {
            (format!("{} leads", who(*wanted)), require(*wanted == leader, format!("{} does", who(leader))))
        }
        ExpectedFact::Runs { slot, on } => {
            let of = |host: &SimHost| {
                let count = host.processes.iter().filter(|process| process.slot == *slot).count();
                std::iter::repeat_n(host.index, count)
            };
            let found: Vec<usize> = hosts.iter().flat_map(of).collect();
            let places = |on: &[usize]| match on {
                [] => "nowhere".to_owned(),
                on => {
                    format!("on {}", on.iter().map(|host| node_name(*host)).collect::<Vec<_>>().join(" and "))
                }
            };
            (
                format!("{slot} runs {}", places(on)),
                require(found == *on, format!("it runs {}", places(&found))),
            )
        }
        ExpectedFact::NodeState { node, state } => {
            let found = view.and_then(|view| {
                view.nodes.values().find(|row| row.name.as_str() == node_name(*node)).map(|row| row.state)
            });
            let found = match found {
                Some(found) => require(found == *state, format!("it is {}", state_word(found))),
                None => nobody(),
            };
            (format!("{} is {}", node_name(*node), state_word(*state)), found)
        }
        ExpectedFact::WhySays { subject, words } => {
            let answer = view.map(|view| explain_subject(view, subject));
            let found = match answer {
                Some(Some(answer)) => {
                    let text = explanation_text(&answer);
                    ctx.tell_story("why", format_args!("{subject}: {text}"));
                    require(text.contains(words.as_str()), format!("it says: {text}"))
                }
                Some(None) => Err("there is no such subject".to_owned()),
                None => nobody(),
            };
            (format!("why {subject} says {words:?}"), found)
        }
        ExpectedFact::ScreenSays { node, words } => {
            let found = match node_view::build_view(&hosts[*node], ctx, None) {
                Some(view) => {
                    let text = format!("{}: {}", view.verdict.word, view.verdict.sentence);
                    ctx.tell_story("screen", format_args!("{}: {text}", node_name(*node)));
                    require(text.contains(words.as_str()), format!("it says: {text}"))
                }
                None => Err("its node process does not run".to_owned()),
            };
            (format!("the screen of {} says {words:?}", node_name(*node)), found)
        }
    }
}

/// The full text of an explanation, on one line.
fn explanation_text(answer: &Explanation) -> String {
    let evidence = answer.evidence.iter().map(|item| {
        let tick = if item.holds { "[x]" } else { "[ ]" };
        format!("{tick} {}: {}", item.kind, item.detail)
    });
    let next = answer.next.iter().map(|next| {
        let condition =
            next.condition.as_ref().map(|condition| format!(" if {condition}")).unwrap_or_default();
        format!("next: {}{condition}", next.what)
    });
    let all = std::iter::once(answer.verdict.clone()).chain(answer.because.iter().cloned());
    all.chain(evidence).chain(next).collect::<Vec<_>>().join("; ")
}
