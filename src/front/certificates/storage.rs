//! Caddy's storage in the state folder. Its layout is the same in all versions, because several Caddys may share one.

use std::fs;
use std::io::{self, Write, stderr};
use std::path::{Path, PathBuf};

use quorate_host::beneath::unless_gone;
use quorate_host::bounded_read::read_small_text;
use quorate_model::certificates::{CertificateValidity, LAST_ORDER_FILE};
use serde::Deserialize;

use super::bundle::PemBundle;
use super::protocol::{CHALLENGE_PATH, IssuedFiles};

const CHALLENGES_FOLDER: &str = "challenge_tokens";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredChallenge {
    token: String,
    key_authorization: String,
}

#[derive(Clone)]
pub(super) struct CaddyStorage {
    pub(super) root: PathBuf,
    /// How the names of the authority's folders begin.
    authority: String,
}

impl CaddyStorage {
    pub(super) fn open(root: &Path, directory: &str) -> io::Result<Self> {
        let host = directory.split(['/', '?']).nth(2).unwrap_or_default();
        let authority = host.to_ascii_lowercase().replace(':', "-").replace(['[', ']'], "");
        let storage = Self { root: std::path::absolute(root)?, authority };
        // A standby refuses a copy that shares no file with its previous one, and Caddy's first files are temporary.
        if !root.join(LAST_ORDER_FILE).exists() {
            storage.mark_order();
        }
        Ok(storage)
    }

    /// A full disk must not keep the stored certificates from being served, so an error is only logged.
    pub(super) fn mark_order(&self) {
        let text = "The node makes a backup when this file is newer than the last one.\n";
        if let Err(error) = fs::write(self.root.join(LAST_ORDER_FILE), text) {
            writeln!(stderr(), "cannot write {LAST_ORDER_FILE}: {error}").ok();
        }
    }

    fn list_authority_folders(&self, parent: &str) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.root.join(parent)).into_iter().flatten().flatten();
        let matching =
            entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(&self.authority));
        matching.map(|entry| entry.path()).collect()
    }

    /// The files of this name, each with the path of its chain.
    fn read_files(&self, name: &str) -> Vec<(PathBuf, IssuedFiles)> {
        let found = self.list_authority_folders("certificates").into_iter().filter_map(|folder| {
            let [chain, key] =
                ["crt", "key"].map(|extension| folder.join(format!("{name}/{name}.{extension}")));
            let files = IssuedFiles { chain: read_small_text(&chain).ok()?, key: read_small_text(key).ok()? };
            Some((chain, files))
        });
        found.collect()
    }

    pub(super) fn find_certificate(&self, name: &str) -> Option<(IssuedFiles, CertificateValidity)> {
        let usable = self.read_files(name).into_iter().filter_map(|(_, files)| {
            let validity = PemBundle::parse(files.to_pem()).ok()?.validity;
            Some((files, validity))
        });
        usable.max_by_key(|(_, validity)| validity.from)
    }

    /// Removes the locks of interrupted orders, which Caddy would wait for, and their challenges, which would be answered
    /// for ever. No Caddy may be running.
    pub(super) fn remove_open_orders(&self) -> io::Result<()> {
        unless_gone(fs::remove_dir_all(self.root.join("locks")))?;
        for folder in self.list_authority_folders("acme") {
            unless_gone(fs::remove_dir_all(folder.join(CHALLENGES_FOLDER)))?;
        }
        Ok(())
    }

    /// Removes open orders, and a certificate beside another one's key, which Caddy would never replace. No Caddy may be
    /// running.
    pub(super) fn remove_leftovers(&self, names: &[String]) -> io::Result<()> {
        self.remove_open_orders()?;
        for (chain, files) in names.iter().flat_map(|name| self.read_files(name)) {
            if PemBundle::parse(files.to_pem()).is_err() {
                fs::remove_file(chain)?;
            }
        }
        Ok(())
    }

    /// Makes the next order register a new account. Certificates stay valid without theirs. No Caddy may be running.
    pub(super) fn remove_accounts(&self) {
        for folder in self.list_authority_folders("acme") {
            if let Err(error) = unless_gone(fs::remove_dir_all(folder.join("users"))) {
                writeln!(stderr(), "cannot remove the account that the authority refuses: {error}").ok();
            }
        }
    }

    /// True from the start of an order until all of its files are written.
    pub(super) fn is_ordering(&self, name: &str) -> bool {
        self.root.join(format!("locks/issue_cert_{name}.lock")).exists()
    }

    pub(super) fn answer_challenge(&self, path: &str) -> Option<String> {
        let token = path.strip_prefix(CHALLENGE_PATH)?;
        let folders = self.list_authority_folders("acme").into_iter();
        let entries = folders.filter_map(|folder| fs::read_dir(folder.join(CHALLENGES_FOLDER)).ok());
        entries.flatten().flatten().find_map(|entry| {
            let challenge: StoredChallenge =
                serde_json::from_str(&read_small_text(entry.path()).ok()?).ok()?;
            (challenge.token == token).then_some(challenge.key_authorization)
        })
    }
}
