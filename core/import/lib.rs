//! Translates Compose files, crontabs and systemd units into service files. Every key is mapped, dropped with a note,
//! or refused with its line. The result is checked by the parser of service files, so no rule of that is repeated here.
//! Clients translate, and nodes do not, because only a client can read `.env` and the other files that an import names.

mod build_request;
mod cluster_refusals;
mod compose;
mod configs;
mod context;
mod crontab;
mod deployed;
mod draft;
mod format;
mod input;
mod names;
mod origins;
mod placeholders;
mod restriction;
#[cfg(test)]
mod tests;
mod unit;

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::spec::{ServiceSpec, SpecDefaults, parse_services};

pub use self::build_request::{BuildChoice, BuildNetwork, BuildRecipe, BuildRequest, Dockerfile};
pub use self::compose::{
    FoundFiles, edit_variable, find_compose_files, find_override_file, is_front, read_variables,
    review_stored_variables,
};
pub use self::configs::ImportedConfig;
use self::context::{ImportContext, NumberedFiles};
pub use self::context::{MIN_HIDDEN_CHARS, Remark};
pub use self::deployed::find_pinned_node;
use self::draft::{ServiceDraft, WrittenDrafts, write_drafts};
pub use self::format::ForeignFormat;
pub use self::input::{ARCHIVE_ROOT, DeployRestriction, HostFile, ImportHost, ImportOptions, InputFile};
pub use self::origins::{ComposeOrigins, VolumeSource};

const JOBS_PER_CHECK: usize = 5;

#[derive(Debug)]
pub struct Imported {
    pub text: String,
    pub services: Vec<ServiceSpec>,
    /// The configurations that have to be stored before the file is deployed.
    pub configs: Vec<ImportedConfig>,
    /// What was dropped, or behaves differently here.
    pub notes: Vec<Remark>,
    /// The mounted paths that this host lacks, and that Compose would create.
    pub missing_folders: BTreeSet<String>,
    /// The names in the cluster of the services that the files define in profiles that are not active.
    pub inactive_services: BTreeSet<String>,
    pub origins: ComposeOrigins,
    /// The images that have to be built. The files are then translated again, with [`ImportOptions::built_images`].
    pub builds: Vec<BuildRequest>,
    /// The services that run their `image`, although they could be built.
    pub skipped_builds: BTreeSet<String>,
    /// The variables from files whose values are part of the services, such as the tag of an image.
    pub shown_variables: BTreeSet<String>,
    has_chosen_nodes: bool,
    format: ForeignFormat,
    drafts: Vec<ServiceDraft>,
    files: NumberedFiles,
}

impl Imported {
    /// The service file without these configurations. A plan needs it, because it cannot refer to what is not stored.
    pub fn text_without(&self, configs: &[String]) -> String {
        self.write_without(configs).text
    }

    /// Gives the configurations that have to be stored other names, in the list of them and in the service file.
    pub fn rename_configs(&mut self, rename: impl Fn(&str) -> String) {
        let renamed = BTreeMap::from_iter(self.configs.iter().map(|it| (it.name.clone(), rename(&it.name))));
        self.configs.iter_mut().for_each(|config| config.name = rename(&config.name));
        self.drafts.iter_mut().for_each(|draft| draft.rename_configs(&renamed));
        self.text = write_drafts(&self.drafts).text;
    }

    fn write_without(&self, configs: &[String]) -> WrittenDrafts {
        let mut drafts = self.drafts.clone();
        drafts.iter_mut().for_each(|draft| draft.remove_configs(configs));
        write_drafts(&drafts)
    }
}

/// Finds the name of a Compose project, which is needed to look up its stored variables.
pub fn name_project(
    files: &[InputFile],
    options: &ImportOptions,
    host: &dyn ImportHost,
) -> Result<String, Vec<Remark>> {
    let context = ImportContext::new(options, Some(host));
    let name = compose::read_project_name(&context, files);
    context.finish().map(|_| name.unwrap_or_default())
}

/// Translates files of one format, or returns every reason why that is not possible. Without a host, as for pasted
/// text, anything that depends on another file or on a variable is refused.
pub fn import_files(
    format: ForeignFormat,
    files: &[InputFile],
    options: &ImportOptions,
    host: Option<&dyn ImportHost>,
) -> Result<Imported, Vec<Remark>> {
    let context = ImportContext::new(options, host);
    let drafts = match format {
        ForeignFormat::Compose => compose::translate_project(&context, files),
        ForeignFormat::Crontab => crontab::translate_crontabs(&context, files, false),
        ForeignFormat::SystemCrontab => crontab::translate_crontabs(&context, files, true),
        ForeignFormat::Unit => unit::translate_units(&context, files),
    };
    let mut services = Vec::new();
    // The jobs of a crontab do not refer to one another. Finding that a schedule never fires takes long, so the check
    // stops after the first lines that have an error.
    let is_crontab = matches!(format, ForeignFormat::Crontab | ForeignFormat::SystemCrontab);
    let batch_size = if is_crontab { JOBS_PER_CHECK } else { drafts.len().max(1) };
    for batch in drafts.chunks(batch_size).take_while(|_| context.errors.is_empty()) {
        let written = write_drafts(batch);
        match parse_services(&written.text, &SpecDefaults::default()) {
            Ok(parsed) => services.extend(parsed),
            Err(errors) => {
                for mut error in errors.0 {
                    if format == ForeignFormat::Compose {
                        compose::terms::reword_error(&mut error);
                    }
                    context.refuse(written.find_origin(error.line), error.message, error.remedy);
                }
            }
        }
    }
    if let Some(copy) = context.copy.take().filter(|_| context.errors.is_empty()) {
        compose::check_copy(&context, &copy, &services);
    }
    if let Some(rules) = options.restriction.as_ref().filter(|_| context.errors.is_empty()) {
        restriction::check_restriction(&context, rules, &services, &drafts);
    }
    let files = context.files.borrow().clone();
    Ok(Imported {
        text: write_drafts(&drafts).text,
        services,
        configs: context.configs.take(),
        missing_folders: context.missing_folders.take(),
        inactive_services: context.inactive_services.take(),
        origins: context.origins.take(),
        builds: context.builds.take(),
        skipped_builds: context.skipped_builds.take(),
        shown_variables: context.shown_variables.take(),
        has_chosen_nodes: options.node.is_some() || options.allows_any_node,
        files,
        notes: context.finish()?,
        format,
        drafts,
    })
}
