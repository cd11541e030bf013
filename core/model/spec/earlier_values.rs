//! Removes values from the earlier versions of a container. Releases before 0.14 wrote them into the spec and did not
//! record their origin, so the only evidence is a later version that has a reference in the same place.

use super::inserted_values::{escape_references, split_references};
use super::{ServiceSpec, has_references};
use crate::env_file::Variables;

/// True if some values would make `text` of a text with references.
fn could_come_from(text: &str, referring: &str) -> bool {
    let (parts, _) = split_references(referring);
    let [first, middle @ .., last] = &parts[..] else { return false };
    let inner = text.strip_prefix(first.as_str()).and_then(|rest| rest.strip_suffix(last.as_str()));
    inner.is_some_and(|inner| {
        middle.iter().try_fold(inner, |rest, part| Some(rest.split_once(part.as_str())?.1)).is_some()
    })
}

fn refer_in_map(earlier: &mut Variables, later: &Variables) {
    for (name, text) in earlier {
        let referring = later.get(name).filter(|later| could_come_from(text, later));
        *text = referring.cloned().unwrap_or_else(|| escape_references(text));
    }
}

/// Words that fit the same references take them in their order. If their numbers differ, nobody can tell which is which.
fn refer_in_command(earlier: &[String], later: &[String]) -> Vec<String> {
    let find_previous = |words: &[String], at: usize| words.get(at.checked_sub(1)?).cloned();
    let is_literal = Vec::from_iter(earlier.iter().map(|word| later.contains(&escape_references(word))));
    let fits = |at: usize, other: usize| {
        // A word that begins with its reference fits everything, so the option before it has to agree.
        !is_literal[at]
            && could_come_from(&earlier[at], &later[other])
            && (!later[other].starts_with("${") || find_previous(earlier, at) == find_previous(later, other))
    };
    let find_reference = |at: usize| {
        let references = Vec::from_iter((0..later.len()).filter(|other| fits(at, *other)));
        let first = *references.first()?;
        let rivals = Vec::from_iter((0..earlier.len()).filter(|rival| fits(*rival, first)));
        let rank =
            rivals.iter().position(|rival| *rival == at).filter(|_| rivals.len() == references.len())?;
        Some(later[references[rank]].clone())
    };
    (0..earlier.len())
        .map(|at| find_reference(at).unwrap_or_else(|| escape_references(&earlier[at])))
        .collect()
}

impl ServiceSpec {
    /// This version with the references of a later one in place of their values; `None` if that changes nothing.
    pub fn adopt_references_of(&self, later: &Self) -> Option<Self> {
        if self.has_inserted_values() || !later.has_inserted_values() {
            return None;
        }
        let mut adopted = self.clone();
        let mut model = later.clone();
        let old = adopted.container_texts()?;
        let new = model.container_texts()?;
        let mut has_adopted = false;
        for (earlier, later) in old.commands.into_iter().zip(new.commands) {
            let Some(earlier) = earlier else { continue };
            *earlier = refer_in_command(earlier, later.map_or(&[][..], |words| &words[..]));
            has_adopted |= earlier.iter().any(|word| has_references(word));
        }
        refer_in_map(old.environment, new.environment);
        refer_in_map(old.labels, new.labels);
        // That secret has whole texts, so a rollback could not give it today's values.
        let whole_texts = format!("{}-environment", self.name);
        if self.assets.stored_configs().any(|config| config.name.as_str() == whole_texts) {
            for (name, text) in new.environment.iter().filter(|(_, text)| has_references(text)) {
                old.environment.entry(name.clone()).or_insert_with(|| text.clone());
            }
        }
        has_adopted |= old.environment.values().chain(old.labels.values()).any(|text| has_references(text));
        adopted.assets.configs.extend(later.list_value_configs().cloned());
        has_adopted.then_some(adopted)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::one;

    #[test]
    fn alike_words_keep_their_own_references_and_a_literal_word_stays() {
        let words = |line: &str| Vec::from_iter(line.split(' ').map(str::to_owned));
        let later = "-c ${A} -c ${B} --to=${C} --to=${D} -port -p${E}";
        assert_eq!(
            super::refer_in_command(&words("-c a -c b --to=c --to=d -port -pe"), &words(later)),
            words(later)
        );
        assert_eq!(super::refer_in_command(&words("--to=d"), &words(later)), ["--to=d"]);
    }

    #[test]
    fn an_earlier_version_loses_only_the_texts_that_a_reference_explains() {
        let read = |keys: &str, configs: &str| {
            one(&format!("name: web\nexecutor: docker\nspec: {{image: a, {keys}}}\nconfigs: [{configs}]"))
        };
        let values = "{name: v, as: values}";
        let earlier = read(
            "command: [old, --key, hush, -phush, $HOME], environment: {U: 'db:hush@a', V: 'x:y', W: w}",
            "",
        );
        let later = read(
            "command: [new, -v, --key, '${K}', '-p${K}'], environment: {U: 'db:${K}@a', V: 'z:${K}'}",
            values,
        );
        let cleaned = read(
            "command: [old, --key, '${K}', '-p${K}', $$HOME], environment: {U: 'db:${K}@a', V: 'x:y', W: w}",
            values,
        );
        assert_eq!(earlier.adopt_references_of(&later), Some(cleaned.clone()));
        assert_eq!(cleaned.adopt_references_of(&later), None);
        assert_eq!(read("command: [other]", "").adopt_references_of(&later), None);
    }
}
