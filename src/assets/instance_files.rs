//! Puts an instance's artifact and configuration files in place. An artifact is unpacked in a folder that only the node
//! can access, and handed to the service's account afterwards. Symlinks are never followed in folders that a service
//! owns.

use std::ffi::OsStr;
use std::fs::{self, OpenOptions, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use anyhow::Context;
use quorate_formats::spec::RunDigest;
use quorate_host::beneath::OpenFolder;
use quorate_host::file_modes::{OWNER_FILE, OWNER_ONLY, PASS_THROUGH, make_folder};
use quorate_host::instance_folder::{InstanceFolder, InstanceOwner};
use quorate_host::layout::{DataLayout, slot_dir_name};
use quorate_host::system::Account;
use quorate_model::ids::{SlotId, Token};
use quorate_model::spec::{
    HealthProbe, Mount, ProcessWorkload, ServiceSpec, UnitSource, UnitWorkload, Workload,
};
use rustix::fs::{AtFlags, Gid, Uid, chownat, symlinkat, unlinkat};

use super::archive::{unpack_archive, unpack_small_folder};
use super::artifact_copy::{fingerprint_tree, make_programs_executable, with_write_access};

/// Where a container finds its artifact.
pub(super) const MOUNTED_ARTIFACT: &str = "/artifact";
/// The file that lists the configuration versions that the instance has been given.
const KNOWN_VERSIONS: &str = "versions";
/// The file with the token of a job's last attempt, and the fingerprint of the artifact copy that it was given.
const CLEAN_COPY: &str = "clean";
/// The file that lists the configurations written to the instance's persistent folder.
const LASTING_CONFIGS: &str = "lasting";
/// The private folder in which an artifact is unpacked.
const UNPACKING: &str = "new";

/// The artifact and configuration files of one instance.
pub struct InstanceFiles<'a> {
    spec: &'a ServiceSpec,
    account: Account,
    instance_dir: PathBuf,
    /// The node's own folder for the slot.
    slot_dir: PathBuf,
    /// The unpacked artifact, inside `slot_dir`.
    copy_dir: PathBuf,
}

/// Returns the configuration versions that this slot's instance started with, or was last notified of.
pub fn read_known_versions(layout: &DataLayout, slot: &SlotId) -> Vec<u64> {
    let bytes = fs::read(layout.unpacked_root().join(slot_dir_name(slot)).join(KNOWN_VERSIONS));
    serde_json::from_slice(&bytes.unwrap_or_default()).unwrap_or_default()
}

/// Removes a slot's artifacts and configurations, except the artifact copy named `kept`. Configurations in the
/// instance's persistent folder are removed too, because they may be secrets.
pub fn remove_slot_files(layout: &DataLayout, slot: &SlotId, kept: Option<&OsStr>) -> io::Result<()> {
    let slot_dir = layout.unpacked_root().join(slot_dir_name(slot));
    let Ok(folder) = OpenFolder::open(&slot_dir) else { return Ok(()) };
    let paths: Vec<PathBuf> =
        serde_json::from_slice(&fs::read(slot_dir.join(LASTING_CONFIGS)).unwrap_or_default())
            .unwrap_or_default();
    for (above, name) in paths.iter().filter_map(|path| path.parent().zip(path.file_name())) {
        // A file that the service has moved, or replaced with a folder, is left alone.
        let _ = OpenFolder::open(&layout.instance_dir(slot))
            .and_then(|own| Ok(unlinkat(own.open_below(above)?, name, AtFlags::empty())?));
    }
    folder
        .read_names()?
        .iter()
        .filter(|name| Some(name.as_os_str()) != kept)
        .try_for_each(|name| folder.remove_all(name))?;
    if kept.is_none() { fs::remove_dir(slot_dir) } else { Ok(()) }
}

/// A candidate keeps the folder and the extension of its file, because programs resolve includes and formats by those.
fn name_candidate(path: &str) -> String {
    let (folder, name) = path.split_at(path.rfind('/').map_or(0, |slash| slash + 1));
    format!("{folder}.new.{name}")
}

fn digest_text(text: &[u8]) -> [u8; 8] {
    xxhash_rust::xxh3::xxh3_64(text).to_le_bytes()
}

