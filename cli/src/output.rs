//! Writing to standard output: lines, JSON, tables. Everything is flushed as it is written.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anstyle::{AnsiColor, Color};
use serde::{Serialize, Serializer};

use crate::error::Failure;
use crate::sink::{STDERR, STDOUT};
use crate::terminal;

/// How long output waits for earlier log lines, so that both appear in order on a shared terminal.
const LOG_ORDER: Duration = Duration::from_millis(100);

/// Writes bytes to standard output. On a terminal, control characters are escaped.
pub(crate) fn write(bytes: &[u8]) -> Result<(), Failure> {
    write_exactly(&terminal::for_stream(STDOUT.is_terminal(), bytes))
}

/// Writes text with Flota's own colours and cursor movements. Its other parts must come from a [`Table`] or [`one_line`].
pub(crate) fn styled(text: &str) -> Result<(), Failure> {
    write_exactly(text.as_bytes())
}

fn write_exactly(bytes: &[u8]) -> Result<(), Failure> {
    STDERR.flush(LOG_ORDER);
    let mut out = io::stdout().lock();
    out.write_all(bytes)
        .and_then(|()| out.flush())
        .map_err(|error| Failure::io("cannot write to standard output", &error))
}

/// Writes one line to standard output.
pub(crate) fn line(text: &str) -> Result<(), Failure> {
    write(format!("{text}\n").as_bytes())
}

/// Writes one object as a line of JSON.
pub(crate) fn json(value: &impl Serialize) -> Result<(), Failure> {
    write(to_json(value).as_bytes())
}

/// Serializes a value as one line of JSON, including the newline.
pub(crate) fn to_json(value: &impl Serialize) -> String {
    // Structs with text and numbers always serialize.
    let mut text =
        serde_json::to_string(value).unwrap_or_else(|error| format!("{{\"error\":{:?}}}", error.to_string()));
    text.push('\n');
    text
}

/// Serializes bytes as a JSON string if they are UTF-8, and as `{"base64":…}` otherwise.
#[derive(Clone, Debug)]
pub(crate) struct Bytes<'a>(pub(crate) &'a [u8]);

impl Serialize for Bytes<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use base64::Engine as _;
        #[derive(Serialize)]
        struct Binary {
            base64: String,
        }
        match std::str::from_utf8(self.0) {
            Ok(text) => serializer.serialize_str(text),
            Err(_) => Binary { base64: base64::engine::general_purpose::STANDARD.encode(self.0) }.serialize(serializer),
        }
    }
}

/// Collects headers for JSON output. If a name is repeated, the first value wins.
pub(crate) fn headers<'a>(headers: impl Iterator<Item = (&'a str, &'a [u8])>) -> BTreeMap<&'a str, Bytes<'a>> {
    let mut first = BTreeMap::new();
    for (name, value) in headers {
        first.entry(name).or_insert(Bytes(value));
    }
    first
}

/// Milliseconds since 1970.
pub(crate) fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Formats a duration as `450ms`, `2.5s`, `3m 20s`, `5h 2m` or `3d 4h`.
pub(crate) fn ago(duration: Duration) -> String {
    let seconds = duration.as_secs();
    match seconds {
        0 => format!("{}ms", duration.as_millis()),
        1..60 => format!("{}.{}s", seconds, duration.subsec_millis() / 100),
        60..3600 => format!("{}m {}s", seconds / 60, seconds % 60),
        3600..86_400 => format!("{}h {}m", seconds / 3600, seconds / 60 % 60),
        _ => format!("{}d {}h", seconds / 86_400, seconds / 3600 % 24),
    }
}

/// Sums counts reported by brokers. The sum saturates, because a broker can report any value.
pub(crate) fn total(counts: impl IntoIterator<Item = u64>) -> u64 {
    counts.into_iter().fold(0, u64::saturating_add)
}

