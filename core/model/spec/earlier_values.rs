//! Separates the values of variables from a version of a container that has them as plain text. Releases before 0.14
//! did not record the origin of a text, so the evidence is a model: a translation of the project's files with references.
//! Nothing is lost, because the result is checked to give the same texts once its values are inserted.

use super::command_words::split_words;
use super::inserted_values::{COMMAND_PATHS, split_references};
use super::{
    ConfigUse, ContainerTexts, SPLIT_MARK, SecretValues, ServiceSpec, TELLING_CHARS, escape_references,
    has_references, may_refer_to_setting, write_reference,
};
use crate::env_file::Variables;

/// A translation of one release's files, and the values of its references.
pub struct ValueModel {
    pub spec: ServiceSpec,
    pub values: SecretValues,
}

/// A secret that a version takes as its environment.
pub struct OpenedSecret {
    pub config: ConfigUse,
    pub variables: SecretValues,
}

/// What takes the place of the plain texts of a version.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SeparatedValues {
    pub texts: ContainerTexts,
    pub values: SecretValues,
    /// The secrets from which whole texts have moved into `texts`, each with whether it has no other variables.
    pub sources: Vec<(ConfigUse, bool)>,
    /// The configurations whose content was in the spec, by their names in the model.
    pub contents: Vec<ConfigUse>,
}

/// The values that would make `text` of a text with references.
fn match_values(text: &str, referring: &str) -> Option<Vec<(String, String)>> {
    let (parts, names) = split_references(referring);
    let [first, middle @ .., last] = &parts[..] else { return None };
    let mut rest = text.strip_prefix(first.as_str())?.strip_suffix(last.as_str())?;
    let mut values = Vec::new();
    for part in middle {
        let (value, after) = rest.split_once(part.as_str())?;
        values.push(value);
        rest = after;
    }
    values.push(rest);
    Some(names.into_iter().zip(values).map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
}

/// A text with references, with the ending that `text` has after the last value. The host or the options of an address
/// often change while its password stays in place. The character after the value shows where that ending begins.
fn take_ending(text: &str, referring: &str) -> Option<String> {
    let (parts, _) = split_references(referring);
    let [first, .., last] = &parts[..] else { return None };
    let mark = last.chars().next().filter(|c| !c.is_alphanumeric() && !first.is_empty())?;
    let (start, _) = text.rmatch_indices(mark).nth(last.matches(mark).count() - 1)?;
    Some(referring.strip_suffix(&escape_references(last))?.to_owned() + &escape_references(&text[start..]))
}

/// Collects the values of one version.
struct ValueSeparator<'a> {
    /// The values of the model.
    known: &'a SecretValues,
    found: SecretValues,
}

