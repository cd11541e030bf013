//! Validates service files against the cluster. For example, a constraint on a label that no node has is refused here,
//! before the service is deployed.

use std::borrow::Borrow;
use std::collections::BTreeSet;

use quorate_model::ids::ServiceName;
use quorate_model::job::{Timetable, explain_ignored_zone, format_in_zone};
use quorate_model::spec::{
    ClusterFacts, RefusedKey, ServiceSpec, SpecDefaults, SpecErrors, notes_on, notes_on_names,
    notes_on_networks, parse_services,
};
use quorate_model::units::WallMs;

use crate::State;

impl State {
    /// Parses a service file and checks it against the nodes. Services whose constraints and memory are unchanged skip
    /// that check.
    pub fn parse_service_file(
        &self,
        text: &str,
        defaults: &SpecDefaults,
    ) -> Result<Vec<ServiceSpec>, SpecErrors> {
        let specs = parse_services(text, defaults)?;
        let asks_the_same = |spec: &&ServiceSpec| {
            self.services.get(&spec.name).is_some_and(|record| {
                record.spec.placement.constraints == spec.placement.constraints
                    && record.spec.resources.memory == spec.resources.memory
            })
        };
        let settled: BTreeSet<_> = specs.iter().filter(asks_the_same).map(|spec| spec.name.clone()).collect();
        if settled.len() == specs.len() {
            return Ok(specs);
        }
        let cluster = Some(ClusterFacts { settled, ..self.cluster_facts() });
        parse_services(text, &SpecDefaults { cluster, ..defaults.clone() })
    }

    /// Warnings about settings that are valid but almost certainly unintended.
    pub fn notes_on_services<S: Borrow<ServiceSpec>>(&self, specs: &[S]) -> Vec<String> {
        let specs: Vec<&ServiceSpec> = specs.iter().map(Borrow::borrow).collect();
        let facts = self.cluster_facts();
        let others = self.services.iter().map(|(name, _)| name);
        let own = specs.iter().flat_map(|spec| notes_on(spec).into_iter().chain(facts.notes_on(spec)));
        own.chain(notes_on_names(&specs, others))
            .chain(notes_on_networks(&specs))
            .chain(specs.iter().filter_map(|spec| self.note_on_conversion(spec)))
            .chain(specs.iter().filter_map(|spec| self.note_on_foreign_writer(spec)))
            .chain(specs.iter().filter_map(|spec| self.note_on_keeper(spec, &specs)))
            .chain(specs.iter().flat_map(|spec| {
                let contested = self.list_contested_routes(spec).into_iter();
                contested.map(|(route, other)| {
                    format!("{} takes the host {route} over from {}", spec.name, other.name)
                })
            }))
            .chain(self.notes_on_proxies(&specs))
            .chain(specs.iter().filter_map(|spec| self.note_on_first_volume(spec)))
            .chain(specs.iter().filter_map(|spec| self.note_on_lone_replica(spec)))
            .collect()
    }

    /// Warnings about the result of scaling a service to this number of replicas.
    pub fn notes_on_scaling(&self, name: &ServiceName, replicas: u32) -> Vec<String> {
        let Some(record) = self.services.get(name) else { return Vec::new() };
        let stopped = record.stopped.then(|| {
            format!("{name} is stopped, so nothing of it runs: start it with `quorate start {name}`")
        });
        let scaled = ServiceSpec { replicas, ..ServiceSpec::clone(&record.spec) };
        stopped
            .into_iter()
            .chain(self.note_on_lone_replica(&scaled))
            .chain(self.note_on_growth(&scaled))
            .collect()
    }

    /// A service keeps the exclusivity of its first deploy, so that scaling never changes how it fails over. Whoever reads a
    /// file with one replica would expect it to be exclusive.
    pub fn note_on_lone_replica(&self, spec: &ServiceSpec) -> Option<String> {
        let name = &spec.name;
        let looks_exclusive = spec.replicas == 1 && spec.exclusive.is_none() && !spec.is_on_every_node();
        let can_choose = spec.job.is_none() && !spec.starts_first && !spec.holds_addresses();
        (looks_exclusive && can_choose && !self.services.get(name)?.exclusive).then(|| {
            format!(
                "{name} has one replica but is not exclusive, because an earlier deploy was not. If it must never run \
                 twice, write `exclusive: true` in its file (for Compose, under x-quorate); otherwise `exclusive: false`"
            )
        })
    }

    fn note_on_first_volume(&self, spec: &ServiceSpec) -> Option<String> {
        let old = &self.services.get(&spec.name)?.spec;
        let is_first = old.mounts_whole_state() && spec.state.dir.is_some() && !spec.mounts_whole_state();
        is_first.then(|| format!("{}: with volumes it will no longer have /quorate/state; mount each folder that it uses there as a volume", spec.name))
    }

    /// Refuses a job that would never run, with a message and its key. Triggers that are unchanged from the deployed job are not checked.
    pub fn check_job_triggers(&self, specs: &[ServiceSpec], now: WallMs) -> Result<(), (String, RefusedKey)> {
        for (name, policy) in specs.iter().filter_map(|spec| Some((&spec.name, spec.job.as_ref()?))) {
            let refuse = |path, why: String| Err((why.clone(), RefusedKey::new(name, path, why, "")));
            let old = self.job_policy(name);
            let has_new_times =
                !policy.schedules.is_empty() && old.is_none_or(|old| !old.has_same_times(policy));
            let mut added =
                policy.schedules.iter().filter(|it| old.is_none_or(|old| !old.schedules.contains(it)));
            if let Some(why) = added.find_map(|text| explain_ignored_zone(text, &policy.time_zone)) {
                return Err((format!("{name}: schedule: {why}"), RefusedKey::new(name, "schedule", why, "")));
            }
            if has_new_times && Timetable::of_job(name, policy).next_after(now).is_none() {
                let now = format_in_zone(now, &policy.time_zone);
                let times = policy.schedules.join("; ");
                return refuse(
                    "schedule",
                    format!("{name} would never run: all times of {times:?} are past; it is {now}"),
                );
            }
            let is_job = |job: &ServiceName| {
                self.jobs.contains_key(job)
                    || specs.iter().any(|spec| spec.name == *job && spec.job.is_some())
            };
            if let Some(first) = policy
                .after
                .as_ref()
                .filter(|first| !is_job(first) && old.is_none_or(|old| old.after != policy.after))
            {
                return refuse(
                    "after",
                    format!(
                        "{name} is to run after {first}, and there is no such job; deploy that first, or in the same file"
                    ),
                );
            }
        }
        Ok(())
    }

    fn cluster_facts(&self) -> ClusterFacts {
        let mut facts = ClusterFacts::default();
        for (name, record) in self.nodes.iter() {
            facts.nodes.insert(name.to_string());
            facts.largest_memory = facts.largest_memory.max(record.facts.capacity.memory);
            for (label, value) in &record.facts.labels {
                facts.labels.entry(label.clone()).or_default().insert(value.clone());
            }
        }
        facts
    }
}
