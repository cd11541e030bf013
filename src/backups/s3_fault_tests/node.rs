//! A node with one service and a real State, but without a cluster, so that dozens can wait for restic at once.

use std::collections::BTreeMap;
use std::fs;
use std::sync::{Arc, Mutex};

use quorate_copies::protocol::StatePiece;
use quorate_copies::reader::{PassOptions, StateReader};
use quorate_copies::tree_choice::LiveTree;
use quorate_host::beneath::OpenFolder;
use quorate_host::cluster_time::cluster_now;
use quorate_host::file_owners::FileOwners;
use quorate_host::layout::DataLayout;
use quorate_host::lock::lock;
use quorate_host::system::Account;
use quorate_model::asset::ConfigBody;
use quorate_model::data::DataSource;
use quorate_model::effect::PrepareData;
use quorate_model::env_file::EnvSyntax;
use quorate_model::ids::{AssetName, ClusterId, DiskId, InstanceId, NodeId, Revision, SlotId};
use quorate_model::moment::DataMoment;
use quorate_model::spec::{SpecDefaults, parse_service};
use quorate_model::units::WallMs;
use quorate_rig::s3::{SECRET, read_files};
use quorate_state::command::{Actor, AssetChange, Command, DataChange, Proposal};
use quorate_state::{ClusterSettings, DataHome, PendingData, SlotBackups, SlotData, State};

use super::database::{NoteDatabase, promote};
use crate::project_database::dumping::OnWaiter;
use crate::saving::make_backup;
use crate::{BackupNode, DatabaseTools, fetch_backup};

pub(super) struct LoneNode {
    name: NodeId,
    id: InstanceId,
    layout: DataLayout,
    state: Mutex<Arc<State>>,
    database: Option<NoteDatabase>,
    folder: tempfile::TempDir,
    gives_up: Box<dyn Fn() -> bool + Send + Sync>,
}

fn write_secret() -> Vec<u8> {
    SECRET.map(|(name, value)| format!("{name}={value}\n")).concat().into_bytes()
}

impl LoneNode {
    /// The service keeps two backups. restic is killed once `gives_up` returns true.
    pub(super) fn new(
        cluster: &str,
        repository: &str,
        gives_up: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Self {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("source")).unwrap();
        let node = Self {
            name: "n1".parse().unwrap(),
            id: InstanceId { slot: "db/0".parse().unwrap(), token: "1.5".parse().unwrap() },
            layout: DataLayout::new(folder.path()),
            state: Mutex::new(Arc::new(State::empty())),
            database: None,
            folder,
            gives_up: Box::new(gives_up),
        };
        let settings = ClusterSettings::default();
        node.apply(Command::Bootstrap {
            cluster: ClusterId(cluster.to_owned()),
            name: cluster.to_owned(),
            settings,
        });
        let body =
            Arc::new(ConfigBody { bytes: write_secret(), sealed_by: None, env_syntax: EnvSyntax::Literal });
        let put = AssetChange::PutConfig { body, replaces: None, is_held: false };
        node.apply(Command::ChangeAsset("backup".parse().unwrap(), put));
        let backup = format!("{{repository: '{repository}', schedule: '@every 1s', keep: 2}}");
        let file = format!("{{name: db, spec: {{command: [db]}}, state: {{dir: data, backup: {backup}}}}}");
        node.apply(Command::Deploy { spec: parse_service(&file, &SpecDefaults::default()).unwrap().into() });
        node
    }

    pub(super) fn with_database(mut self, is_database: bool) -> Self {
        if is_database {
            promote(Arc::make_mut(&mut lock(&self.state)), &self.id, &self.name);
            self.database = Some(NoteDatabase(self.folder.path().join("source/note")));
        }
        self
    }

    pub(super) fn change_state(&self, change: impl FnOnce(&mut State)) {
        change(Arc::make_mut(&mut lock(&self.state)));
    }

    pub(super) fn set_keep(&self, keep: u32) {
        self.change_state(|state| {
            state.services.update(&self.id.slot.service, |record| {
                Arc::make_mut(&mut record.spec).state.backup.as_mut().unwrap().keep = keep;
            });
        });
    }

