//! Compares the JSON output of two versions. The later version may add fields, but must not change anything else.

use serde_json::Value;

/// Lists every place where `later` lacks or changes a value of `earlier`. Ignores the keys in `passing`.
pub fn differences(earlier: &Value, later: &Value, passing: &[&str]) -> Vec<String> {
    let mut found = Vec::new();
    compare("", earlier, later, passing, &mut found);
    found
}

fn compare(at: &str, earlier: &Value, later: &Value, passing: &[&str], found: &mut Vec<String>) {
    match (earlier, later) {
        (Value::Object(earlier), Value::Object(later)) => {
            for (key, value) in earlier.iter().filter(|(key, _)| !passing.contains(&key.as_str())) {
                compare(
                    &format!("{at}/{key}"),
                    value,
                    later.get(key).unwrap_or(&Value::Null),
                    passing,
                    found,
                );
            }
        }
        (Value::Array(earlier), Value::Array(later)) if earlier.len() == later.len() => {
            for (number, (earlier, later)) in earlier.iter().zip(later).enumerate() {
                compare(&format!("{at}/{number}"), earlier, later, passing, found);
            }
        }
        _ if earlier == later => {}
        _ => found.push(format!("{at}: {earlier} became {later}")),
    }
}

/// Returns the keys and types of a JSON value, without its data. The items of a list are merged into one shape.
pub fn shape(value: &Value) -> Value {
    match value {
        Value::Object(fields) => fields.iter().map(|(key, value)| (key.clone(), shape(value))).collect(),
        Value::Array(items) => Value::Array(items.iter().map(shape).reduce(merge).into_iter().collect()),
        Value::String(_) => "text".into(),
        Value::Number(_) => "number".into(),
        Value::Bool(_) => "flag".into(),
        Value::Null => Value::Null,
    }
}

/// Lists every key of `earlier` that `later` lacks, or has with another type or value. A `null` or an empty list
/// matches anything.
pub fn losses(earlier: &Value, later: &Value) -> Vec<String> {
    match (earlier, later) {
        (Value::Object(earlier), Value::Object(later)) => {
            let of = |(key, value): (&String, &Value)| match later.get(key) {
                None => vec![format!("/{key} is missing")],
                Some(now) => losses(value, now).into_iter().map(|loss| format!("/{key}{loss}")).collect(),
            };
            earlier.iter().flat_map(of).collect()
        }
        (Value::Array(earlier), Value::Array(later)) => {
            earlier.iter().zip(later).flat_map(|(earlier, later)| losses(earlier, later)).collect()
        }
        (Value::Null, _) | (_, Value::Null) => Vec::new(),
        _ if earlier == later => Vec::new(),
        _ => vec![format!(": {earlier} became {later}")],
    }
}

/// Returns the union of two shapes. An empty list or a `null` contributes nothing.
fn merge(one: Value, other: Value) -> Value {
    match (one, other) {
        (Value::Object(mut one), Value::Object(other)) => {
            for (key, value) in other {
                let known = one.remove(&key).unwrap_or(Value::Null);
                one.insert(key, merge(known, value));
            }
            Value::Object(one)
        }
        (Value::Array(one), Value::Array(other)) => {
            Value::Array(one.into_iter().chain(other).reduce(merge).into_iter().collect())
        }
        (Value::Null, other) => other,
        (one, _) => one,
    }
}
