//! Filters of gossip members. Members understand only `*` and `|`, so a regular expression, which users of serf write,
//! is replaced here by the known values that it matches.

use std::collections::BTreeSet;

use quorate_gossip::{GossipMember, MemberFilter, is_pattern_match};
use quorate_proto::error::ApiError;
use regex_lite::RegexBuilder;

const MAX_COMPILED_BYTES: usize = 64 << 10;

/// Parses patterns for names, and `KEY=PATTERN` for tags.
pub(super) fn parse_filter(
    names: &[String],
    tags: &[String],
    members: &[GossipMember],
) -> Result<MemberFilter, ApiError> {
    let mut filter = MemberFilter::default();
    for pattern in names {
        filter.names.push(expand_pattern(pattern, members.iter().map(|it| it.name.as_str()))?);
    }
    for tag in tags {
        let (key, pattern) =
            tag.split_once('=').ok_or_else(|| ApiError::usage("a tag is written KEY=PATTERN", ""))?;
        let values = members.iter().filter_map(|it| it.tags.get(key)).map(String::as_str);
        let pattern = expand_pattern(pattern, values)?;
        if filter.tags.insert(key.to_owned(), pattern.clone()).is_some_and(|earlier| earlier != pattern) {
            let remedy = "to match either value, write --tag 'KEY=A|B'";
            return Err(ApiError::usage(format!("the tag {key:?} is given twice"), remedy));
        }
    }
    Ok(filter)
}

/// Returns a pattern of `*` and `|` that selects the same `values`.
pub(super) fn expand_pattern<'v>(
    pattern: &str,
    values: impl IntoIterator<Item = &'v str>,
) -> Result<String, ApiError> {
    let values = BTreeSet::from_iter(values);
    // A value such as `c++` is matched literally, and `10.1.*` keeps its plain meaning.
    let has_any_text = |part: &str| {
        part.match_indices(".*").any(|(at, _)| !part[..at].ends_with(|c: char| c.is_ascii_digit()))
    };
    let is_expression = pattern.split('|').any(|part| {
        (part.contains(['^', '$', '[', '(', '{', '+', '?', '\\']) || has_any_text(part))
            && !values.iter().any(|value| is_pattern_match(part, value))
    });
    if !is_expression {
        return Ok(pattern.to_owned());
    }
    let expression = RegexBuilder::new(&format!("^(?:{pattern})$")).size_limit(MAX_COMPILED_BYTES).build();
    let expression = expression.map_err(|error| {
        ApiError::usage(
            format!("{pattern:?} is not a valid regular expression: {error}"),
            "write web-* or web-[0-9]+",
        )
    })?;
    let matching = Vec::from_iter(values.into_iter().filter(|value| expression.is_match(value)));
    if let Some(value) = matching.iter().find(|value| value.contains(['*', '|'])) {
        let message = format!("a regular expression cannot select {value:?}, which contains * or |");
        return Err(ApiError::usage(message, "write a pattern with * in place of that character"));
    }
    Ok(if matching.is_empty() { pattern.to_owned() } else { matching.join("|") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_pattern_that_matches_nothing_is_no_regular_expression() {
        assert_eq!(expand_pattern("1.2.*", ["1.20.0"]).unwrap(), "1.2.*");
        assert_eq!(expand_pattern("web-.*", ["web-1", "db"]).unwrap(), "web-1");
    }
}
