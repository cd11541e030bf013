//! Removes what a service's builds have left in the builder's cache, once its last builds have not used it.
//!
//! No builder records whose build an entry is from. So the cache is listed before and after each build, and the entries
//! that it made are noted in a file. An entry of doubtful origin is not noted, and stays.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Context, ensure};
use quorate_host::lock::lock;
use serde::{Deserialize, Serialize};
use tokio::process::Command;

use crate::output_format::print_note;

const MAX_IDLE_BUILDS: u32 = 5;
/// Podman prints only so many digits of an image's ID.
const SHORT_ID_DIGITS: usize = 11;
const MAX_PRINTED_IDS: usize = 10_000;
const ENGINE_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default, PartialEq)]
enum BuildCacheKind {
    /// A layer, or the copy of a context.
    Content,
    /// Each build reads one, from a folder or from Git.
    Dockerfile,
    Checkout,
    /// Such as a cache mount, which all builds share.
    #[default]
    Other,
}

#[derive(Default)]
struct BuildCacheEntry {
    kind: BuildCacheKind,
    uses: u64,
    is_busy: bool,
}

type BuildCacheListing = BTreeMap<String, BuildCacheEntry>;

#[derive(Default, Serialize, Deserialize)]
struct OwnCacheEntry {
    uses: u64,
    idle_builds: u32,
}

/// Watches the cache during one build. Without BuildKit, its entries are the untagged images of earlier stages.
pub(super) struct BuildCacheWatch {
    program: &'static str,
    has_buildkit: bool,
    before: Option<BuildCacheListing>,
    printed: Mutex<BTreeSet<String>>,
}

impl BuildCacheWatch {
    pub(super) async fn begin(program: &'static str, has_buildkit: bool) -> Self {
        let mut watch = Self { program, has_buildkit, before: None, printed: Mutex::default() };
        watch.before = watch.list_entries("--all").await.ok();
        watch
    }

    pub(super) fn read_output(&self, line: &str) {
        let id = line.rsplit_once("--> ").and_then(|(_, id)| id.get(..SHORT_ID_DIGITS));
        let mut printed = lock(&self.printed);
        if printed.len() < MAX_PRINTED_IDS {
            printed.extend(id.map(str::to_owned));
        }
    }

    pub(super) async fn finish(&self, tag: &str, has_succeeded: bool) {
        if let Err(error) = self.remove_idle(tag, has_succeeded).await {
            print_note(&format!("note: the cache of earlier builds was not cleaned up: {error:#}"));
        }
    }

    async fn ask(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let mut command = Command::new(self.program);
        command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
        let output = tokio::time::timeout(ENGINE_TIMEOUT, command.output()).await??;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    async fn list_entries(&self, which_images: &str) -> anyhow::Result<BuildCacheListing> {
        if self.has_buildkit {
            return Ok(parse_records(&self.ask(&["buildx", "du", "--verbose"]).await?));
        }
        Ok(parse_images(&self.ask(&["images", "--quiet", "--no-trunc", which_images]).await?))
    }

    fn was_printed(&self, id: &str) -> bool {
        id.get(..SHORT_ID_DIGITS).is_some_and(|short| lock(&self.printed).contains(short))
    }

    /// Updates the notes, and returns the entries to remove. A failed build may have ended early, so it ages nothing.
    fn note_build(
        &self,
        own: &mut BTreeMap<String, OwnCacheEntry>,
        after: &BuildCacheListing,
        has_succeeded: bool,
    ) -> Vec<String> {
        let Some(before) = &self.before else { return Vec::new() };
        let was_alone = was_only_build(before, after);
        own.retain(|id, _| after.contains_key(id));
        for (id, entry) in after {
            let is_private = matches!(entry.kind, BuildCacheKind::Content | BuildCacheKind::Dockerfile);
            // A step can print any ID, but cannot know that of an image which somebody else is only now making.
            let is_of_build = if self.has_buildkit { was_alone && is_private } else { self.was_printed(id) };
            let fresh = OwnCacheEntry { uses: entry.uses, idle_builds: 0 };
            match own.get_mut(id) {
                Some(noted) if noted.uses != entry.uses || self.was_printed(id) => *noted = fresh,
                Some(noted) => noted.idle_builds += u32::from(has_succeeded),
                None => own.extend((is_of_build && !before.contains_key(id)).then(|| (id.clone(), fresh))),
            }
        }
        own.iter().filter(|(_, it)| it.idle_builds >= MAX_IDLE_BUILDS).map(|(id, _)| id.clone()).collect()
    }

    async fn remove_idle(&self, tag: &str, has_succeeded: bool) -> anyhow::Result<()> {
        let after = self.list_entries("--filter=dangling=true").await?;
        // Whoever can write to Docker's own folder already decides what its command runs.
        let config = std::env::var_os("DOCKER_CONFIG").map(PathBuf::from);
        let config = config.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".docker")));
        let folder = config.context("HOME is not set")?.join("quorate-builds");
        let path = folder.join(tag.rsplit_once(':').map_or(tag, |(name, _)| name).replace('/', "+"));
        let mut own: BTreeMap<String, OwnCacheEntry> =
            serde_json::from_slice(&fs::read(&path).unwrap_or_default()).unwrap_or_default();
        let idle = self.note_build(&mut own, &after, has_succeeded);
        if own.is_empty() {
            let _ = fs::remove_file(path);
            return Ok(());
        }
        fs::create_dir_all(&folder)?;
        let draft = folder.join(format!(".{:016x}", rand::random::<u64>()));
        File::create_new(&draft)?.write_all(&serde_json::to_vec(&own)?)?;
        fs::rename(draft, path)?;
        // The engine keeps what an image, a container or another entry needs. It stays noted for the next build.
        if !self.has_buildkit {
            for id in &idle {
                let _ = self.ask(&["rmi", id.as_str()]).await;
            }
        } else if !idle.is_empty() {
            let filter = format!("--filter=id=^({})$", idle.join("|"));
            self.ask(&["buildx", "prune", "--force", filter.as_str()]).await?;
        }
        Ok(())
    }
}

