//! The names that Quorate gives to a project's roles, and to the databases beside its live one. Servers store them, so they
//! never change.

use super::{DatabaseLogin, DatabaseName, DatabaseVersion, MAX_NAME_BYTES, RESERVED_PREFIX};
use crate::ids::GroupName;

/// The role that owns the database and everything in it. Nobody logs in as this role.
pub fn name_owner_role(project: &GroupName) -> String {
    build_name("owner", project.as_str())
}

pub fn name_login_role(project: &GroupName, login: DatabaseLogin) -> String {
    let kind = match login {
        DatabaseLogin::A => "a",
        DatabaseLogin::B => "b",
    };
    build_name(kind, project.as_str())
}

/// The name of a version while it is not live.
pub fn name_version_beside(name: &DatabaseName, version: DatabaseVersion) -> String {
    match version {
        DatabaseVersion::First => build_name("first", name.as_str()),
        DatabaseVersion::Restored(token) => build_name(&token.to_string(), name.as_str()),
    }
}

/// The user's part comes last, so that no project can have the name of another project's login.
fn build_name(kind: &str, subject: &str) -> String {
    let mut name = format!("{RESERVED_PREFIX}{kind}_{subject}");
    if name.len() > MAX_NAME_BYTES {
        let digest = format!("~{:016x}", xxhash_rust::xxh3::xxh3_64(name.as_bytes()));
        while name.len() + digest.len() > MAX_NAME_BYTES {
            name.pop();
        }
        name += &digest;
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_fit_and_stay_apart() {
        let shop: GroupName = "shop".parse().unwrap();
        assert_eq!(name_owner_role(&shop), "quorate_owner_shop");
        assert_eq!(name_login_role(&shop, DatabaseLogin::B), "quorate_b_shop");
        let [first, second] = ["a", "b"].map(|end| {
            name_version_beside(&format!("{}{end}", "é".repeat(31)).parse().unwrap(), DatabaseVersion::First)
        });
        assert_ne!(first, second);
        assert_eq!([first.len(), second.len()], [MAX_NAME_BYTES; 2]);
    }
}
