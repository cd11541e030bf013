//! Tests that reports are written and read exactly as earlier releases do it.

use quorate_model::data::DataReport;
use quorate_model::ids::OperationId;
use quorate_model::observation::{
    FenceAttemptReport, FenceOutcome, InstanceDetail, InstanceNote, InstancePhase, InstanceReport, NodeData,
    SlotReport,
};
use quorate_model::primary::{MemberDuty, MemberReport};
use quorate_model::spec::ExecutorKind;
use quorate_model::units::Millis;
use serde_json::{Value, json};

use super::*;
use crate::stored::Stored;

fn write<T: HasStoredForm>(value: &T) -> Value {
    serde_json::to_value(Stored(value)).unwrap()
}

/// Reads a form, and checks that it is written back unchanged and survives postcard.
fn read<T: HasStoredForm + PartialEq + std::fmt::Debug>(form: &Value) -> T {
    let value = serde_json::from_value::<Stored<T>>(form.clone()).unwrap().0;
    assert_eq!(write(&value), *form);
    let bytes = postcard::to_vec(&Stored(&value)).unwrap();
    assert_eq!(postcard::from_bytes::<Stored<T>>(&bytes).unwrap().0, value);
    value
}

fn empty_report() -> NodeReport {
    NodeReport::new("n1".parse().unwrap(), BootId::default())
}

#[test]
fn notes_and_answers_keep_their_words_and_their_order() {
    let member = MemberReport::pending("1.7".parse().unwrap(), MemberDuty::Position);
    let mut form = write(&InstanceReport::new("db/0@1.7".parse().unwrap(), InstancePhase::Running));
    form["health_detail"] = json!("last output:\nno such file");
    form["unenforced"] = json!([
        "memory_limit",
        format!("member {}", serde_json::to_string(&member).unwrap()),
        "another program keeps removing 10.0.0.5 from its host; tell the network manager there to leave it alone",
        "its image's VOLUME /data stays on this node",
        "the provider may not route fd00::5 to n1: attach: no route to host",
        "keeps its previous a.cfg: bad",
        r#"the trial of its files, {"sources":3,"version":2,"stage":"refused"}"#,
        "its state folder is gone: /x",
    ]);
    let report: InstanceReport = read(&form);
    assert_eq!(report.detail, InstanceDetail::LastOutput("no such file".to_owned()));
    assert_eq!(report.member.as_deref(), Some(&member));
    assert_eq!(report.files.map(|files| files.sources), Some(3));
    assert!(matches!(
        report.notes[..],
        [
            InstanceNote::Unenforced(_),
            InstanceNote::AddressRemoved(_),
            InstanceNote::ImageVolume(_),
            InstanceNote::AttachFailed { .. },
            InstanceNote::OldConfig(_),
            InstanceNote::StateFolder(_),
        ]
    ));
    form["health_detail"] = json!("it is running after_stop[0], for at most 1m");
    assert_eq!(read::<InstanceReport>(&form).detail, describe_hook("after_stop[0]", Millis(60_000)));
}

#[test]
fn networks_neighbours_and_live_migration_are_capabilities() {
    let executors = [ExecutorKind::Process, ExecutorKind::Libvirt].map(|kind| ExecutorFact::new(kind, "1"));
    let mut form = write(&NodeReport { executors: executors.into(), ..empty_report() });
    assert_eq!(read::<NodeReport>(&form).networks, None);
    form["executors"][0]["capabilities"] = json!([
        "adopt",
        "network:eth0 10.0.0.9 24 true",
        "network:",
        "network:/seen 1.7 0 fd00::50 ",
        "network:/seen 1.7 24 fd00::50 01:01:01:01:01:01 02:02:02:02:02:02",
        "network:/own ab:ab:ab:ab:ab:ab",
    ]);
    form["executors"][1]["capabilities"] = json!(["logs", "live_migration:host"]);
    let report: NodeReport = read(&form);
    assert_eq!(report.executors[0].capabilities, ["adopt"]);
    assert_eq!(report.executors[1].live_migration_host.as_deref(), Some("host"));
    assert_eq!(report.networks.map(|networks| networks.0.len()), Some(1));
    assert_eq!((report.neighbours.sightings.len(), report.neighbours.own_macs.len()), (2, 1));
}

