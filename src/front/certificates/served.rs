//! This host's copies of the certificates. They are kept in `served/NAME.pem`, so a front can start without its issuer.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use quorate_host::atomic_file::{Durability, replace_file};
use quorate_host::beneath::unless_gone;
use quorate_host::bounded_read::read_small_text;
use quorate_host::lock::lock;
use quorate_host::system::wall_now;

use super::bundle::PemBundle;
use super::protocol::IssuerOffer;

pub(super) struct ServedCopies {
    /// The lock is held while files are written, which a handshake never waits for.
    folder: Mutex<PathBuf>,
    bundles: Mutex<BTreeMap<String, String>>,
}

impl ServedCopies {
    pub(super) fn open(instance_folder: &Path) -> io::Result<Self> {
        let folder = instance_folder.join("served");
        DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
        let bundles = fs::read_dir(&folder)?.flatten().filter_map(|entry| {
            let name = entry.file_name().to_str()?.strip_suffix(".pem")?.to_owned();
            Some((name, read_small_text(entry.path()).ok()?))
        });
        Ok(Self { bundles: Mutex::new(bundles.collect()), folder: Mutex::new(folder) })
    }

    pub(super) fn find(&self, name: &str) -> Option<String> {
        lock(&self.bundles).get(name).cloned()
    }

    /// Takes the offered certificates of these names, and drops the copies of all other names. A name that the offer lacks
    /// keeps its copy. After an error, the new certificates are served nevertheless.
    pub(super) fn adopt(&self, offer: &IssuerOffer, names: &BTreeSet<String>) -> io::Result<()> {
        let folder = lock(&self.folder);
        let mut outcome = Ok(());
        for name in names {
            // An issuer may read the two files in the middle of a renewal, when they do not belong together.
            let Some(Ok(bundle)) = offer.certificates.get(name).map(|files| PemBundle::parse(files.to_pem()))
            else {
                continue;
            };
            // An issuer that has started on an old copy must not replace a valid certificate with an expired one.
            if bundle.validity.until <= wall_now() {
                continue;
            }
            let path = folder.join(format!("{name}.pem"));
            if !read_small_text(&path).is_ok_and(|written| written == bundle.pem) {
                outcome = outcome.and(replace_file(&path, bundle.pem.as_bytes(), Durability::Synced));
            }
            lock(&self.bundles).insert(name.clone(), bundle.pem);
        }
        let unused =
            Vec::from_iter(lock(&self.bundles).keys().filter(|name| !names.contains(*name)).cloned());
        for name in unused {
            unless_gone(fs::remove_file(folder.join(format!("{name}.pem"))))?;
            lock(&self.bundles).remove(&name);
        }
        outcome
    }
}