/// Formats a number with a regular noun: `1 message`, `2 messages`.
pub(crate) fn count(number: u64, what: &str) -> String {
    format!("{number} {what}{}", if number == 1 { "" } else { "s" })
}

/// Writes to standard error without blocking.
pub(crate) fn show(text: fmt::Arguments<'_>) {
    STDERR.log(text.to_string().into_bytes());
}

/// A progress line on standard error, shown only on a terminal.
#[derive(Debug)]
pub(crate) struct Progress {
    wanted: bool,
    next: Instant,
    shown: bool,
}

impl Progress {
    /// Work that finishes within this time shows no progress.
    const FIRST: Duration = Duration::from_secs(1);
    const AGAIN: Duration = Duration::from_millis(200);

    pub(crate) fn new() -> Self {
        let wanted = io::stderr().is_terminal() && tracing::enabled!(tracing::Level::WARN);
        Self { wanted, next: Instant::now() + Self::FIRST, shown: false }
    }

    pub(crate) fn update(&mut self, text: impl fmt::Display) {
        let now = Instant::now();
        if self.wanted && now >= self.next {
            STDERR.log_styled(format!("\r\x1b[K{}", one_line(&text.to_string())).into_bytes());
            self.next = now + Self::AGAIN;
            self.shown = true;
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.shown {
            STDERR.log_styled(b"\r\x1b[K".to_vec());
        }
    }
}

/// Escapes all control characters, including newlines, so that untrusted text stays on one line and cannot control the
/// terminal.
pub(crate) fn one_line(text: &str) -> String {
    text.chars().fold(String::with_capacity(text.len()), |mut line, c| {
        terminal::push_escaped(&mut line, c);
        line
    })
}

/// The first `most` characters, and three dots if there are more.
pub(crate) fn shorten(text: &str, most: usize) -> String {
    text.char_indices().nth(most).map_or_else(|| text.into(), |(end, _)| format!("{}...", &text[..end]))
}

/// The start of a handler's error, without the traceback that may follow it.
pub(crate) fn first_line(reason: &str) -> &str {
    reason.lines().find(|line| !line.trim().is_empty()).unwrap_or(reason)
}

/// Applies colours if the output stream supports them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Style {
    colour: bool,
}

impl Style {
    /// Enables colours on a terminal, unless `NO_COLOR` is set.
    pub(crate) fn for_stream(terminal: bool) -> Self {
        let unwanted = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        Self { colour: terminal && !unwanted }
    }

    pub(crate) fn colours(self) -> bool {
        self.colour
    }

    pub(crate) fn good(self, text: &str) -> String {
        self.paint(AnsiColor::Green, text)
    }

    pub(crate) fn bad(self, text: &str) -> String {
        self.paint(AnsiColor::Red, text)
    }

    pub(crate) fn dim(self, text: &str) -> String {
        self.paint(AnsiColor::BrightBlack, text)
    }

    pub(crate) fn paint(self, colour: AnsiColor, text: &str) -> String {
        if !self.colour {
            return text.to_string();
        }
        let style = anstyle::Style::new().fg_color(Some(Color::Ansi(colour)));
        format!("{style}{text}{style:#}")
    }
}

/// A cell of a table.
#[derive(Debug)]
pub(crate) struct Cell {
    text: String,
    right: bool,
    paint: Option<AnsiColor>,
}

impl Cell {
    pub(crate) fn text(text: impl fmt::Display) -> Self {
        Self { text: one_line(&text.to_string()), right: false, paint: None }
    }

    /// The text, or a dash.
    pub(crate) fn optional(text: Option<impl fmt::Display>) -> Self {
        text.map_or_else(|| Self::text("-"), Self::text)
    }

    /// The name of a task, or a dash. Only a name that is too long to be valid is shortened.
    pub(crate) fn task(name: Option<&str>) -> Self {
        Self::optional(name.map(|name| shorten(name, 100)))
    }

