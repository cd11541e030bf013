//! The hosts' counts of requests reach the row of their service, `why` and the incidents.

use quorate_model::front::{FrontCounts, RequestCounts, TRAFFIC_STEP, TrafficLedger};

use super::recording::{RecordingNode, fold_records};
use super::*;

/// Lets n1 and n3 each report these counts for `web`.
fn report_counts(scene: &mut Scene, ledger: &mut TrafficLedger, counts: RequestCounts) {
    let reading = FrontCounts {
        run: 1,
        services: BTreeMap::from([("web".parse().unwrap(), counts)]),
        ..FrontCounts::default()
    };
    ledger.advance([reading], |_| true, scene.at);
    for host in ["n1", "n3"] {
        let report = &mut scene.observed.nodes.get_mut(&host.parse::<NodeId>().unwrap()).unwrap().report;
        let before = report.clone();
        report.traffic = Some(Arc::new(ledger.services.clone()));
        assert!(report.is_same_status(&before), "counts must not wake the planner");
    }
}

#[test]
fn wording_why_sums_the_requests_of_all_hosts() {
    let mut scene = Scene::new(&["n1", "n2", "n3"]);
    scene.deploy("web", "");
    let mut ledger = TrafficLedger::default();
    report_counts(&mut scene, &mut ledger, RequestCounts::default());
    assert!(scene.view(None).services.values().all(|row| row.traffic.is_none()));
    let mut counts = RequestCounts { requests: 5, application_failures: 1, ..RequestCounts::default() };
    counts.add_response_time(20_000);
    report_counts(&mut scene, &mut ledger, counts);
    let why = crate::why::explain_subjects(&scene.view(None), "service web").remove(0);
    let expected =
        "in the last minute the front had 10 requests; 2 failed in the application; 95% took at most 25ms";
    assert!(why.because.iter().any(|line| line == expected), "{:?}", why.because);
}

#[test]
fn an_incident_has_its_own_failed_requests_once() {
    let mut scene = Scene::new(&["n1", "n2", "n3"]);
    scene.deploy("web", "");
    let token = scene.runs("web/0", "n2", InstancePhase::Running, Health::Healthy);
    let mut ledger = TrafficLedger::default();
    let mut counts = RequestCounts::default();
    let mut record = RecordingNode::default();
    let mut records = Vec::new();
    for step in 0..80 {
        let is_down = (20..60).contains(&step);
        let health = if is_down { Health::Unhealthy } else { Health::Healthy };
        scene.report("web/0", "n2", token, InstancePhase::Running, health);
        counts.requests += 1;
        counts.front_failures += u64::from(is_down || step == 2 || step == 70);
        report_counts(&mut scene, &mut ledger, counts);
        record.add_view(&scene.view(None));
        // One node dies during the outage.
        if step == 30 || step == 79 {
            records.push(record.clone());
        }
        scene.at = scene.at + TRAFFIC_STEP;
    }
    let list = fold_records(&records);
    let rows = list.items.iter().flat_map(|report| &report.affected);
    assert_eq!(rows.map(|row| row.failed_requests).sum::<u64>(), 2 * 40);
}
