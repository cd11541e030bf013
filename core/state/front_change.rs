//! Refuses a change that would part a running HTTPS front from its certificates, as one forgotten option of the recipe does.
//! Also defers the conversion of a front of release 0.12 until the upgrade is final.

use quorate_model::ids::ServiceName;
use quorate_model::level::FeatureLevel;
use quorate_model::spec::ServiceSpec;

use crate::{Rejection, State};

impl State {
    /// It is asked before a deploy or a rollback is proposed, because stored logs have such changes.
    pub fn check_certificates_stay(&self, new: &ServiceSpec) -> Result<(), Rejection> {
        let running = self.services.get(&new.name).filter(|old| !old.stopped && !old.deleting);
        running.map_or(Ok(()), |old| check_same_keeper(&old.spec, new))
    }

    /// Puts the deployed front and its issuer in the place of their new recipe. A script that deploys the recipe on every run
    /// would otherwise fail while releases are mixed, and then end the way back unasked.
    pub fn keep_outdated_fronts(&self, specs: &mut [ServiceSpec]) {
        let find = |name: &ServiceName| {
            self.services.get(name).filter(|service| !service.deleting).map(|service| &*service.spec)
        };
        let pairs = specs.iter().filter(|new| new.front.is_some()).filter_map(|new| {
            let old = find(&new.name).filter(|old| self.defers_conversion(old))?;
            let keeper = find(&old.find_certificate_keeper()?)?;
            check_same_keeper(old, new).is_ok().then_some([old, keeper])
        });
        let kept: Vec<&ServiceSpec> = pairs.flatten().collect();
        for spec in specs.iter_mut().filter(|new| new.front.is_some()) {
            if let Some(&old) = kept.iter().find(|old| old.name == spec.name) {
                spec.clone_from(old);
            }
        }
    }

    /// True for a front that the new recipe leaves as it is for now.
    pub fn defers_conversion(&self, front: &ServiceSpec) -> bool {
        self.level < FeatureLevel::V0_13 && front.is_outdated_front()
    }
}

fn check_same_keeper(old: &ServiceSpec, new: &ServiceSpec) -> Result<(), Rejection> {
    let keepers = old.find_certificate_keeper().zip(new.find_certificate_keeper());
    let Some((before, after)) = keepers.filter(|(before, after)| before != after) else { return Ok(()) };
    let name = &old.name;
    let because = format!(
        "this would interrupt HTTPS until all certificates are ordered again, because {before} has them and \
         {after} would start without them"
    );
    let addresses = Vec::from_iter(old.addresses.iter().map(|address| address.ip.to_string()));
    let keep = if after == *name {
        "print the recipe without --address".to_owned()
    } else if addresses.is_empty() {
        "deploy the file that it was deployed with".to_owned()
    } else {
        format!("print the recipe with --address {}", addresses.join(","))
    };
    let issuer = if before == *name { String::new() } else { format!("`quorate delete {before}` and ") };
    let remedy =
        format!("to keep {name} as it is, {keep}; to replace it, first run {issuer}`quorate delete {name}`");
    Err(Rejection::Refused { because, remedy: remedy.into() })
}

#[cfg(test)]
mod tests {
    use quorate_model::spec::{SpecDefaults, parse_service};

    use super::*;

    #[test]
    fn a_front_cannot_change_who_keeps_its_certificates() {
        let [single, paired, other] = ["state: {dir: data}", "labels: {paired_with: issuer}", ""].map(|keys| {
            let front = "name: front\nspec: {command: [a], ports: {https: 443}}\nhealth: {tcp: {port: https}, certificate_port: https}";
            parse_service(&format!("{front}\n{keys}"), &SpecDefaults::default()).unwrap()
        });
        assert!(check_same_keeper(&single, &paired).is_err());
        assert!(check_same_keeper(&paired, &single).is_err());
        for (old, new) in [(&single, &single), (&paired, &paired), (&other, &paired)] {
            assert!(check_same_keeper(old, new).is_ok());
        }
    }
}