#[test]
fn the_extension_is_absent_by_default_and_its_unknown_keys_are_ignored() {
    assert_eq!(write(&empty_report())["fencing"]["attempts"], json!([]));
    let mut later = empty_report();
    let outcome = Some(FenceOutcome::Withheld { why: r#"{"later":1}"#.to_owned() });
    later.fencing.attempts.push(FenceAttemptReport { operation: OperationId(0), attempt: 0, outcome });
    assert_eq!(serde_json::from_value::<Stored<NodeReport>>(write(&later)).unwrap().0, empty_report());
}

#[test]
fn each_level_of_a_data_report_adds_one_part() {
    #[derive(Serialize, Deserialize)]
    struct Message<const PARTS: usize>(#[serde(with = "DataForm::<PARTS>")] std::sync::Arc<NodeData>);

    let data =
        NodeData { keep_for: Millis(9), folders: Vec::new(), state_folders: Some(DataReport::default()) };
    let bytes = [9, 0, 1, 0, 0, 0, 0];
    assert_eq!(postcard::to_vec(&Message::<1>(data.clone().into())).unwrap(), bytes[..2]);
    assert_eq!(postcard::to_vec(&Message::<2>(data.clone().into())).unwrap(), bytes[..5]);
    assert_eq!(postcard::to_vec(&Message::<3>(data.clone().into())).unwrap(), bytes[..6]);
    assert_eq!(postcard::to_vec(&Message::<4>(data.clone().into())).unwrap(), bytes);
    assert_eq!(postcard::from_bytes::<Message<1>>(&bytes).unwrap().0.state_folders, None);
    assert_eq!(*postcard::from_bytes::<Message<4>>(&bytes).unwrap().0, data);

    let mut numbered = data;
    let copy = quorate_model::standby::CopyNumber { generation: "1.7".parse().unwrap(), number: 3 };
    numbered.state_folders.as_mut().unwrap().numbers.copies.insert("db/0".parse().unwrap(), copy);
    assert_eq!(postcard::to_vec(&Message::<4>(numbered.clone().into())).unwrap(), bytes);
    let sent = postcard::to_vec(&Message::<5>(numbered.clone().into())).unwrap();
    assert_eq!(*postcard::from_bytes::<Message<5>>(&sent).unwrap().0, numbered);
}

#[test]
fn a_tagged_report_keeps_its_values_whatever_their_texts_say() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Message(#[serde(with = "TaggedReportForm")] Box<NodeReport>);

    let mut instance = InstanceReport::new("db/0@1.7".parse().unwrap(), InstancePhase::Running);
    instance.detail = InstanceDetail::Message("it is running slowly".to_owned());
    instance.notes = vec![
        InstanceNote::Unenforced("member of no cgroup".to_owned()),
        InstanceNote::AddressRemoved("fd00::5".parse().unwrap()),
        InstanceNote::ClosedPort(8000),
    ];
    instance.member = Some(Box::new(MemberReport::pending("1.7".parse().unwrap(), MemberDuty::Position)));
    instance.files = serde_json::from_str(r#"{"sources":3,"version":2,"stage":"refused"}"#).unwrap();
    instance.certificates = serde_json::from_str(r#"{"names":1,"troubled":0,"worst":[]}"#).unwrap();
    let slot = SlotReport { highest_token: "1.7".parse().unwrap(), instance: Some(instance) };
    let mut report = empty_report();
    report.slots.insert("db/0".parse().unwrap(), slot);
    let message = Message(Box::new(report));
    let bytes = postcard::to_vec(&message).unwrap();
    assert_eq!(postcard::from_bytes::<Message>(&bytes).unwrap(), message);

    let mut later = serde_json::to_value(&message).unwrap();
    later["slots"][0][2]["notes"].as_array_mut().unwrap().push(json!(r#"{"later":1}"#));
    assert_eq!(serde_json::from_value::<Message>(later).unwrap(), message);
}
