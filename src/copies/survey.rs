//! Walks a state folder to learn what a copy of it would take, and which of its entries cannot be copied.
//!
//! The service may change the folder meanwhile, and may have put anything there. So the walk skips what has vanished,
//! follows a link only with the service's rights, and keeps only a few obstacles of each kind.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::io;
use std::mem::discriminant;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use quorate_host::beneath::{OpenFolder, access_files_as, file_type, is_gone};
use quorate_host::file_owners::FileOwners;
use quorate_host::layout::DataLayout;
use quorate_host::system::Account;
use quorate_model::ids::SlotId;
use quorate_model::room::DiskAmount;
use quorate_model::spec::ServiceSpec;
use quorate_model::survey::{Obstacle, ObstacleKind, Obstacles};
use quorate_model::text::clean_line;
use quorate_model::units::WallMs;
use rustix::fs::{Access, AtFlags, FileType, Stat, accessat, readlinkat};
use rustix::io::Errno;
use rustix::process::geteuid;

use crate::kept_index::KeptIndex;
use crate::links::{LinkLead, LinkRules, find_real_path};
use crate::protocol::StatePiece;
use crate::reader::MAX_ENTRIES;
use crate::steps::LeafKind;
use crate::tree_choice::TreeChoice;

/// A folder full of one kind of obstacle must not hide those of another kind.
const MAX_LISTED_PER_KIND: usize = 4;
/// A longer path is shown without its middle.
const MAX_SHOWN_CHARS: usize = 240;
pub(crate) const BLOCK_BYTES: u64 = 4_096;

/// What one instance may have in its state folder.
pub struct SurveyRules {
    account: Account,
    owners: FileOwners,
    links: LinkRules,
}

impl SurveyRules {
    /// `spec` is the version that the instance runs, `shared` is the newest `state.shared`, and `account` owns the state.
    pub fn new(
        layout: &DataLayout,
        slot: &SlotId,
        spec: &ServiceSpec,
        shared: &[String],
        account: Account,
    ) -> Self {
        Self {
            owners: FileOwners::load(&account),
            account,
            links: LinkRules::new(layout, slot, spec, shared),
        }
    }

    /// Fails if a link in the folder leads to data that a copy would leave behind. The reader copies any link as it is,
    /// and refuses every other obstacle by itself.
    pub fn check_links(&self, root: &OpenFolder) -> anyhow::Result<()> {
        self.check_chosen_links(root, &TreeChoice::default())
    }

    /// Like [`Self::check_links`], without the excluded paths.
    pub fn check_chosen_links(&self, root: &OpenFolder, choice: &TreeChoice) -> anyhow::Result<()> {
        let mut walk = Walk::new(root, Some(self))?;
        choice.visit_tree(root, |folder, path, stat| {
            if file_type(stat) == FileType::Symlink {
                walk.visit_link(folder, path);
            }
            Ok(())
        })?;
        match walk.finish()?.obstacles.summarize() {
            Some(obstacles) => bail!("{obstacles}"),
            None => Ok(()),
        }
    }

    /// Like [`Self::check_links`], for the links that a copy holds. It needs no walk.
    pub fn check_copied_links(&self, root: &OpenFolder, kept: &KeptIndex) -> anyhow::Result<()> {
        let mut walk = Walk::new(root, Some(self))?;
        for leaf in &kept.index.leaves {
            let LeafKind::Link(text) = leaf.kind() else { continue };
            for name in leaf.names.iter() {
                walk.judge_link(self, &kept.index.path_of_name(Some(name)), text);
            }
        }
        walk.finish()?.obstacles.summarize().map_or(Ok(()), |obstacles| Err(anyhow!("{obstacles}")))
    }

