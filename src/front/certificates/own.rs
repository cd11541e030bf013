//! The operator's own certificates, whose files the node replaces while the front runs.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_host::bounded_read::read_small_file;
use quorate_host::system::wall_now;
use quorate_model::front::{FrontProblem, FrontSpec, OWN_FOLDER};

use super::bundle::PemBundle;

/// The files are read when they are needed, and at most this often.
const REREAD_INTERVAL: Duration = Duration::from_millis(500);

struct OwnCertificate {
    secret: String,
    path: PathBuf,
    /// The last usable version.
    bundle: Option<PemBundle>,
    fault: Option<String>,
}

impl OwnCertificate {
    fn read(&mut self) -> anyhow::Result<()> {
        let pem = String::from_utf8_lossy(&read_small_file(&self.path)?).into_owned();
        if self.bundle.as_ref().is_none_or(|known| known.pem != pem) {
            self.bundle = Some(PemBundle::parse(pem)?);
        }
        Ok(())
    }
}

pub(super) struct OwnCertificates {
    files: Vec<OwnCertificate>,
    read_at: Option<Instant>,
}

impl OwnCertificates {
    pub(super) fn new(folder: &Path, spec: &FrontSpec) -> Self {
        let files = spec.certificates.iter().map(|secret| OwnCertificate {
            secret: secret.to_string(),
            path: folder.join(OWN_FOLDER).join(format!("{secret}.pem")),
            bundle: None,
            fault: None,
        });
        Self { files: files.collect(), read_at: None }
    }

    fn refresh(&mut self) {
        if self.read_at.is_some_and(|at| at.elapsed() < REREAD_INTERVAL) {
            return;
        }
        self.read_at = Some(Instant::now());
        for file in &mut self.files {
            file.fault = file.read().err().map(|error| format!("{error:#}"));
        }
    }

    /// Of the certificates for this name, the valid one that lasts longest.
    pub(super) fn find(&mut self, name: &str) -> Option<&PemBundle> {
        self.refresh();
        let now = wall_now();
        let bundles = self.files.iter().filter_map(|file| file.bundle.as_ref());
        bundles
            .filter(|bundle| bundle.covers(name))
            .max_by_key(|bundle| (bundle.validity.from <= now, bundle.validity.until))
    }

    pub(super) fn list_problems(&mut self) -> Vec<FrontProblem> {
        self.refresh();
        let problems = self.files.iter().filter_map(|file| {
            Some(FrontProblem::BadCertificate { secret: file.secret.clone(), reason: file.fault.clone()? })
        });
        problems.collect()
    }
}
