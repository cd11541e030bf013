//! Chooses, of many logs, few that together show as much as possible of what a release does with its commands.

use std::collections::BTreeSet;

use quorate_model::ids::Revision;
use quorate_state::State;
use quorate_state::command::Proposal;

/// A log that may be taken.
pub struct Candidate {
    pub name: String,
    pub log: Vec<Vec<Proposal>>,
    /// Kinds of commands, answers and events in it.
    shown: BTreeSet<String>,
}

impl Candidate {
    pub fn new(name: String, log: Vec<Vec<Proposal>>) -> Self {
        let mut state = State::empty();
        let mut shown = BTreeSet::new();
        for proposals in &log {
            let applied = state.apply(Revision(state.revision.0 + 1), proposals);
            for (proposal, answer) in proposals.iter().zip(&applied.answers) {
                let names = names(&format!("{:?}", proposal.command));
                let command = names.first().cloned().unwrap_or_default();
                let taken = if answer.result.is_ok() { "taken" } else { "refused" };
                shown.extend(names.iter().map(|name| format!("{command} with {name} {taken}")));
                if let Err(why) = &answer.result {
                    shown.insert(format!("{command}: {}", without_subjects(&why.to_string())));
                }
            }
            let events = applied.events.iter().flat_map(|record| names(&format!("{:?}", record.event)));
            shown.extend(events.map(|event| format!("event {event}")));
        }
        Self { name, log, shown }
    }

    /// What it adds to what is known, for its length.
    fn worth(&self, known: &BTreeSet<String>) -> usize {
        self.shown.difference(known).count() * 1_000 / (self.log.len() + 100)
    }
}

/// The names of variants and types in what `Debug` prints, the outermost first, without texts.
fn names(text: &str) -> Vec<String> {
    let outside = text.split('"').step_by(2).collect::<Vec<_>>().join(" ");
    let names = outside.split(|c: char| !c.is_alphanumeric());
    names.filter(|word| word.starts_with(|c: char| c.is_uppercase())).map(str::to_owned).collect()
}

/// A sentence without what it is about.
fn without_subjects(text: &str) -> String {
    let about = |word: &str| word.len() < 2 || word.contains(|c: char| c.is_numeric() || "\"/-".contains(c));
    text.split(' ').filter(|word| !about(word)).collect::<Vec<_>>().join(" ")
}

/// Takes so many times the candidate that is worth most beside what is known by then.
pub fn choose(mut candidates: Vec<Candidate>, times: usize, known: &mut BTreeSet<String>) -> Vec<Candidate> {
    let mut chosen = Vec::new();
    for _ in 0..times {
        let best = (0..candidates.len()).max_by_key(|at| candidates[*at].worth(known));
        let Some(best) = best.map(|at| candidates.swap_remove(at)) else { break };
        let before = known.len();
        known.extend(best.shown.iter().cloned());
        println!("{}: {} entries show {} more", best.name, best.log.len(), known.len() - before);
        chosen.push(best);
    }
    chosen
}