    /// The note in each snapshot, as plain restic reads it.
    pub(super) fn read_notes(&self, repository: &str) -> BTreeMap<String, String> {
        read_files(repository, if self.database.is_some() { "/dump.rdb" } else { "/state/note" })
    }

    fn apply(&self, command: Command) {
        let mut state = lock(&self.state);
        let revision = Revision(state.revision.0 + 1);
        let proposal = Proposal::new(Actor::Node(self.name.clone()), cluster_now(), command);
        Arc::make_mut(&mut state).apply(revision, &[proposal]).answers.remove(0).result.unwrap();
    }

    fn set_data(&self, data: SlotData) {
        Arc::make_mut(&mut lock(&self.state)).data.insert(self.id.slot.clone(), data);
    }

    /// Backs up a folder with this note, and returns what the cluster then knows.
    pub(super) fn back_up(&self, note: &str) -> anyhow::Result<SlotBackups> {
        fs::write(self.folder.path().join("source/note"), note).unwrap();
        let home = DataHome {
            node: self.name.clone(),
            disk: DiskId::default(),
            generation: self.id.token,
            is_marked: true,
            since: Revision(1),
        };
        self.set_data(SlotData { home: Some(home), ..SlotData::default() });
        make_backup(self, &self.id, &self.state().backup_policy(&self.id.slot).unwrap(), OnWaiter::GiveWay)?;
        Ok(self.state().find_backups(&self.id.slot).unwrap().clone())
    }

    /// Returns the note that an instance would start with, or `None` if it would start empty.
    pub(super) fn prepare(&self, source: DataSource) -> anyhow::Result<Option<String>> {
        let InstanceId { slot, token: generation } = self.id.clone();
        let dir = "data".to_owned();
        let pending =
            PendingData { generation, node: self.name.clone(), dir: dir.clone(), source, chosen_by: None };
        self.set_data(SlotData { pending: Some(pending), ..SlotData::default() });
        let folder = fetch_backup(self, &PrepareData { slot, generation, dir, source })?;
        let note = if self.database.is_some() { "restored/dump.rdb" } else { "note" };
        Ok(folder.map(|folder| fs::read_to_string(folder.join(note)).unwrap()))
    }
}

impl BackupNode for LoneNode {
    fn name(&self) -> &NodeId {
        &self.name
    }

    fn layout(&self) -> &DataLayout {
        &self.layout
    }

    fn state(&self) -> Arc<State> {
        lock(&self.state).clone()
    }

    fn database_tools(&self) -> Option<&dyn DatabaseTools> {
        Some(self.database.as_ref()?)
    }

    fn is_current(&self, _: &State) -> bool {
        true
    }

    fn is_stopping(&self) -> bool {
        (self.gives_up)()
    }

    fn is_healthy(&self, _: &SlotId) -> bool {
        true
    }

    fn find_account(&self, _: &SlotId) -> anyhow::Result<Account> {
        Ok(Account::current()?)
    }

    fn read_config(&self, _: &AssetName, _: u64) -> anyhow::Result<Vec<u8>> {
        Ok(write_secret())
    }

    fn open_state(&self, _: &InstanceId) -> anyhow::Result<OpenFolder> {
        Ok(OpenFolder::open(&self.folder.path().join("source"))?)
    }

    fn send_state(
        &self,
        _: &InstanceId,
        trees: &[LiveTree<'_>],
        _: Option<&dyn crate::FreezeWitness>,
        send: &mut dyn FnMut(usize, StatePiece) -> anyhow::Result<()>,
    ) -> anyhow::Result<DataMoment> {
        let account = Account::current()?;
        let owners = FileOwners::load(&account);
        let reader = StateReader::for_this_host(&account, &owners);
        for (index, tree) in trees.iter().enumerate() {
            let options = PassOptions::new(&[], true).with_choice(&tree.choice);
            reader.send_folder(Some(&(tree.open)()?), options, |piece| send(index, piece))?;
        }
        // With this date, the next backup is due at once.
        Ok(DataMoment::between(WallMs(cluster_now().0 - 60_000), cluster_now()))
    }

    fn explain_wait(&self, _: &InstanceId, _: Option<String>) {}

    fn record_change(&self, slot: &SlotId, change: DataChange) -> bool {
        self.apply(Command::ChangeData(slot.clone(), change));
        true
    }
}
