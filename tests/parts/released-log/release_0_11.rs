//! Uses what came with release 0.11: recorded images, the volumes of an image, existing data, and backups of data.

#[path = "release_0_10.rs"]
mod earlier;

use std::sync::Arc;

use quorate_model::data_backup::{BackupId, BackupNews, DataBackup, WantedBackup};
use quorate_model::image::ImagePin;
use quorate_model::spec::{SpecDefaults, parse_service};
use quorate_model::units::WallMs;
use quorate_state::command::{Command, DataChange, ExistingData};

use crate::writer::{Writer, admission, parse, spec};

pub fn write(writer: &mut Writer) {
    earlier::write(writer);
    for name in ["n14", "n15"] {
        writer.accept(Command::AdmitNode(admission(name)));
    }
    write_image(writer);
    write_existing_data(writer);
    write_backups(writer);
}

fn write_image(writer: &mut Writer) {
    let text = "{name: gallery, executor: docker, spec: {image: gallery, keep_image_volumes: true}}";
    let mut spec = parse_service(text, &SpecDefaults::default()).unwrap_or_else(|why| panic!("{why}"));
    let digest = Some(format!("sha256:{}", "1".repeat(64)));
    let id = Some(format!("sha256:{}", "2".repeat(64)));
    spec.image_pin = Some(Arc::new(ImagePin { digest, id, is_pullable: true }));
    writer.accept(Command::Deploy { spec: Arc::new(spec) });
    writer.grant("gallery/0", "n14");
    let token = writer.state.current_token();
    let adopt = Command::ChangeData(parse("gallery/0"), DataChange::AdoptImageVolumes(token));
    writer.accept(adopt.clone());
    writer.refuse(adopt);
}

fn write_existing_data(writer: &mut Writer) {
    let deploy = |node| Command::DeployWithData {
        specs: vec![spec("name: brought\nstate: {dir: data, max_loss: 0s}")],
        data: ExistingData { node: parse(node), slots: vec![parse("brought/0")] },
    };
    writer.accept(deploy("n14"));
    writer.refuse(deploy("n15"));
    writer.grant("brought/0", "n14");
}

fn write_backups(writer: &mut Writer) {
    let deploy = |secret: &str| {
        let backup = format!("{{repository: /mnt/backup, secret: {secret}}}");
        Command::Deploy { spec: spec(&format!("name: saved\nstate: {{dir: data, backup: {backup}}}")) }
    };
    writer.refuse(deploy("missing"));
    writer.accept(deploy("passwords"));
    writer.grant("saved/0", "n15");
    let generation = writer.state.current_token();
    let change = |change| Command::ChangeData(parse("saved/0"), change);
    writer.accept(change(DataChange::Confirm { generation, base: None }));
    writer.refuse(change(DataChange::Restore(WantedBackup::Latest)));

    let own = DataBackup { id: BackupId(1), at: WallMs(9_000), bytes: 512, generation, other_cluster: None };
    let foreign = DataBackup { id: BackupId(2), other_cluster: Some("earlier".to_owned()), ..own.clone() };
    let pruning_failure = Some("the repository is locked".to_owned());
    for news in [
        BackupNews::Listed(vec![foreign.clone()]),
        BackupNews::Restoring(foreign.clone()),
        BackupNews::Made { backups: vec![own, foreign], is_final: false, pruning_failure },
        BackupNews::Failed("the repository is full".to_owned()),
    ] {
        let repository = "/mnt/backup/saved.0".to_owned();
        writer.accept(change(DataChange::RecordBackups { generation, repository, news }));
    }
    writer.refuse(change(DataChange::Restore(WantedBackup::Id(BackupId(3)))));
    // This choice stays open, so that the snapshot holds one.
    writer.accept(change(DataChange::Restore(WantedBackup::Id(BackupId(1)))));
}
