//! Splits a command that a Compose file writes as one text.

/// Splits a command as Compose does, and also returns the shell operator at which it stopped. Libraries that follow
/// POSIX give other words: here `#` begins no comment, and a backslash in double quotes escapes every character.
pub fn split_words(text: &str) -> Result<(Vec<String>, Option<char>), &'static str> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match (c, quote) {
            ('\\', None | Some('"')) => {
                word.get_or_insert_default().push(
                    match chars.next().ok_or("the command ends with a backslash")? {
                        'n' => '\n',
                        't' => '\t',
                        other => other,
                    },
                );
            }
            (_, Some(open)) if c == open => quote = None,
            ('"' | '\'', None) => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (' ' | '\t' | '\r' | '\n', None) => words.extend(word.take()),
            ('(' | ')' | '`', None) => return Err("only a shell interprets parentheses and backquotes"),
            (';' | '&' | '|' | '<' | '>', None) => {
                // In `2>file`, the number belongs to the operator.
                words.extend(word.filter(|word| c != '>' || !word.starts_with(|c: char| c.is_ascii_digit())));
                return Ok((words, Some(c)));
            }
            _ => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    if quote.is_some() { Err("a quote is not closed") } else { Ok((words, None)) }
}
