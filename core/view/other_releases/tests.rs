//! Compares the types that clients read with those of release 0.8, so that none changes without a rule.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::address::FloatingAddress;
use quorate_model::database::{DatabaseKind, DatabaseSpec, FirstData};
use quorate_model::level::FeatureLevel;
use quorate_model::spec;
use quorate_state::plan_report::JointLoss;
use serde::de::{DeserializeOwned, Error as _, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};
use serde_json::{Error, Value};

use super::rules::{STAND_INS, TAGGED_FIELDS, list_additions};
use crate::{ClusterView, Outlook, RunView};

/// The variants of each enum, and the fields of each part of a spec, as release 0.8 knew them. This file never changes.
const KNOWN_TO_0_8: &str = include_str!("known_to_0_8.txt");

/// The enums that occur only in decisions. They need no stand-in, because a decision with an unknown variant is dropped.
const ENUMS_OF_DECISIONS: [&str; 5] = ["ChoiceAction", "Comeback", "DownCause", "Question", "WriteLoss"];

#[derive(Default)]
struct Types {
    /// The variants or fields of each type that an old client may fail to read.
    members: BTreeMap<String, BTreeSet<String>>,
    enums: BTreeSet<String>,
    /// The enums that name their variant in the member `kind`.
    tagged: BTreeSet<String>,
}

impl Types {
    fn of_this_release() -> Self {
        let mut types = Self::default();
        let schema = schemars::schema_for!((ClusterView, Outlook, JointLoss, RunView));
        for (name, definition) in schema.as_value()["$defs"].as_object().unwrap() {
            types.add_schema(name, definition);
        }
        // Specs have no schema. The parts that release 0.1 stored can never get another field, so they are left out.
        macro_rules! add {
            ($($type:ty),*) => { $(types.add_type::<$type>();)* };
        }
        add!(
            quorate_formats::spec::SpecExtras,
            spec::HttpOptions,
            spec::UpdatePolicy,
            spec::JobPolicy,
            spec::ServiceAssets
        );
        add!(spec::ConfigUse, FloatingAddress, spec::Relations, spec::NamedPorts, spec::Hooks, spec::Hook);
        add!(spec::ContainerOptions, spec::Volume, spec::PrimaryPolicy, spec::StandbyPolicy);
        add!(spec::MachineOptions);
        add!(spec::MountOptions, spec::Relabel, spec::Listen, spec::KeeperOrder, spec::ServiceRole);
        add!(spec::Workload, spec::ContainerEngine, spec::PullPolicy, spec::Transport, spec::UnitSource);
        add!(spec::MachineNetwork, spec::MachineGraphics, spec::HealthProbe, spec::RestartWhen, spec::Spread);
        add!(spec::OnFailure, spec::OnChange, DatabaseSpec, DatabaseKind, FirstData);
        add!(spec::DataBackupPolicy, spec::StackSpec, quorate_model::own_folders::OwnFolder);
        add!(spec::RoutePolicy, quorate_model::front::FrontSpec);
        types
    }

    fn add_schema(&mut self, name: &str, definition: &Value) {
        let texts = |list: &Value| -> Vec<String> {
            list.as_array().into_iter().flatten().map(|text| text.as_str().unwrap().to_owned()).collect()
        };
        let mut members = texts(&definition["enum"]);
        for choice in definition["oneOf"].as_array().into_iter().flatten() {
            if let Some(variant) = choice["properties"]["kind"]["const"].as_str() {
                members.push(variant.to_owned());
                self.tagged.insert(name.to_owned());
            } else {
                members.extend(choice["const"].as_str().map(str::to_owned));
                members.extend(texts(&choice["enum"]));
                members.extend(texts(&choice["required"]));
            }
        }
        if !members.is_empty() {
            self.enums.insert(name.to_owned());
        } else if definition["additionalProperties"] == false {
            members.extend(definition["properties"].as_object().unwrap().keys().cloned());
        }
        if !members.is_empty() {
            self.members.insert(name.to_owned(), members.into_iter().collect());
        }
    }

