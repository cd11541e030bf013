//! Which names belong to the project. A prefix does not tell: `shop-admin-web` may belong to `shop` or to `shop-admin`.

use quorate_model::config::RECEIVERS_SECRET;
use quorate_model::ids::{AssetName, ServiceName};
use quorate_model::image::LOGINS_SECRET;
use quorate_model::spec::{BACKUP_SECRET, ServiceSpec};

use super::host_access::find_host_access;
use crate::context::ImportContext;
use crate::input::DeployRestriction;

pub(super) struct ProjectScope<'a> {
    pub context: &'a ImportContext<'a>,
    pub restriction: &'a DeployRestriction,
    /// The services of the file.
    pub services: &'a [ServiceSpec],
    /// The deployed services of the project.
    pub own: Vec<&'a ServiceSpec>,
    pub foreign: Vec<&'a ServiceSpec>,
}

/// The form in which two names would be one in DNS.
fn fold_name(name: &str) -> String {
    name.to_ascii_lowercase().replace(['_', '.'], "-")
}

impl<'a> ProjectScope<'a> {
    pub fn new(
        context: &'a ImportContext<'a>,
        restriction: &'a DeployRestriction,
        services: &'a [ServiceSpec],
    ) -> Self {
        let (own, foreign) = restriction.deployed.iter().partition(|spec| restriction.includes(spec));
        Self { context, restriction, services, own, foreign }
    }

    pub fn is_own(&self, spec: &ServiceSpec) -> bool {
        self.restriction.includes(spec)
    }

    pub fn find_deployed(&self, name: &ServiceName) -> Option<&'a ServiceSpec> {
        self.own.iter().copied().find(|spec| spec.name == *name)
    }

    /// True if the name is another service's, or begins with that of a project which fits at least as well.
    fn is_foreign_name(&self, name: &str) -> bool {
        let name = fold_name(name);
        let mut groups =
            self.foreign.iter().filter_map(|spec| Some(fold_name(spec.group.as_ref()?.as_str())));
        self.foreign.iter().any(|spec| fold_name(spec.name.as_str()) == name)
            || groups.any(|group| {
                group.len() >= self.restriction.project.len()
                    && format!("{name}-").starts_with(&format!("{group}-"))
            })
    }

    pub fn may_name_service(&self, name: &ServiceName) -> bool {
        // With a dot, it could be the stack or the address of another project.
        let is_plain = !name.as_str().contains('.') || name.stack_name() == self.restriction.project;
        self.find_deployed(name).is_some()
            || (is_plain && !self.is_foreign_name(name.as_str()) && !self.restriction.deleted.contains(name))
    }

    pub fn may_store_config(&self, name: &AssetName) -> bool {
        let restriction = self.restriction;
        let text = name.as_str();
        let uses = |spec: &ServiceSpec| spec.assets.stored_configs().any(|config| config.name == *name);
        if restriction.foreign_configs.contains(text) || self.foreign.iter().copied().any(uses) {
            return false;
        }
        let is_guarded = [BACKUP_SECRET, LOGINS_SECRET, RECEIVERS_SECRET].contains(&text)
            || restriction.deployed.iter().any(|spec| {
                spec.has_backup_secret(name)
                    || spec.route.basic_auth.as_ref() == Some(name)
                    || spec.list_attach_secrets().any(|secret| secret == name)
                    || spec.group.as_ref().is_some_and(|group| text == format!("{group}.env"))
                    || (uses(spec) && find_host_access(&restriction.deployed, spec).is_some())
            });
        if self.own.iter().copied().any(uses) {
            return !is_guarded || restriction.unchanged_configs.contains(text);
        }
        // A later project would take `NAME.env` for its variables.
        !(is_guarded || text.ends_with(".env") || self.is_foreign_name(text))
    }
}
