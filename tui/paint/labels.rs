//! The names of a cluster, and their labels in cells, lists and sentences.

use quorate_status::FittedText;
use quorate_view::ClusterView;
use quorate_view::delta::changed_rows;
use unicode_width::UnicodeWidthStr;

use crate::format::{fit_width, text_width};
use crate::name_set::{NameSet, SEPARATORS};
use crate::theme::Glyphs;

/// The layouts and sentences have room for names up to these widths.
const SHORT_NODE_WIDTH: usize = 8;
const SHORT_SERVICE_WIDTH: usize = 12;
/// The widths that are tried for the names within a text. They are few, so that a name has few different labels.
pub(crate) const LABEL_WIDTHS: [usize; 8] = [40, 30, 24, 20, 16, 12, 9, 6];
/// A sentence takes a poorer wording before its names get narrower than this.
pub(crate) const READABLE_WIDTH: usize = 12;

#[derive(Debug, Default)]
pub struct ClusterNames {
    pub nodes: NameSet,
    /// Includes the jobs.
    pub services: NameSet,
    /// The groups and zones are all that were seen. Only a search of the whole view could show that one is empty.
    pub groups: NameSet,
    pub zones: NameSet,
}

impl ClusterNames {
    /// Looks only at the rows that have changed.
    pub fn follow_view(&mut self, old: Option<&ClusterView>, new: &ClusterView) {
        for (name, node) in changed_rows(old.map(|old| &old.nodes), &new.nodes) {
            match node {
                Some(_) => self.nodes.insert(name.as_str()),
                None => self.nodes.remove(name.as_str()),
            }
            if let Some(zone) = node.and_then(|node| node.labels.get("zone")) {
                self.zones.insert(zone);
            }
        }
        for (name, service) in changed_rows(old.map(|old| &old.services), &new.services) {
            if service.is_some() {
                self.services.insert(name.as_str());
            } else if !new.jobs.contains_key(name) {
                self.services.remove(name.as_str());
            }
            if let Some(group) = service.and_then(|service| service.group.as_ref()) {
                self.groups.insert(group.as_str());
            }
        }
        for (name, job) in changed_rows(old.map(|old| &old.jobs), &new.jobs) {
            if job.is_some() {
                self.services.insert(name.as_str());
            } else if !new.services.contains_key(name) {
                self.services.remove(name.as_str());
            }
        }
    }

    pub fn has_long_nodes(&self) -> bool {
        self.nodes.longest() > SHORT_NODE_WIDTH
    }

    pub fn has_long_services(&self) -> bool {
        self.services.longest() > SHORT_SERVICE_WIDTH
    }

    pub fn has_long_names(&self) -> bool {
        self.has_long_nodes() || self.has_long_services()
    }

    pub fn labels(&self, glyphs: Glyphs) -> Labels<'_> {
        Labels { names: self, mark: glyphs.cut }
    }
}

/// The names of a cluster, with the theme's mark for a cut.
#[derive(Debug, Clone, Copy)]
pub struct Labels<'a> {
    pub names: &'a ClusterNames,
    mark: &'static str,
}

