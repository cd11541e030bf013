//! Renders a configuration from a Jinja template. Does not know where the values come from.
//!
//! Labels, tags and hosts are written by other people than the template, and the file's syntax is unknown here. So every
//! text is percent-encoded before the template sees it. Refusing such a text would let one label block a shared proxy.
//!
//! Templates exist so that nodes can write the files of other programs, such as proxies. A node is no proxy itself,
//! because it may freeze or restart while traffic flows. Rendering runs in a child process with a memory limit, and no
//! safety rule rests on the rendered files.

use std::io::{Read, Write};

use anyhow::ensure;
use minijinja::syntax::SyntaxConfig;
use minijinja::value::Serde;
use minijinja::{AutoEscape, Environment, UndefinedBehavior};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use rustix::process::{Resource, Rlimit, setrlimit};
use serde_json::Value;

const MIN_STACK_BYTES: usize = 8 << 20;
/// The stack that each byte of a template may need while it is parsed. Only the pages that are used take memory.
const STACK_BYTES_PER_BYTE: usize = 8 << 10;
/// The largest file that a template may produce.
pub const MAX_RENDERED_BYTES: usize = 8 << 20;
const MAX_MEMORY_BYTES: u64 = 512 << 20;
const MAX_INSTRUCTIONS: u64 = 10_000_000;
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'.')
    .remove(b'_')
    .remove(b'-')
    .remove(b':')
    .remove(b'/')
    .remove(b'@')
    .remove(b'+');

/// Checks a template's syntax. The error names the line.
pub fn check_syntax(source: &str) -> anyhow::Result<()> {
    // The engine recurses once for each operator of an expression, and a template may be one long expression.
    let thread =
        std::thread::Builder::new().stack_size(MIN_STACK_BYTES + source.len() * STACK_BYTES_PER_BYTE);
    let check = || -> anyhow::Result<()> {
        build_environment()?.template_from_str(source).map(drop).map_err(describe_error)
    };
    std::thread::scope(|scope| {
        thread.spawn_scoped(scope, check)?.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Renders a template. An undefined name is an error.
pub fn render_template(source: &str, values: Value) -> anyhow::Result<String> {
    let source = source.trim_start_matches('\u{feff}');
    let text =
        build_environment()?.render_str(source, Serde(encode_texts(values))).map_err(describe_error)?;
    ensure!(
        text.len() <= MAX_RENDERED_BYTES,
        "the file would be larger than {} MiB",
        MAX_RENDERED_BYTES >> 20
    );
    Ok(text)
}

/// Reads `[template, values]` as JSON from stdin, and writes the file to stdout. This limits the memory of the whole
/// process: anyone who may deploy can write a template, so a node does not rely on the limits of the engine alone.
pub fn render_standard_input() -> anyhow::Result<()> {
    for (resource, limit) in [(Resource::Data, MAX_MEMORY_BYTES), (Resource::Core, 0)] {
        // This fails only where a lower limit is already in force.
        let _ = setrlimit(resource, Rlimit { current: Some(limit), maximum: Some(limit) });
    }
    let mut input = Vec::new();
    std::io::stdin().read_to_end(&mut input)?;
    let (source, values): (String, Value) = serde_json::from_slice(&input)?;
    let mut output = std::io::stdout();
    output.write_all(render_template(&source, values)?.as_bytes())?;
    Ok(output.flush()?)
}

fn build_environment<'s>() -> anyhow::Result<Environment<'s>> {
    let mut environment = Environment::new();
    environment.set_syntax(
        SyntaxConfig::builder().trim_blocks(true).lstrip_blocks(true).keep_trailing_newline(true).build()?,
    );
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_auto_escape_callback(|_| AutoEscape::None);
    environment.set_debug(true);
    environment.set_fuel(Some(MAX_INSTRUCTIONS));
    environment.add_filter("verbatim", decode_text);
    environment.add_filter("words", split_words);
    environment.add_filter("with_port", join_host_and_port);
    environment.add_test("hostname", is_hostname);
    Ok(environment)
}

fn describe_error(error: minijinja::Error) -> anyhow::Error {
    if error.kind() == minijinja::ErrorKind::OutOfFuel {
        return anyhow::anyhow!("the template needs too much memory or too many steps");
    }
    let detail = error.detail().map(|detail| format!(": {detail}")).unwrap_or_default();
    anyhow::anyhow!("line {} of the template: {}{detail}", error.line().unwrap_or(1), error.kind())
}

fn encode_texts(value: Value) -> Value {
    match value {
        Value::String(text) => encode_text(&text).into(),
        Value::Array(items) => items.into_iter().map(encode_texts).collect(),
        Value::Object(pairs) => {
            pairs.into_iter().map(|(key, value)| (encode_text(&key), encode_texts(value))).collect()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => value,
    }
}

fn encode_text(text: &str) -> String {
    utf8_percent_encode(text, ENCODED).to_string()
}

fn decode_text(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

fn split_words(text: &str) -> Vec<String> {
    decode_text(text).split([',', ' ']).filter(|word| !word.is_empty()).map(encode_text).collect()
}

fn join_host_and_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

fn is_hostname(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_label_stays_one_word_unless_the_template_asks_for_more() {
        let values =
            json!({"labels": {"a;": "x\n#\"{{ 1 }}%41"}, "hosts": "a.example, -f b.example\nbind,c"});
        let render = |source| render_template(source, values.clone()).unwrap();
        assert_eq!(
            render("{{ labels | items | first | join(' ') }}"),
            "a%3B x%0A%23%22%7B%7B%201%20%7D%7D%2541"
        );
        assert_eq!(render("{{ labels['a%3B'] | verbatim }}"), "x\n#\"{{ 1 }}%41");
        assert_eq!(
            render(
                "\u{feff}{% for it in hosts | words if it is hostname %}\r\n{{ it }}\r\n  {% endfor %}\r\n"
            ),
            "a.example\r\nc\r\n"
        );
        assert_eq!(render("{{ '::1' | with_port(80) }}\n"), "[::1]:80\n");
    }

    #[test]
    fn an_error_names_its_line() {
        for (source, words) in [
            ("\n{{ missing }}", "line 2 of the template: undefined"),
            ("\n\n{% for %}", "line 3 of the template: syntax"),
            ("{% include 'other' %}", "not found"),
            ("{{ 'abc' * 3000000 }}", "larger than 8 MiB"),
        ] {
            let error = render_template(source, json!({})).unwrap_err().to_string();
            assert!(error.contains(words), "{error}");
        }
    }
}
