//! Compose reads an unquoted value as a number or a boolean, and prints it again: `1.10` becomes `1.1`, and `022`
//! becomes `18`. The containers have always seen that text, perhaps as a password, so they get the same here.

use quorate_model::document::{DocumentValue, MapEntry};

use crate::context::{ImportContext, SourceKey};

pub(super) fn respell_variable(context: &ImportContext<'_>, variable: &mut MapEntry) {
    let DocumentValue::Scalar { text, plain: true } = &mut variable.node.value else { return };
    if let Some(spelled) = respell(text).filter(|spelled| spelled != text) {
        let message = "as in Compose, this is read as a number or boolean, which changes its text; to keep the text, quote it";
        context.note(SourceKey::at_line(variable.place.line, &variable.key), message);
        *text = spelled;
    }
}

fn respell(text: &str) -> Option<String> {
    if ["True", "TRUE", "False", "FALSE"].contains(&text) {
        return Some(text.to_lowercase());
    }
    let number = Some(text).filter(|text| !text.starts_with('_'))?.replace('_', "").to_lowercase();
    respell_integer(&number).or_else(|| respell_float(&number))
}

fn respell_integer(text: &str) -> Option<String> {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    let prefixes = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8), ("", 10)];
    let (digits, radix) =
        prefixes.iter().find_map(|(prefix, radix)| Some((digits.strip_prefix(prefix)?, *radix)))?;
    let number = i128::from(u64::from_str_radix(digits, radix).ok().filter(|_| !digits.starts_with('+'))?);
    Some((if text.starts_with('-') { -number } else { number }).to_string())
}

/// Formats a number as Go does by default.
fn respell_float(text: &str) -> Option<String> {
    let number = text.parse::<f64>().ok().filter(|number| number.is_finite())?;
    let scientific = format!("{number:e}");
    let (digits, exponent) = scientific.split_once('e')?;
    let exponent: i32 = exponent.parse().ok()?;
    Some(if (-4..6).contains(&exponent) { number.to_string() } else { format!("{digits}e{exponent:+03}") })
}