    /// Runs a pass, and [`Self::check_links`] beside it, so that the check adds nothing to the time for which an instance
    /// is down. The pass's last piece is sent only if the check has succeeded, so the receiver never completes the copy.
    pub fn check_links_during(
        &self,
        root: &OpenFolder,
        mut send: impl FnMut(StatePiece) -> anyhow::Result<()>,
        run_pass: impl FnOnce(&mut dyn FnMut(StatePiece) -> anyhow::Result<()>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        std::thread::scope(|scope| {
            let mut check = Some(scope.spawn(|| self.check_links(root)));
            let mut checked = Ok(());
            let sent = run_pass(&mut |piece| {
                let is_last = matches!(piece, StatePiece::End { .. });
                if let Some(thread) = check.take_if(|thread| is_last || thread.is_finished()) {
                    checked =
                        thread.join().unwrap_or_else(|_| Err(anyhow!("the check of the links has crashed")));
                }
                ensure!(checked.is_ok(), "the check of the links has failed");
                send(piece)
            });
            // The pass would name the file that it happened to be reading.
            checked.and(sent)
        })
    }
}

#[derive(Debug, Clone, Default)]
pub struct Survey {
    /// The length of all files, as `ls` shows it.
    pub bytes: u64,
    /// The latest modification time of any entry.
    pub written_at: WallMs,
    /// What a copy takes.
    pub size: DiskAmount,
    /// What cannot be copied.
    pub obstacles: Obstacles,
    /// The listed obstacles that can be judged without a walk, by their exact paths within the folder.
    watched: Vec<PathBuf>,
}

impl Survey {
    /// Walks the whole folder. Without rules, it is only measured.
    pub fn take(root: &OpenFolder, rules: Option<&SurveyRules>) -> anyhow::Result<Self> {
        let mut walk = Walk::new(root, rules)?;
        walk.count_entry(&root.stat()?);
        let visited = root.visit_tree(|folder, path, stat| {
            walk.count_entry(stat);
            walk.visit_entry(folder, path, stat);
            Ok(())
        });
        // A folder that cannot be listed ends the walk. It is an obstacle already, unless its disk fails.
        let is_unreadable = |obstacle: &Obstacle| matches!(obstacle.kind, ObstacleKind::Unreadable { .. });
        if !walk.survey.obstacles.listed.iter().any(is_unreadable) {
            visited?;
        }
        walk.finish()
    }

    /// The survey of a state folder that cannot be opened.
    pub fn of_unreadable(path: &Path, error: &anyhow::Error) -> Self {
        let kind = ObstacleKind::Unreadable { why: shorten(&format!("{error:#}")) };
        let listed = vec![Obstacle { kind, path: show_path(path) }];
        Self { obstacles: Obstacles { listed, unlisted: 0 }, ..Self::default() }
    }

    /// True if one of the listed obstacles is none any more. Looks only at those, so it is cheap in any folder.
    pub fn is_partly_mended(&self, root: &OpenFolder, rules: &SurveyRules) -> anyhow::Result<bool> {
        let mut walk = Walk::new(root, Some(rules))?;
        for path in &self.watched {
            let Some((parent, name)) = path.parent().zip(path.file_name()) else { continue };
            match root.open_below(parent).and_then(|folder| Ok((folder.stat_entry(name)?, folder))) {
                Ok((stat, folder)) => walk.visit_entry(&folder, path, &stat),
                Err(error) if is_gone(&error) => return Ok(true),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(walk.finish()?.watched.len() < self.watched.len())
    }
}

struct Walk<'a> {
    root: &'a OpenFolder,
    root_path: PathBuf,
    rules: Option<&'a SurveyRules>,
    is_root_user: bool,
    entries: u64,
    /// The files with several names that were counted, by device and inode.
    counted: HashSet<(u64, u64)>,
    /// The links whose text does not tell enough, each with the path to follow.
    unclear_links: Vec<(PathBuf, PathBuf)>,
    survey: Survey,
}

impl<'a> Walk<'a> {
    fn new(root: &'a OpenFolder, rules: Option<&'a SurveyRules>) -> anyhow::Result<Self> {
        Ok(Self {
            root,
            root_path: find_real_path(root).context("cannot find the path of the state folder")?,
            rules,
            is_root_user: geteuid().is_root(),
            entries: 0,
            counted: HashSet::new(),
            unclear_links: Vec::new(),
            survey: Survey::default(),
        })
    }

    /// `folder` is the one that holds the entry.
    fn visit_entry(&mut self, folder: &OpenFolder, path: &Path, stat: &Stat) {
        if file_type(stat) == FileType::Symlink {
            self.visit_link(folder, path);
        } else if let Some(obstacle) = self.judge_entry(folder, path.file_name().unwrap_or_default(), stat) {
            self.add_obstacle(path, obstacle);
        }
    }

    fn count_entry(&mut self, stat: &Stat) {
        let survey = &mut self.survey;
        let written_at = WallMs(u64::try_from(stat.st_mtime).unwrap_or(0).saturating_mul(1_000));
        survey.written_at = survey.written_at.max(written_at);
        let kind = file_type(stat);
        let length = u64::try_from(stat.st_size).unwrap_or(0);
        if kind == FileType::RegularFile {
            survey.bytes = survey.bytes.saturating_add(length);
        }
        self.entries += 1;
        if kind != FileType::Directory
            && stat.st_nlink > 1
            && !self.counted.insert((stat.st_dev, stat.st_ino))
        {
            return;
        }
        // XFS allocates blocks beyond the end of a growing file, which a copy does not get.
        let allocated = stat.st_blocks.cast_unsigned().saturating_mul(512);
        let bytes = allocated.min(length.div_ceil(BLOCK_BYTES).saturating_mul(BLOCK_BYTES));
        survey.size = survey.size.plus(DiskAmount { bytes, inodes: 1 });
    }

