//! A service file in the making. Each value remembers the key that it comes from, so that an error in the written file
//! can be reported at the line of the imported one.

use std::collections::BTreeMap;

use quorate_model::document::{YamlValue, yaml_text};
use quorate_model::text::is_unsafe_in_terminal;

use crate::context::SourceKey;

/// The first keys of a service, in the order in which they are written.
const KEY_ORDER: [&str; 11] = [
    "name",
    "job",
    "group",
    "schedule",
    "time_zone",
    "executor",
    "replicas",
    "after",
    "needs",
    "placement",
    "spec",
];

/// A key with either a value, or items on lines of their own, or further keys.
#[derive(Debug, Clone)]
struct DraftKey {
    name: String,
    origin: SourceKey,
    value: Option<YamlValue>,
    items: Vec<(YamlValue, SourceKey)>,
    keys: Vec<DraftKey>,
}

impl DraftKey {
    fn new(name: &str, origin: SourceKey) -> Self {
        Self { name: name.to_owned(), origin, value: None, items: Vec::new(), keys: Vec::new() }
    }

    fn enter(&mut self, name: &str, origin: &SourceKey) -> &mut Self {
        let at = self.keys.iter().position(|key| key.name == name).unwrap_or(self.keys.len());
        if at == self.keys.len() {
            self.keys.push(Self::new(name, origin.clone()));
        }
        &mut self.keys[at]
    }
}

#[derive(Debug, Clone)]
pub(crate) struct ServiceDraft(DraftKey);

impl ServiceDraft {
    pub fn new(at: impl Into<SourceKey>) -> Self {
        Self(DraftKey::new("", at.into()))
    }

    pub fn origin(&self) -> SourceKey {
        self.0.origin.clone()
    }

    /// A path has at most three parts, so the name of a variable or label may contain dots.
    fn enter(&mut self, path: &str, origin: &SourceKey) -> &mut DraftKey {
        path.splitn(3, '.').fold(&mut self.0, |key, name| key.enter(name, origin))
    }

    fn find(&self, path: &str) -> Option<&DraftKey> {
        path.splitn(3, '.').try_fold(&self.0, |key, name| key.keys.iter().find(|it| it.name == name))
    }

    pub fn is_named(&self, name: &str) -> bool {
        self.find_value("name").or(self.find_value("job")) == Some(&yaml_text(name))
    }

    /// Where a key comes from, or else the service. A list stands for all its items.
    pub fn find_origin(&self, path: &str) -> SourceKey {
        let mut origin = self.find(path).unwrap_or(&self.0).origin.clone();
        origin.key.truncate(origin.key.find('[').unwrap_or(origin.key.len()));
        origin
    }

    pub fn has(&self, path: &str) -> bool {
        self.find(path).is_some()
    }

    pub fn find_value(&self, path: &str) -> Option<&YamlValue> {
        self.find(path)?.value.as_ref()
    }

    /// The keys below a path that have a value.
    pub fn list_values(&self, path: &str) -> impl Iterator<Item = (&str, &YamlValue)> {
        let keys = self.find(path).into_iter().flat_map(|key| &key.keys);
        keys.filter_map(|key| Some((key.name.as_str(), key.value.as_ref()?)))
    }

    pub fn count_items(&self, path: &str) -> usize {
        self.find(path).map_or(0, |key| key.items.len())
    }

    /// The items of a list that are texts.
    pub fn list_texts(&self, path: &str) -> Vec<(String, SourceKey)> {
        let items = self.find(path).into_iter().flat_map(|key| &key.items);
        let texts = items.filter_map(|(item, origin)| match item {
            YamlValue::Text(text) | YamlValue::Unquoted(text) => Some((text.clone(), origin.clone())),
            YamlValue::List(_) | YamlValue::Map(_) => None,
        });
        texts.collect()
    }

    pub fn remove_item(&mut self, path: &str, index: usize) {
        let origin = self.origin();
        self.enter(path, &origin).items.remove(index);
    }

    pub fn move_item_first(&mut self, path: &str, index: usize) {
        let origin = self.origin();
        if let Some(items) = self.enter(path, &origin).items.get_mut(..=index) {
            items.rotate_right(1);
        }
    }

    pub fn set(&mut self, path: &str, value: YamlValue, at: impl Into<SourceKey>) {
        let origin = at.into();
        let key = self.enter(path, &origin);
        key.value = Some(value);
        key.origin = origin;
    }

    /// Sets a value that follows from the service as a whole.
    pub fn set_text(&mut self, path: &str, text: &str) {
        self.set(path, yaml_text(text), self.origin());
    }

    pub fn set_variable(&mut self, name: &str, value: &str, at: impl Into<SourceKey>) {
        self.set(&format!("spec.environment.{name}"), yaml_text(value), at);
    }

    pub fn push(&mut self, path: &str, item: YamlValue, at: impl Into<SourceKey>) {
        let origin = at.into();
        self.enter(path, &origin).items.push((item, origin));
    }

