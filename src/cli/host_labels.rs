//! Finds the words of a label `host` that a front cannot serve. A front orders no certificate for such a word, so no
//! alert would ever mention it.

use std::collections::BTreeMap;

use quorate_model::routes::{Route, list_host_words};
use quorate_model::spec::ServiceSpec;
use quorate_model::text::clean_line;

/// Returns the words of the label `host` that a front can serve, and the others.
fn split_hosts(labels: &BTreeMap<String, String>) -> (Vec<&str>, Vec<&str>) {
    list_host_words(labels).partition(|word| Route::parse(word).is_some())
}

/// This is a note and no error, because a front with a template of its own may read the label differently.
pub fn note_on_hosts(spec: &ServiceSpec) -> Option<String> {
    let (_, bad) = split_hosts(&spec.labels);
    if bad.is_empty() {
        return None;
    }
    Some(format!(
        "{}: a front cannot serve the host {}; write each name without a scheme, port, or final dot or slash, \
         a wildcard as in *.shop.example, and an international name in its xn-- form",
        spec.name,
        clean_line(&bad.join(", "))
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_words_of_a_host_label_that_no_front_serves_are_told_apart() {
        let label = "Shop.example,10.0.0.1, * https://a.example b.example:8443, *.c.example, c.*.example d.example. 10.0.1";
        let labels = BTreeMap::from([("host".to_owned(), label.to_owned())]);
        let (good, bad) = split_hosts(&labels);
        assert_eq!(good, ["Shop.example", "10.0.0.1", "*", "*.c.example"]);
        assert_eq!(bad, ["https://a.example", "b.example:8443", "c.*.example", "d.example.", "10.0.1"]);
    }
}
