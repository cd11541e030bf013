//! Starts a command through `sh` where a service file has no key for what the unit asks. The shell replaces itself with
//! the program, so signals and exit codes are those of the program.

use super::UnitTranslation;

/// One word of a script for `sh`.
pub(super) fn quote_word(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// A limit above the node's own hard limit falls back to that one.
fn write_file_limit(text: &str) -> Option<String> {
    let read = |value: &str| match value {
        "infinity" => Some("\"$(ulimit -H -n)\"".to_owned()),
        _ => value.parse::<u32>().ok().map(|number| number.to_string()),
    };
    let (soft, hard) = text.split_once(':').unwrap_or((text, text));
    let both = format!("ulimit -n {} || ulimit -n \"$(ulimit -H -n)\"", read(hard)?);
    Some(if soft == hard { both } else { format!("{both}; ulimit -S -n {}", read(soft)?) })
}

impl UnitTranslation<'_> {
    /// Returns the shell commands that have to precede each command of the unit.
    pub(super) fn translate_preparations(&mut self) -> Vec<String> {
        let context = self.context;
        let mut commands = Vec::new();
        if let Some((limit, at)) = self.take("LimitNOFILE") {
            context
                .note(&at, "sh sets this limit before each command, as far as the node's hard limit allows");
            let refuse = || context.fail(&at, "this is not a limit", "write a number, or SOFT:HARD");
            commands.extend(write_file_limit(&limit).or_else(refuse));
        }
        if let Some((mask, at)) = self.take("UMask") {
            match u32::from_str_radix(&mask, 8) {
                Ok(bits) if bits <= 0o777 => commands.push(format!("umask {bits:04o}")),
                _ => context.refuse(at, "this is not a mask", "write one such as 0027"),
            }
        }
        commands
    }
}
