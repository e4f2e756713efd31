//! Splitting and quoting of configuration lines.
//!
//! A line consists of words separated by whitespace. A word may contain `"…"`, with the escapes
//! `\n \r \t \a \b \xHH` and `\` before any other character, or `'…'`, where only `\'` is special.
//! A closing quote must end its word.
//!
//! Inline commands have the same syntax, so [`split`] is shared with the RESP parser.
//!
//! Source: the behaviour of Redis 7.2's configuration parser.

pub use ringfort_resp::request::{quote_into, split_words as split};

/// Removes leading and trailing spaces, tabs, CR and LF.
pub fn trim(line: &[u8]) -> &[u8] {
    let is_padding = |byte: &u8| matches!(byte, b' ' | b'\t' | b'\r' | b'\n');
    let start = line.iter().position(|byte| !is_padding(byte)).unwrap_or(line.len());
    let end = line.iter().rposition(|byte| !is_padding(byte)).map_or(start, |last| last + 1);
    &line[start..end]
}

/// Joins `words` into a configuration line, quoting only the words that need it.
pub fn join<'a>(words: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut line = Vec::new();
    for word in words {
        if !line.is_empty() {
            line.push(b' ');
        }
        let plain = |byte: &u8| byte.is_ascii_graphic() && !matches!(byte, b'"' | b'\'' | b'\\');
        if !word.is_empty() && word.iter().all(plain) {
            line.extend(word);
        } else {
            quote_into(&mut line, word);
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[track_caller]
    fn check(line: &str, expected: Option<&[&str]>) {
        let words = split(line.as_bytes());
        let expected = expected
            .map(|words| words.iter().map(|word| word.as_bytes().to_vec()).collect::<Vec<_>>());
        assert_eq!(words, expected, "words of {line:?}");
    }

    #[test]
    fn words_are_separated_by_any_whitespace() {
        check("", Some(&[]));
        check("  \t ", Some(&[]));
        check("save 900\t1", Some(&["save", "900", "1"]));
    }

    #[test]
    fn quotes_keep_spaces_and_escapes() {
        check(r#"a "b c" 'd e'"#, Some(&["a", "b c", "d e"]));
        check(r#"'' """#, Some(&["", ""]));
        check(r#""\x41\n\t\q\"""#, Some(&["A\n\tq\""]));
        check(r"'it\'s' '\n'", Some(&["it's", "\\n"]));
        check(r#"pre"fix x""#, Some(&["prefix x"]));
    }

    #[test]
    fn unclosed_quotes_and_text_after_a_quote_are_rejected() {
        check(r#"a "b"#, None);
        check("a 'b", None);
        check(r#""a"b"#, None);
        check("'a'b", None);
        check(r#""a\"#, None);
    }

    proptest! {
        #[test]
        fn random_bytes_never_panic(line: Vec<u8>) {
            let _ = split(&line);
            let _ = trim(&line);
        }

        #[test]
        fn random_words_survive_quoting(words: Vec<Vec<u8>>) {
            let mut line = Vec::new();
            for word in &words {
                quote_into(&mut line, word);
                line.push(b' ');
            }
            prop_assert!(!line.contains(&b'\n'));
            prop_assert_eq!(split(&line), Some(words.clone()));
            let line = join(words.iter().map(Vec::as_slice));
            prop_assert!(!line.contains(&b'\n'));
            prop_assert_eq!(split(&line), Some(words));
        }
    }
}
