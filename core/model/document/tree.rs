//! Parses YAML or JSON into a tree in which every value has its line and column. The depth, the number of values and
//! the expansion of aliases are bounded. Scalars are kept as text. Merge keys (`<<`) are resolved, and an alias may
//! refer to an anchor in an earlier document of the same text.

use std::collections::{BTreeMap, BTreeSet};

use serde_saphyr::granit_parser::{Event, Options, Parser, ScalarStyle, Span, Tag};

use super::encoding::clean_text;
use super::{
    DocumentError, ErrorCollector, MAX_DOCUMENT_BYTES, YamlValue, clamp_to_u32, quote_shortened,
    too_long_error,
};

/// The key whose mappings are merged into the enclosing mapping.
const MERGE_KEY: &str = "<<";
/// No valid file needs deeper nesting.
const MAX_DEPTH: usize = 24;
/// The maximum number of values in one text, after expanding aliases.
const MAX_VALUES: usize = 50_000;
/// The maximum total size of all values, after expanding aliases.
const MAX_EXPANDED_BYTES: usize = 4 * MAX_DOCUMENT_BYTES;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TextPosition {
    /// From 1.
    pub line: u32,
    /// From 1, in characters.
    pub column: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DocumentNode {
    pub place: TextPosition,
    pub value: DocumentValue,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DocumentValue {
    /// Nothing, `~` or `null`: the same as if the key were absent.
    Null,
    /// A string, number or boolean, kept as text.
    Scalar {
        /// As written, escapes resolved.
        text: String,
        /// True if unquoted, so that it may be read as a number or a boolean.
        plain: bool,
    },
    /// Values in order.
    List(Vec<DocumentNode>),
    /// The entries in order, with unique keys.
    Map(Vec<MapEntry>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MapEntry {
    pub key: String,
    pub place: TextPosition,
    pub node: DocumentNode,
}

impl DocumentNode {
    pub fn to_yaml_value(&self) -> YamlValue {
        match &self.value {
            DocumentValue::Null => YamlValue::Unquoted("null".to_owned()),
            DocumentValue::Scalar { text, plain } => {
                let is_number = text.parse::<f64>().is_ok() || text == "true" || text == "false";
                if *plain && is_number {
                    YamlValue::Unquoted(text.clone())
                } else {
                    YamlValue::Text(text.clone())
                }
            }
            DocumentValue::List(items) => YamlValue::List(items.iter().map(Self::to_yaml_value).collect()),
            DocumentValue::Map(entries) => YamlValue::Map(
                entries.iter().map(|entry| (entry.key.clone(), entry.node.to_yaml_value())).collect(),
            ),
        }
    }
}

/// The size of a subtree, counted against the limits.
#[derive(Debug, Clone, Copy, Default)]
struct SubtreeSize {
    values: usize,
    bytes: usize,
}

struct OpenCollection {
    place: TextPosition,
    anchor: usize,
    size_before: SubtreeSize,
    kind: PartialCollection,
}

enum PartialCollection {
    List(Vec<DocumentNode>),
    Map {
        entries: Vec<MapEntry>,
        /// The entries from merge keys; earlier ones take precedence.
        merged: Vec<MapEntry>,
        seen: BTreeMap<String, u32>,
        key: Option<PendingKey>,
        duplicate: bool,
    },
}

/// A key that waits for its value.
struct PendingKey {
    text: String,
    place: TextPosition,
    /// True if unquoted, so that it may be a merge key.
    plain: bool,
}

/// Parses the documents of a text, separated by `---`. Errors are recorded in `errors`. After a syntax error, the
/// documents that were complete before it are returned.
pub fn parse_documents(text: &str, errors: &ErrorCollector) -> Vec<DocumentNode> {
    parse_tagged_documents(text, &[], errors).0
}

/// Like [`parse_documents`], but the value of a key may have one of these tags, such as `!reset`. Also returns the tag
/// of each such key by the key's position, and the positions of those keys that replace one from a merge key.
pub fn parse_tagged_documents(
    text: &str,
    tags: &'static [&'static str],
    errors: &ErrorCollector,
) -> (Vec<DocumentNode>, BTreeMap<TextPosition, &'static str>, Vec<TextPosition>) {
    if text.len() > MAX_DOCUMENT_BYTES {
        errors.push(too_long_error(text.len()));
        return (Vec::new(), BTreeMap::new(), Vec::new());
    }
    let mut options = Options::default();
    options.set_emit_comments(false);
    options.emit_unresolved_aliases = true;
    let clean = clean_text(text);
    let text = &*clean;
    let has_aliases = text.contains('*');
    options.emit_anchor_events = has_aliases;
    let mut builder = TreeBuilder::new(errors, has_aliases, tags);
    for next in Parser::new_from_str_with_options(text, options) {
        let done = match next {
            Ok((event, span)) => builder.apply_event(event, &span),
            Err(error) => {
                let mark = error.marker();
                let place =
                    TextPosition { line: clamp_to_u32(mark.line()), column: clamp_to_u32(mark.col() + 1) };
                Err(error_at(place, error.info(), syntax_remedy(text, place)))
            }
        };
        if let Err(error) = done {
            errors.push(error);
            break;
        }
    }
    (builder.documents, builder.tagged_keys, builder.replacing_keys)
}

const QUOTE_REMEDY: &str = "YAML reserves * and @ at the start of a value, so put it in quotes";

fn syntax_remedy(text: &str, TextPosition { line, column }: TextPosition) -> &'static str {
    let own_line = text.lines().nth((line as usize).saturating_sub(1)).unwrap_or_default();
    if matches!(own_line.chars().nth((column as usize).saturating_sub(1)), Some('*' | '@')) {
        return QUOTE_REMEDY;
    }
    // A parser may notice a bad indentation only one line later or earlier.
    let mut around = text.lines().skip((line as usize).saturating_sub(2)).take(3);
    if around.any(|line| line[..line.len() - line.trim_start().len()].contains('\t')) {
        "indent with spaces, not with tabs"
    } else {
        "check the indentation, quotes and brackets here and on the line before"
    }
}

fn error_at(place: TextPosition, message: impl Into<String>, remedy: impl Into<String>) -> DocumentError {
    DocumentError {
        line: place.line,
        column: place.column,
        field: String::new(),
        message: message.into(),
        remedy: remedy.into(),
    }
}

struct TreeBuilder<'f> {
    faults: &'f ErrorCollector,
    documents: Vec<DocumentNode>,
    open_collections: Vec<OpenCollection>,
    anchors: BTreeMap<usize, (DocumentNode, SubtreeSize)>,
    /// The newest anchor of each name, in any document so far.
    anchor_names: BTreeMap<String, usize>,
    /// False if the text has no asterisk. There are then no aliases, so anchored values need not be copied.
    has_aliases: bool,
    total_size: SubtreeSize,
    allowed_tags: &'static [&'static str],
    tagged_keys: BTreeMap<TextPosition, &'static str>,
    replacing_keys: Vec<TextPosition>,
    tagged_anchors: BTreeMap<usize, &'static str>,
}

