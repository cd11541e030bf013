//! A database for the lone node. Its backup is a note, which takes the same way through restic as an RDB file.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::ensure;
use quorate_host::beneath::OpenFolder;
use quorate_model::database::DatabaseKind;
use quorate_model::ids::{GroupName, InstanceId, NodeId, ServiceName, SlotId};
use quorate_model::primary::MemberDuty;
use quorate_model::project_database::access::DatabaseAccess;
use quorate_model::project_database::orders::{DatabaseAnswer, DatabaseFault, DatabaseRequest};
use quorate_model::room::CopyRoom;
use quorate_model::spec::{SpecDefaults, parse_service};
use quorate_model::units::WallMs;
use quorate_state::State;
use quorate_state::primaries::{PrimaryRecord, RoleHolder};

use crate::DatabaseTools;

/// The member fails after it has sent this note.
pub(super) const TORN: &str = "torn";
/// The checker refuses a download with this note.
pub(super) const UNSOUND: &str = "unsound";
/// The member sends this note two seconds after its size.
pub(super) const SLOW: &str = "slow";

/// Has the path of the note.
pub(super) struct NoteDatabase(pub(super) PathBuf);

/// Makes the instance the primary of a database, for which a backup is always requested.
pub(super) fn promote(state: &mut State, id: &InstanceId, node: &NodeId) {
    let InstanceId { slot, token } = id.clone();
    let database = parse_service("{name: db, database: redis}", &SpecDefaults::default()).unwrap().database;
    state.services.update(&slot.service, |record| Arc::make_mut(&mut record.spec).database = database);
    state.backup_requests.insert(slot.clone(), WallMs(u64::MAX));
    let address = (String::new(), 0);
    let holder =
        Some(RoleHolder { slot, token, restart: 0, node: node.clone(), address, duty: MemberDuty::Lead });
    state
        .primaries
        .insert(id.slot.service.clone(), PrimaryRecord { round: token, holder, ..PrimaryRecord::default() });
}

impl DatabaseTools for NoteDatabase {
    fn stream_backup(
        &self,
        _: &InstanceId,
        _: DatabaseKind,
        take: &mut dyn FnMut(&[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let note = fs::read_to_string(&self.0)?;
        take(&(note.len() as u64).to_be_bytes())?;
        if note == SLOW {
            std::thread::sleep(std::time::Duration::from_secs(2));
        }
        take(note.as_bytes())?;
        if note == TORN {
            // This is more than a socket holds, so restic has begun to read.
            take(&vec![0; 2 << 20])?;
        }
        ensure!(note != TORN, "the member has died");
        Ok(())
    }

    fn order_database(&self, _: &ServiceName, _: &DatabaseRequest) -> DatabaseAnswer {
        Err(DatabaseFault::Refused("this server has no databases of projects".to_owned()))
    }

    fn find_database_access(&self, project: &GroupName) -> anyhow::Result<DatabaseAccess> {
        anyhow::bail!("{project} has no database")
    }

    fn find_room_on(&self, _: &NodeId) -> Option<CopyRoom> {
        None
    }

    fn verify_download(
        &self,
        _: &SlotId,
        kind: DatabaseKind,
        folder: &OpenFolder,
        _: &dyn Fn() -> bool,
    ) -> anyhow::Result<()> {
        let note = std::io::read_to_string(folder.open_file(kind.backup_file())?)?;
        ensure!(note != UNSOUND, "the checker refuses it");
        Ok(())
    }
}
