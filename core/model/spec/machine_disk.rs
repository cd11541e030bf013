//! Which virtual machines keep their disk in a state folder.

use super::{MACHINE_STATE_DIR, ServiceSpec, Workload};

impl ServiceSpec {
    pub fn is_machine(&self) -> bool {
        matches!(self.workload, Workload::Machine(_))
    }

    pub fn has_disposable_disk(&self) -> bool {
        self.machine.as_ref().is_some_and(|options| options.disposable)
    }

    /// True for a machine whose disk is in its state folder.
    pub fn keeps_machine_disk(&self) -> bool {
        self.is_machine() && self.state.dir.is_some()
    }

    /// True for a machine that is to keep its disk and has no state folder yet. The runs of a job and the spare
    /// instances of `start_first` are meant to begin with the image.
    pub fn lacks_disk_folder(&self) -> bool {
        self.is_machine()
            && self.state.dir.is_none()
            && !self.has_disposable_disk()
            && self.job.is_none()
            && !self.starts_first
    }

    /// Gives a machine its state folder. The parser leaves that to the deploy, because a cluster with earlier releases
    /// has to accept the same file.
    pub fn add_disk_folder(&mut self) {
        if self.lacks_disk_folder() {
            self.state.dir = Some(MACHINE_STATE_DIR.to_owned());
        }
    }

    /// Lets a rollback boot from the disk that the machine has now. Only `vm_disposable` gives a disk up, so an earlier
    /// `start_first`, whose spare instance could not share the disk, does not return.
    pub(super) fn keep_machine_disk_in(&self, earlier: &mut Self) {
        if self.keeps_machine_disk() && earlier.is_machine() && !earlier.has_disposable_disk() {
            earlier.starts_first = false;
            earlier.add_disk_folder();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::one;

    fn deploy(head: &str, keys: &str) -> super::ServiceSpec {
        let mut spec =
            one(&format!("{head}\nexecutor: libvirt\nspec: {{vm_image: /a, vm_memory: 16, {keys}}}"));
        let before = spec.instance_part();
        spec.add_disk_folder();
        assert_eq!(spec.instance_part(), before, "a running machine gets its folder without a restart");
        assert_eq!(one(&spec.to_yaml()), spec);
        spec
    }

    #[test]
    fn a_disk_is_kept_unless_it_is_meant_to_be_new() {
        assert!(deploy("name: a", "vm_disk_size: 2g").keeps_machine_disk());
        assert!(deploy("name: a\nstate: {copies: 1}", "vm_cpus: 1").keeps_machine_disk());
        assert!(!deploy("name: a", "vm_disposable: true").keeps_machine_disk());
        assert!(!deploy("job: a", "vm_cpus: 1").keeps_machine_disk());
    }

    #[test]
    fn a_viewer_sees_no_data_for_cloud_init() {
        let spec = deploy(
            "name: a",
            r##"vm_user_data: "#cloud-config\npassword: hunter2\n", vm_network_config: hunter2"##,
        );
        assert!(spec.to_yaml().contains("hunter2") && !spec.without_secrets().to_yaml().contains("hunter2"));
    }
}
