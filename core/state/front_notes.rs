//! Tells before a deploy which services a proxy will not serve, whichever of the two is being deployed.

use quorate_model::level::FeatureLevel;
use quorate_model::routes::list_wildcards;
use quorate_model::spec::ServiceSpec;

use crate::State;

impl State {
    /// The services as they will be after a deploy of `specs`, without those that stay stopped.
    pub fn list_specs_after<'a>(&'a self, specs: &[&'a ServiceSpec]) -> Vec<&'a ServiceSpec> {
        let kept = self.services.values().filter(|service| !service.deleting && !service.stopped);
        let kept =
            kept.map(|service| &*service.spec).filter(|old| specs.iter().all(|new| new.name != old.name));
        kept.chain(specs.iter().copied()).filter(|spec| spec.job.is_none()).collect()
    }

    pub(crate) fn notes_on_proxies(&self, specs: &[&ServiceSpec]) -> Vec<String> {
        let is_deployed = |spec: &ServiceSpec| specs.iter().any(|new| new.name == spec.name);
        let has_wildcard = |spec: &ServiceSpec| !list_wildcards(&spec.labels).is_empty();
        let is_concerned = |spec: &&ServiceSpec| {
            spec.assets.has_templates() || spec.route.find_restriction().is_some() || has_wildcard(spec)
        };
        if !specs.iter().any(is_concerned) {
            return Vec::new();
        }
        let all = self.list_specs_after(specs);
        let mut notes = Vec::new();
        for proxy in all.iter().filter(|proxy| proxy.assets.has_templates()) {
            for spec in all.iter().filter(|spec| is_deployed(proxy) || is_deployed(spec)) {
                let (front, name) = (&proxy.name, &spec.name);
                if let Some(key) = spec.route.find_restriction().filter(|_| proxy.may_route_by_template(name))
                {
                    notes.push(format!(
                        "{front} will not serve {name}, because its templates cannot apply {key}; only the front that \
                         `quorate recipe caddy` prints can"
                    ));
                } else if proxy.is_outdated_front() && has_wildcard(spec) {
                    notes.push(format!(
                        "{front} will not serve the wildcard of {name}, because its recipe is outdated"
                    ));
                }
            }
        }
        let raises_level =
            specs.iter().any(|spec| quorate_formats::spec::required_level(spec) >= FeatureLevel::V0_14);
        if self.level < FeatureLevel::V0_14 && !raises_level && all.iter().any(|spec| spec.serves_visitors())
        {
            notes.extend(specs.iter().filter(|spec| has_wildcard(spec)).map(|spec| {
                format!(
                    "the front will not serve the wildcard of {} until you run `quorate version --finish-upgrade`",
                    spec.name
                )
            }));
        }
        notes
    }
}
