//! Rules for text from people and other programs, shared with the `flota` command. Not part of the public API.

#[cfg(feature = "std")]
mod decoder;

use alloc::string::String;

#[cfg(feature = "std")]
pub use decoder::Decoder;

/// Quotes text as one word of a POSIX shell. Text that cannot be pasted safely becomes a placeholder.
#[must_use]
pub fn shell_word(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-:/,".contains(c);
    if text.len() > 1_000 || text.contains(|c: char| c.is_control() || matches!(c, '`' | '\\')) {
        "NAME".into()
    } else if !text.is_empty() && text.chars().all(is_plain) {
        text.into()
    } else {
        alloc::format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// `flota SUBCOMMAND NAMES FLAGS` in backticks, in a form that can be pasted. A flag is `--NAME` or `--NAME=VALUE`, unquoted.
#[must_use]
pub fn command(subcommand: &str, names: &[&str], flags: &[&str]) -> String {
    let flag = |flag: &&str| match flag.split_once('=') {
        Some((name, value)) => alloc::format!(" {name}={}", shell_word(value)),
        None => alloc::format!(" {flag}"),
    };
    let flags: String = flags.iter().map(flag).collect();
    let words: String = names.iter().flat_map(|name| [" ".into(), shell_word(name)]).collect();
    if names.iter().any(|name| name.starts_with('-')) {
        alloc::format!("`flota {subcommand}{flags} --{words}`")
    } else {
        alloc::format!("`flota {subcommand}{words}{flags}`")
    }
}

/// A value without the white space, byte order mark and one pair of quotes around it. `docker run --env-file` keeps them all.
#[must_use]
pub fn unquoted(value: &str) -> &str {
    let value = trimmed(value);
    let inside = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
    inside('"').or_else(|| inside('\'')).map_or(value, trimmed)
}

/// A value without the white space and byte order mark around it.
#[must_use]
pub fn trimmed(value: &str) -> &str {
    value.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}')
}

/// Whether `c` can command a terminal or reorder the text around it: a control character, or a bidirectional embedding,
/// override or isolate.
#[must_use]
pub fn is_control(c: char) -> bool {
    c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// A name as the value of a metric label, with escapes such as `\u{1b}`. Different names give different values.
#[must_use]
pub fn label_value(name: &str) -> String {
    let mut value = String::with_capacity(name.len());
    for (at, c) in name.char_indices() {
        let rest = &name[at + c.len_utf8()..];
        // The Prometheus exporter takes `\\` and `\"` for escapes, and would merge them with `\` and `"`.
        let starts_escape =
            c == '\\' && (rest.starts_with("u{") || rest.starts_with(['\\', '"']) || rest.starts_with(is_control));
        if is_control(c) || starts_escape { value.extend(c.escape_unicode()) } else { value.push(c) }
    }
    value
}

#[cfg(all(test, not(loom)))]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn one_matching_pair_of_quotes_is_removed() {
        for text in ["a b", "\"a b\"", "'a b'", "\u{feff} \" a b \"\r\n"] {
            assert_eq!(unquoted(text), "a b", "{text:?}");
        }
        for text in ["\"", "\"a", "\"a'", "a\"b\""] {
            assert_eq!(unquoted(text), text);
        }
        assert_eq!((unquoted("\"\""), unquoted("\"'a'\"")), ("", "'a'"));
    }

    #[test]
    fn ordinary_label_values_are_unchanged() {
        for name in ["orders", r"App\Jobs\Mail", "größe \"x\""] {
            assert_eq!(label_value(name), name);
        }
        assert_eq!(label_value("a\u{1b}\n\u{202e}"), r"a\u{1b}\u{a}\u{202e}");
    }

    proptest! {
        #[test]
        fn a_name_can_be_recovered_from_its_label(name in r#"(\\|"|u\{1b\}|u\{5c\}|\x1b|a){0,6}"#) {
            let value = label_value(&name);
            prop_assert!(!value.contains(is_control) && !value.contains(r"\\") && !value.contains("\\\""));
            prop_assert_eq!(value.replace(r"\u{1b}", "\x1b").replace(r"\u{5c}", "\\"), name);
        }
    }
}