/// Another build would have been running at the start, or would have read its own Dockerfile since.
fn was_only_build(before: &BuildCacheListing, after: &BuildCacheListing) -> bool {
    let read = after.iter().filter(|(id, entry)| {
        matches!(entry.kind, BuildCacheKind::Dockerfile | BuildCacheKind::Checkout)
            && before.get(*id).is_none_or(|earlier| earlier.uses != entry.uses || entry.is_busy)
    });
    read.count() <= 1 && !before.values().any(|entry| entry.is_busy && entry.kind != BuildCacheKind::Other)
}

fn parse_images(text: &str) -> BuildCacheListing {
    text.lines().map(|id| (id.trim_start_matches("sha256:").to_owned(), BuildCacheEntry::default())).collect()
}

/// Only recent versions of buildx can print JSON.
fn parse_records(text: &str) -> BuildCacheListing {
    let parse = |block: &str| {
        let field = |name: &str| block.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        let id =
            field("ID:").filter(|id| !id.is_empty() && id.bytes().all(|it| it.is_ascii_alphanumeric()))?;
        let kind = match (field("Type:"), field("Description:")) {
            (_, Some("local source for dockerfile")) => BuildCacheKind::Dockerfile,
            (Some("source.git.checkout"), _) => BuildCacheKind::Checkout,
            (Some("regular" | "source.local"), _) => BuildCacheKind::Content,
            _ => BuildCacheKind::Other,
        };
        let uses = field("Usage count:").and_then(|count| count.parse().ok()).unwrap_or(0);
        Some((id.to_owned(), BuildCacheEntry { kind, uses, is_busy: field("Reclaimable:") == Some("false") }))
    };
    // A description holds a step's command, which may have empty lines.
    text.replace("\n\nID:", "\0ID:").split('\0').filter_map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns what is removed after one build, and further ones that use nothing.
    fn list_removed(has_buildkit: bool, before: &str, output: &str, after: &str) -> Vec<String> {
        let parse = if has_buildkit { parse_records } else { parse_images };
        let begin = |text: &str| BuildCacheWatch {
            program: "docker",
            has_buildkit,
            before: Some(parse(text)),
            printed: Mutex::default(),
        };
        let (mut watch, mut own) = (begin(before), BTreeMap::new());
        for line in output.lines() {
            watch.read_output(line);
        }
        for _ in 0..MAX_IDLE_BUILDS {
            assert!(watch.note_build(&mut own, &parse(after), true).is_empty());
            watch = begin(after);
        }
        assert!(watch.note_build(&mut own, &parse(after), false).is_empty());
        watch.note_build(&mut own, &parse(after), true)
    }

    #[test]
    fn a_stage_is_ours_only_if_it_is_new_and_our_build_names_it() {
        let output = " ---> aaaaaaaaaaaa\n ---> bbbbbbbbbbbb";
        let after = "aaaaaaaaaaaa\nsha256:bbbbbbbbbbbb\ncccccccccccc";
        assert_eq!(list_removed(false, "aaaaaaaaaaaa", output, after), ["bbbbbbbbbbbb"]);
    }

    #[test]
    fn a_record_is_ours_only_if_no_other_build_ran() {
        let build = |name: &str| {
            format!(
                "ID: {name}1\nDescription: local source for dockerfile\n\nID: {name}2\nReclaimable: true\nType: regular\n\n"
            )
        };
        let both = ["a", "b"].map(build).concat();
        assert_eq!(list_removed(true, &build("a"), "", &both), ["b1", "b2"]);
        assert!(list_removed(true, "", "", &both).is_empty());
        assert!(list_removed(true, &build("a").replace("true", "false"), "", &both).is_empty());
    }
}