impl<'a> InstanceFiles<'a> {
    /// Looks up the instance's account and paths. An unpacked artifact is reused as long as `copy_key` stays the same.
    pub fn new(
        layout: &DataLayout,
        slot: &SlotId,
        spec: &'a ServiceSpec,
        copy_key: u64,
    ) -> anyhow::Result<Self> {
        let account = match spec.workload.host_user() {
            Some(name) => Account::find(name)?.with_context(|| {
                format!("spec.user: there is no account {name:?} on this node; make it here")
            })?,
            None => Account::current()?,
        };
        let slot_dir = layout.unpacked_root().join(slot_dir_name(slot));
        Ok(Self {
            spec,
            account,
            instance_dir: layout.instance_dir(slot),
            copy_dir: slot_dir.join(format!("{copy_key:016x}")),
            slot_dir,
        })
    }

    fn is_container(&self) -> bool {
        matches!(self.spec.workload, Workload::Container(_))
    }

    pub fn is_unpacked(&self) -> bool {
        self.copy_dir.exists()
    }

    /// Removes a job's artifact copy if an earlier attempt has changed it. Otherwise a run would depend on which node it
    /// lands on. An unchanged copy is kept, because a job may run every second.
    pub fn discard_changed_copy(&self, token: Token) -> io::Result<()> {
        if !self.spec.is_job_attempt() || !self.is_unpacked() {
            return Ok(());
        }
        let noted = fs::read(self.slot_dir.join(CLEAN_COPY)).unwrap_or_default();
        let is_usable = serde_json::from_slice::<(String, u64)>(&noted).is_ok_and(|(attempt, clean)| {
            attempt == token.to_string() || fingerprint_tree(&self.copy_dir) == Some(clean)
        });
        if is_usable {
            return Ok(());
        }
        OpenFolder::open(&self.slot_dir)?.remove_all(self.copy_dir.file_name().unwrap_or_default())
    }

    /// Records the state of a job's artifact copy, for [`Self::discard_changed_copy`].
    pub fn note_clean_copy(&self, token: Token) -> io::Result<()> {
        if self.spec.is_job_attempt()
            && let Some(clean) = fingerprint_tree(&self.copy_dir)
        {
            fs::write(self.slot_dir.join(CLEAN_COPY), serde_json::to_vec(&(token.to_string(), clean))?)?;
        }
        Ok(())
    }

    /// Removes the files of other versions, and prepares the slot's folder for this one.
    ///
    /// The restart of an unhealthy instance is prepared while its process still serves. The files are then in use, so they
    /// stay until they are overwritten. Both runs have the same claim, and therefore the same paths.
    pub fn clear_slot(&self, layout: &DataLayout, slot: &SlotId, is_in_use: bool) -> io::Result<()> {
        if is_in_use && self.slot_dir.exists() {
            // Without their records, rendered files are checked and written again, as for any other start.
            let folder = OpenFolder::open(&self.slot_dir)?;
            for at in 0..self.spec.assets.configs.len() {
                folder.remove_all(self.delivery_record(at).file_name().unwrap_or_default())?;
            }
            return folder.remove_all(UNPACKING);
        }
        remove_slot_files(layout, slot, self.copy_dir.file_name())?;
        make_folder(&self.slot_dir, OWNER_ONLY)?;
        let lasting = self
            .spec
            .assets
            .configs
            .iter()
            .filter_map(|config| self.find_lasting_path(config.path.as_ref()?));
        fs::write(self.slot_dir.join(LASTING_CONFIGS), serde_json::to_vec(&Vec::from_iter(lasting))?)?;
        // A container's files are readable by any of its accounts, so the folder is closed. The container reaches the
        // files through mounts.
        OpenFolder::open(&self.slot_dir)?.set_mode(if self.is_container() {
            OWNER_ONLY
        } else {
            PASS_THROUGH
        })
    }

