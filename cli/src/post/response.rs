//! The application's response, and what it means.

use std::time::{Duration, SystemTime};

use flota_tokio::Payload;
use http_body_util::BodyExt;
use hyper::StatusCode;
use hyper::body::Incoming;
use hyper::header::{CONTENT_LENGTH, HeaderMap, RETRY_AFTER, TRANSFER_ENCODING};

use crate::http_headers;
use crate::output::one_line;
use crate::server::text::shorten;
use crate::verdict::Verdict;

/// The limit on the part of the body that becomes a failure's reason, which is stored with the message.
const REASON_BYTES: usize = 500;
/// `Retry-After: 0` must not cause a busy loop.
const SHORTEST_SNOOZE: Duration = Duration::from_secs(1);
/// A timestamp in place of a number of seconds would hide the message for decades.
const LONGEST_SNOOZE: Duration = Duration::from_secs(86_400);

pub(super) struct Response {
    status: StatusCode,
    headers: HeaderMap,
    body: Vec<u8>,
}

impl Response {
    /// Reads the body until it ends or exceeds `limit`. The rest is not read, which closes the connection.
    pub(super) async fn read(response: hyper::Response<Incoming>, limit: usize) -> hyper::Result<Self> {
        let ((head, mut incoming), mut body) = (response.into_parts(), Vec::new());
        while body.len() <= limit
            && let Some(frame) = incoming.frame().await
        {
            let has_framing = || [CONTENT_LENGTH, TRANSFER_ENCODING].iter().any(|name| head.headers.contains_key(name));
            match frame {
                Ok(frame) => body.extend_from_slice(&frame.into_data().unwrap_or_default()),
                Err(error) if head.status.is_success() && has_framing() => return Err(error),
                // An early response ends with a reset, which may also cut its body.
                Err(_) => break,
            }
        }
        Ok(Self { status: head.status, headers: head.headers, body })
    }

    pub(super) fn status(&self) -> u16 {
        self.status.as_u16()
    }

    pub(super) fn body(&self) -> &[u8] {
        &self.body
    }

    pub(super) fn verdict(&self) -> Verdict {
        match self.status() {
            200..300 => Verdict::Done,
            422 => Verdict::Reject(self.reason()),
            429 | 503 => self.retry_after().map_or_else(|| Verdict::Retry(self.reason()), Verdict::Snooze),
            _ => Verdict::Retry(self.reason()),
        }
    }

    /// The reply to a request, or the error for its caller.
    pub(super) fn into_reply(self, limit: usize) -> Result<Payload, String> {
        if !self.status.is_success() {
            return Err(self.reason());
        }
        if self.body.len() > limit {
            return Err(format!("the reply is larger than {limit} bytes"));
        }
        http_headers::payload(self.body.into(), http_headers::read(&self.headers)?)
    }

    fn retry_after(&self) -> Option<Duration> {
        let text = self.headers.get(RETRY_AFTER)?.to_str().ok()?;
        let until = |date: SystemTime| date.duration_since(SystemTime::now()).unwrap_or_default();
        let after = flota_core::parse::duration(text).ok().or_else(|| httpdate::parse_http_date(text).ok().map(until));
        Some(after?.clamp(SHORTEST_SNOOZE, LONGEST_SNOOZE))
    }

    /// The status and the start of the body.
    fn reason(&self) -> String {
        let status = self.status();
        if self.status.is_redirection() {
            return format!("HTTP {status}: redirects are not followed; give --post the final URL");
        }
        let start = String::from_utf8_lossy(&self.body[..self.body.len().min(4 * REASON_BYTES)]);
        match one_line(&start.split_whitespace().collect::<Vec<_>>().join(" ")) {
            text if text.is_empty() => format!("HTTP {status}"),
            text => format!("HTTP {status}: {}", shorten(&text, REASON_BYTES)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(status: u16, retry_after: &str, body: &str) -> Verdict {
        let headers = [(RETRY_AFTER, retry_after.parse().unwrap())].into_iter().collect();
        Response { status: status.try_into().unwrap(), headers, body: body.into() }.verdict()
    }

    #[test]
    fn only_429_and_503_with_a_valid_retry_after_snooze() {
        assert_eq!(verdict(429, "90", ""), Verdict::Snooze(Duration::from_secs(90)));
        assert_eq!(verdict(503, "0", ""), Verdict::Snooze(SHORTEST_SNOOZE));
        assert_eq!(verdict(503, "1769884205", ""), Verdict::Snooze(LONGEST_SNOOZE));
        assert_eq!(verdict(503, "Sun, 06 Nov 1994 08:49:37 GMT", ""), Verdict::Snooze(SHORTEST_SNOOZE));
        let date = httpdate::fmt_http_date(SystemTime::now() + Duration::from_secs(7_200));
        assert!(
            matches!(verdict(429, &date, ""), Verdict::Snooze(after) if (3_600..=7_200).contains(&after.as_secs()))
        );
        for (status, retry_after) in [(429, ""), (503, "soon"), (503, "-1"), (502, "5")] {
            assert_eq!(verdict(status, retry_after, ""), Verdict::Retry(format!("HTTP {status}")));
        }
    }

    #[test]
    fn a_reason_is_one_short_line() {
        assert_eq!(verdict(422, "", " no\r\n\x1b[2J order\n"), Verdict::Reject(r"HTTP 422: no \u{1b}[2J order".into()));
        assert!(matches!(verdict(500, "", &"ü".repeat(9_000)), Verdict::Retry(reason) if reason.len() < 520));
    }
}
