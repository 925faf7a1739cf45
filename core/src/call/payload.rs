//! Requests and replies with a binary body or headers.

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::envelope::{Body, Envelope};
use super::{Answer, Content};

/// A request or reply with any bytes as its body, and optionally a media type and headers.
///
/// A body that is text has the same wire form as a [`Content`]. Any other body is sent as Base64, which takes 4/3 of its
/// size.
///
/// ```
/// # use flota_core::call::Payload;
/// let image = Payload::new(vec![0x89, b'P', b'N', b'G']).with_content_type("image/png").with_header("width", "640");
/// assert_eq!(image.header("width"), Some("640"));
/// ```
///
/// The [`Engine`](crate::Engine) takes a `Content`, so convert the payload with `into`, and the [`Answer`] to such a call
/// back into a payload. The fields of that `Content` are opaque.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Payload {
    body: Bytes,
    content_type: Option<String>,
    headers: Vec<(String, String)>,
    server: String,
    think_time: Option<Duration>,
}

impl Payload {
    /// Creates a payload that takes ownership of `body`: a `Vec<u8>`, `Bytes`, `String` or literal.
    #[must_use]
    pub fn new(body: impl Into<Bytes>) -> Self {
        Self { body: body.into(), ..Self::default() }
    }

    /// Sets the media type, such as `image/png`.
    #[must_use]
    pub fn with_content_type(mut self, content_type: impl Into<String>) -> Self {
        self.content_type = Some(content_type.into());
        self
    }

    /// Adds a header. Headers keep their order, and a name may repeat.
    #[must_use]
    pub fn with_header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }

    /// Returns the body.
    #[must_use]
    pub fn body(&self) -> &[u8] {
        &self.body
    }

    /// Returns the body without copying it.
    #[must_use]
    pub fn into_body(self) -> Bytes {
        self.body
    }

    /// Returns the media type, if there is one.
    #[must_use]
    pub fn content_type(&self) -> Option<&str> {
        self.content_type.as_deref()
    }

    /// Returns the names and values of the headers, in order.
    pub fn headers(&self) -> impl Iterator<Item = (&str, &str)> {
        self.headers.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Returns the value of the first header with this name.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers().find(|(is, _)| *is == name).map(|(_, value)| value)
    }

    /// Returns the id that the server of a reply reported, or an empty string.
    #[must_use]
    pub fn server(&self) -> &str {
        &self.server
    }

    /// Returns the processing time that the server of a reply reported, if any.
    #[must_use]
    pub fn think_time(&self) -> Option<Duration> {
        self.think_time
    }
}

impl<T: Into<Bytes>> From<T> for Payload {
    fn from(body: T) -> Self {
        Self::new(body)
    }
}

impl From<Payload> for Content {
    fn from(payload: Payload) -> Self {
        Envelope::pack(Body::of(&payload.body), payload.content_type.as_deref(), &payload.headers)
    }
}

impl From<Answer> for Payload {
    fn from(Answer { content, server, think_time }: Answer) -> Self {
        let Envelope { content_type, headers, is_base64, .. } = Envelope::unpack(&content);
        // The engine has checked the encoding.
        let body = Body { text: content.body, is_base64 }.decode().unwrap_or_default();
        Self { body: body.into(), content_type, headers, server, think_time }
    }
}