    /// Unpacks the artifact in a private folder, hands it to the instance's account, and renames it into place.
    pub fn unpack_artifact(&self, archive: impl Read) -> anyhow::Result<()> {
        let closed = self.slot_dir.join(UNPACKING);
        let files = closed.join("files");
        make_folder(&closed, OWNER_ONLY)?;
        unpack_archive(archive, &files)?;
        make_programs_executable(self.spec, &files)?;
        let folder = OpenFolder::open(&files)?;
        // Link the state folder into the copy, so that data written there survive this version.
        if let Some((link, state)) = self.find_state_link() {
            let (above, name) = self.open_parent(&files, &link)?;
            with_write_access(&above, || {
                above.remove_all(name)?;
                Ok(symlinkat(self.instance_dir.join(state), &above, name)?)
            })?;
        }
        if folder.stat()?.st_uid != self.account.uid {
            let uid = Some(Uid::from_raw(self.account.uid));
            let gid = Some(Gid::from_raw(self.account.gid));
            folder.visit_tree(|above, path, _| {
                Ok(chownat(above, path.file_name().unwrap_or_default(), uid, gid, AtFlags::SYMLINK_NOFOLLOW)?)
            })?;
            self.give_to_account(&folder)?;
        }
        folder.set_mode(if self.is_container() { 0o755 } else { OWNER_ONLY })?;
        fs::rename(&files, &self.copy_dir)?;
        Ok(fs::remove_dir(closed)?)
    }

    /// Where [`Self::stage_artifact`] leaves the copy.
    fn locate_staged(&self, folder: &Path) -> PathBuf {
        folder.join(self.copy_dir.file_name().unwrap_or_default())
    }

    /// True if a start would find its artifact unpacked, in place or in `folder`.
    pub fn is_staged(&self, folder: &Path) -> bool {
        self.locate_staged(folder).exists() || self.is_unpacked()
    }

    /// Unpacks the artifact in `folder`, and leaves the slot's files to the instance that still uses them.
    pub fn stage_artifact(self, folder: &Path, archive: impl Read) -> anyhow::Result<()> {
        make_folder(folder, OWNER_ONLY)?;
        // An attempt that was called off may still be writing.
        let work = tempfile::tempdir_in(folder)?;
        let staged = Self { copy_dir: self.locate_staged(folder), slot_dir: work.path().to_owned(), ..self };
        match staged.unpack_artifact(archive) {
            Err(_) if staged.is_unpacked() => Ok(()),
            outcome => outcome,
        }
    }

    /// Moves the copy in `folder` into place, if there is one.
    pub fn take_staged(&self, folder: &Path) -> io::Result<()> {
        if self.is_unpacked() {
            return Ok(());
        }
        match fs::rename(self.locate_staged(folder), &self.copy_dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            outcome => outcome,
        }
    }

    fn give_to_account(&self, file: impl std::os::fd::AsFd) -> io::Result<()> {
        if self.account.uid == rustix::process::geteuid().as_raw() {
            Ok(())
        } else {
            fchown(file, Some(self.account.uid), Some(self.account.gid))
        }
    }

