//! `.env` files as people write and save them.

use super::EnvSyntax::{self, Dotenv, Invalid, Literal};

#[test]
fn files_as_people_save_them_read_alike() {
    let text = "# shop\nexport A = 1 # one\n\nB=\"x \\\"y\\\"\\n\" # two\nC='a\n$b'\nD=\nE=p#w=d";
    let wanted = [("A", "1"), ("B", "x \"y\"\n"), ("C", "a\n$b"), ("D", ""), ("E", "p#w=d")];
    let wanted = Ok(wanted.map(|(name, value)| (name.to_owned(), value.to_owned())).into());
    let windows = format!("\u{feff}{}\r\n", text.replace('\n', "\r\n"));
    let wide: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [text.as_bytes(), windows.as_bytes(), &wide] {
        assert_eq!([&Literal.parse(bytes), &Dotenv.parse(bytes)], [&wanted; 2]);
        assert_eq!(EnvSyntax::choose(bytes, true), Literal);
        assert!(Literal.list_notes(bytes).is_empty());
    }
}

#[test]
fn a_mistake_is_named_by_its_line_alone() {
    for line in ["hunter2", "B='hunter2", "B='a'hunter2", "hunter2 x=1"] {
        for syntax in [Literal, Dotenv] {
            let error = syntax.parse(format!("A=1\n\n{line}\n").as_bytes()).unwrap_err();
            assert!(error.starts_with("line 3 ") && !error.contains("hunter2"), "{error}");
        }
    }
    let doubling = format!("A=x\n{}", "A=${A}${A}\n".repeat(60));
    assert!(Dotenv.parse(doubling.as_bytes()).unwrap_err().contains("64 KiB"));
}

#[test]
fn a_value_is_what_compose_and_python_agree_on_or_has_a_note() {
    for (written, value, note) in [
        (r#""a\r\n\tb\q""#, "a\r\n\tb\\q", None),
        (r"a\tb", r"a\tb", None),
        (r#""${N}/${N:-y}""#, "x/x", None),
        (r"'it\'s'", "it's", None),
        ("'$2y$10$abc'", "$2y$10$abc", None),
        ("$2y$10$abc", "$2y$10$abc", Some("single quotes")),
        ("$${N}", "$${N}", Some("$$ stay")),
        ("${PATH}:/x", "${PATH}:/x", Some("no earlier line")),
        ("${PORT:-80}", "80", Some("its default")),
        ("${N:?unset}", "${N:?unset}", Some("only ${NAME}")),
        ("'${N}'", "${N}", Some("python-dotenv replaces")),
        (r#""\${N}""#, "${N}", Some("keeps the backslash")),
        (r"'it'\''s'", "it's", Some("as a shell")),
        (r"'C:\temp\'", r"C:\temp\", Some("as a shell")),
        (r#""C:\temp""#, "C:\temp", Some("Windows path")),
        (" # unset", "", Some("comment")),
        ("$(date)", "$(date)", Some("no shell")),
    ] {
        let text = format!("N=x\nexport\tA={written}\n");
        assert_eq!(Dotenv.parse(text.as_bytes()).unwrap()["A"], value, "{written}");
        let notes = Dotenv.list_notes(text.as_bytes()).concat();
        let fits = |note| notes.starts_with("line 2: ") && notes.contains(note);
        assert!(note.map_or(notes.is_empty(), fits), "{written}: {notes}");
    }
}

#[test]
fn a_version_that_an_earlier_release_stored_keeps_its_values() {
    let decode = |error: Option<&str>| postcard::from_bytes(&postcard::to_vec(&error).unwrap());
    assert_eq!([decode(None), decode(Some("why"))], [Ok(Literal), Ok(Invalid("why".to_owned()))]);
    let text = b"N=x\nA=\"${N}\\t\"";
    assert_eq!([false, true].map(|allows_dotenv| EnvSyntax::choose(text, allows_dotenv)), [Literal, Dotenv]);
    assert_eq!(Literal.parse(text).unwrap()["A"], r"${N}\t");
    assert!(Literal.list_notes(text)[0].contains("release 0.6"));
}
