//! Projects that arrive as an archive, and their builds.

use super::{ProjectFolder, assert_has, default_options, describe, import, try_import};
use crate::{
    ARCHIVE_ROOT, BuildChoice, ForeignFormat, HostFile, ImportHost, ImportOptions, Imported, InputFile,
    import_files, review_stored_variables,
};

struct PackedFolder<'a>(ProjectFolder<'a>);

fn unpack(path: &str) -> String {
    path.replace(ARCHIVE_ROOT, "/srv/shop")
}

impl ImportHost for PackedFolder<'_> {
    fn read_file(&self, path: &str, max_bytes: usize) -> Result<Option<HostFile>, String> {
        assert!(path.starts_with(ARCHIVE_ROOT), "{path} was read");
        self.0.read_file(&unpack(path), max_bytes)
    }

    fn pack_folder(&self, path: &str) -> Result<Option<Vec<u8>>, String> {
        self.0.pack_folder(&unpack(path))
    }

    fn is_missing(&self, path: &str) -> bool {
        self.0.is_missing(&unpack(path))
    }

    fn is_stored(&self, path: &str) -> bool {
        path.ends_with("/.env")
    }

    fn is_same_file(&self, _: &str, _: &str) -> bool {
        false
    }

    fn list_names(&self, folder: &str) -> Result<Vec<String>, String> {
        self.0.list_names(&unpack(folder))
    }

    fn find_home(&self, _: &str) -> Option<String> {
        None
    }
}

const FILES: [(&str, &str); 2] = [("Dockerfile", "FROM base"), ("html/index.html", "hello")];

pub(super) fn import_archive(text: &str, options: ImportOptions) -> Result<Imported, String> {
    let options =
        ImportOptions { is_archive: true, builds: BuildChoice::All, name: Some("shop".into()), ..options };
    let file = InputFile { path: format!("{ARCHIVE_ROOT}/compose.yaml"), text: text.to_owned() };
    import_files(ForeignFormat::Compose, &[file], &options, Some(&PackedFolder(ProjectFolder(&FILES))))
        .map_err(|errors| describe(&errors))
}

#[test]
fn no_key_reads_a_file_outside_of_the_archive() {
    for text in [
        "services: {a: {image: a, env_file: PATH}}",
        "services: {a: {image: a, label_file: PATH}}",
        "services: {a: {extends: {file: PATH, service: b}}}",
        "include: [PATH]",
        "services: {a: {image: a, secrets: [s]}}\nsecrets: {s: {file: PATH}}",
        "services: {a: {build: {context: PATH, dockerfile_inline: FROM b}}}",
        "services: {a: {build: {dockerfile: PATH}}}",
        "services: {a: {build: {secrets: [s]}}}\nsecrets: {s: {file: PATH}}",
        "services: {a: {image: a, volumes: ['../other:/data']}}",
    ] {
        for path in ["../other", "/srv/other"] {
            let refusal = import_archive(&text.replace("PATH", path), default_options()).unwrap_err();
            assert_has(&refusal, &["outside of the archive"]);
        }
    }
}

#[test]
fn files_are_shipped_and_data_last() {
    let text = "services: {a: {image: a, volumes: ['./html:/html:ro', './data:/data']}}";
    let new = import_archive(text, default_options()).unwrap();
    assert_has(&new.text, &["folder-data", "shop-html"]);
    assert!(!new.text.contains(ARCHIVE_ROOT) && new.missing_folders.is_empty());

    let deployed = import(&[("compose.yaml", text), FILES[1]]).services;
    for text in [text.to_owned(), text.replace("{a:", "{renamed:")] {
        let kept =
            import_archive(&text, ImportOptions { deployed: deployed.clone(), ..default_options() }).unwrap();
        assert_has(&kept.text, &["/srv/shop/data:/data", "shop-html"]);
    }
    assert!(import_archive(&text.replace(":ro", ":rw"), default_options()).is_err());
    assert!(import_archive(&text.replace("./html", "./absent"), default_options()).is_err());
}

#[test]
fn a_missing_variable_names_the_command_that_stores_it() {
    for text in ["services: {a: {image: '${A:?}'}}", "services: {a: {image: a, env_file: .env}}"] {
        assert_has(&import_archive(text, default_options()).unwrap_err(), &["config put shop.env --secret"]);
    }
}

#[test]
fn a_missing_dockerfile_is_not_taken_for_a_secret() {
    let text = "services: {a: {build: {dockerfile: Dockerfile.web}}}";
    let said = import_archive(text, default_options()).unwrap_err();
    assert_has(&said, &["./Dockerfile.web is not in the archive", "commit it"]);
    assert!(!said.contains("secret"), "{said}");
}

#[test]
fn services_share_a_build_and_a_file_with_an_image_builds_only_on_request() {
    let text = "services:\n  a: {image: app, build: {args: [A=1]}}\n  b: {image: app, build: {args: {A: 1}}}\n  c: {image: 'app:latest'}";
    let built = import_archive(text, default_options()).unwrap();
    assert_eq!(built.builds.len(), 1);
    assert_eq!(built.text.matches("localhost/quorate-build/shop/a:").count(), 3);

    let files = [("compose.yaml", text), FILES[0]];
    let options = ImportOptions { builds: BuildChoice::Needed, ..default_options() };
    let plain = try_import(&files, &options).unwrap();
    assert_eq!(plain.services, import(&files).services);
    assert_eq!(plain.skipped_builds.len(), 2);
    let again = try_import(&files, &ImportOptions { deployed: built.services, ..options }).unwrap();
    assert_eq!(again.builds.len(), 1);
}

#[test]
fn an_unset_variable_never_cuts_a_stored_value() {
    let values = "SECRET=a$hidden\nHASH=$2y$10$hidden\nQUOTED='a$b'\nURL=$QUOTED${MAYBE:-}\nTWO=a$$b\n";
    let remarks = review_stored_variables(&InputFile { path: "shop.env".into(), text: values.into() });
    assert_eq!(Vec::from_iter(remarks.iter().map(|it| it.detail.field.as_str())), ["SECRET", "HASH", "TWO"]);
    assert!(!describe(&remarks).contains("hidden"));

    let text = "services: {a: {image: a, env_file: .env}}";
    let files = [("compose.yaml", text), (".env", values)];
    let options = ImportOptions { is_archive: true, name: Some("shop".into()), ..default_options() };
    let file = InputFile { path: format!("{ARCHIVE_ROOT}/compose.yaml"), text: text.into() };
    let refusals =
        import_files(ForeignFormat::Compose, &[file], &options, Some(&PackedFolder(ProjectFolder(&files))))
            .unwrap_err();
    assert_eq!(Vec::from_iter(refusals.iter().map(|it| it.detail.field.as_str())), ["SECRET", "HASH"]);
    assert_has(&describe(&import(&files).notes), &["SECRET and 1 more"]);
}

#[test]
fn an_archive_without_a_name_is_also_told_to_store_its_variables() {
    let file = InputFile {
        path: format!("{ARCHIVE_ROOT}/compose.yaml"),
        text: "services: {a: {image: a}}".to_owned(),
    };
    let options = ImportOptions { is_archive: true, ..default_options() };
    let refusals = crate::name_project(&[file], &options, &PackedFolder(ProjectFolder(&[]))).unwrap_err();
    assert_has(&describe(&refusals), &["needs a name", "quorate services", "config put PROJECT.env"]);
}
