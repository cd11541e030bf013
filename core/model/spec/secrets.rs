//! What in a service may be a secret, and is not shown to everybody who may look.

use std::collections::BTreeMap;

use super::ServiceSpec;

/// Stands for what is hidden.
const HIDDEN: &str = "(hidden)";

impl ServiceSpec {
    /// The same with every value of an environment and every header of a health check hidden.
    #[must_use]
    pub fn without_secrets(&self) -> Self {
        let mut shown = self.clone();
        shown.workload.environment_mut().into_iter().for_each(hide_values);
        if let Some(check) = &mut shown.health {
            hide_values(&mut check.http.headers);
        }
        shown
    }
}

fn hide_values(values: &mut BTreeMap<String, String>) {
    values.values_mut().for_each(|value| HIDDEN.clone_into(value));
}

#[cfg(test)]
mod tests {
    use super::super::tests::one;

    #[test]
    fn variables_and_headers_keep_their_names_alone() {
        let text = "name: web\nspec: {command: [web], environment: {KEY: one-secret}}\n\
                    health: {http: {port: 1, headers: {Authorization: another-secret}}}";
        let shown = one(text).without_secrets().to_yaml();
        assert!(shown.contains("KEY") && shown.contains("Authorization"), "{shown}");
        assert!(!shown.contains("secret"), "{shown}");
    }
}
