//! Applies the key `listen` to a whole service, and chooses its value where a file has none.

use super::{Listen, ServiceSpec, Workload};
use crate::document::Fields;

pub(super) fn add_listen(map: &Fields<'_>, spec: ServiceSpec) -> Option<ServiceSpec> {
    let Some(field) = map.get("listen") else { return Some(spec) };
    if !spec.binds_own_ports() && spec.database.is_none() && !matches!(spec.workload, Workload::Container(_))
    {
        return field.report_error(
            "this applies only to databases, containers, and processes without a floating address",
            "remove listen, and let the program listen on the address in QUORATE_HOST",
        );
    }
    let choices = [("auto", Listen::Auto), ("private", Listen::Private), ("all", Listen::All)];
    Some(ServiceSpec { listen: Some(field.parse_choice(&choices)?), ..spec })
}

impl ServiceSpec {
    /// True for a process whose ports `listen` closes only through the node's firewall table.
    pub fn binds_own_ports(&self) -> bool {
        matches!(self.workload, Workload::Process(_)) && self.database.is_none() && self.addresses.is_empty()
    }

    fn is_closed_by(&self, listen: Listen) -> bool {
        match &self.workload {
            Workload::Container(container) => container.ports.iter().any(|port| listen.closes(port, &[])),
            _ if self.binds_own_ports() => listen == Listen::Private,
            _ => self.database.is_some() && listen != Listen::All,
        }
    }

    pub fn has_private_ports(&self) -> bool {
        self.listen.is_some_and(|listen| self.is_closed_by(listen))
    }

    /// The value for a deploy. Without the key, what is deployed keeps listening where its clients expect it.
    pub fn choose_listen(&self, deployed: Option<&Self>) -> Option<Listen> {
        if self.binds_own_ports() {
            return self.listen.or(deployed.filter(|old| old.binds_own_ports()).and_then(|old| old.listen));
        }
        let inherited = deployed.and_then(|old| old.listen).filter(|_| self.is_closed_by(Listen::Private));
        let was_open = deployed.is_some_and(|old| old.is_closed_by(Listen::Auto) || old.has_primary());
        let default = (self.is_closed_by(Listen::Auto) && !was_open).then_some(Listen::Auto);
        self.listen.or(inherited).or(default)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{error, one};
    use super::*;

    #[test]
    fn only_what_is_new_becomes_private_by_itself() {
        let container =
            |port: &str| one(&format!("name: a\nexecutor: docker\nspec: {{image: a, ports: ['{port}']}}"));
        let fixed = container("80:80");
        assert_eq!(fixed.choose_listen(None), None);
        for spec in [one("name: a\ndatabase: postgres"), container("auto:80")] {
            assert_eq!(spec.choose_listen(None), Some(Listen::Auto));
            assert_eq!(spec.choose_listen(Some(&fixed)), Some(Listen::Auto));
            assert_eq!(spec.choose_listen(Some(&spec)), None);
            for listen in [Listen::Auto, Listen::Private, Listen::All] {
                let deployed = ServiceSpec { listen: Some(listen), ..spec.clone() };
                assert_eq!(spec.choose_listen(Some(&deployed)), Some(listen));
                assert_eq!(one(&deployed.to_yaml()), deployed);
                assert_eq!(deployed.instance_part() == spec.instance_part(), listen == Listen::All);
            }
        }
        let process = "name: a\nspec: {command: [a], port: auto}";
        let private = format!("{process}\nlisten: private");
        assert_eq!(one(process).choose_listen(None), None);
        assert_eq!(one(process).choose_listen(Some(&one(&private))), Some(Listen::Private));
        assert!(error(&format!("{private}\naddress: 10.0.0.50")).to_string().contains("QUORATE_HOST"));
    }
}
