//! The variables by which a container finds its project's database. A spec only refers to them, and the node inserts
//! their values at each start.

use std::fmt::Write;

use super::access::ProjectLogin;
use crate::ids::ServiceName;
use crate::names::NAME_SUFFIX;
use crate::spec::{SecretValues, ServiceSpec, write_reference};

pub const URL_VARIABLE: &str = "DATABASE_URL";
pub const HOST_VARIABLE: &str = "DATABASE_HOST";
pub const NAME_VARIABLE: &str = "DATABASE_NAME";
/// In the order of the values in [`ProjectLogin::list_values`].
pub const DATABASE_VARIABLES: [&str; 6] =
    [URL_VARIABLE, HOST_VARIABLE, "DATABASE_PORT", NAME_VARIABLE, "DATABASE_USER", "DATABASE_PASSWORD"];

pub fn name_server_host(server: &ServiceName) -> String {
    format!("{server}{NAME_SUFFIX}").to_ascii_lowercase()
}

/// Encodes all but the unreserved characters of RFC 3986.
fn encode_for_url(text: &str) -> String {
    let mut encoded = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            encoded.push(char::from(byte));
        } else {
            _ = write!(encoded, "%{byte:02X}");
        }
    }
    encoded
}

impl ProjectLogin {
    /// The host is the server's stable name, which follows the primary.
    pub fn list_values(&self) -> SecretValues {
        let host = name_server_host(&self.server);
        let parts = [self.database.as_str(), self.user.as_str(), self.password.expose()];
        let [database, user, password] = parts.map(encode_for_url);
        // SQLAlchemy refuses the shorter scheme, postgres.
        let url = format!("postgresql://{user}:{password}@{host}:{}/{database}", self.port);
        let texts = [url, host, self.port.to_string()].into_iter().chain(parts.map(str::to_owned));
        let mut values = SecretValues::default();
        values.extend(DATABASE_VARIABLES.map(str::to_owned).into_iter().zip(texts));
        values
    }
}

impl ServiceSpec {
    /// Gives a node's own copy of a spec the reference to the URL, unless the spec builds a URL of its own.
    pub(crate) fn refer_to_database(&mut self) {
        if self.uses_database.is_some()
            && let crate::spec::Workload::Container(container) = &mut self.workload
        {
            container
                .environment
                .entry(URL_VARIABLE.to_owned())
                .or_insert_with(|| write_reference(URL_VARIABLE));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::project_database::orders::DatabasePassword;
    use crate::spec::{SpecDefaults, parse_service};

    #[test]
    fn a_container_gets_an_encoded_url_and_plain_parts() {
        let login = ProjectLogin {
            server: "Main".parse().unwrap(),
            port: 5433,
            database: "café/1 ?".parse().unwrap(),
            user: "shop@a".to_owned(),
            password: DatabasePassword::new("p:%$".to_owned()),
        };
        let text = "name: web\ngroup: shop\nexecutor: docker\nuses_database: shop\n\
                    spec: {image: a, command: ['${DATABASE_NAME}', '${DATABASE_USER}:${DATABASE_PASSWORD}', '$$A']}";
        let spec = parse_service(text, &SpecDefaults::default()).unwrap();
        let started = spec.insert_values(&login.list_values()).unwrap();
        let crate::spec::Workload::Container(container) = started.workload else { unreachable!() };
        assert_eq!(container.command, ["café/1 ?", "shop@a:p:%$", "$A"]);
        assert_eq!(
            container.environment[URL_VARIABLE],
            "postgresql://shop%40a:p%3A%25%24@main.quorate.internal:5433/caf%C3%A9%2F1%20%3F"
        );
    }
}
