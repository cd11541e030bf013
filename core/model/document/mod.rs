//! Parses YAML and JSON into trees with positions, so that an error can name line, column, field and remedy. Knows
//! nothing of services or configurations.

mod encoding;
mod fields;
mod key_table;
mod nearest;
mod scalars;
mod tree;
mod yaml_writer;

use std::fmt;

pub use encoding::decode_text;
pub use key_table::{KeyDoc, KeyTable};
pub(crate) use key_table::{key, names_under};
pub use nearest::nearest_word;
use serde::{Deserialize, Serialize};
pub use tree::{
    DocumentNode, DocumentValue, MapEntry, TextPosition, parse_documents, parse_tagged_documents,
};

pub use crate::document::fields::{ErrorCollector, Field, Fields, TextPair};
pub(crate) use crate::document::yaml_writer::{
    YamlMapBuilder, yaml_choice, yaml_cores, yaml_map, yaml_text_map, yaml_unquoted,
};
pub use crate::document::yaml_writer::{YamlValue, command_text, yaml_text, yaml_text_list};

pub const MAX_DOCUMENT_BYTES: usize = 1024 * 1024;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DocumentError {
    /// From 1.
    pub line: u32,
    /// From 1, in characters.
    pub column: u32,
    /// The path of the field, such as `spec.command[2]`; empty for the document itself.
    pub field: String,
    pub message: String,
    pub remedy: String,
}

impl fmt::Display for DocumentError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}, column {}: ", self.line, self.column)?;
        if !self.field.is_empty() {
            write!(f, "{}: ", self.field)?;
        }
        f.write_str(&self.message)?;
        if self.remedy.is_empty() { Ok(()) } else { write!(f, "; {}", self.remedy) }
    }
}

impl std::error::Error for DocumentError {}

/// All errors in a document, in line order; never empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DocumentErrors(pub Vec<DocumentError>);

impl fmt::Display for DocumentErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, error) in self.0.iter().enumerate() {
            write!(f, "{}{error}", if at == 0 { "" } else { "\n" })?;
        }
        Ok(())
    }
}

impl std::error::Error for DocumentErrors {}

impl From<DocumentError> for DocumentErrors {
    fn from(error: DocumentError) -> Self {
        Self(vec![error])
    }
}

fn too_long_error(bytes: usize) -> DocumentError {
    DocumentError {
        line: 1,
        column: 1,
        field: String::new(),
        message: format!("the document has {bytes} bytes; at most {MAX_DOCUMENT_BYTES} are read"),
        remedy: "split it, or check that it is the right file".to_owned(),
    }
}

/// Quotes and truncates text for an error message.
pub(crate) fn quote_shortened(text: &str) -> String {
    if text.chars().count() > 40 {
        let start: String = text.chars().take(40).collect();
        format!("{:?}", format!("{start}..."))
    } else {
        format!("{text:?}")
    }
}

fn clamp_to_u32(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}
