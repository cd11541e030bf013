//! Pulls, logins and a moved tag, against Debian's docker-registry. `files/registry.py` does the work.

use quorate_rig::parts::require;
use quorate_rig::unit_host::parts;

use super::scripted::run_script;

#[test]
fn logins_and_a_moved_tag_work_as_in_docker_on_both_image_stores() {
    let packages = parts().join("site-registry");
    require("site-registry", packages.join(".done").exists());
    let files = [(parts().join("site/images/busybox.tar"), "busybox.tar")];
    run_script("registry.py", &[packages.to_str().unwrap()], &files);
}
