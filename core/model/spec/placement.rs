//! The section `placement`: where a service may run. Its keys that name other services are in `relations`.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::Relations;
use super::field_values::parse_constraint;
use super::relations::insert_placement_relations;
use crate::document::{
    Field, KeyDoc, YamlMapBuilder, YamlValue, key, yaml_choice, yaml_map, yaml_text, yaml_unquoted,
};
use crate::ids::NodeId;

const SPREAD_NAMES: [(&str, Spread); 2] = [("prefer", Spread::Prefer), ("require", Spread::Require)];
const MAX_CONDITIONS: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Placement {
    /// All must hold on a node.
    pub constraints: Vec<Constraint>,
    /// Each matching preference adds its weight to a node's score.
    pub affinity: Vec<Affinity>,
    pub spread: Spread,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Spread {
    /// Avoid two instances on one node, if possible.
    #[default]
    Prefer,
    /// Never two on one node.
    Require,
}

/// A condition on a node: `ATTRIBUTE == VALUE` or `ATTRIBUTE != VALUE`, where the attribute is `node`,
/// or a label of the node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Constraint {
    /// `node` or a node label.
    pub attribute: String,
    /// True for `==`, false for `!=`.
    pub equal: bool,
    pub value: String,
}

impl Constraint {
    /// The node of `node == NAME`.
    pub fn to_pin(&self) -> Option<NodeId> {
        if self.attribute == "node" && self.equal { self.value.parse().ok() } else { None }
    }

    /// True if the condition holds on the node with this name and these labels.
    pub fn is_met(&self, node: &str, labels: &BTreeMap<String, String>) -> bool {
        let value = if self.attribute == "node" {
            Some(node)
        } else {
            labels.get(&self.attribute).map(String::as_str)
        };
        (value == Some(self.value.as_str())) == self.equal
    }
}

impl fmt::Display for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.attribute, if self.equal { "==" } else { "!=" }, self.value)
    }
}

/// A weighted preference. Nodes that match a negative weight are avoided.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Affinity {
    /// What is preferred.
    pub constraint: Constraint,
    /// How much, from -100 to 100.
    pub weight: i32,
}

#[rustfmt::skip]
pub(super) const KEYS: &[KeyDoc] = &[
    key("placement", "mapping", "none", "placement: {constraints: [disk == ssd], spread: require}", "Rules that choose the nodes for the instances").rank(13),
    key("placement.constraints", "list", "none", "constraints: [disk == ssd, node != n1]", "A node must meet all of these conditions. Each one tests a node label (disk == ssd) or the node's name (node != n1)"),
    key("placement.affinity", "list", "none", "affinity: [zone == a]", "Conditions that make a node preferred, each with an optional weight"),
    key("placement.affinity.constraint", "condition", "required", "constraint: zone == a", "Condition that a preferred node meets"),
    key("placement.affinity.weight", "-100 to 100", "50", "weight: 20", "Strength of the preference. A negative weight avoids matching nodes"),
    key("placement.spread", "prefer or require", "`prefer`", "spread: require", "Whether instances should (prefer) or must (require) run on different nodes"),
];

/// `check` may refuse a constraint that is well formed.
pub(super) fn parse_placement(
    field: &Field<'_>,
    check: impl Fn(&Field<'_>, Constraint) -> Option<Constraint>,
) -> Option<Placement> {
    let map = field.parse_section()?;
    let remedy = "write ATTRIBUTE == VALUE or ATTRIBUTE != VALUE, the attribute being node or a node label";
    let constraints = map.get("constraints").map_or(Some(Vec::new()), |field| {
        field
            .parse_list(MAX_CONDITIONS)?
            .iter()
            .map(|item| check(item, item.parse_with(512, remedy, parse_constraint)?))
            .collect()
    });
    let affinity = map.get("affinity").map_or(Some(Vec::new()), |field| {
        field.parse_list(MAX_CONDITIONS)?.iter().map(|item| parse_affinity(item, remedy)).collect()
    });
    let spread = map.get("spread").map_or(Some(Spread::default()), |field| field.parse_choice(&SPREAD_NAMES));
    Some(Placement { constraints: constraints?, affinity: affinity?, spread: spread? })
}

fn parse_affinity(item: &Field<'_>, remedy: &str) -> Option<Affinity> {
    const DEFAULT_WEIGHT: i32 = 50;
    if item.is_scalar() {
        let constraint = item.parse_with(512, remedy, parse_constraint)?;
        return Some(Affinity { constraint, weight: DEFAULT_WEIGHT });
    }
    let map = item.parse_section()?;
    let constraint =
        map.require("constraint", remedy).and_then(|field| field.parse_with(512, remedy, parse_constraint));
    let weight = map.get("weight").map_or(Some(DEFAULT_WEIGHT), |field| field.parse_whole(-100..=100));
    Some(Affinity { constraint: constraint?, weight: weight? })
}

pub(super) fn placement_yaml(placement: &Placement, relations: &Relations) -> YamlValue {
    let constraints = placement.constraints.iter().map(yaml_text).collect();
    let affinity = placement.affinity.iter().map(|Affinity { constraint, weight }| {
        yaml_map([("constraint", yaml_text(constraint)), ("weight", yaml_unquoted(weight))])
    });
    let mut out = YamlMapBuilder::default();
    out.insert("constraints", YamlValue::List(constraints));
    out.insert("affinity", YamlValue::List(affinity.collect()));
    out.insert("spread", yaml_choice(&SPREAD_NAMES, &placement.spread));
    insert_placement_relations(&mut out, relations);
    out.into_value()
}
