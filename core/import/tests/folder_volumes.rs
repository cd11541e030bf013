//! Tests which folders beside a Compose file become volumes, and that they stay volumes.

use super::{assert_has, default_options, import, try_import};
use crate::{ImportOptions, VolumeSource};

const SHOP: &str = "services:
  db: {image: db, restart: always, volumes: ['./data/db:/rows', '../cache:/cache']}
  web: {image: web, restart: always, volumes: ['./data/db:/seen:ro', './conf:/etc/web:ro']}
";

#[test]
fn a_folder_that_became_a_volume_stays_one() {
    let asking = format!("x-quorate: {{folders_as_volumes: true}}\n{SHOP}");
    let files = |text| [("compose.yaml", text), ("data/db/rows", "1"), ("conf/web.conf", "a")];
    let first = import(&files(asking.as_str()));
    let names =
        Vec::from_iter(first.services[0].stack.iter().flat_map(|stack| &stack.volumes).map(|it| &it.name));
    assert_eq!(names, ["folder-data-db", "folder-up-cache"]);
    assert_eq!(first.origins.volumes["folder-data-db"], VolumeSource::Folder("/srv/shop/data/db".to_owned()));
    assert!(first.missing_folders.is_empty() && first.configs.len() == 1 && !first.assumes_local_node());

    let deployed = ImportOptions { deployed: first.services.clone(), ..default_options() };
    assert_eq!(try_import(&files(SHOP), &deployed).unwrap().services, first.services);
    let nested = SHOP.replace("./conf:", "./data:");
    assert_has(&try_import(&files(nested.as_str()), &deployed).unwrap_err(), &["./data/db"]);
    assert!(import(&files(SHOP)).assumes_local_node());
}

#[test]
fn a_missing_file_is_not_taken_for_a_folder() {
    let text = "services:\n  web:\n    image: web\n    volumes:\n      - ./web.conf:/etc/web.conf:ro\n      - ./data:/data\n";
    let refusals = import(&[("compose.yaml", text)]).refuse_missing_files();
    assert!(
        matches!(&refusals[..], [only] if only.detail.field.contains(".volumes[") && only.detail.message.contains("web.conf"))
    );
    let complete = [("compose.yaml", text), ("web.conf", "a")];
    let first = import(&complete);
    assert!(first.refuse_missing_files().is_empty());
    let options = ImportOptions { deployed: first.services, ..default_options() };
    assert!(try_import(&complete, &options).is_ok());
    let refusal = try_import(&complete[..1], &options).map(|imported| imported.text).unwrap_err();
    assert_has(&refusal, &["/srv/shop/web.conf does not exist", "would lose /etc/web.conf"]);
}
