//! Decodes a file into text that the YAML parser accepts, whether it came from Notepad, PowerShell, a web page or a
//! chat. Quoted text is never changed, and line numbers are preserved so that errors point to the right line.

use std::borrow::Cow;

use super::{DocumentError, MAX_DOCUMENT_BYTES, clamp_to_u32, too_long_error};

/// Decodes UTF-8, or UTF-16 as Windows writes it. Any other encoding is an error with its position.
pub fn decode_text(bytes: &[u8]) -> Result<Cow<'_, str>, DocumentError> {
    if bytes.len() > MAX_DOCUMENT_BYTES {
        return Err(too_long_error(bytes.len()));
    }
    match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
            Err(encoding_error("", "the file is saved as UTF-32".to_owned()))
        }
        [0xff, 0xfe, rest @ ..] => decode_utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => decode_utf16(rest, u16::from_be_bytes),
        // Without a byte-order mark, UTF-16 is recognized by the zero byte of its first ASCII character.
        [first, 0, ..] if *first != 0 => decode_utf16(bytes, u16::from_le_bytes),
        [0, second, ..] if *second != 0 => decode_utf16(bytes, u16::from_be_bytes),
        _ => decode_utf8(bytes).map(Cow::Borrowed),
    }
}

fn decode_utf8(bytes: &[u8]) -> Result<&str, DocumentError> {
    std::str::from_utf8(bytes).map_err(|error| {
        let valid_prefix = String::from_utf8_lossy(&bytes[..error.valid_up_to()]);
        let byte = bytes.get(error.valid_up_to()).copied().unwrap_or_default();
        // Latin letters have the same codes in Windows-1252 and in Unicode.
        let letter = match char::from(byte) {
            letter if byte >= 0xa0 && letter.is_alphabetic() => {
                format!(" (in Windows-1252 it is the letter {letter})")
            }
            _ => String::new(),
        };
        encoding_error(&valid_prefix, format!("the byte {byte:02x} is not UTF-8{letter}"))
    })
}

fn decode_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<Cow<'_, str>, DocumentError> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let mut text = String::with_capacity(pairs.len());
    for one in char::decode_utf16(pairs.iter().map(|pair| unit(*pair))) {
        match one {
            Ok(letter) => text.push(letter),
            Err(_) => return Err(encoding_error(&text, "this is neither UTF-8 nor UTF-16".to_owned())),
        }
    }
    if !rest.is_empty() {
        return Err(encoding_error(&text, "the file ends in the middle of a UTF-16 character".to_owned()));
    }
    Ok(Cow::Owned(text))
}

/// An error positioned right after the text that could be decoded.
fn encoding_error(read: &str, message: String) -> DocumentError {
    let last = read.rsplit('\n').next().unwrap_or_default();
    DocumentError {
        line: clamp_to_u32(read.matches('\n').count() + 1),
        column: clamp_to_u32(last.chars().count() + 1),
        field: String::new(),
        message,
        remedy: "save the file as UTF-8".to_owned(),
    }
}

/// Removes a byte-order mark and code fences, and replaces Unicode blanks that YAML does not treat as spaces.
pub(super) fn clean_text(text: &str) -> Cow<'_, str> {
    let text = text.trim_start_matches('\u{feff}');
    let unfenced = remove_code_fence(text);
    // Most files are pure ASCII, which is fast to check.
    if !unfenced.is_ascii() && unfenced.contains(is_odd_blank) {
        Cow::Owned(replace_odd_blanks(&unfenced))
    } else {
        unfenced
    }
}

/// Removes the code fences that come along when text is copied from a chat or a README.
fn remove_code_fence(text: &str) -> Cow<'_, str> {
    const FENCE: &str = "```";
    if !text.trim_start().starts_with(FENCE) {
        return Cow::Borrowed(text);
    }
    let without = text.split_inclusive('\n').map(|line| {
        let end = if line.ends_with('\n') { "\n" } else { "" };
        if line.trim_start().starts_with(FENCE) { end } else { line }
    });
    Cow::Owned(without.collect())
}

fn is_odd_blank(c: char) -> bool {
    matches!(c, '\u{a0}' | '\u{1680}' | '\u{2000}'..='\u{200a}' | '\u{202f}' | '\u{205f}' | '\u{3000}')
        || has_no_width(c)
}

fn has_no_width(c: char) -> bool {
    matches!(c, '\u{200b}' | '\u{2060}' | '\u{feff}')
}

/// Replaces Unicode blanks only where nothing but a space makes sense: next to YAML punctuation, and at either end of a
/// line. Between words or inside quotes, such a blank may be intentional.
fn replace_odd_blanks(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut quote = None;
    let mut block_indent: Option<usize> = None;
    for line in text.split_inclusive('\n') {
        let indent = line.chars().take_while(|c| c.is_whitespace() || is_odd_blank(*c)).count();
        let is_blank = indent == line.chars().count();
        // A block scalar, after | or >, is left unchanged.
        if block_indent.is_some_and(|above| is_blank || indent > above) {
            out.push_str(line);
            continue;
        }
        replace_in_line(line, &mut quote, &mut out);
        // The indicator may be followed by `-`, `+` or an indentation.
        let opening = line.trim_end().trim_end_matches(|c: char| c.is_ascii_digit() || c == '+' || c == '-');
        let opens_block = opening.ends_with(['|', '>']) && quote.is_none();
        block_indent = opens_block.then_some(indent);
    }
    out
}

