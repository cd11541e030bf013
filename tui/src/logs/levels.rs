//! Reads the level of a line from the forms that common programs give it.

use std::str::FromStr;
use std::sync::LazyLock;

use regex::Regex;

/// A word later in the line belongs to its message.
const HEAD_BYTES: usize = 160;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum LineLevel {
    /// Also every line that names no level.
    #[default]
    Info,
    Warning,
    Error,
}

impl FromStr for LineLevel {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.to_ascii_lowercase().as_str() {
            "warning" | "warn" => Ok(Self::Warning),
            "error" => Ok(Self::Error),
            _ => Err("write warning or error".to_owned()),
        }
    }
}

/// The first form that occurs decides, so `INFO retrying after ERROR` is no error.
static FORMS: LazyLock<Option<Regex>> = LazyLock::new(|| {
    let forms = [
        r"\b(?<a>ERROR|ERR|FATAL|CRITICAL|CRIT|PANIC|SEVERE|EMERG|WARNING|WARN|INFO|NOTICE|DEBUG|TRACE|LOG)\b",
        // nginx, Apache and MySQL; logfmt; compilers and shells; Kubernetes.
        r"(?i:[\[:](?<b>error|crit|alert|emerg|fatal|warning|warn|info|notice|note|debug)\])",
        r#"(?:\b(?:level|lvl|severity)|@l)(?:=|": ?)"?(?<c>[A-Za-z]+)"#,
        r"^(?i:(?<d>error|fatal|panic|warning))[: ]|^(?<h>fail|crit|warn): ",
        // Ruby names the class of an exception last.
        r"\([A-Za-z:]+(?<i>Error)\)$",
        r"^(?<e>[EFWI])[0-9]{4} [0-9]{2}:",
        r"^(?<f>Traceback \(most recent|Exception in thread|thread '[ -~]*panicked at|[A-Za-z.]+(?:Error|Exception)(?::|$))",
        // A request that a server has failed, in the front's log or in the common log format.
        r#"\b(?:GET|HEAD|POST|PUT|PATCH|DELETE|OPTIONS) [!-~]+(?: HTTP/[0-9.]+"?)? (?<g>[1-5])[0-9]{2}\b"#,
    ];
    Regex::new(&format!("(?-u:{})", forms.join("|"))).ok()
});

impl LineLevel {
    /// `shown` has no colours, and begins with its level if it was JSON.
    pub(crate) fn read(shown: &str) -> Self {
        let first = shown.lines().next().unwrap_or_default();
        let head = &first[..first.floor_char_boundary(HEAD_BYTES)];
        let Some(found) = FORMS.as_ref().and_then(|forms| forms.captures(head)) else { return Self::Info };
        if found.name("f").is_some() {
            return Self::Error;
        }
        let word = found.iter().skip(1).flatten().next().map_or("", |word| word.as_str());
        match word.as_bytes().first().map(u8::to_ascii_lowercase) {
            Some(b'e' | b'f' | b'c' | b'p' | b's' | b'a' | b'5') => Self::Error,
            Some(b'w') => Self::Warning,
            _ => Self::Info,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_forms_of_a_level_are_read() {
        let errors = [
            "ERROR order 5: status 501",
            "2027-01-05 10:00:00.1 UTC [7] FATAL:  password authentication failed",
            "2027/01/05 10:00:00 [error] 29#29: *1 connect() failed",
            "[Tue Jan 05] [php:error] [pid 7] undefined",
            "time=10:00 level=error msg=gone",
            "panic: runtime error: index out of range",
            "E0105 10:00:00.000001 1 main.go:7] gone",
            "Traceback (most recent call last):",
            r#"{"level": "error", "msg": "too long to be read as JS"#,
            r#"nested log={"level":"error"}"#,
            "a.rb:1:in 'f': undefined method 'x' (NoMethodError)",
            "fail: Microsoft.Hosting[1]",
            "java.lang.NullPointerException: x",
            "203.0.113.9 POST shop.example/order 503 312B 0ms -",
            r#"10.0.0.1 - - [05/Jan/2027] "GET /cart HTTP/1.1" 500 12"#,
        ];
        let warnings = ["WARN  slow", "[2027-01-05] [7] [WARNING] worker timeout", "Warning: deprecated"];
        let others = [
            "INFO retrying after ERROR 5",
            "0 errors found",
            "GET shop.example/error 200 512B 500ms -",
            "GET /ERROR HTTP/1.1 404",
            "level=info msg=ERROR",
            "",
        ];
        for (lines, level) in
            [(&errors[..], LineLevel::Error), (&warnings, LineLevel::Warning), (&others, LineLevel::Info)]
        {
            lines.iter().for_each(|line| assert_eq!(LineLevel::read(line), level, "{line}"));
        }
    }
}
