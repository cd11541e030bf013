//! Tests when a slot that fits nowhere is put down to the fixed port of its own service.

use super::*;

#[test]
fn only_a_port_of_the_same_service_with_all_nodes_present_means_too_many_replicas() {
    let taken = |holder: &str| Refusal::Taken("port 80".to_owned(), slot(holder));
    for (on_n1, on_n2, is_expected) in [
        (taken("web/1"), taken("web/2"), true),
        (taken("other/0"), taken("other/1"), false),
        (taken("web/1"), Refusal::Cordoned, false),
    ] {
        let mut s = Scene::new(&["n1", "n2"]);
        s.deploy("web", "");
        let refusals = vec![(id("n1"), on_n1), (id("n2"), on_n2)];
        s.waits(Subject::Slot(slot("web/0")), WaitCause::NoNodeFits { refusals: refusals.into() }, None);
        let view = s.view(None);
        assert_eq!(view.instances.values().next().unwrap().waiting[0].own_port_taken, is_expected);
        assert_eq!(why_text(&view, "web/0").contains("port: auto"), is_expected);
    }
}
