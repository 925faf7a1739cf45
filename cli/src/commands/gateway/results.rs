//! The response to a batch.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use flota_tokio::{Payload, Stored};
use hyper::StatusCode;
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE};
use serde::Serialize;

use super::budget::{BUFFER_BYTES, Share};
use crate::output;
use crate::server::refusal::Refusal;

/// The limit on one batch's replies. The rest of the budget is for those that the client is still decoding.
const REPLIES_BYTES: usize = 40 << 20;

/// Each success is a JSON object. The status is that of every message, or 409 if they differ, so that a client that checks
/// only for success loses nothing.
pub(super) fn response(results: Vec<Result<Vec<u8>, Refusal>>, share: Share) -> Response {
    let status_of = |result: &Result<_, Refusal>| result.as_ref().map_or_else(Refusal::status, |_| StatusCode::OK);
    let first = results.first().map_or(StatusCode::OK, status_of);
    let status = if results.iter().all(|result| status_of(result) == first) { first } else { StatusCode::CONFLICT };
    // One buffer for the whole body would double the memory of large replies.
    let (mut parts, mut open) = (Vec::new(), br#"{"results":["#.to_vec());
    for (at, result) in results.into_iter().enumerate() {
        open.extend((at > 0).then_some(b','));
        let object = result.unwrap_or_else(|refusal| failure(&refusal));
        if open.len() + object.len() <= BUFFER_BYTES && parts.is_empty() {
            open.extend(object);
        } else {
            parts.extend([std::mem::take(&mut open), object]);
        }
    }
    open.extend(b"]}\n");
    parts.push(open);
    let length = parts.iter().map(Vec::len).sum();
    let share = share.for_response(length);
    let parts = parts.into_iter().map(move |part| Ok::<Bytes, Infallible>(Arc::clone(&share).attach(part.into())));
    let body = Body::from_stream(futures_util::stream::iter(parts));
    (status, [(CONTENT_TYPE, "application/json")], [(CONTENT_LENGTH, length)], body).into_response()
}

pub(super) fn stored(stored: &Stored) -> Vec<u8> {
    format!(r#"{{"id":"{}","status":200}}"#, stored.id).into()
}

/// The bytes of one batch's replies so far.
#[derive(Default)]
pub(super) struct Replies(AtomicUsize);

impl Replies {
    /// Returns the JSON of a reply. That is measured first, because escapes can make it six times as large.
    pub(super) fn add(&self, reply: &Payload, share: &Share) -> Result<Vec<u8>, Refusal> {
        #[derive(Serialize)]
        struct Object<'a, H> {
            body: output::Bytes<'a>,
            content_type: Option<&'a str>,
            headers: H,
            status: u16,
        }
        let headers = output::headers(reply.headers().map(|(name, value)| (name, value.as_bytes())));
        let object =
            Object { body: output::Bytes(reply.body()), content_type: reply.content_type(), headers, status: 200 };
        let build = || {
            let mut length = Length(0);
            serde_json::to_writer(&mut length, &object).ok()?;
            let earlier = self.0.load(Ordering::Relaxed);
            if earlier > 0 && earlier + length.0 + reply.body().len() > REPLIES_BYTES {
                return None;
            }
            share.grow(length.0).ok()?;
            self.0.fetch_add(length.0, Ordering::Relaxed);
            let mut json = Vec::with_capacity(length.0);
            serde_json::to_writer(&mut json, &object).ok().map(|()| json)
        };
        build().ok_or_else(|| {
            let message = "the call was handled, but the gateway has no memory for its reply; use smaller batches";
            Refusal::new(StatusCode::BAD_GATEWAY, "too_large", message)
        })
    }
}

fn failure(refusal: &Refusal) -> Vec<u8> {
    let mut object = refusal.to_json();
    object["status"] = refusal.status().as_u16().into();
    object.to_string().into()
}

/// Counts the bytes that are written.
struct Length(usize);

impl io::Write for Length {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
