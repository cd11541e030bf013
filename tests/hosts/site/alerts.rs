//! What the owner of a site is told, by a webhook and by Debian's OpenSMTPD. `files/alerts.py` does the work.

use quorate_rig::parts::require;
use quorate_rig::unit_host::parts;

use super::scripted::run_script;

#[test]
fn failing_pages_are_told_by_mail_and_a_wrong_password_by_the_webhook() {
    let packages = parts().join("site-mail");
    require("mail", packages.join(".done").exists());
    run_script("alerts.py", &[packages.to_str().unwrap()], &[]);
}