    fn add_type<T: DeserializeOwned>(&mut self) {
        assert!(T::deserialize(&mut *self).is_err());
        let name = std::any::type_name::<T>().rsplit("::").next().unwrap();
        assert!(self.members.contains_key(name), "{name} is neither a struct nor an enum");
        if let Some((_, json)) = STAND_INS.iter().find(|(of, _)| *of == name) {
            serde_json::from_str::<T>(json).unwrap_or_else(|why| panic!("the stand-in of {name}: {why}"));
        }
    }

    fn note_members<T>(&mut self, name: &str, members: &[&str]) -> Result<T, Error> {
        self.members.insert(name.to_owned(), members.iter().map(|&member| member.to_owned()).collect());
        Err(Error::custom("only the names are wanted"))
    }
}

/// Notes the names that serde hands to a deserializer, and reads nothing.
impl<'de> Deserializer<'de> for &mut Types {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("this type has no members"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, Error> {
        self.note_members(name, fields)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, Error> {
        self.enums.insert(name.to_owned());
        self.note_members(name, variants)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map identifier ignored_any
    }
}

fn list_released_members() -> BTreeMap<&'static str, BTreeSet<&'static str>> {
    let lines = KNOWN_TO_0_8.lines().map(|line| line.split_once(": ").unwrap());
    lines.map(|(name, members)| (name, members.split(' ').collect())).collect()
}

/// The variant that a replacement or stand-in names; `None` for `null`.
fn variant_of(json: &str) -> Option<String> {
    match serde_json::from_str(json).unwrap() {
        Value::Object(object) => object.keys().next().cloned(),
        other => other.as_str().map(str::to_owned),
    }
}

#[test]
fn every_variant_and_key_that_0_8_lacks_has_a_rule_for_old_clients() {
    let types = Types::of_this_release();
    for (owner, released) in list_released_members() {
        let members = types.members.get(owner).unwrap_or_else(|| panic!("rules name {owner}, which is gone"));
        for name in &released {
            assert!(members.contains(*name), "{owner} has lost {name}, which old clients know");
        }
        for name in members.iter().filter(|name| !released.contains(name.as_str())) {
            let rule = list_additions().find(|rule| rule.owner == owner && rule.name == name);
            assert!(
                rule.is_some_and(|rule| rule.level > FeatureLevel::V0_8),
                "clients of 0.8 cannot read {name} of {owner}: add a line to ADDITIONS in other_releases/rules.rs"
            );
        }
    }
}

#[test]
fn every_rule_names_something_that_exists_and_replaces_a_variant_by_an_old_one() {
    let types = Types::of_this_release();
    let released = list_released_members();
    for rule in list_additions() {
        let (owner, name) = (rule.owner, rule.name);
        assert!(types.members.get(owner).is_some_and(|all| all.contains(name)), "{owner} has no {name}");
        assert_eq!(rule.replacement.is_some(), types.enums.contains(owner), "{name} of {owner}");
        if let Some(variant) = rule.replacement.and_then(variant_of) {
            let is_added = list_additions().any(|other| other.owner == owner && other.name == variant);
            let is_released = released.get(owner).is_some_and(|all| all.contains(variant.as_str()));
            assert!(is_released && !is_added, "old clients cannot read {variant} of {owner} either");
        }
    }
}

#[test]
fn every_enum_has_a_stand_in_for_the_variants_of_later_releases() {
    let types = Types::of_this_release();
    for name in types.enums.iter().filter(|name| !ENUMS_OF_DECISIONS.contains(&name.as_str())) {
        let Some((_, json)) = STAND_INS.iter().find(|(of, _)| of == name) else {
            panic!(
                "a later release may add a variant to {name}: add a line to STAND_INS in other_releases/rules.rs"
            )
        };
        let is_listed = TAGGED_FIELDS.iter().any(|field| field.enum_name == name);
        assert_eq!(is_listed, types.tagged.contains(name), "see TAGGED_FIELDS for {name}");
        match variant_of(json) {
            // No node sends the variant `other`, so the schema omits it.
            Some(variant) => assert!(types.members[name].contains(&variant) || variant == "other", "{name}"),
            None => assert!(is_listed, "only a tagged field can be dropped, and {name} is none"),
        }
    }
}
