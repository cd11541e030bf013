//! Shows a stack as one thing, although its owner and its containers are separate services.

use std::sync::Arc;

use quorate_model::ids::ServiceName;

use crate::model::{ClusterView, Explanation, ReplicaCounts, ServiceView};

/// The commands for which `shop` means the same as `shop.stack`.
const STACK_COMMANDS: [&str; 8] =
    ["why", "state", "migrate", "rollback", "backups", "start", "stop", "delete"];

impl ClusterView {
    /// Writes `shop` for `shop.stack` and `shop.stack/0`, unless a service or job has that name. It is the last step
    /// before a person reads a text, because stored sentences and JSON have to keep the exact names.
    pub fn shorten_stack_names(&self, text: &str) -> String {
        shorten_names(text, |stack| {
            let is_free = |name: ServiceName| self.find_deployments(&name).is_none();
            self.find_stack(stack).is_some() && stack.parse::<ServiceName>().is_ok_and(is_free)
        })
    }

    /// The owner of the stack that is called `shop` or `shop.stack`.
    pub fn find_stack(&self, name: &str) -> Option<&Arc<ServiceView>> {
        let owner = ServiceName::of_stack(name.parse::<ServiceName>().ok()?.stack_name()).ok()?;
        self.services.get(&owner).filter(|service| service.spec.stack.is_some())
    }

    /// The owner of the stack that has this name, or a service of this name.
    pub fn find_stack_of(&self, name: &str) -> Option<&Arc<ServiceView>> {
        match self.services.get(&name.parse::<ServiceName>().ok()?) {
            Some(service) if service.spec.stack.is_none() => self.services.get(service.spec.stack_owner()?),
            Some(_) | None => self.find_stack(name),
        }
    }

    pub fn list_stack_members(&self, owner: &ServiceName) -> Vec<&Arc<ServiceView>> {
        self.services.values().filter(|service| service.spec.stack_owner() == Some(owner)).collect()
    }

    /// The service that best tells how the stack is doing. While the owner is down, the others only wait for it.
    pub fn find_telling_service<'a>(&'a self, owner: &'a Arc<ServiceView>) -> &'a Arc<ServiceView> {
        if owner.replicas.healthy == 0 {
            return owner;
        }
        let members = self.list_stack_members(&owner.name).into_iter();
        let rank =
            |it: &&Arc<ServiceView>| (it.verdict.level, it.spec.stack.is_none(), it.replicas.healthy > 0);
        members.chain([owner]).max_by_key(rank).unwrap_or(owner)
    }
}

/// Changes only whole words, so paths, keys and the ids of instances stay as they are.
fn shorten_names(text: &str, is_stack: impl Fn(&str) -> bool) -> String {
    let is_gap = |c: char| c.is_whitespace() || "`(),;'".contains(c);
    let mut shortened = String::with_capacity(text.len());
    let mut before = ["", ""];
    for piece in text.split_inclusive(is_gap) {
        let word = piece.trim_end_matches(is_gap).trim_end_matches(['.', ':']);
        let needs_owner = before[0] == "quorate" && !STACK_COMMANDS.contains(&before[1]);
        let stack = ServiceName::find_stack_in(word).filter(|stack| !needs_owner && is_stack(stack));
        shortened.extend([stack.unwrap_or(word), &piece[word.len()..]]);
        before = [before[1], word];
    }
    shortened
}

/// Writes `stack shop` for `shop.stack` and `shop.stack/0`. No service can be mistaken for that, so it needs no view, and
/// also serves for a stack that is not deployed yet or any more. Commands and the quoted output of programs stay exact.
pub fn word_stack_names(text: &str) -> String {
    let is_gap = |c: char| c.is_whitespace() || "`(),;'".contains(c);
    let mut worded = String::with_capacity(text.len());
    let mut previous = "";
    let mut is_command = false;
    let mut is_output = false;
    for piece in text.split_inclusive(is_gap) {
        let word = piece.trim_end_matches(is_gap).trim_end_matches(['.', ':']);
        let stack = ServiceName::find_stack_in(word).filter(|stack| stack.parse::<ServiceName>().is_ok());
        match stack.filter(|_| !is_command && !is_output) {
            Some(stack) => {
                if matches!(previous, "service " | "stack ") {
                    worded.truncate(worded.len() - previous.len());
                }
                worded.extend(["stack ", stack, &piece[word.len()..]]);
            }
            None => worded.push_str(piece),
        }
        previous = piece;
        is_command = (is_command || word == "quorate") && !piece.ends_with(['`', ';', '\n']);
        is_output = (is_output || word == "|") && !piece.ends_with('\n');
    }
    worded
}

impl ServiceView {
    /// True for a service that Quorate adds by itself, such as `shop.stack` and `db.address`.
    pub fn is_helper(&self) -> bool {
        self.spec.stack.is_some() || self.spec.origin.address_of.is_some()
    }

    /// What the service adds to the cluster's totals. A helper counts only while it is missing, so that the cluster is not
    /// called healthy without it.
    pub fn count_for_totals(&self) -> ReplicaCounts {
        let ReplicaCounts { wanted, healthy, .. } = self.replicas;
        if self.is_helper() {
            return ReplicaCounts { wanted: wanted.saturating_sub(healthy), ..ReplicaCounts::default() };
        }
        ReplicaCounts { healthy: healthy.min(wanted), ..self.replicas }
    }
}

/// `of_owner` has what concerns the stack's place and its data.
pub(super) fn explain_stack(
    view: &ClusterView,
    owner: &Arc<ServiceView>,
    of_owner: &Explanation,
) -> Explanation {
    let telling = view.find_telling_service(owner);
    let mut why = of_owner.clone();
    if telling.name != owner.name {
        why.verdict = if telling.verdict.level == crate::Severity::Ok {
            telling.verdict.word.to_string()
        } else {
            telling.why.verdict.clone()
        };
    }
    for member in view.list_stack_members(&owner.name) {
        why.because.push(member.why.verdict.clone());
        if member.verdict.level > crate::Severity::Ok && owner.replicas.healthy > 0 {
            why.because.extend(member.why.because.iter().cloned());
        }
    }
    why
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stack_gets_its_short_name_only_where_that_means_the_same() {
        let shorten = |text: &str| shorten_names(text, |stack| stack == "shop");
        assert_eq!(
            shorten("shop.stack/0: run `quorate state shop.stack/0 --keep` for shop.stack.\n"),
            "shop: run `quorate state shop --keep` for shop.\n"
        );
        let exact = "/backups/shop.stack.0 data/shop.stack/0 shop.stack/0@1.7 my-shop.stack `quorate hold shop.stack` é";
        assert_eq!(shorten(exact), exact);
    }

    #[test]
    fn a_stack_is_called_a_stack_except_in_commands_paths_and_output() {
        assert_eq!(
            word_stack_names("service shop.stack: `quorate hold shop.stack` holds shop.stack/0."),
            "stack shop: `quorate hold shop.stack` holds stack shop."
        );
        let exact = "data/shop.stack/0 shop.stack.0\n  | failed; see error.stack";
        assert_eq!(word_stack_names(exact), exact);
    }
}
