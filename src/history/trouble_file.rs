//! Keeps a node's record of problems in a file beside its history. Like the history it is never synced, so that Raft's log
//! does not wait for it. If a power cut damages it, the other nodes have their own.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, UNIX_EPOCH};

use quorate_host::file_modes::{OWNER_ONLY, make_folder, open_private};
use quorate_model::ids::BootId;
use quorate_model::units::WallMs;
use quorate_view::incidents::TroubleRecord;
use quorate_view::{ClusterView, InstanceView};

const FILE: &str = "incidents.json";
/// The file is written whole, so a crash loop is held to 100 kB a second.
const PAUSE_PER_BYTE: Duration = Duration::from_micros(10);

pub struct TroubleFile {
    folder: PathBuf,
    pub record: TroubleRecord,
    has_unsaved_changes: bool,
    paused_until: Instant,
}

impl TroubleFile {
    /// Starts with an empty record.
    pub fn new(folder: &Path) -> Self {
        Self {
            folder: folder.to_owned(),
            record: TroubleRecord::default(),
            has_unsaved_changes: false,
            paused_until: Instant::now(),
        }
    }

    /// Reads the stored record, if there is one.
    pub fn load(&mut self) -> io::Result<()> {
        match fs::read(self.folder.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            bytes => self.record = serde_json::from_slice(&bytes?)?,
        }
        Ok(())
    }

    /// Notes in the file's modification time that the node still runs. That dates a power cut without writing any data.
    pub fn mark_alive(folder: &Path, now: WallMs) -> io::Result<()> {
        fs::File::open(folder.join(FILE))?.set_modified(UNIX_EPOCH + Duration::from_millis(now.0))
    }

    /// Continues the loaded record after the end of the node's previous process.
    pub fn resume(&mut self, boot: &BootId, last_view_at: WallMs) {
        let marked =
            fs::metadata(self.folder.join(FILE)).and_then(|file| file.modified()).unwrap_or(UNIX_EPOCH);
        let alive_at = WallMs(marked.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64);
        self.has_unsaved_changes |= self.record.resume(boot, last_view_at, alive_at);
    }

    /// Adds a view to the record. What cannot be stored now is stored with a later view.
    pub fn add_view(
        &mut self,
        view: &ClusterView,
        is_listening: impl Fn(&InstanceView) -> bool,
    ) -> io::Result<()> {
        self.has_unsaved_changes |= self.record.add_view(view);
        self.has_unsaved_changes |= self.record.add_listeners(view, is_listening);
        if !self.has_unsaved_changes || Instant::now() < self.paused_until {
            return Ok(());
        }
        let json = serde_json::to_vec(&self.record)?;
        self.paused_until = Instant::now() + PAUSE_PER_BYTE * json.len() as u32;
        make_folder(&self.folder, OWNER_ONLY)?;
        let path = self.folder.join(FILE);
        let draft = path.with_extension("new");
        open_private(&draft, OpenOptions::new().create(true).truncate(true).write(true))?.write_all(&json)?;
        fs::rename(draft, path)?;
        self.has_unsaved_changes = false;
        Ok(())
    }

    pub fn has_unsaved_changes(&self) -> bool {
        self.has_unsaved_changes
    }
}
