//! Takes the values of variables out of a project's history, once a model shows where they are.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::asset::{AssetVersion, ConfigBody};
use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::spec::{ServiceSpec, Workload};
use quorate_model::units::WallMs;

use super::{CommandResult, EntryApplier};
use crate::command::SeparatedVersion;
use crate::{FormSecret, ReferringForm, Reply, State};

impl EntryApplier<'_> {
    /// Follows the rise to level 16. In a later version, a text that a reference replaces was never a secret.
    pub(super) fn record_plain_texts(&mut self) {
        let state = self.state.clone();
        let versions = state.services.values().flat_map(|service| &service.versions).map(|known| &known.spec);
        let members = state.releases.values().flat_map(|release| release.members.values());
        for spec in versions.chain(members.map(|member| &member.spec)) {
            if spec.group.is_some() && matches!(spec.workload, Workload::Container(_)) {
                self.state.plain_texts.insert(State::key_plain_texts(spec), Vec::new());
            }
        }
        for (key, _) in state.releases.iter().filter(|(_, release)| release.restores.is_some()) {
            self.state.value_rollbacks.insert(key.clone(), state.revision);
        }
    }

    pub(super) fn separate_values(
        &mut self,
        name: &ServiceName,
        versions: &[SeparatedVersion],
    ) -> CommandResult {
        for SeparatedVersion { digest, at, form } in versions {
            let key = (name.clone(), *digest);
            let is_open = |known: &Vec<ReferringForm<u64>>| known.iter().all(|it| it.sources != form.sources);
            if form.secrets.is_empty() || !self.state.plain_texts.get(&key).is_some_and(is_open) {
                continue;
            }
            let stored = ReferringForm {
                texts: form.texts.clone(),
                sources: form.sources.clone(),
                emptied: form.emptied.clone(),
                secrets: form.secrets.iter().map(|secret| self.store_earlier_secret(secret, *at)).collect(),
            };
            self.state.plain_texts.update(&key, |forms| forms.push(stored));
        }
        for version in versions {
            let key = (name.clone(), version.digest);
            if self.state.plain_texts.get(&key).is_some_and(Vec::is_empty) {
                self.state.plain_texts.remove(&key);
            }
        }
        self.replace_plain_texts(name);
        self.check_room_for_configs().map(|()| Reply::Accepted)
    }

    /// The version gets the time of its deploy, because a rollback prefers the values that were stored later.
    fn store_earlier_secret(&mut self, secret: &FormSecret<Arc<ConfigBody>>, at: WallMs) -> FormSecret<u64> {
        let FormSecret { name, path, content } = secret.clone();
        let newest = self.state.configs.find_version(&name, 0);
        let is_stored = newest.is_some_and(|(_, version)| version.content == content);
        let number = newest.map_or(0, |(number, _)| number) + u64::from(!is_stored);
        if !is_stored {
            self.state
                .configs
                .insert((name.clone(), number), AssetVersion { content, at, by: self.requester_name() });
        }
        FormSecret { name, path, content: number }
    }

    /// Follows a release that is done, so that no failure has to return to the earlier versions any more.
    pub(super) fn remove_earlier_values(&mut self, project: &GroupName) {
        let state = self.state.clone();
        for name in BTreeSet::from_iter(state.plain_texts.keys().map(|(name, _)| name)) {
            if state.services.get(name).is_none_or(|service| service.spec.group.as_ref() == Some(project)) {
                self.replace_plain_texts(name);
            }
        }
    }

    /// A rollback must not replace an instance only for its form, so what runs stays plain in all versions.
    fn replace_plain_texts(&mut self, name: &ServiceName) {
        let state = self.state.clone();
        let live = Vec::from_iter(
            state.list_specs_in_use(name).into_iter().filter_map(|it| state.find_referring_form(it)),
        );
        let find_form = |spec: &ServiceSpec| {
            state
                .find_referring_form(spec)
                .filter(|form| live.iter().all(|other| !std::ptr::eq(*other, *form)))
        };
        let replace = |spec: &mut Arc<ServiceSpec>| {
            if let Some(form) = find_form(spec) {
                *spec = Arc::new(form.apply_to(spec));
            }
        };
        self.state
            .services
            .update(name, |record| record.versions.iter_mut().for_each(|it| replace(&mut it.spec)));
        for ((project, number), release) in state.releases.iter() {
            if release.members.get(name).is_some_and(|member| find_form(&member.spec).is_some()) {
                self.state.releases.update(&(project.clone(), *number), |release| {
                    release.members.entry(name.clone()).and_modify(|member| replace(&mut member.spec));
                });
            }
        }
        let remembered = self.state.list_remembered_specs(name);
        let kept = BTreeSet::from_iter(remembered.into_iter().map(|(_, spec)| State::key_plain_texts(spec)));
        for key in state.plain_texts.keys().filter(|key| key.0 == *name && !kept.contains(*key)) {
            self.state.plain_texts.remove(key);
        }
    }
}
