//! Finds the data that two containers both write, whatever kind of mount holds them.

use std::sync::Arc;

use super::{ServiceSpec, Workload};
use crate::own_folders::{holds_no_data, is_whole_host_folder, lies_in};

impl ServiceSpec {
    /// The paths of the host and the volumes of the engine that a container may write to. Sockets and whole folders of the
    /// system are not the data of a service.
    fn list_written_sources(&self) -> impl Iterator<Item = &str> {
        let mounts = match &self.workload {
            Workload::Container(container) => container.mounts.as_slice(),
            Workload::Process(_) | Workload::Unit(_) | Workload::Machine(_) => &[],
        };
        let written = mounts.iter().filter(|mount| !mount.read_only).map(|mount| mount.source.as_str());
        written.filter(|source| !holds_no_data(source) && !is_whole_host_folder(source))
    }

    fn list_written_volumes(&self) -> impl Iterator<Item = &str> {
        let volumes = self.container_options().volumes.iter().filter(|_| self.stack_owner().is_some());
        volumes.filter(|volume| !volume.read_only).map(|volume| volume.name.as_str())
    }

    /// True if a container of another service of the project could write the same data.
    pub fn writes_shareable_data(&self) -> bool {
        self.list_written_sources().chain(self.list_written_volumes()).next().is_some()
    }

    /// A volume or folder that both this service and another one of its project write to.
    pub fn find_shared_data<'a>(&'a self, other: &Self) -> Option<&'a str> {
        if self.name == other.name {
            return None;
        }
        let mut volumes = self.list_written_volumes();
        volumes
            .find(|own| other.list_written_volumes().any(|its| its == *own))
            .or_else(|| self.find_shared_source(other))
    }

    /// Removes the mounts through which this container writes the data of another one.
    pub fn drop_shared_mounts(&mut self, other: &Self) {
        if let Workload::Container(container) = &mut self.workload {
            let is_shared =
                |own: &str| other.list_written_sources().any(|its| lies_in(own, its) || lies_in(its, own));
            container.mounts.retain(|mount| mount.read_only || !is_shared(&mount.source));
        }
        if let Some(options) = &mut self.container {
            let is_shared = |own: &str| other.list_written_volumes().any(|its| its == own);
            Arc::make_mut(options).volumes.retain(|volume| volume.read_only || !is_shared(&volume.name));
        }
    }

    /// A folder of the host or a volume of the engine that both services would write to if they ran on one host.
    pub fn find_shared_source<'a>(&'a self, other: &Self) -> Option<&'a str> {
        let mut sources = self.list_written_sources();
        sources.find(|own| other.list_written_sources().any(|its| lies_in(own, its) || lies_in(its, own)))
    }
}
