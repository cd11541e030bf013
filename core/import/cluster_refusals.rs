//! Takes what the cluster refuses in a translation back to the key and line of the imported file.

use quorate_model::spec::{RefusedKey, RefusedPlace};

use crate::compose::terms;
use crate::context::Remark;
use crate::{ForeignFormat, Imported};

impl Imported {
    /// `omitted_configs` are those that the refused file was [written without](Self::text_without). Returns `None` for a
    /// service that the files do not describe.
    pub fn locate_refusal(&self, key: &RefusedKey, omitted_configs: &[String]) -> Option<Remark> {
        let mut reason = key.reason.as_str();
        let mut remedy = key.remedy.as_str();
        let origin = match &key.place {
            RefusedPlace::Line(line) => {
                if self.format == ForeignFormat::Compose {
                    reason = terms::find_cluster_reason(&key.path).unwrap_or(reason);
                    remedy = terms::find_remedy(&key.path).unwrap_or(remedy);
                }
                self.write_without(omitted_configs).find_origin(*line)
            }
            RefusedPlace::Service(name) => {
                self.drafts.iter().find(|draft| draft.is_named(name.as_str()))?.find_origin(&key.path)
            }
        };
        Some(self.files.locate(origin.describe(reason.to_owned(), remedy.to_owned()), false))
    }
}
