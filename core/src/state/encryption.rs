//! Callers that do not encrypt: nodes tell of them, and the cluster turns them away once there are none.

use super::State;
use crate::command::NodeFacts;
use crate::ids::NodeId;

/// What a node says of such callers is kept as one more label, by a key that no user can write.
const PLAIN_CALLERS_LABEL: &str = "plain callers";

impl NodeFacts {
    /// The addresses that have called this node without TLS within the last day.
    pub fn plain_callers(&self) -> Option<&str> {
        self.labels.get(PLAIN_CALLERS_LABEL).map(String::as_str)
    }

    /// Notes them, separated by commas; none of them is an empty text.
    pub fn set_plain_callers(&mut self, callers: String) {
        if callers.is_empty() {
            self.labels.remove(PLAIN_CALLERS_LABEL);
        } else {
            self.labels.insert(PLAIN_CALLERS_LABEL.to_owned(), callers);
        }
    }

    /// The labels that its operator gave it.
    pub fn user_labels(&self) -> impl Iterator<Item = (&String, &String)> {
        self.labels.iter().filter(|(label, _)| !label.contains(' '))
    }
}

impl State {
    /// Who still calls which node without TLS.
    pub fn plain_callers(&self) -> impl Iterator<Item = (&NodeId, &str)> {
        self.nodes.iter().filter_map(|(node, record)| Some((node, record.facts.plain_callers()?)))
    }
}