    fn open_parent<'p>(&self, base: &Path, path: &'p Path) -> io::Result<(OpenFolder, &'p OsStr)> {
        let mut folder = OpenFolder::open(base)?;
        let mut parts = path.iter();
        let name = parts.next_back().unwrap_or_default();
        for part in parts {
            folder = match folder.open_folder(part) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    with_write_access(&folder, || folder.create_folder(part, 0o755))
                        .and_then(|made| self.give_to_account(&made).map(|()| made))?
                }
                opened => opened?,
            };
        }
        Ok((folder, name))
    }

    /// Returns the path in the artifact copy that links to the state folder, and the state folder's own path. The link
    /// is placed relative to the program's working folder.
    fn find_state_link(&self) -> Option<(PathBuf, &Path)> {
        let state = Path::new(self.spec.state.dir.as_ref().filter(|_| !self.is_container())?);
        let working = Path::new(self.spec.workload.working_dir().unwrap_or_default());
        let working = working.strip_prefix(".").unwrap_or(working);
        Some((
            if working.is_absolute() || state.starts_with(working) {
                state.to_owned()
            } else {
                working.join(state)
            },
            state,
        ))
    }

    /// Returns a configuration's path in the instance's persistent folder, or `None` if the file is stored elsewhere.
    fn find_lasting_path(&self, path: &str) -> Option<PathBuf> {
        if self.spec.assets.artifact.is_none() {
            return (!self.is_container()).then(|| path.into());
        }
        let (link, state) = self.find_state_link()?;
        Some(state.join(Path::new(path).strip_prefix(link).ok()?))
    }

    fn mounted_config(&self, at: usize) -> PathBuf {
        self.slot_dir.join(format!("config.{at}"))
    }

    /// Writes the configuration file with index `at` in the spec's list.
    pub fn write_config(&self, at: usize, path: &str, text: &[u8]) -> anyhow::Result<()> {
        let config = self.spec.assets.configs.get(at);
        if config.is_some_and(|config| config.is_folder) {
            // Only the folder of a running container is still there, and its content cannot change under one claim.
            if self.mounted_config(at).is_dir() {
                return Ok(());
            }
            return unpack_small_folder(text, &self.mounted_config(at))
                .context("the configuration is not a stored folder");
        }
        let execute_bits = if config.is_some_and(|config| config.is_executable) { 0o111 } else { 0 };
        if self.is_container() {
            // Overwrite in place, because a bind mount would keep showing the old file after a rename.
            let mut file =
                OpenOptions::new().write(true).create(true).truncate(false).open(self.mounted_config(at))?;
            file.write_all(text)?;
            file.set_len(text.len() as u64)?;
            return Ok(file.set_permissions(Permissions::from_mode(0o644 | execute_bits))?);
        }
        InstanceFolder::open_or_create(
            &self.instance_dir,
            InstanceOwner::of_workload(&self.spec.workload, &self.account),
        )?;
        let (base, path) = self.locate_config(path);
        let (folder, name) =
            self.open_parent(base, &path).context("a part of its path is a link, or no folder")?;
        let new = ".new-config";
        Ok(with_write_access(&folder, || {
            folder.remove_all(new)?;
            let mut file = folder.create_file(new)?;
            file.set_permissions(Permissions::from_mode(OWNER_FILE | (execute_bits & OWNER_ONLY)))?;
            file.write_all(text)?;
            self.give_to_account(&file)?;
            folder.rename(new, &folder, name)
        })?)
    }

    /// Returns the folder that holds a configuration of a process or unit, and the file's path below it.
    fn locate_config(&self, path: &str) -> (&PathBuf, PathBuf) {
        self.find_lasting_path(path).map_or((&self.copy_dir, path.into()), |path| (&self.instance_dir, path))
    }

    /// Writes a file that is yet to be checked beside the configuration at `path`, and returns its full path.
    pub fn write_candidate(&self, at: usize, path: &str, text: &[u8]) -> anyhow::Result<PathBuf> {
        let candidate = name_candidate(path);
        self.write_config(at, &candidate, text)?;
        let (base, path) = self.locate_config(&candidate);
        Ok(std::path::absolute(base.join(path))?)
    }

    /// Removes the file that [`Self::write_candidate`] wrote.
    pub fn remove_candidate(&self, path: &str) -> anyhow::Result<()> {
        let (base, path) = self.locate_config(&name_candidate(path));
        let (folder, name) = self.open_parent(base, &path)?;
        Ok(with_write_access(&folder, || folder.remove_all(name))?)
    }

    /// True if the instance started with this content in the file with index `at`, or was last notified of it.
    pub fn is_delivered(&self, at: usize, text: &[u8]) -> bool {
        fs::read(self.delivery_record(at)).is_ok_and(|known| known == digest_text(text))
    }

    /// Records the content for [`Self::is_delivered`]. `None` marks a file that is about to change.
    pub fn note_delivered(&self, at: usize, text: Option<&[u8]>) -> anyhow::Result<()> {
        // Private, because the digest of a secret would let other accounts test guesses.
        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(OWNER_FILE)
            .open(self.delivery_record(at))?;
        Ok(file.write_all(&text.map(digest_text).unwrap_or_default())?)
    }

    fn delivery_record(&self, at: usize) -> PathBuf {
        self.slot_dir.join(format!("delivered.{at}"))
    }

    /// Records the spec's configuration versions, for [`read_known_versions`].
    pub fn note_known_versions(&self) -> anyhow::Result<()> {
        let versions = Vec::from_iter(self.spec.assets.configs.iter().map(|config| config.version));
        Ok(fs::write(self.slot_dir.join(KNOWN_VERSIONS), serde_json::to_vec(&versions)?)?)
    }

    /// Returns the spec with these variables added, and with the mounts and paths that lead to the files.
    pub fn point_spec_at_files(&self, mut variables: Vec<(String, String)>) -> ServiceSpec {
        let assets = &self.spec.assets;
        let text = |path: &Path| path.display().to_string();
        if let Some((name, version)) = &assets.artifact {
            variables.push(("QUORATE_ARTIFACT".to_owned(), format!("{name}@{version}")));
            variables.push((
                "QUORATE_ARTIFACT_DIR".to_owned(),
                if self.is_container() { MOUNTED_ARTIFACT.to_owned() } else { text(&self.copy_dir) },
            ));
        }
        let mut spec = self.spec.with_variables(variables);
        match &mut spec.workload {
            Workload::Container(container) => {
                container.mounts.extend(assets.artifact.iter().map(|_| Mount {
                    source: text(&self.copy_dir),
                    target: MOUNTED_ARTIFACT.to_owned(),
                    read_only: false,
                }));
                let files = assets.configs.iter().enumerate().filter_map(|(at, config)| {
                    Some(Mount {
                        source: text(&self.mounted_config(at)),
                        target: config.path.clone()?,
                        read_only: true,
                    })
                });
                container.mounts.extend(files);
            }
            Workload::Process(ProcessWorkload { command, working_dir, .. })
            | Workload::Unit(UnitWorkload {
                source: UnitSource::Transient { command, working_dir, .. },
                ..
            }) if assets.artifact.is_some() => {
                let working =
                    working_dir.as_ref().map_or_else(|| self.copy_dir.clone(), |own| self.copy_dir.join(own));
                *working_dir = Some(text(&working));
                let check = spec.health.check.as_mut().and_then(|check| {
                    if let HealthProbe::Exec { command } = &mut check.probe {
                        command.first_mut()
                    } else {
                        None
                    }
                });
                for program in command.first_mut().into_iter().chain(check) {
                    let packed = [&working, &self.copy_dir]
                        .map(|folder| folder.join(&*program))
                        .into_iter()
                        .find(|path| path.starts_with(&self.copy_dir) && path.is_file());
                    if let Some(path) = packed {
                        *program = text(&path);
                    }
                }
            }
            Workload::Process(_) | Workload::Unit(_) | Workload::Machine(_) => {}
        }
        spec
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::spec::{SpecDefaults, parse_service};

    use super::*;
    use crate::archive::pack_small_folder;

    #[test]
    fn configurations_stay_while_the_last_run_still_uses_them() {
        let text = "name: web\nexecutor: podman\nspec: {image: web}\n\
                    configs: [{name: site, path: /etc/site.conf}, {name: pages, as: folder, path: /srv/pages}]";
        let spec = parse_service(text, &SpecDefaults::default()).unwrap();
        let pages = tempfile::tempdir().unwrap();
        fs::write(pages.path().join("index.html"), "hello").unwrap();
        let archive = pack_small_folder(pages.path()).unwrap();
        let root = tempfile::tempdir().unwrap();
        let layout = DataLayout::new(root.path());
        let slot: SlotId = "web/0".parse().unwrap();
        let files = InstanceFiles::new(&layout, &slot, &spec, 1).unwrap();
        let paths = [files.mounted_config(0), files.mounted_config(1).join("index.html")];
        for is_in_use in [false, true, false] {
            files.clear_slot(&layout, &slot, is_in_use).unwrap();
            assert_eq!(paths.each_ref().map(|path| path.exists()), [is_in_use; 2]);
            assert!(!files.is_delivered(0, b"listen"));
            files.write_config(0, "/etc/site.conf", b"listen").unwrap();
            files.note_delivered(0, Some(b"listen".as_slice())).unwrap();
            files.write_config(1, "/srv/pages", &archive).unwrap();
        }
    }
}