impl ValueSeparator<'_> {
    /// Takes the values unless one of the names has another value already.
    fn take_values(&mut self, values: Vec<(String, String)>) -> bool {
        let mut all = self.found.expose().clone();
        let agrees =
            values.into_iter().all(|(name, value)| *all.entry(name).or_insert(value.clone()) == value);
        if agrees {
            self.found.extend(all);
        }
        agrees
    }

    fn take_known_values(&mut self, referring: &[String]) -> bool {
        let names = referring.iter().flat_map(|text| split_references(text).1);
        let values = names.filter_map(|name| self.known.expose().get_key_value(name));
        self.take_values(values.map(|(name, value)| (name.clone(), value.clone())).collect())
    }

    /// Returns `referring` if some values make `text` of it.
    fn follow(&mut self, text: &str, referring: &str) -> Option<String> {
        let is_exact = self.known.insert_into(referring).is_ok_and(|filled| filled == text);
        let is_taken = (is_exact && self.take_known_values(&[referring.to_owned()]))
            || match_values(text, referring).is_some_and(|values| self.take_values(values));
        is_taken.then(|| referring.to_owned())
    }

    /// Refers to the model's values in a text that has another shape there, or no place at all.
    fn find_known_values(&mut self, text: &str) -> Option<String> {
        let mut referring = escape_references(text);
        for (name, value) in self.known.expose().iter().filter(|(_, value)| value.len() >= TELLING_CHARS) {
            referring = referring.replace(&escape_references(value), &write_reference(name));
        }
        self.follow(text, &referring).filter(|referring| has_references(referring))
    }

    /// A text that nothing explains is probably secret if the model has a reference in its place.
    fn write_other(&mut self, key: &str, text: &str, is_suspect: bool) -> String {
        self.find_known_values(text).unwrap_or_else(|| {
            if is_suspect { self.found.add_whole_text(key, text) } else { escape_references(text) }
        })
    }

    fn write_pairs(&mut self, pairs: &Variables, model: &Variables) -> Variables {
        let write = |(name, text): (&String, &String)| {
            let referring = model.get(name);
            let written = referring.and_then(|referring| {
                self.follow(text, referring).or_else(|| self.follow(text, &take_ending(text, referring)?))
            });
            let is_suspect = referring.is_some_and(|referring| has_references(referring));
            (name.clone(), written.unwrap_or_else(|| self.write_other(name, text, is_suspect)))
        };
        pairs.iter().map(write).collect()
    }

    /// Words that fit the same references take them in their order. If their numbers differ, nobody can tell which is which.
    fn write_command(&mut self, key: &str, words: &[String], model: &[String]) -> Vec<String> {
        if self.known.insert_into_command(model).is_ok_and(|filled| filled == words)
            && self.take_known_values(model)
        {
            return model.to_vec();
        }
        let line = model.first().and_then(|only| only.strip_prefix(SPLIT_MARK));
        let model = line.and_then(|line| split_words(line).ok()).map_or(model.to_vec(), |(split, _)| split);
        let find_previous = |words: &[String], at: usize| words.get(at.checked_sub(1)?).cloned();
        let is_literal = Vec::from_iter(words.iter().map(|word| model.contains(&escape_references(word))));
        let fits = |at: usize, other: usize| {
            // A word that begins with its reference fits everything, so the option before it has to agree.
            !is_literal[at]
                && match_values(&words[at], &model[other]).is_some()
                && (!model[other].starts_with("${")
                    || find_previous(words, at) == find_previous(&model, other))
        };
        let find_reference = |at: usize| {
            let references = Vec::from_iter((0..model.len()).filter(|other| fits(at, *other)));
            let first = *references.first()?;
            let rivals = Vec::from_iter((0..words.len()).filter(|rival| fits(*rival, first)));
            let rank =
                rivals.iter().position(|rival| *rival == at).filter(|_| rivals.len() == references.len())?;
            Some(&model[references[rank]])
        };
        let followed =
            Vec::from_iter((0..words.len()).map(|at| self.follow(&words[at], find_reference(at)?)));
        let has_unused_reference =
            model.iter().any(|word| has_references(word) && !followed.iter().flatten().any(|it| it == word));
        let write = |((word, followed), is_literal): ((&String, Option<String>), &bool)| match followed {
            Some(referring) => referring,
            None if *is_literal => escape_references(word),
            None => self.write_other(key, word, has_unused_reference),
        };
        words.iter().zip(followed).zip(&is_literal).map(write).collect()
    }
}

impl ValueModel {
    /// The texts as they are written beside values.
    fn read_texts(&self) -> ContainerTexts {
        let mut texts = self.spec.read_texts();
        if !self.spec.has_inserted_values() {
            let pairs = [&mut texts.environment, &mut texts.labels, &mut texts.settings];
            let all =
                texts.commands.iter_mut().flatten().chain(pairs.into_iter().flat_map(|it| it.values_mut()));
            all.for_each(|text| *text = escape_references(text));
        }
        texts
    }

    /// The texts of a version, with those that it has in secrets where this model has references. Release 0.13 stored a
    /// whole text as a secret if a variable of an `env_file` was in it.
    fn gather_texts(
        &self,
        plain: &ServiceSpec,
        secrets: &[OpenedSecret],
    ) -> (ContainerTexts, Vec<(ConfigUse, bool)>) {
        let mut texts = plain.read_texts();
        let model = self.read_texts();
        let mut sources = Vec::new();
        for (at, OpenedSecret { config, variables }) in secrets.iter().enumerate() {
            if self.spec.assets.stored_configs().any(|own| own.name == config.name) {
                continue;
            }
            let mut moved = variables.expose().clone();
            moved.retain(|name, _| {
                model.environment.get(name).is_some_and(|text| has_references(text))
                    && !texts.environment.contains_key(name)
                    && secrets[at + 1..].iter().all(|later| !later.variables.expose().contains_key(name))
            });
            if !moved.is_empty() {
                sources.push((config.clone(), moved.len() == variables.expose().len()));
                texts.environment.extend(moved);
            }
        }
        (texts, sources)
    }

