//! The spec of a one-off container, in which `exec --new` runs its command.
//!
//! The container is the only run of a temporary job. It is therefore frozen, stopped and fenced with its stack like any
//! other run. Its first process only waits, so the image's own server never starts.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Constraint, ContainerOptions, ContainerWorkload, JobPolicy, ServiceSpec, StopPolicy, Workload};
use crate::ids::{NameError, NodeId, ServiceName};
use crate::mounts::EMPTY_LABEL;
use crate::units::Millis;

const SIGKILL: i32 = 9;

impl ServiceName {
    /// The name of the job for this service's one-off container with that number.
    pub fn name_one_off(&self, number: u64) -> Result<Self, NameError> {
        Self::new(format!("{:.54}.exec-{number}", self.as_str()))
    }
}

impl ServiceSpec {
    pub fn is_one_off(&self) -> bool {
        self.origin.one_off_of.is_some()
    }

    /// The service under whose name a stack knows this container's volumes.
    pub fn member_name(&self) -> &ServiceName {
        self.origin.one_off_of.as_ref().unwrap_or(&self.name)
    }

    /// The job for a one-off container of this service. It runs with its stack, or else on `node`. `apply` stores the
    /// result, so a change needs a level.
    pub fn build_one_off(&self, name: ServiceName, node: Option<&NodeId>) -> Option<Self> {
        let Workload::Container(container) = &self.workload else { return None };
        let workload = Workload::Container(ContainerWorkload {
            // The engine keeps the input open and never writes to it, so the image needs no program but the shell.
            entrypoint: vec!["/bin/sh".to_owned(), "-c".to_owned()],
            command: vec!["read line".to_owned()],
            ports: Vec::new(),
            // A proxy that reads labels would send requests here.
            labels: BTreeMap::new(),
            ..container.clone()
        });
        let options = self.container_options();
        let mut spec = Self {
            group: self.group.clone(),
            labels: self.labels.clone(),
            container: Some(Arc::new(ContainerOptions {
                aliases: Vec::new(),
                hostname: None,
                no_healthcheck: true,
                keep_image_volumes: options.keep_image_volumes && options.volumes_in.is_some(),
                ..options.clone()
            })),
            image_pin: self.image_pin.clone(),
            assets: self.assets.clone(),
            uses_database: self.uses_database.clone(),
            // As the first process, the shell would ignore other signals.
            stop: StopPolicy { signal: SIGKILL, grace: Millis(1_000), ..StopPolicy::DEFAULT },
            origin: self.origin.clone(),
            ..Self::new(name, workload)
        };
        spec.origin.one_off_of = Some(self.name.clone());
        if self.is_of_clone() {
            // The seal admits nothing that would outrank production.
            spec.priority = self.priority;
        }
        spec.labels.retain(|key, _| key == EMPTY_LABEL);
        match (self.stack_owner(), node) {
            (Some(owner), _) => {
                spec.relations.needs = vec![owner.clone()];
                spec.relations.with = Some(owner.clone());
            }
            (None, Some(node)) => {
                let here = Constraint { attribute: "node".to_owned(), equal: true, value: node.to_string() };
                spec.placement.constraints = vec![here];
            }
            (None, None) => spec.placement = self.placement.clone(),
        }
        Some(spec.into_job(JobPolicy { retries_lost: false, ..JobPolicy::default() }))
    }
}
