//! Reads a configuration as environment variables. Errors and notes never quote a value, because it may be a secret.

mod dotenv;
mod literal;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::document::decode_text;

/// Variables by name.
pub type Variables = BTreeMap<String, String>;

/// Writes a line from which a node reads exactly this value.
pub fn write_assignment(name: &str, value: &str) -> String {
    if !value.contains(['\'', '\\', '\r']) {
        return format!("{name}='{value}'\n");
    }
    let escaped = value.replace('\\', r"\\").replace('"', "\\\"").replace('$', r"\$").replace('\r', r"\r");
    format!("{name}=\"{escaped}\"\n")
}

/// True if a file of variables can set this name.
pub fn is_storable_name(name: &str) -> bool {
    !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || "_.-[]".contains(c))
}

/// The rules by which one version of a configuration is read. They are stored with the version, so that an upgrade
/// changes no password. The first two variants have the encoding of the `Option<String>` that release 0.6 stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EnvSyntax {
    /// The rules of release 0.6: few escapes, and no references.
    Literal,
    /// The content is not a list of variables, for this reason.
    Invalid(String),
    /// What Docker Compose and python-dotenv agree on. Requires level 9.
    Dotenv,
    /// The content is the cluster's receivers of notifications. Requires level 15.
    Receivers,
}

const HOLDS_RECEIVERS: &str = "it holds the cluster's receivers";

impl EnvSyntax {
    /// Chooses the rules for a new version. Content that reads the same by both gets those that every release knows.
    pub fn choose(bytes: &[u8], allows_dotenv: bool) -> Self {
        let literal = Self::Literal.parse(bytes);
        match if allows_dotenv { Self::Dotenv.parse(bytes) } else { literal.clone() } {
            Err(error) => Self::Invalid(error),
            parsed if parsed == literal => Self::Literal,
            Ok(_) => Self::Dotenv,
        }
    }

    /// Parses the variables of a file. If a name occurs twice, the later value wins.
    pub fn parse(&self, bytes: &[u8]) -> Result<Variables, String> {
        match self {
            Self::Literal => literal::parse_variables(&decode_lines(bytes)?),
            Self::Invalid(error) => Err(error.clone()),
            Self::Receivers => Err(HOLDS_RECEIVERS.to_owned()),
            Self::Dotenv => Ok(dotenv::parse_file(&decode_lines(bytes)?)?.variables),
        }
    }

    /// Why the content is not a list of variables, if it is not.
    pub fn error(&self) -> Option<&str> {
        match self {
            Self::Invalid(error) => Some(error),
            Self::Receivers => Some(HOLDS_RECEIVERS),
            Self::Literal | Self::Dotenv => None,
        }
    }

    /// Lists the places that Docker Compose or python-dotenv would read differently, or that are probably mistakes.
    pub fn list_notes(&self, bytes: &[u8]) -> Vec<String> {
        let Ok(variables) = self.parse(bytes) else { return Vec::new() };
        match decode_lines(bytes).and_then(|text| dotenv::parse_file(&text)) {
            Ok(file) if file.variables == variables => file.describe_notes(),
            _ => vec![
                "this version is read as in release 0.6, where ${NAME} and escapes such as \\t stay as written; to have \
                 them replaced, finish the upgrade and put the file under a new name"
                    .to_owned(),
            ],
        }
    }
}

fn decode_lines(bytes: &[u8]) -> Result<String, String> {
    let text = decode_text(bytes)
        .ok()
        .filter(|text| !text.contains('\0'))
        .ok_or("it is no text in UTF-8 or UTF-16")?;
    Ok(text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n"))
}
