//! How a node's report of its data is sent. It has five parts, of which a release reads the first few: the folders of
//! deleted services (level 4), the state folders (level 8), the standby copies (level 10), the surveys (level 11), and
//! the numbers of copies (level 16).

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use quorate_model::data::DataReport;
use quorate_model::ids::NodeId;
use quorate_model::observation::NodeData;
use serde::de::{SeqAccess, Visitor};
use serde::ser::SerializeTuple;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The first `PARTS` parts of one node's report, for `#[serde(with = "DataForm::<2>")]`.
pub struct DataForm<const PARTS: usize>;

/// The same for the reports of several nodes.
pub struct DataByNodeForm<const PARTS: usize>;

type DataByNode = BTreeMap<NodeId, Arc<NodeData>>;

#[derive(Serialize, Deserialize)]
struct SentData<const PARTS: usize>(#[serde(with = "DataForm::<PARTS>")] Arc<NodeData>);

impl<const PARTS: usize> DataForm<PARTS> {
    pub fn serialize<S: Serializer>(data: &NodeData, serializer: S) -> Result<S::Ok, S::Error> {
        let state = data.state_folders.as_ref();
        let mut parts = serializer.serialize_tuple(PARTS)?;
        parts.serialize_element(&(data.keep_for, &data.folders))?;
        if PARTS > 1 {
            parts.serialize_element(&state.map(|report| (&report.folders, &report.failures)))?;
        }
        if PARTS > 2 {
            parts.serialize_element(state.map_or(&[][..], |report| &report.standbys[..]))?;
        }
        if PARTS > 3 {
            parts.serialize_element(&state.and_then(|report| report.copying.as_ref()))?;
        }
        if PARTS > 4 {
            parts.serialize_element(&state.map(|report| &report.numbers))?;
        }
        parts.end()
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Arc<NodeData>, D::Error> {
        deserializer.deserialize_tuple(PARTS, PartsVisitor).map(Arc::new)
    }
}

impl<const PARTS: usize> DataByNodeForm<PARTS> {
    pub fn serialize<S: Serializer>(by_node: &DataByNode, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(by_node.iter().map(|(node, data)| (node, SentData::<PARTS>(data.clone()))))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<DataByNode, D::Error> {
        let sent = BTreeMap::<NodeId, SentData<PARTS>>::deserialize(deserializer)?;
        Ok(sent.into_iter().map(|(node, data)| (node, data.0)).collect())
    }
}

struct PartsVisitor;

impl<'de> Visitor<'de> for PartsVisitor {
    type Value = NodeData;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a node's report of its data")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<NodeData, A::Error> {
        let (keep_for, folders) = parts.next_element::<(_, _)>()?.unwrap_or_default();
        let state = parts.next_element::<Option<(_, _)>>()?.flatten();
        let standbys = parts.next_element::<Vec<_>>()?.unwrap_or_default();
        let copying = parts.next_element::<Option<_>>()?.flatten();
        let numbers = parts.next_element::<Option<_>>()?.flatten().unwrap_or_default();
        let state_folders =
            state.map(|(folders, failures)| DataReport { folders, failures, standbys, copying, numbers });
        Ok(NodeData { keep_for, folders, state_folders })
    }
}
