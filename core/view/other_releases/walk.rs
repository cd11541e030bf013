//! Revises JSON for its reader while deserializing it. serde tells a deserializer the name and the members of each type
//! that it reads, so a rule names a type, and applies wherever that type occurs.

use std::cell::RefCell;

use quorate_formats::spec::{EXTRAS_LABEL, STORED_SPEC_NAME, SpecExtras};
use quorate_formats::stored::HasStoredForm;
use quorate_model::spec::{INCOMPLETE_LABEL, ServiceSpec};
use serde::de::value::{MapAccessDeserializer, MapDeserializer, SeqDeserializer, StrDeserializer};
use serde::de::{DeserializeOwned, Error as _, IntoDeserializer, Visitor};
use serde::{Deserialize, Deserializer, forward_to_deserialize_any};
use serde_json::{Error, Map, Result, Value};

use super::rules::{Reader, TAGGED_FIELDS};

/// Changes `json` so that `reader` can read it. Returns its value, and the names of what was dropped or replaced.
pub(super) fn revise_json<T: DeserializeOwned>(json: &mut Value, reader: Reader) -> Result<(T, Vec<String>)> {
    let changed = RefCell::default();
    let value = T::deserialize(Walk { json, rules: Rules { reader, changed: &changed, is_in_spec: false } })?;
    Ok((value, changed.into_inner()))
}

#[derive(Clone, Copy)]
struct Rules<'a> {
    reader: Reader,
    changed: &'a RefCell<Vec<String>>,
    is_in_spec: bool,
}

impl Rules<'_> {
    fn revise_struct(self, name: &str, fields: &[&str], object: &mut Map<String, Value>) -> Result<()> {
        object.retain(|field, _| {
            let is_dropped = self.reader.lacks_field(name, field, fields.contains(&field.as_str()));
            if is_dropped {
                self.changed.borrow_mut().push(field.clone());
            }
            !is_dropped
        });
        for tagged in TAGGED_FIELDS.iter().filter(|tagged| tagged.owner == name) {
            if let Some(json) = object.get_mut(tagged.field)
                && let Some(variant) = json["kind"].as_str().map(str::to_owned)
            {
                let is_known = (tagged.is_known)(json);
                self.revise_variant(tagged.enum_name, variant, is_known, json)?;
            }
        }
        Ok(())
    }

    fn revise_enum(self, name: &str, variants: &[&str], json: &mut Value) -> Result<()> {
        let variant = match &*json {
            Value::Object(object) => object.keys().next().map(String::as_str),
            other => other.as_str(),
        };
        let variant = variant.ok_or_else(|| Error::custom(format!("{json} is not a {name}")))?;
        let is_known = variants.contains(&variant);
        self.revise_variant(name, variant.to_owned(), is_known, json)
    }

    fn revise_variant(self, name: &str, variant: String, is_known: bool, json: &mut Value) -> Result<()> {
        if let Some(replacement) = self.reader.replace_variant(name, &variant, is_known) {
            *json = serde_json::from_str(replacement)?;
            self.changed.borrow_mut().push(variant);
        }
        Ok(())
    }

    /// Revises a spec together with the JSON in its label, and marks it if it has lost anything.
    fn revise_spec(self, json: &mut Value) -> Result<()> {
        let rules = Self { is_in_spec: true, ..self };
        let changed_before = self.changed.borrow().len();
        let later_keys = json.get_mut("labels").and_then(|labels| labels.get_mut(EXTRAS_LABEL));
        if let Some(Value::String(text)) = later_keys {
            let mut extras: Value = serde_json::from_str(text)?;
            SpecExtras::deserialize(Walk { json: &mut extras, rules })?;
            *text = extras.to_string();
        }
        ServiceSpec::read_form(Walk { json: &mut *json, rules })?;
        let mut missing = self.changed.borrow()[changed_before..].to_vec();
        // No file names the image that a deploy has recorded, so an edit cannot lose it.
        missing.retain(|name| name != "image_pin");
        missing.sort();
        missing.dedup();
        if !missing.is_empty()
            && let Some(Value::Object(labels)) = json.get_mut("labels")
        {
            let text = format!("{}; upgrade this program to see or edit them", missing.join(", "));
            labels.insert(INCOMPLETE_LABEL.to_owned(), text.into());
        }
        Ok(())
    }
}

struct Walk<'a> {
    json: &'a mut Value,
    rules: Rules<'a>,
}

impl<'a> Walk<'a> {
    /// Revises a struct, and returns its fields with the rules for them. This is not generic, so it is compiled once.
    fn open_struct(self, name: &str, fields: &[&str]) -> Result<(&'a mut Map<String, Value>, Rules<'a>)> {
        let Self { json, mut rules } = self;
        if name == STORED_SPEC_NAME && !rules.is_in_spec {
            // The label can only be written once the whole spec is revised, so the spec is read a second time.
            rules.revise_spec(json)?;
            rules.is_in_spec = true;
        }
        match json {
            Value::Object(object) => {
                rules.revise_struct(name, fields, object)?;
                Ok((object, rules))
            }
            other => Err(Error::custom(format!("{other} is not a {name}"))),
        }
    }
}

fn walk_entries<'a>(
    object: &'a mut Map<String, Value>,
    rules: Rules<'a>,
) -> impl Iterator<Item = (MapKey<'a>, Walk<'a>)> {
    object.iter_mut().map(move |(key, json)| (MapKey(key), Walk { json, rules }))
}

impl<'de> Deserializer<'de> for Walk<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let rules = self.rules;
        match self.json {
            Value::Array(items) => {
                visitor.visit_seq(SeqDeserializer::new(items.iter_mut().map(|json| Walk { json, rules })))
            }
            Value::Object(object) => visitor.visit_map(MapDeserializer::new(walk_entries(object, rules))),
            // `Value` could deserialize these itself, but then every visitor would be compiled once more for it.
            Value::String(text) => visitor.visit_str(text),
            Value::Number(number) => number.clone().deserialize_any(visitor),
            Value::Bool(flag) => visitor.visit_bool(*flag),
            Value::Null => visitor.visit_unit(),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.json.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        let (object, rules) = self.open_struct(name, fields)?;
        visitor.visit_map(MapDeserializer::new(walk_entries(object, rules)))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        self.rules.revise_enum(name, variants, self.json)?;
        match self.json {
            Value::Object(object) => {
                let entries = MapDeserializer::new(walk_entries(object, self.rules));
                visitor.visit_enum(MapAccessDeserializer::new(entries))
            }
            other => visitor.visit_enum(StrDeserializer::new(other.as_str().unwrap_or_default())),
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct map identifier ignored_any
    }
}

impl IntoDeserializer<'_, Error> for Walk<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// The key of an object. JSON writes it as text even if it is a number.
struct MapKey<'a>(&'a str);

impl<'de> Deserializer<'de> for MapKey<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_str(self.0)
    }

    fn deserialize_u32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.deserialize_u64(visitor)
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_u64(self.0.parse().map_err(Error::custom)?)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u128 f32 f64 char str string bytes byte_buf option unit unit_struct seq tuple
        tuple_struct map struct enum identifier ignored_any
    }
}

impl IntoDeserializer<'_, Error> for MapKey<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}
