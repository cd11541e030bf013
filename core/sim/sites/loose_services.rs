//! A server and a step that the owner of a project adds, removes, renames and gives other keys. Their programs never change, so
//! each keeps its true role through all edits.

use std::fmt::Write;

use quorate_model::spec::ServiceRole;

use crate::CoverageEvent;
use crate::random::SimRandom;

pub(super) const SERVER_NAMES: [&str; 2] = ["cache", "redis"];
pub(super) const STEP_NAMES: [&str; 2] = ["seed", "fixtures"];
/// A server that depends on some of the others.
pub(super) const DEPENDANT: &str = "mail";
const KEYS: &str = "stop_grace_period: 500ms";

#[derive(Debug, Clone, Default)]
pub(super) struct LooseService {
    pub(super) is_present: bool,
    renamings: usize,
    pub(super) restart: Option<&'static str>,
    has_check: bool,
    pub(super) has_dependant: bool,
    pub(super) has_mount: bool,
}

#[derive(Debug, Clone, Default)]
pub(super) struct LooseServices {
    pub(super) server: LooseService,
    pub(super) step: LooseService,
    /// True if the application mounts the spool too.
    pub(super) has_app_mount: bool,
    /// True if the spool is a folder of the host, and not a volume.
    pub(super) is_spool_on_host: bool,
}

impl LooseServices {
    pub(super) fn draw(random: &mut SimRandom, is_stateless: bool) -> Self {
        let mut services =
            Self { is_spool_on_host: is_stateless || random.has_chance(50), ..Self::default() };
        (services.server.is_present, services.step.is_present) = (true, true);
        for _ in 0..4 {
            services.draw_edit(random);
        }
        services
    }

    pub(super) fn draw_edit(&mut self, random: &mut SimRandom) -> CoverageEvent {
        let kind = random.draw_below(12);
        if kind == 0 {
            let mut mounts = [self.server.has_mount, self.step.has_mount, self.has_app_mount];
            mounts.rotate_left(1 + random.draw_index(2));
            [self.server.has_mount, self.step.has_mount, self.has_app_mount] = mounts;
            return CoverageEvent::MountsPassedOn;
        }
        let (service, policies) = if random.has_chance(50) {
            (&mut self.server, [None, Some("always"), Some("on-failure")])
        } else {
            (&mut self.step, [None, Some("no"), Some("on-failure")])
        };
        match kind {
            _ if !service.is_present => service.is_present = true,
            1 => service.is_present = false,
            2 | 3 => service.renamings += 1,
            4 | 5 => service.restart = policies[random.draw_index(policies.len())],
            6 => service.has_check ^= true,
            7 | 8 => service.has_dependant ^= true,
            _ => service.has_mount ^= true,
        }
        CoverageEvent::LooseServicesEdited
    }

    #[cfg(test)]
    pub(super) fn rename_server(&mut self) {
        self.server.renamings += 1;
    }

    /// The item for a list of `volumes`.
    pub(super) fn write_spool(&self) -> &'static str {
        if self.is_spool_on_host { "'/srv/spool:/spool'" } else { "'spool:/spool'" }
    }

    /// The owner states the step's role only if neither its `restart`, a dependant nor the deployed project tells it.
    pub(super) fn write_services(
        &self,
        release: u32,
        check: &str,
        is_deployed_step: &dyn Fn(&str) -> bool,
    ) -> String {
        let mut text = String::new();
        let mut awaited = Vec::new();
        let both =
            [(&self.server, SERVER_NAMES, ServiceRole::Server), (&self.step, STEP_NAMES, ServiceRole::Step)];
        for (service, names, role) in both.into_iter().filter(|(service, ..)| service.is_present) {
            let name = names[service.renamings % names.len()];
            // Each name has an image of its own, so that only the data show a renaming.
            let _ = write!(text, "  {name}: {{image: '{name}:{}', {KEYS}", release / 2);
            if let Some(restart) = service.restart {
                let _ = write!(text, ", restart: '{restart}'");
            }
            if service.has_check {
                text.push_str(check);
            }
            if service.has_mount {
                let _ = write!(text, ", volumes: [{}]", self.write_spool());
            }
            let says_no = service.restart == Some("no");
            let is_told =
                service.has_dependant || if says_no { !service.has_check } else { is_deployed_step(name) };
            if role == ServiceRole::Step && !is_told {
                text.push_str(", x-quorate: {role: step}");
            }
            text.push_str("}\n");
            if service.has_dependant {
                let condition = if role == ServiceRole::Step { "completed_successfully" } else { "started" };
                awaited.push(format!("{name}: {{condition: service_{condition}}}"));
            }
        }
        if !awaited.is_empty() {
            let keys = format!("image: '{DEPENDANT}:1', restart: always, {KEYS}");
            let _ = writeln!(text, "  {DEPENDANT}: {{{keys}, depends_on: {{{}}}}}", awaited.join(", "));
        }
        text
    }
}