impl<'f> TreeBuilder<'f> {
    fn new(faults: &'f ErrorCollector, has_aliases: bool, allowed_tags: &'static [&'static str]) -> Self {
        Self {
            faults,
            documents: Vec::new(),
            open_collections: Vec::new(),
            anchors: BTreeMap::new(),
            anchor_names: BTreeMap::new(),
            has_aliases,
            total_size: SubtreeSize::default(),
            allowed_tags,
            tagged_keys: BTreeMap::new(),
            replacing_keys: Vec::new(),
            tagged_anchors: BTreeMap::new(),
        }
    }

    /// The position of the key whose value is being read.
    fn find_open_key(&self) -> Option<TextPosition> {
        match &self.open_collections.last()?.kind {
            PartialCollection::Map { key, .. } => key.as_ref().map(|key| key.place),
            PartialCollection::List(_) => None,
        }
    }

    /// Records an allowed tag. Returns true if the tag marks the value as a string.
    fn read_tag(
        &mut self,
        tag: Option<&Tag>,
        anchor: usize,
        place: TextPosition,
    ) -> Result<bool, DocumentError> {
        let allowed = tag.and_then(|tag| self.allowed_tags.iter().copied().find(|it| *it == tag.to_string()));
        let Some((name, key)) = allowed.zip(self.find_open_key()) else { return has_text_tag(tag, place) };
        self.tagged_keys.insert(key, name);
        self.tagged_anchors.insert(anchor, name);
        Ok(false)
    }

    fn apply_event(&mut self, event: Event<'_>, span: &Span) -> Result<(), DocumentError> {
        let place = TextPosition {
            line: clamp_to_u32(span.start.line()),
            column: clamp_to_u32(span.start.col() + 1),
        };
        match event {
            Event::Scalar { value: text, style, anchor_id: anchor, tag, .. } => {
                let is_text = self.read_tag(tag.as_deref(), anchor, place);
                let plain = matches!(style, ScalarStyle::Plain { .. }) && !is_text?;
                let bytes = text.len();
                self.count_value(place, bytes)?;
                let value = match text.as_ref() {
                    "" | "~" | "null" | "Null" | "NULL" if plain => DocumentValue::Null,
                    _ => DocumentValue::Scalar { text: text.into_owned(), plain },
                };
                let size = SubtreeSize { values: 1, bytes };
                self.attach_value(DocumentNode { place, value }, anchor, size)
            }
            Event::SequenceStart { anchor_id: anchor, tag, .. } => {
                self.begin_collection(place, anchor, tag.as_deref(), PartialCollection::List(Vec::new()))
            }
            Event::MappingStart { anchor_id: anchor, tag, .. } => {
                let kind = PartialCollection::Map {
                    entries: Vec::new(),
                    merged: Vec::new(),
                    seen: BTreeMap::new(),
                    key: None,
                    duplicate: false,
                };
                self.begin_collection(place, anchor, tag.as_deref(), kind)
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => self.end_collection(),
            Event::Alias { anchor_id, .. } => self.expand_alias(anchor_id, place),
            Event::Anchor { anchor_id, name, .. } => {
                self.anchor_names.insert(name.into_owned(), anchor_id);
                Ok(())
            }
            // In YAML, anchors end with their document. An alias after `---` can only mean the earlier anchor, so
            // resolve it to that.
            Event::UnresolvedAlias { name, .. } => match self.anchor_names.get(&*name).copied() {
                Some(id) => self.expand_alias(id, place),
                None if !name.starts_with(char::is_alphanumeric) => Err(error_at(
                    place,
                    format!("{} is read as an alias", quote_shortened(&format!("*{name}"))),
                    QUOTE_REMEDY,
                )),
                None => Err(error_at(
                    place,
                    format!("{} repeats nothing", quote_shortened(&format!("*{name}"))),
                    format!(
                        "put &{name:.40} before the value that it is to repeat, further up; or quote it, if it is a text"
                    ),
                )),
            },
            _ => Ok(()),
        }
    }

    /// Counts one more value against the limits.
    fn count_value(&mut self, place: TextPosition, bytes: usize) -> Result<(), DocumentError> {
        self.add_size(place, SubtreeSize { values: 1, bytes })
    }

    fn add_size(&mut self, place: TextPosition, more: SubtreeSize) -> Result<(), DocumentError> {
        self.total_size.values = self.total_size.values.saturating_add(more.values);
        self.total_size.bytes = self.total_size.bytes.saturating_add(more.bytes);
        if self.total_size.values > MAX_VALUES || self.total_size.bytes > MAX_EXPANDED_BYTES {
            let message = format!(
                "the document grows past {MAX_VALUES} values or {MAX_EXPANDED_BYTES} bytes, repeated ones counted"
            );
            return Err(error_at(
                place,
                message,
                "split it; write repeated values out instead of by aliases",
            ));
        }
        Ok(())
    }

    fn begin_collection(
        &mut self,
        place: TextPosition,
        anchor: usize,
        tag: Option<&Tag>,
        kind: PartialCollection,
    ) -> Result<(), DocumentError> {
        self.read_tag(tag, anchor, place)?;
        if self.open_collections.len() >= MAX_DEPTH {
            let message = format!("values are nested more than {MAX_DEPTH} deep");
            return Err(error_at(place, message, "flatten them; nothing here needs such depth"));
        }
        let before = self.total_size;
        self.count_value(place, 0)?;
        self.open_collections.push(OpenCollection { place, anchor, size_before: before, kind });
        Ok(())
    }

    fn end_collection(&mut self) -> Result<(), DocumentError> {
        let Some(open) = self.open_collections.pop() else { return Ok(()) };
        let value = match open.kind {
            PartialCollection::List(items) => DocumentValue::List(items),
            PartialCollection::Map { mut entries, merged, mut seen, .. } => {
                let tagged = entries.iter().filter(|own| self.tagged_keys.contains_key(&own.place));
                let names = BTreeSet::from_iter(merged.iter().map(|entry| &entry.key));
                self.replacing_keys
                    .extend(tagged.filter(|own| names.contains(&own.key)).map(|own| own.place));
                // The mapping's own keys override merged ones.
                let is_new = |entry: &MapEntry| seen.insert(entry.key.clone(), entry.place.line).is_none();
                entries.extend(merged.into_iter().filter(is_new));
                DocumentValue::Map(entries)
            }
        };
        let size = SubtreeSize {
            values: self.total_size.values - open.size_before.values,
            bytes: self.total_size.bytes - open.size_before.bytes,
        };
        self.attach_value(DocumentNode { place: open.place, value }, open.anchor, size)
    }

    fn expand_alias(&mut self, id: usize, place: TextPosition) -> Result<(), DocumentError> {
        let Some((node, size)) = self.anchors.get(&id).cloned() else {
            return Err(error_at(
                place,
                "this alias repeats a value that contains it",
                "write the value out",
            ));
        };
        self.add_size(place, size)?;
        let tagged = self.find_open_key().zip(self.tagged_anchors.get(&id).copied());
        self.tagged_keys.extend(tagged);
        self.attach_value(DocumentNode { place, ..node }, 0, size)
    }

    /// Adds a complete value to the enclosing collection, or as a new document.
    fn attach_value(
        &mut self,
        node: DocumentNode,
        anchor: usize,
        size: SubtreeSize,
    ) -> Result<(), DocumentError> {
        if anchor != 0 && self.has_aliases {
            self.anchors.insert(anchor, (node.clone(), size));
        }
        match self.open_collections.last_mut().map(|open| &mut open.kind) {
            None => self.documents.push(node),
            Some(PartialCollection::List(items)) => items.push(node),
            Some(PartialCollection::Map { entries, merged, seen, key, duplicate }) => match key.take() {
                Some(_) if *duplicate => *duplicate = false,
                Some(key) if key.plain && key.text == MERGE_KEY && is_mergeable(&node) => {
                    merged.extend(merged_entries(node));
                }
                Some(PendingKey { text, place, .. }) => entries.push(MapEntry { key: text, place, node }),
                None => {
                    let place = node.place;
                    let plain = matches!(node.value, DocumentValue::Scalar { plain: true, .. });
                    let text = key_text(node)?;
                    if let Some(first) = seen.get(&text) {
                        *duplicate = true;
                        let message =
                            format!("the key {} is already on line {first}", quote_shortened(&text));
                        let remedy = if text == MERGE_KEY {
                            "merge both at once: <<: [*a, *b]"
                        } else {
                            "keep one of the two"
                        };
                        self.faults.push(error_at(place, message, remedy));
                    } else {
                        seen.insert(text.clone(), place.line);
                    }
                    *key = Some(PendingKey { text, place, plain });
                }
            },
        }
        Ok(())
    }
}

fn is_mergeable(node: &DocumentNode) -> bool {
    match &node.value {
        DocumentValue::Map(_) => true,
        DocumentValue::List(items) => items.iter().all(|item| matches!(item.value, DocumentValue::Map(_))),
        DocumentValue::Null | DocumentValue::Scalar { .. } => false,
    }
}

fn merged_entries(node: DocumentNode) -> Vec<MapEntry> {
    match node.value {
        DocumentValue::Map(entries) => entries,
        DocumentValue::List(items) => items.into_iter().flat_map(merged_entries).collect(),
        DocumentValue::Null | DocumentValue::Scalar { .. } => Vec::new(),
    }
}

fn key_text(node: DocumentNode) -> Result<String, DocumentError> {
    match node.value {
        DocumentValue::Scalar { text, .. } => Ok(text),
        DocumentValue::Null | DocumentValue::List(_) | DocumentValue::Map(_) => {
            Err(error_at(node.place, "a key must be a text", "write the key as one word before the colon"))
        }
    }
}

/// True if the tag marks the value as a string. Tags outside YAML's core schema are rejected.
fn has_text_tag(tag: Option<&Tag>, place: TextPosition) -> Result<bool, DocumentError> {
    match tag {
        None => Ok(false),
        Some(tag) if tag.is_yaml_core_schema_tag("str") => Ok(true),
        Some(tag) if tag.core_suffix().is_some() => Ok(false),
        Some(tag) => {
            Err(error_at(place, format!("the tag {:.64} means nothing here", tag.to_string()), "remove it"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn errors_of(text: &str) -> Vec<DocumentError> {
        let faults = ErrorCollector::default();
        parse_documents(text, &faults);
        faults.into_sorted()
    }

    #[test]
    fn json_and_yaml_give_the_same_tree() {
        fn bare(node: &DocumentNode) -> String {
            match &node.value {
                DocumentValue::Null => "null".to_owned(),
                DocumentValue::Scalar { text, .. } => text.clone(),
                DocumentValue::List(items) => format!("{:?}", items.iter().map(bare).collect::<Vec<_>>()),
                DocumentValue::Map(entries) => {
                    format!("{:?}", entries.iter().map(|e| (&e.key, bare(&e.node))).collect::<Vec<_>>())
                }
            }
        }
        let faults = ErrorCollector::default();
        let yaml = parse_documents("a: [1, 'x']\nb: {c: ~}\nd: \"é\\n\"\n", &faults);
        let json = parse_documents(
            "{\n\t\"a\": [1, \"x\"],\n\t\"b\": {\"c\": null},\n\t\"d\": \"\\u00e9\\n\"\n}",
            &faults,
        );
        assert_eq!(faults.into_sorted(), []);
        assert_eq!(bare(&yaml[0]), bare(&json[0]));
    }

    #[test]
    fn merge_keys_and_aliases_bring_what_was_named_before() {
        let keys = |node: &DocumentNode| match &node.value {
            DocumentValue::Map(entries) => entries
                .iter()
                .map(|entry| match &entry.node.value {
                    DocumentValue::Scalar { text, .. } => format!("{}={text}", entry.key),
                    other => format!("{}: {other:?}", entry.key),
                })
                .collect::<Vec<_>>()
                .join(" "),
            other => panic!("{other:?}"),
        };
        let faults = ErrorCollector::default();
        let text =
            "&a {x: 1, y: 1}\n---\n&b {<<: *a, y: 2}\n---\n<<: [*b, {z: 3, x: 3}]\nx: 4\n---\n'<<': 5\n";
        let documents = parse_documents(text, &faults);
        assert_eq!(faults.into_sorted(), []);
        let found: Vec<String> = documents.iter().map(keys).collect();
        assert_eq!(found, ["x=1 y=1", "y=2 x=1", "x=4 y=2 z=3", "<<=5"]);
        assert!(errors_of("a: &a {x: 1}\nb:\n  <<: *a\n  <<: *a\n")[0].remedy.contains("<<: [*a, *b]"));
    }

    #[test]
    fn an_alias_bomb_is_stopped() {
        let mut text = String::from("a0: &a0 [x, x, x, x, x, x, x, x, x]\n");
        for n in 1..30 {
            let items = vec![format!("*a{}", n - 1); 9].join(", ");
            text.push_str(&format!("a{n}: &a{n} [{items}]\n"));
        }
        let errors = errors_of(&text);
        assert_eq!(errors.len(), 1);
        assert!(errors[0].message.contains("grows past"), "{}", errors[0]);
        let long = format!("a: &a {}\nb: [{}]", "x".repeat(500_000), vec!["*a"; 4000].join(","));
        assert!(errors_of(&long)[0].message.contains("grows past"));
    }

    #[test]
    fn deep_nesting_and_values_that_contain_themselves_are_refused() {
        for deep in ["[".repeat(100_000), "- ".repeat(100_000), "{a: ".repeat(100_000)] {
            assert_eq!(errors_of(&deep).len(), 1, "{deep:.20}");
        }
        assert!(errors_of("a: &a [*a]")[0].message.contains("contains it"));
        let unknown = &errors_of("a: *nowhere")[0];
        assert!(unknown.message.contains("\"*nowhere\" repeats nothing"), "{unknown}");
    }

    #[test]
    fn duplicate_keys_tags_and_tabs_are_named_with_their_place() {
        let error = &errors_of("a: 1\nb:\n  c: 1\n  c: {d: 2}\n")[0];
        assert_eq!((error.line, error.column), (4, 3));
        assert!(error.message.contains("already on line 3"), "{error}");
        let error = &errors_of("a:\n\tb: 1\n")[0];
        assert_eq!(error.line, 2);
        assert!(error.remedy.contains("tabs"), "{error}");
        let long = "k".repeat(900);
        assert!(errors_of(&format!("{long}: 1\n{long}: 2\n"))[0].message.len() < 100);
        assert!(errors_of("a: !ruby/object {}")[0].message.contains("tag"));
        assert!(errors_of("? [a]\n: 1")[0].message.contains("key"));
    }

    #[test]
    fn garbage_never_panics() {
        let mut seed = 0x9e37_79b9_7f4a_7c15_u64;
        let alphabet: Vec<char> = "ab:- \n\t{}[],&*!|>'\"%#?~0é\u{feff}\r\\".chars().collect();
        for _ in 0..3_000 {
            let mut text = String::new();
            for _ in 0..40 {
                seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                text.push(alphabet[(seed >> 33) as usize % alphabet.len()]);
            }
            let faults = ErrorCollector::default();
            let documents = parse_documents(&text, &faults);
            assert!(documents.len() <= 40 && faults.into_sorted().len() <= 50, "{text:?}");
        }
    }
}