impl Labels<'_> {
    pub fn fit_node(self, name: &str, width: usize) -> String {
        self.names.nodes.label(name, width, self.mark)
    }

    pub fn fit_group(self, name: &str, width: usize) -> String {
        self.names.groups.label(name, width, self.mark)
    }

    pub fn fit_service(self, name: &str, width: usize) -> String {
        self.names.services.label(name, width, self.mark)
    }

    /// Replaces each name in a text by its label of at most `width` columns.
    pub fn limit_names(self, text: &str, width: usize) -> String {
        replace_names(text, |word| {
            let set = [&self.names.nodes, &self.names.services].into_iter().find(|set| set.contains(word))?;
            Some(set.label(word, width, self.mark))
        })
    }

    /// Like `limit_names`, for a text that is short of room: shared words are always dropped, and short names stay.
    pub fn shorten_names(self, text: &str, width: usize) -> String {
        let names = self.names;
        let sets = [(&names.nodes, names.has_long_nodes()), (&names.services, names.has_long_services())];
        replace_names(text, |word| {
            let (set, _) = sets.into_iter().find(|(set, is_long)| *is_long && set.contains(word))?;
            Some(set.label(word, width.min(set.longest_stem()), self.mark))
        })
    }

    /// Shortens the names in a text until it fits. If that cannot help, they stay readable and the caller cuts the text.
    pub fn fit_text(self, text: &str, width: usize) -> String {
        self.shorten_to_fit(text, width, 0).unwrap_or_else(|| self.shorten_names(text, READABLE_WIDTH))
    }

    /// Like `fit_text`, for a text whose end may be cut: its names always stay readable.
    pub fn fit_prose(self, text: &str, width: usize) -> String {
        self.shorten_to_fit(text, width, READABLE_WIDTH)
            .unwrap_or_else(|| self.shorten_names(text, READABLE_WIDTH))
    }

    /// Returns the richest wording that fits with shortened names, so that a long name does not push out a fact.
    pub fn fit_sentence(self, text: &FittedText, width: usize) -> String {
        let mut form = text.richest();
        loop {
            if let Some(fitted) = self.shorten_to_fit(form, width, READABLE_WIDTH) {
                return fitted;
            }
            let poorer = text.fit(form.width().saturating_sub(1));
            if poorer.width() >= form.width() {
                return self.fit_text(poorer, width);
            }
            form = poorer;
        }
    }

    /// Fits names that are separated by spaces. Long names that have no room are counted instead of being cut off.
    pub fn fit_node_list(self, list: &str, width: usize) -> String {
        if !self.names.has_long_nodes() {
            return fit_width(list, width, self.mark);
        }
        if list.is_empty() {
            return String::new();
        }
        let total = list.split(' ').count();
        let label_width = self.names.nodes.longest_stem().min(width.saturating_sub(" +9".len()));
        let mut named = Vec::new();
        let mut fitted = format!("+{total}");
        for name in list.split(' ') {
            named.push(self.fit_node(name, label_width));
            let text = match total - named.len() {
                0 => named.join(" "),
                more => format!("{} +{more}", named.join(" ")),
            };
            if text.width() > width {
                break;
            }
            fitted = text;
        }
        fitted
    }

    fn shorten_to_fit(self, text: &str, width: usize, narrowest_label: usize) -> Option<String> {
        if text_width(text) <= width {
            return Some(text.to_owned());
        }
        if !self.names.has_long_names() {
            return None;
        }
        let limits = LABEL_WIDTHS.into_iter().filter(|limit| *limit >= narrowest_label);
        // Beginning with the narrowest labels rejects a hopeless text in one step.
        let texts = limits.rev().map(|limit| self.shorten_names(text, limit));
        texts.take_while(|shortened| shortened.width() <= width).last()
    }
}

fn ends_name(letter: char) -> bool {
    !letter.is_ascii_alphanumeric() && !SEPARATORS.contains(&letter)
}

/// Offers each word that could be a name for replacement. A full stop after a name is not a part of it.
pub fn replace_names(text: &str, replace: impl Fn(&str) -> Option<String>) -> String {
    let mut replaced = String::with_capacity(text.len());
    for part in text.split_inclusive(ends_name) {
        let mut word = part.trim_end_matches(ends_name);
        let mut label = replace(word);
        if label.is_none() && word.ends_with('.') {
            word = word.trim_end_matches('.');
            label = replace(word);
        }
        replaced.push_str(label.as_deref().unwrap_or(word));
        replaced.push_str(&part[word.len()..]);
    }
    replaced
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prose_keeps_a_short_name_whole_beside_long_ones() {
        let mut names = ClusterNames::default();
        names.services.insert("notes-web");
        names.services.insert("customer-billing-worker");
        let labels = Labels { names: &names, mark: "~" };
        assert_eq!(labels.fit_text("notes-web is down", 14), "no~web is down");
        assert_eq!(labels.fit_prose("notes-web is down", 14), "notes-web is down");
        assert_eq!(labels.fit_prose("customer-billing-worker is down", 20), "custo~worker is down");
    }
}
