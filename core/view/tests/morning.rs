//! Tests the facts of an ordinary morning. Those about backups, certificates and projects are tested with their subjects.

use quorate_model::fill_history::{FillHistory, FillLevel};
use quorate_model::host_room::{DiskFill, HostRoom};

use super::*;
use crate::{BackupStanding, DiskMorning, MorningFacts, ServiceMorning};

const HOUR_MS: u64 = 3_600_000;

impl Scene {
    pub(super) fn morning_of(&self, service: &str) -> ServiceMorning {
        let facts =
            MorningFacts::gather(&self.state, &self.observed, &[service.parse().unwrap()], &[], self.at);
        facts.services.into_values().next().unwrap()
    }

    pub(super) fn morning(&self) -> MorningFacts {
        MorningFacts::gather(&self.state, &self.observed, &[], &[], self.at)
    }
}

#[test]
fn a_lone_service_shows_its_version_and_its_update_counts_as_a_release_for_a_day() {
    let mut scene = Scene::new(&["n1"]);
    scene.state.level = quorate_model::level::FeatureLevel::NEWEST;
    scene.deploy("web", "");
    let released_at = Some(WallMs(AT.0 - 9_000));
    assert_eq!(
        scene.morning_of("web"),
        ServiceMorning { release: 1, released_at, ..ServiceMorning::default() }
    );
    scene.deploy("api", "");
    assert_eq!(scene.morning().releases_in_day, 0);
    let specs = ["api", "web"].map(|name| {
        let text = format!("{{name: {name}, spec: {{command: [new]}}}}");
        Arc::new(parse_service(&text, &SpecDefaults::default()).unwrap())
    });
    scene.ok(Command::DeployServices { specs: specs.to_vec() });
    assert_eq!(scene.morning().releases_in_day, 1);
    scene.at = AT + Millis(24 * HOUR_MS);
    assert_eq!(scene.morning().releases_in_day, 0);
}

#[test]
fn the_disk_that_fills_first_has_its_forecast_weeks_before_any_warning() {
    let mut history = FillHistory::default();
    let forecasts = Vec::from_iter((0..=26).map(|hour| {
        history.observe(FillLevel { used: 1_080 + hour, free: 19 * 24 + 26 - hour }, WallMs(hour * HOUR_MS))
    }));
    assert!(!forecasts[26].is_low);
    let full_in_ms = forecasts[26].full_in.map(|time| time.0);
    let disks = [(85, None), (71, full_in_ms), (80, Some(2_000 * HOUR_MS))]
        .map(|(used_percent, full_in_ms)| DiskFill { used_percent, full_in_ms, ..DiskFill::default() });
    let mut scene = Scene::new(&["n1", "n2", "n3"]);
    scene.observed.nodes.get_mut(&id("n2")).unwrap().report.room =
        Arc::new(HostRoom { disks: disks.into(), ..HostRoom::default() });
    assert_eq!(
        scene.morning().disks[&id("n2")],
        DiskMorning { used_percent: 71, full_in_ms: Some(19 * 24 * HOUR_MS) }
    );
    scene.lose("n2");
    assert!(scene.morning().disks.is_empty());
}

#[test]
fn the_worse_of_two_backups_does_not_depend_on_their_order() {
    let worsening = [
        BackupStanding::NoData,
        BackupStanding::Taken { at: AT },
        BackupStanding::Taken { at: WallMs(1) },
        BackupStanding::Pending,
        BackupStanding::NotSet,
        BackupStanding::Late { at: Some(AT) },
        BackupStanding::Late { at: None },
    ];
    for pair in worsening.windows(2) {
        assert_eq!([pair[0].worse(pair[1]), pair[1].worse(pair[0])], [pair[1]; 2]);
    }
}
