//! The fallback for nodes of older releases, whose plans have sentences but no `meaning`.
//!
//! The phrases here are those that these releases send. They stay as they are when the planner's wording changes.

use quorate_proto::{PlanMeaning, PlanResponse, PlanStep};

/// The phrases that mark a step, each with the name of its kind. The first match counts, so the gravest come first.
const PHRASES: [(&str, &str); 9] = [
    ("WITHOUT its newest data", "without_newest_data"),
    (" fails: ", "operation_fails"),
    (" is undone: ", "operation_undone"),
    (" is put aside", "puts_data_aside"),
    (" leaves its data", "leaves_data"),
    (" gives up the data", "gives_up_data"),
    (" moves from ", "move"),
    (" stops on ", "stop"),
    (" starts on ", "start"),
];

/// Reads from a plan's sentences what a newer node would have sent with them.
pub(super) fn read_meaning(plan: &PlanResponse) -> PlanMeaning {
    PlanMeaning {
        steps: plan.actions.iter().map(|text| read_step(text)).collect(),
        lowers_tolerance: plan.tolerance.contains("must not"),
        informing_notes: plan.notes.iter().filter(|note| note.contains(" runs next at ")).cloned().collect(),
    }
}

/// A delay is not read. It stays in front of the slot's name, where it also tells the steps of different moments apart.
fn read_step(text: &str) -> PlanStep {
    let (kind, slot) = if text.ends_with(" is done") {
        ("operation_done", "")
    } else {
        let found = PHRASES.into_iter().find_map(|(phrase, kind)| Some((kind, text.split_once(phrase)?.0)));
        match found {
            Some((kind @ ("move" | "stop" | "start"), slot)) => (kind, slot),
            Some((kind, _)) => (kind, ""),
            None => ("other", ""),
        }
    };
    PlanStep { kind: kind.to_owned(), slot: slot.to_owned(), after_ms: 0, text: text.to_owned() }
}

#[cfg(test)]
mod tests {
    use quorate_view::Severity;

    use super::*;
    use crate::plan_preview::plan_to_preview;

    #[test]
    fn the_sentences_of_an_old_node_still_warn() {
        let actions = [
            ("db/0 moves from n1 to n2", Some(Severity::Ok)),
            ("db/0 stops on n1: it moves", None),
            ("db/0 starts on n2: only n2 fits", None),
            ("in 15 s: db/0 starts on n3: only n3 fits", Some(Severity::Ok)),
            (
                "db/0 gets an empty folder on n2, WITHOUT its newest data, which stay on n1",
                Some(Severity::Critical),
            ),
            ("db/0 has an older copy on n2; that folder is put aside", Some(Severity::Warning)),
            ("db/1 leaves its data on n1", Some(Severity::Warning)),
            ("db/1 gives up the data that it left on n1; they become an older copy", Some(Severity::Warning)),
            ("move of db/2 from n1 fails: no node fits", Some(Severity::Warning)),
            ("move of db/3 from n1 is undone: n2 is lost", Some(Severity::Warning)),
            ("drain of n1 is done", None),
        ];
        let note = "backup runs next at 03:00";
        let tolerance = "afterwards n2 must not die: db/0 would stay down";
        let plan = PlanResponse {
            actions: actions.iter().map(|(text, _)| (*text).to_owned()).collect(),
            notes: vec![note.to_owned()],
            tolerance: tolerance.to_owned(),
            ..PlanResponse::default()
        };
        let mut expected = vec![(note, Severity::Notice), (tolerance, Severity::Warning)];
        expected.extend(actions.into_iter().filter_map(|(text, level)| Some((text, level?))));
        let lines = plan_to_preview(plan).lines;
        let shown: Vec<_> = lines.iter().map(|line| (line.text.as_str(), line.level)).collect();
        assert_eq!(shown, expected);
    }
}
