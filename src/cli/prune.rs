//! Finds the services that are in the groups of a deploy but in none of its files, which `--prune` deletes.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use quorate_model::spec::ServiceSpec;
use quorate_proto::error::ApiError;
use quorate_proto::{PlanResponse, PlanStep};

use crate::batch::{BatchVerb, ServiceBatch, changed_plan_error, fetch_services, is_being_deleted};
use crate::client::ApiClient;

/// The services that the files no longer describe.
pub(super) struct UnlistedServices {
    /// Empty without `--prune`.
    pub(super) pruned: ServiceBatch,
    /// Empty with `--prune`.
    pub(super) kept: Vec<String>,
}

impl UnlistedServices {
    pub(super) fn none() -> Self {
        Self { pruned: ServiceBatch::new(BatchVerb::Delete, Vec::new(), []), kept: Vec::new() }
    }

    /// `inactive` names the services that the files define without deploying them. They are no leftovers.
    pub(super) async fn find(
        client: &mut ApiClient,
        described: &[ServiceSpec],
        inactive: &BTreeSet<String>,
        prune: bool,
    ) -> Result<Self, ApiError> {
        if !prune && described.iter().all(|spec| spec.group.is_none()) {
            return Ok(Self::none());
        }
        let view = match fetch_services(client, !prune).await {
            Ok(view) => view,
            Err(error) if prune => return Err(error),
            // A note must not block the deploy, which reports its own errors.
            Err(_) => return Ok(Self::none()),
        };
        let deployed = Vec::from_iter(view.list_specs().filter(|spec| !is_being_deleted(&view, &spec.name)));
        Self::choose(described, inactive, &deployed, prune)
    }

    fn choose(
        described: &[ServiceSpec],
        inactive: &BTreeSet<String>,
        deployed: &[&ServiceSpec],
        prune: bool,
    ) -> Result<Self, ApiError> {
        let groups = BTreeSet::from_iter(described.iter().filter_map(|spec| spec.group.as_ref()));
        let (left, others): (Vec<&ServiceSpec>, Vec<&ServiceSpec>) = deployed
            .iter()
            .copied()
            .filter(|spec| spec.origin.address_of.is_none() && !spec.is_one_off())
            .filter(|spec| described.iter().all(|own| own.name != spec.name))
            .partition(|spec| {
                spec.group.as_ref().is_some_and(|group| groups.contains(group))
                    && !inactive.contains(spec.name.as_str())
            });
        let names = Vec::from_iter(left.iter().map(|spec| spec.name.to_string()));
        if !prune {
            return Ok(Self { kept: names, ..Self::none() });
        }
        check_groups(described)?;
        for old in &left {
            // As in State, `after` in an operator's service does not protect an admin's service.
            let protects = |spec: &&ServiceSpec| {
                !spec.origin.restricted
                    || old.origin.restricted
                    || spec.relations.needs.contains(&old.name)
                    || spec.relations.is_with(&old.name)
            };
            let others = others.iter().copied().filter(protects);
            let mut staying = described.iter().chain(others);
            if let Some(user) = staying.find(|spec| spec.relations.required().any(|name| *name == old.name)) {
                let relation = user.relations.describe(&old.name);
                return Err(ApiError::rejected(
                    format!(
                        "{} {relation}, so --prune cannot delete {}; nothing was changed",
                        user.name, old.name
                    ),
                    format!("add the file of {}, or remove that relation", old.name),
                ));
            }
        }
        Ok(Self { pruned: ServiceBatch::new(BatchVerb::Delete, names, left), kept: Vec::new() })
    }

    pub(super) fn word_note(&self) -> Option<String> {
        Some(match self.kept.as_slice() {
            [] => return None,
            [name] => format!(
                "{name} is in the same group but in none of the files, and stays deployed; `quorate delete {name}` or \
                 --prune deletes it"
            ),
            names => format!(
                "{} are in the same group but in none of the files, and stay deployed; --prune deletes them",
                names.join(", ")
            ),
        })
    }

    /// Unless the deploy is a release, the node's digest does not cover the services that are deleted. This ending does.
    fn digest_ending(&self) -> String {
        if self.pruned.names.is_empty() {
            return String::new();
        }
        let mut hasher = DefaultHasher::new();
        self.pruned.names.hash(&mut hasher);
        format!("{:08x}", hasher.finish() >> 32)
    }

