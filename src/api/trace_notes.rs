//! Tells a deploy what its copies will cost on the nodes that cannot trace their disk.

use std::sync::Arc;

use quorate_model::ids::NodeId;
use quorate_model::spec::ServiceSpec;

/// One note for the whole file. `list_untraced` returns the nodes with their reasons.
pub(super) fn note_on_untraced_copies(
    specs: &[Arc<ServiceSpec>],
    list_untraced: impl FnOnce() -> Vec<(NodeId, String)>,
) -> Option<String> {
    // A front has only small files, and a snapshot command needs no freeze.
    let (name, pause) = specs.iter().filter(|spec| spec.front.is_none()).find_map(|spec| {
        let policy = spec.state.standby.as_ref()?;
        policy.snapshot.is_none().then_some((&spec.name, policy.pause))
    })?;
    let untraced = list_untraced();
    let ((node, why), others) = untraced.split_first()?;
    let others = match others {
        [] => String::new(),
        [(other, _)] => format!("; it is also off on {other}"),
        _ => format!("; it is also off on {} other nodes", others.len()),
    };
    Some(format!(
        "the trace of disk writes is off on {node}, because {why}{others}. There, each standby copy of {name} will \
         read every changed file in full, busy files while the service is frozen, and will fail if the freeze \
         exceeds {pause}; for large, busy files, raise state.pause or use state.snapshot"
    ))
}

#[cfg(test)]
mod tests {
    use quorate_model::spec::{SpecDefaults, parse_service};

    use super::*;

    #[test]
    fn only_a_service_that_is_frozen_for_copies_hears_of_an_untraced_node() {
        let note = |state: &str, nodes: &[&str]| {
            let text = format!("name: db\nspec: {{command: [a]}}\nstate: {{dir: data, {state}}}");
            let spec = Arc::new(parse_service(&text, &SpecDefaults::default()).unwrap());
            note_on_untraced_copies(&[spec], || {
                nodes.iter().map(|node| (node.parse().unwrap(), "why".to_owned())).collect()
            })
        };
        let told = note("copies: 1, max_loss: 5m", &["n1", "n2"]).unwrap();
        assert!(told.contains("off on n1, because why; it is also off on n2"), "{told}");
        assert_eq!(note("copies: 1, max_loss: 5m", &[]), None);
        assert_eq!(note("max_loss: 0s", &["n1"]), None);
        assert_eq!(note("copies: 1, max_loss: 5m, snapshot: [dump]", &["n1"]), None);
    }
}
