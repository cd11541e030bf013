//! Formats a change to a service in a few words.

use std::fmt;

use super::FieldChange;

impl fmt::Display for FieldChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path.strip_prefix("spec.").unwrap_or(&self.path);
        let what = match path.split_once('.') {
            Some(("environment", name)) => format!("environment {name}"),
            Some(("labels", name)) => format!("label {name}"),
            _ => path.to_owned(),
        };
        let text = match (self.path.as_str(), &self.old, &self.new) {
            ("service", _, Some(new)) => format!("new, {new}"),
            ("stopped", ..) => "starts again".to_owned(),
            (_, Some(old), Some(new)) => format!("{what} {old} -> {new}"),
            (_, None, Some(new)) => format!("{what} {new} (new)"),
            (_, Some(old), None) => format!("{what} {old} (removed)"),
            (_, None, None) => what,
        };
        f.pad(&text)
    }
}
