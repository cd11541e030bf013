//! The state of a change to a configuration. The text stays with the program that runs the editor, so that no screen,
//! message or command line can hold a secret.

/// A configuration to open in the operator's editor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigEdit {
    pub name: String,
    /// The version to replace; 0 if there is none.
    pub version: u64,
    /// A secret begins as an empty file.
    pub is_secret: bool,
    /// Set to continue the last edit, which began on this version.
    pub resumed_from: Option<u64>,
}

impl ConfigEdit {
    pub(crate) fn base_version(&self) -> u64 {
        self.resumed_from.unwrap_or(self.version)
    }

    pub(crate) fn list_put_words(&self, file: &str) -> Vec<String> {
        let version = self.version.to_string();
        let words = ["config", "put", self.name.as_str(), "-f", file, "--replaces", version.as_str()];
        words.into_iter().chain(self.is_secret.then_some("--secret")).map(str::to_owned).collect()
    }

    pub(crate) fn to_shell_line(&self) -> String {
        format!("quorate {}", self.list_put_words("FILE").join(" "))
    }
}

#[derive(Debug, Default)]
pub(crate) struct ConfigEdits {
    /// The edit whose editor has the terminal.
    pub open: Option<ConfigEdit>,
    /// The last edit, until it is stored.
    pub unsaved: Option<ConfigEdit>,
}