    pub(super) fn extend_plan(&self, plan: &mut PlanResponse) {
        for name in &self.pruned.names {
            let text = format!("delete {name}, which is in none of the files");
            if let Some(meaning) = &mut plan.meaning {
                meaning.steps.push(PlanStep {
                    kind: "other".to_owned(),
                    text: text.clone(),
                    ..PlanStep::default()
                });
            }
            plan.actions.push(text);
        }
        plan.notes.extend(self.word_note());
        if !plan.digest.is_empty() {
            plan.digest.push_str(&self.digest_ending());
        }
    }

    /// Checks that the digest of `--expect` covers these deletions, and returns the part that the node checks.
    pub(super) fn check_digest(&self, expected: &str) -> Result<String, ApiError> {
        if expected.is_empty() {
            return Ok(String::new());
        }
        match expected.to_ascii_lowercase().strip_suffix(&self.digest_ending()) {
            Some(of_deploy) if !of_deploy.is_empty() => Ok(of_deploy.to_owned()),
            _ => Err(changed_plan_error()),
        }
    }
}

/// Refuses files that do not say which part of the cluster they describe completely.
fn check_groups(described: &[ServiceSpec]) -> Result<(), ApiError> {
    let problem = match described.iter().find(|spec| spec.group.is_none()) {
        Some(spec) => format!("{} belongs to no group", spec.name),
        None if described.is_empty() => "the files describe no service".to_owned(),
        None => return Ok(()),
    };
    Err(ApiError::usage(
        format!("--prune deletes only within a group, and {problem}; nothing was changed"),
        "write group: NAME in every service file, or deploy without --prune",
    ))
}

#[cfg(test)]
mod tests {
    use quorate_model::spec::{SpecDefaults, parse_services};

    use super::*;

    fn service(name: &str, keys: &str) -> ServiceSpec {
        let text = format!("{{name: {name}, spec: {{command: [run]}}, {keys}}}");
        parse_services(&text, &SpecDefaults::default()).unwrap().remove(0)
    }

    fn choose(described: &[ServiceSpec], prune: bool) -> Result<UnlistedServices, ApiError> {
        let mut holder = service("holder", "group: shop");
        holder.origin.address_of = "web".parse().ok();
        let deployed = [
            service("cache", "group: shop"),
            service("db", "group: shop"),
            service("mail", "group: shop, after: [worker]"),
            service("web", "group: shop, needs: [cache]"),
            service("worker", "group: shop, needs: [db]"),
            service("blog", "group: blog"),
            service("alone", "replicas: 1"),
            holder,
        ];
        UnlistedServices::choose(described, &BTreeSet::new(), &Vec::from_iter(&deployed), prune)
    }

    #[test]
    fn a_service_of_an_inactive_profile_is_spared_and_protects_what_it_needs() {
        let inactive = BTreeSet::from(["debug".to_owned()]);
        let prune = |keys: &str| {
            let deployed = [service("debug", keys), service("old", "group: shop")];
            UnlistedServices::choose(
                &[service("web", "group: shop")],
                &inactive,
                &Vec::from_iter(&deployed),
                true,
            )
        };
        assert_eq!(prune("group: shop").unwrap().pruned.names, ["old"]);
        assert!(prune("group: shop, needs: [old]").is_err());
    }

    #[test]
    fn only_the_rest_of_the_group_is_pruned_and_dependants_go_first() {
        let web = [service("web", "group: shop")];
        assert_eq!(choose(&web, true).unwrap().pruned.names, ["cache", "mail", "worker", "db"]);
        let noted = choose(&web, false).unwrap();
        assert_eq!(noted.kept, ["cache", "db", "mail", "worker"]);
        assert!(noted.pruned.names.is_empty());
    }

    #[test]
    fn pruning_is_refused_without_a_group_or_if_a_service_is_still_needed() {
        for (described, expected) in [
            (vec![], "describe no service"),
            (vec![service("web", "group: shop"), service("new", "replicas: 1")], "new belongs to no group"),
            (vec![service("web", "group: shop, needs: [cache]")], "web needs cache"),
        ] {
            let message = choose(&described, true).err().unwrap().message;
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn a_digest_covers_what_is_pruned() {
        let leftovers = choose(&[service("web", "group: shop")], true).unwrap();
        let mut plan = PlanResponse { digest: "0123456789ab".to_owned(), ..PlanResponse::default() };
        leftovers.extend_plan(&mut plan);
        assert_eq!(leftovers.check_digest(&plan.digest).unwrap(), "0123456789ab");
        assert!(leftovers.check_digest("0123456789ab").is_err());
        assert!(leftovers.check_digest(&leftovers.digest_ending()).is_err());
        let others = choose(&[service("mail", "group: shop")], true).unwrap();
        assert!(others.check_digest(&plan.digest).is_err());
    }
}