fn replace_in_line(line: &str, quote: &mut Option<char>, out: &mut String) {
    let mut before: Option<char> = None;
    let mut rest = line.char_indices().peekable();
    while let Some((at, c)) = rest.next() {
        if let Some(open) = *quote {
            out.push(c);
            if c == '\\' && open == '"' {
                out.extend(rest.next().map(|(_, escaped)| escaped));
            } else if c == open {
                // Two single quotes stand for one.
                match rest.next_if(|(_, next)| open == '\'' && *next == open) {
                    Some((_, second)) => out.push(second),
                    None => *quote = None,
                }
            }
            before = Some(c);
            continue;
        }
        if c == ' ' || c == '\t' || is_odd_blank(c) {
            let mut end = at + c.len_utf8();
            while let Some((next, blank)) = rest.next_if(|(_, c)| matches!(c, ' ' | '\t') || is_odd_blank(*c))
            {
                end = next + blank.len_utf8();
            }
            let after = rest.peek().map(|(_, c)| *c);
            if after == Some('#') {
                out.push_str(&plain_blanks(&line[at..end]));
                out.push_str(&line[end..]);
                return;
            }
            let beside_sign = before.is_none_or(|c| ":,[{".contains(c))
                || (before == Some('-') && line[..at].trim_start().trim_start_matches(is_odd_blank) == "-")
                || after.is_none_or(|c| ",]}\r\n".contains(c));
            let blanks = &line[at..end];
            if beside_sign {
                out.push_str(&plain_blanks(blanks));
            } else {
                out.push_str(blanks);
            }
            continue;
        }
        if (c == '"' || c == '\'') && before.is_none_or(|c| ":,[{-".contains(c)) {
            *quote = Some(c);
        }
        out.push(c);
        before = Some(c);
    }
}

fn plain_blanks(blanks: &str) -> String {
    blanks.chars().filter(|c| !has_no_width(*c)).map(|c| if is_odd_blank(c) { ' ' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_that_are_not_utf8_are_placed() {
        let error = decode_text(b"name: web\nlabels: gr\xf6\xdfe").unwrap_err();
        assert_eq!((error.line, error.column), (2, 11));
        assert!(error.message.contains("f6 is not UTF-8 (in Windows-1252 it is the letter ö)"), "{error}");
    }

    #[test]
    fn ten_megabytes_are_refused_unread() {
        let error = decode_text(&vec![b'a'; 10_000_000]).unwrap_err();
        assert!(error.message.contains("10000000 bytes"), "{error}");
    }

    #[test]
    fn what_windows_saves_is_read() {
        let text = "name: web\r\nrunbook: größe 👍\r\n";
        for (mark, unit) in [
            (&[0xff_u8, 0xfe][..], u16::to_le_bytes as fn(u16) -> [u8; 2]),
            (&[0xfe, 0xff][..], u16::to_be_bytes),
            (&[][..], u16::to_le_bytes),
            (&[][..], u16::to_be_bytes),
        ] {
            let bytes: Vec<u8> = mark.iter().copied().chain(text.encode_utf16().flat_map(unit)).collect();
            assert_eq!(decode_text(&bytes).unwrap(), text);
            assert!(decode_text(&bytes[..bytes.len() - 1]).unwrap_err().message.contains("UTF-16"));
        }
        let wide = decode_text(&[0xff, 0xfe, 0, 0, b'a', 0, 0, 0]).unwrap_err();
        assert!(wide.message.contains("UTF-32"), "{wide}");
    }

    #[test]
    fn blanks_from_web_pages_become_spaces_where_only_a_space_makes_sense() {
        for (given, wanted) in [
            ("name:\u{a0}web\n", "name: web\n"),
            ("a:\n\u{a0}\u{a0}b: [x,\u{a0}\"y\"\u{a0}]\u{a0}\n", "a:\n  b: [x, \"y\" ] \n"),
            ("- \u{3000}x\n\u{200b}- y\u{a0}# a\u{a0}b\n", "-  x\n- y # a\u{a0}b\n"),
            ("a: \"b:\u{a0}c\" \n", "a: \"b:\u{a0}c\" \n"),
            ("a: 'it''s:\u{a0}c'\n", "a: 'it''s:\u{a0}c'\n"),
            ("a: don't,\u{a0}b\n", "a: don't, b\n"),
            ("a: one\u{a0}two\n", "a: one\u{a0}two\n"),
            ("a: |\n  b:\u{a0}c\nd:\u{a0}e\n", "a: |\n  b:\u{a0}c\nd: e\n"),
            ("\u{feff}a: b\u{feff}\n", "a: b\n"),
        ] {
            assert_eq!(clean_text(given), wanted, "{given:?}");
        }
    }

    #[test]
    fn the_fence_of_a_code_block_is_no_part_of_the_file() {
        assert_eq!(clean_text("```yaml\nname: web\n```\n"), "\nname: web\n\n");
        assert_eq!(clean_text("name: web\nrunbook: |\n  ```\n"), "name: web\nrunbook: |\n  ```\n");
    }
}