    /// True if the model gives exactly these texts, so that it is the translation of the version's own files.
    fn gives(&self, texts: &ContainerTexts) -> bool {
        self.read_texts().insert_values(&self.values).is_ok_and(|filled| {
            filled.commands == texts.commands
                && filled.labels == texts.labels
                && filled.settings == texts.settings
                && texts.environment.iter().all(|(name, text)| filled.environment.get(name) == Some(text))
        })
    }

    fn list_contents(&self, plain: &ServiceSpec) -> Vec<ConfigUse> {
        let inline =
            plain.assets.configs.iter().filter(|it| !it.is_stored() && it.path.is_some() && !it.is_template);
        let rename = |config: &ConfigUse| {
            let stored =
                self.spec.assets.stored_configs().find(|own| own.path == config.path && !own.is_folder)?;
            Some(ConfigUse { name: stored.name.clone(), ..config.clone() })
        };
        inline.filter_map(rename).collect()
    }
}

impl SeparatedValues {
    pub fn is_empty(&self) -> bool {
        self.values.is_empty() && self.contents.is_empty()
    }
}

impl ServiceSpec {
    /// `models` are this service's, newest first. The result is empty if they show that the version has no values, and
    /// `None` if they tell nothing about it.
    pub fn separate_values(
        &self,
        secrets: &[OpenedSecret],
        models: &[ValueModel],
    ) -> Option<SeparatedValues> {
        let has_secrets =
            |model: &&ValueModel| model.spec.has_inserted_values() || !model.list_contents(self).is_empty();
        let own =
            Vec::from_iter(models.iter().filter(|model| model.gives(&model.gather_texts(self, secrets).0)));
        // A text that was moved from the Compose file into a variable is a secret since then.
        let model = own
            .iter()
            .copied()
            .find(has_secrets)
            .or(own.first().copied())
            .or(models.iter().find(has_secrets))?;
        let (plain, sources) = model.gather_texts(self, secrets);
        let referring = model.read_texts();
        let mut separator = ValueSeparator { known: &model.values, found: SecretValues::default() };
        let (open, mut settings): (Variables, Variables) =
            plain.settings.clone().into_iter().partition(|(path, text)| may_refer_to_setting(path, text));
        let environment = separator.write_pairs(&plain.environment, &referring.environment);
        let labels = separator.write_pairs(&plain.labels, &referring.labels);
        settings.extend(separator.write_pairs(&open, &referring.settings));
        let commands = std::array::from_fn(|at| {
            separator.write_command(COMMAND_PATHS[at], &plain.commands[at], &referring.commands[at])
        });
        let texts = ContainerTexts { commands, environment, labels, settings };
        let values = separator.found;
        texts.clone().insert_values(&values).ok().filter(|filled| *filled == plain)?;
        let texts = if values.is_empty() { plain } else { texts };
        let separated = SeparatedValues { texts, values, sources, contents: model.list_contents(self) };
        (!separated.is_empty() || !own.is_empty()).then_some(separated)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::one;
    use super::*;

    const VALUES: &str = "{name: v, as: values}";

    fn read(keys: &str, configs: &str) -> ServiceSpec {
        one(&format!("name: web\nexecutor: docker\nspec: {{image: a, {keys}}}\nconfigs: [{configs}]"))
    }

    fn read_values(pairs: &str) -> SecretValues {
        let mut values = SecretValues::default();
        let pairs = pairs.split(';').filter_map(|pair| pair.split_once('='));
        values.extend(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
        values
    }

    fn model(keys: &str, values: &str) -> ValueModel {
        ValueModel {
            spec: read(keys, if values.is_empty() { "" } else { VALUES }),
            values: read_values(values),
        }
    }

    #[track_caller]
    fn assert_separates(plain: &str, models: &[ValueModel], referring: &str, values: &str) {
        let separated = read(plain, "").separate_values(&[], models).unwrap();
        assert_eq!(separated.texts, read(referring, VALUES).read_texts());
        assert_eq!(separated.values.expose(), read_values(values).expose());
    }

    #[test]
    fn a_version_follows_the_translation_of_its_own_files() {
        let own = "command: ['$split run ${A}'], user: '${U}', environment: {K: '${B}${C}', MODE: fast}";
        let later = "command: [run], environment: {K: '${D}', MODE: '${MODE}'}";
        let values = "A=x y;B=b;C=c;U=ann";
        let models = [model(later, "D=d;MODE=slow"), model(own, values)];
        assert_separates(
            "command: [run, x, y], user: ann, environment: {K: bc, MODE: fast}",
            &models,
            own,
            values,
        );
    }

    #[test]
    fn without_its_files_a_version_follows_the_newest_references_and_keeps_its_values() {
        let later = "command: [new, -v, --key, '${K}', '-p${K}'], environment: {U: 'db:${K}@a', V: 'z:${K}'}";
        assert_separates(
            "command: [old, --key, hush, -phush, $HOME], environment: {U: 'db:hush@a', V: 'x:y', W: w, X: a-long-one!}",
            &[model(later, "K=new;L=a-long-one")],
            "command: [old, --key, '${K}', '-p${K}', $$HOME], environment: {U: 'db:${K}@a', V: '${V.value}', W: w, X: '${L}!'}",
            "K=hush;L=a-long-one;V.value=x:y",
        );
    }

    #[test]
    fn a_password_is_found_in_an_address_whose_ending_has_changed() {
        let models = [model("environment: {U: 'db://${N}:${K}@new?a=b'}", "N=ann;K=new")];
        let referring = "environment: {U: 'db://${N}:${K}@old/$$'}";
        assert_separates("environment: {U: 'db://bo:hu@sh@old/$'}", &models, referring, "N=bo;K=hu@sh");
    }

    #[test]
    fn alike_words_keep_their_own_references_and_a_doubtful_word_is_hidden() {
        let later = "command: [-c, '${A}', -c, '${B}', '--to=${C}', '--to=${D}', -port, '-p${E}']";
        let models = [model(later, "A=1;B=2;C=3;D=4;E=5")];
        assert_separates(
            "command: [-c, a, -c, b, --to=c, --to=d, -port, -pe]",
            &models,
            later,
            "A=a;B=b;C=c;D=d;E=e",
        );
        assert_separates(
            "command: [--to=d]",
            &models,
            "command: ['${spec.command.value}']",
            "spec.command.value=--to=d",
        );
    }

    #[test]
    fn only_its_own_files_show_that_a_version_has_no_values() {
        let plain = read("command: [run, $A]", "");
        assert!(plain.separate_values(&[], &[model("command: [run, $A]", "")]).unwrap().is_empty());
        assert_eq!(plain.separate_values(&[], &[model("command: [other]", "")]), None);
        assert_eq!(plain.separate_values(&[], &[model("labels: {k: '${A}'}", "A=a")]), None);
    }

    #[test]
    fn a_whole_text_in_a_secret_and_the_content_of_a_config_are_separated_too() {
        let plain = read("pull: never", "{name: whole, as: env}, {name: c, path: /c, text: key hush}");
        let secrets =
            [OpenedSecret { config: plain.assets.configs[0].clone(), variables: read_values("U=db:hush@a") }];
        let spec = read("environment: {U: 'db:${K}@a'}", &format!("{VALUES}, {{name: shop-c, path: /c}}"));
        let texts = spec.read_texts();
        let separated =
            plain.separate_values(&secrets, &[ValueModel { spec, values: read_values("K=new") }]).unwrap();
        assert_eq!((separated.texts, separated.values), (texts, read_values("K=hush")));
        assert_eq!(separated.sources, [(plain.assets.configs[0].clone(), true)]);
        assert_eq!(separated.contents[0].name.as_str(), "shop-c");
    }
}
