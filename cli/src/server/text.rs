//! Size limits for the text in responses.

use std::borrow::Cow;

/// The most bytes of a reason, a finding or an error message.
const SENTENCE_BYTES: usize = 2_000;

pub(crate) fn sentence(text: &str) -> Cow<'_, str> {
    shorten(text, SENTENCE_BYTES)
}

/// Cuts `text` to at most `limit` bytes, and marks a cut with an ellipsis.
pub(crate) fn shorten(text: &str, limit: usize) -> Cow<'_, str> {
    if text.len() <= limit { text.into() } else { format!("{}…", prefix(text, limit)).into() }
}

fn prefix(text: &str, limit: usize) -> &str {
    &text[..(0..=limit).rev().find(|end| text.is_char_boundary(*end)).unwrap_or(0)]
}