    pub(crate) fn number(number: impl fmt::Display) -> Self {
        Self { right: true, ..Self::text(number) }
    }

    pub(crate) fn painted(mut self, colour: AnsiColor) -> Self {
        self.paint = Some(colour);
        self
    }
}

/// A table with aligned columns.
#[derive(Debug)]
pub(crate) struct Table {
    headings: Vec<&'static str>,
    rows: Vec<Vec<Cell>>,
}

impl Table {
    pub(crate) fn new(headings: &[&'static str]) -> Self {
        Self { headings: headings.to_vec(), rows: Vec::new() }
    }

    pub(crate) fn row(&mut self, cells: Vec<Cell>) {
        assert_eq!(cells.len(), self.headings.len());
        self.rows.push(cells);
    }

    /// Removes the column with this heading if it has only dashes.
    pub(crate) fn without_empty(mut self, heading: &str) -> Self {
        let is_empty = |column: &usize| self.rows.iter().all(|row| row[*column].text == "-");
        if let Some(column) = self.headings.iter().position(|it| *it == heading).filter(is_empty) {
            self.headings.remove(column);
            self.rows.iter_mut().for_each(|row| drop(row.remove(column)));
        }
        self
    }

    pub(crate) fn render(&self, style: Style) -> String {
        let width_of = |column: usize, heading: &str| {
            let cells = self.rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.text.chars().count());
            cells.chain([heading.len()]).max().unwrap_or(0)
        };
        let widths: Vec<usize> = self.headings.iter().enumerate().map(|(i, heading)| width_of(i, heading)).collect();
        let right = |column: usize| self.rows.iter().any(|row| row.get(column).is_some_and(|cell| cell.right));
        let mut text = String::new();
        let heading = self.headings.iter().enumerate().map(|(i, heading)| {
            let width = widths.get(i).copied().unwrap_or(0);
            if right(i) { format!("{heading:>width$}") } else { format!("{heading:<width$}") }
        });
        let heading = heading.collect::<Vec<_>>().join("  ");
        let _ = writeln!(text, "{}", style.dim(heading.trim_end()));
        for row in &self.rows {
            let cells = row.iter().zip(&widths).enumerate().map(|(i, (cell, width))| {
                let padding = " ".repeat(width.saturating_sub(cell.text.chars().count()));
                let painted = cell.paint.map_or_else(|| cell.text.clone(), |colour| style.paint(colour, &cell.text));
                match (cell.right, i + 1 == row.len()) {
                    (true, _) => format!("{padding}{painted}"),
                    (false, true) => painted,
                    (false, false) => format!("{painted}{padding}"),
                }
            });
            let _ = writeln!(text, "{}", cells.collect::<Vec<_>>().join("  ").trim_end());
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_line_up() {
        let mut table = Table::new(&["NAME", "N"]);
        table.row(vec![Cell::text("a"), Cell::number(5)]);
        table.row(vec![Cell::text("größer"), Cell::number(12345)]);
        let text = table.render(Style { colour: false });
        assert_eq!(text, "NAME        N\na           5\ngrößer  12345\n");
    }

    #[test]
    fn control_characters_in_untrusted_text_cannot_move_the_cursor() {
        assert_eq!(one_line("a\u{1b}[2Jb\n"), "a\\u{1b}[2Jb\\n");
    }

    #[test]
    fn bodies_are_text_or_base64() {
        assert_eq!(to_json(&Bytes(b"h\"i")), "\"h\\\"i\"\n");
        assert_eq!(to_json(&Bytes(&[0xff, 0])), "{\"base64\":\"/wA=\"}\n");
    }

    #[test]
    fn durations_show_at_most_two_units() {
        let said: Vec<String> =
            [450, 2500, 200_000, 18_120_000, 273_600_000].map(|ms| ago(Duration::from_millis(ms))).into();
        assert_eq!(said, ["450ms", "2.5s", "3m 20s", "5h 2m", "3d 4h"]);
    }
}