    /// Why the reader would refuse this entry.
    fn judge_entry(&self, folder: &OpenFolder, name: &OsStr, stat: &Stat) -> Option<ObstacleKind> {
        let rules = self.rules?;
        let (needed_access, owner_bits) = match file_type(stat) {
            FileType::Socket | FileType::Symlink => return None,
            FileType::CharacterDevice | FileType::BlockDevice | FileType::Unknown => {
                return Some(ObstacleKind::Device);
            }
            FileType::Directory => (Access::READ_OK | Access::EXEC_OK, 0o500),
            FileType::RegularFile => (Access::READ_OK, 0o400),
            FileType::Fifo => (Access::EXISTS, 0),
        };
        if rules.owners.portable_user(stat.st_uid).is_none() {
            return Some(ObstacleKind::ForeignOwner {
                owner: stat.st_uid,
                account: rules.account.name.clone(),
            });
        }
        // The kernel is asked only in doubt, which saves a system call for nearly every file.
        let is_open_to_node = stat.st_uid == rules.account.uid && stat.st_mode & owner_bits == owner_bits;
        if self.is_root_user || is_open_to_node {
            return None;
        }
        match accessat(folder, name, needed_access, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => None,
            Err(error) => Some(ObstacleKind::Unreadable { why: error.to_string() }),
        }
    }

    fn visit_link(&mut self, folder: &OpenFolder, path: &Path) {
        let Some(rules) = self.rules else { return };
        let text = match readlinkat(folder, path.file_name().unwrap_or_default(), Vec::new()) {
            Ok(text) => text,
            // The service has removed the link since it was listed, or replaced it by another kind of entry.
            Err(Errno::NOENT | Errno::INVAL) => return,
            Err(error) => {
                return self.add_obstacle(path, ObstacleKind::Unreadable { why: error.to_string() });
            }
        };
        self.judge_link(rules, path, text.as_bytes());
    }

    fn judge_link(&mut self, rules: &SurveyRules, path: &Path, text: &[u8]) {
        match rules.links.read_lead(path, Path::new(OsStr::from_bytes(text))) {
            LinkLead::Harmless => {}
            LinkLead::EngineVolume(target) => self.add_link_to_data(path, &target),
            LinkLead::Follow(target) => self.unclear_links.push((path.to_owned(), target)),
        }
    }

    /// Follows the unclear links with the rights of the service's account.
    fn follow_links(&mut self, rules: &SurveyRules) -> io::Result<()> {
        let links = std::mem::take(&mut self.unclear_links);
        let follow = || {
            if self.is_root_user && rules.account.uid != 0 {
                access_files_as(&rules.account)?;
            }
            for (path, target) in &links {
                if let Some(data) = rules.links.find_data(self.root, &self.root_path, target) {
                    self.add_link_to_data(path, &data);
                }
            }
            Ok(())
        };
        // The rights belong to a thread, so one that ends afterwards confines the change.
        let followed = std::thread::scope(|scope| scope.spawn(follow).join());
        followed.unwrap_or_else(|_| Err(io::Error::other("its thread ended")))
    }

    fn add_link_to_data(&mut self, path: &Path, target: &Path) {
        self.add_obstacle(path, ObstacleKind::LinkToData { target: show_path(target) });
    }

    fn add_obstacle(&mut self, path: &Path, kind: ObstacleKind) {
        let Survey { obstacles, watched, .. } = &mut self.survey;
        let same_kind =
            obstacles.listed.iter().filter(|other| discriminant(&other.kind) == discriminant(&kind));
        if same_kind.count() >= MAX_LISTED_PER_KIND {
            obstacles.unlisted += 1;
            return;
        }
        let is_whole_folder = path.as_os_str().is_empty();
        if !is_whole_folder {
            watched.push(path.to_owned());
        }
        let full_path = if is_whole_folder { self.root_path.clone() } else { self.root_path.join(path) };
        obstacles.listed.push(Obstacle { kind, path: show_path(&full_path) });
    }

    fn finish(mut self) -> anyhow::Result<Survey> {
        if let Some(rules) = self.rules
            && !self.unclear_links.is_empty()
        {
            self.follow_links(rules).context("cannot check the links in the state folder")?;
        }
        // The state folder itself is one of the entries.
        if self.entries > MAX_ENTRIES + 1 {
            self.add_obstacle(Path::new(""), ObstacleKind::TooManyEntries { limit: MAX_ENTRIES });
        }
        self.survey.obstacles.listed.sort();
        Ok(self.survey)
    }
}

fn show_path(path: &Path) -> String {
    shorten(&path.to_string_lossy())
}

fn shorten(text: &str) -> String {
    let characters: Vec<char> = clean_line(text).chars().collect();
    if characters.len() <= MAX_SHOWN_CHARS {
        return characters.into_iter().collect();
    }
    let half = MAX_SHOWN_CHARS / 2;
    characters[..half].iter().chain(&['…']).chain(&characters[characters.len() - half..]).collect()
}