    pub fn push_once(&mut self, path: &str, item: YamlValue, at: impl Into<SourceKey>) {
        let origin = at.into();
        if self.enter(path, &origin).items.iter().all(|(other, _)| *other != item) {
            self.push(path, item, origin);
        }
    }

    pub fn pin_to_node(&mut self, node: &str) {
        self.push_once("placement.constraints", yaml_text(format!("node == {node}")), self.origin());
    }

    /// A limit is reserved by default. Compose and systemd reserve nothing, and their limits may add up to more than
    /// the host has.
    pub fn reserve_nothing_for_limits(&mut self) {
        for (limit, reserved) in
            [("spec.cpu_limit", "resources.cpu"), ("spec.memory_limit", "resources.memory_mib")]
        {
            if self.has(limit) && !self.has(reserved) {
                self.set(reserved, yaml_plain(0), self.origin());
            }
        }
    }

    /// Removes a top-level key.
    pub fn remove(&mut self, name: &str) {
        self.0.keys.retain(|key| key.name != name);
    }

    pub fn uses_config(&self, name: &str) -> bool {
        let pair = ("name".to_owned(), yaml_text(name));
        let mut items = self.find("configs").into_iter().flat_map(|key| &key.items);
        items.any(|(item, _)| matches!(item, YamlValue::Map(pairs) if pairs.contains(&pair)))
    }

    pub fn rename_configs(&mut self, renamed: &BTreeMap<String, String>) {
        let items = self.0.keys.iter_mut().filter(|key| key.name == "configs").flat_map(|key| &mut key.items);
        for (item, _) in items {
            let YamlValue::Map(pairs) = item else { continue };
            if let Some((_, YamlValue::Text(name))) = pairs.iter_mut().find(|(key, _)| key == "name")
                && let Some(new) = renamed.get(name)
            {
                name.clone_from(new);
            }
        }
    }

    pub fn remove_configs(&mut self, names: &[String]) {
        let is_named = |(key, value): &(String, YamlValue)| {
            key == "name" && matches!(value, YamlValue::Text(name) if names.contains(name))
        };
        for key in self.0.keys.iter_mut().filter(|key| key.name == "configs") {
            key.items.retain_mut(|(item, _)| {
                let YamlValue::Map(pairs) = item else { return true };
                if !pairs.iter().any(is_named) {
                    return true;
                }
                // Without this item, the service's references would be taken for plain text.
                pairs.push(("text".to_owned(), yaml_text("")));
                pairs.contains(&("as".to_owned(), yaml_text("values")))
            });
        }
    }
}

pub(crate) fn yaml_map<const N: usize>(pairs: [(&str, YamlValue); N]) -> YamlValue {
    YamlValue::Map(pairs.map(|(key, value)| (key.to_owned(), value)).into())
}

/// A number or a boolean.
pub(crate) fn yaml_plain(value: impl ToString) -> YamlValue {
    YamlValue::Unquoted(value.to_string())
}

/// A service file with the origin of each line.
#[derive(Default)]
pub(crate) struct WrittenDrafts {
    pub text: String,
    origins: Vec<SourceKey>,
}

pub(crate) fn write_drafts(drafts: &[ServiceDraft]) -> WrittenDrafts {
    let mut written = WrittenDrafts::default();
    for ServiceDraft(service) in drafts {
        if !written.text.is_empty() {
            written.write_line("---", &service.origin);
        }
        let mut keys = Vec::from_iter(&service.keys);
        keys.sort_by_key(|key| KEY_ORDER.iter().position(|it| *it == key.name).unwrap_or(KEY_ORDER.len()));
        keys.into_iter().for_each(|key| written.write_key(key, ""));
    }
    written
}

impl WrittenDrafts {
    pub fn find_origin(&self, line: u32) -> SourceKey {
        self.origins.get((line as usize).saturating_sub(1)).cloned().unwrap_or(SourceKey::at_line(1, ""))
    }

    fn write_key(&mut self, key: &DraftKey, indent: &str) {
        let name = yaml_text(&key.name).to_inline_yaml();
        if let Some(value) = &key.value {
            self.write_line(&format!("{indent}{name}: {}", value.to_inline_yaml()), &key.origin);
        } else if !key.items.is_empty() || !key.keys.is_empty() {
            self.write_line(&format!("{indent}{name}:"), &key.origin);
        }
        for (item, origin) in &key.items {
            self.write_line(&format!("{indent}  - {}", item.to_inline_yaml()), origin);
        }
        key.keys.iter().for_each(|inner| self.write_key(inner, &format!("{indent}  ")));
    }

    fn write_line(&mut self, line: &str, origin: &SourceKey) {
        for c in line.chars() {
            // Such a character is always inside double quotes. Printing it would replace it, and change the value.
            if is_unsafe_in_terminal(c) {
                self.text.push_str(&format!("\\u{:04x}", u32::from(c)));
            } else {
                self.text.push(c);
            }
        }
        self.text.push('\n');
        self.origins.push(origin.clone());
    }
}
