//! Reads a request's body within the limits on size, memory and time.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::StatusCode;
use hyper::body::{Body, Incoming};
use tokio::time::timeout;

use super::budget::Share;
use crate::server::refusal::Refusal;

/// How long a client may take to send a body.
const UPLOAD: Duration = Duration::from_secs(30);

pub(super) async fn read(incoming: &mut Incoming, limit: usize, share: &Share) -> Result<Bytes, Refusal> {
    let too_large = || {
        let message = format!("the body is larger than {limit} bytes (--max-body)");
        Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", message)
    };
    let declared = usize::try_from(incoming.size_hint().lower()).ok().filter(|bytes| *bytes <= limit);
    let declared = declared.ok_or_else(too_large)?;
    let read = async {
        let mut body = Vec::with_capacity(declared);
        while let Some(frame) = incoming.frame().await {
            let frame = frame.map_err(|error| Refusal::bad_request(format!("the body is incomplete: {error}")))?;
            let data = frame.into_data().unwrap_or_default();
            if body.len() + data.len() > limit {
                return Err(too_large());
            }
            // Only bytes that have arrived count, so that a slow client holds little of the budget.
            share.grow(data.len())?;
            body.extend_from_slice(&data);
        }
        Ok(body.into())
    };
    timeout(UPLOAD, read).await.unwrap_or_else(|_| {
        Err(Refusal::new(
            StatusCode::REQUEST_TIMEOUT,
            "slow_body",
            format!("the body did not arrive within {UPLOAD:?}"),
        ))
    })
}

/// Skips the rest of a refused body. Many clients read the response only after they have written the whole request.
pub(super) fn discard(mut incoming: Incoming) {
    if !incoming.is_end_stream() {
        drop(tokio::spawn(timeout(UPLOAD, async move { while let Some(Ok(_)) = incoming.frame().await {} })));
    }
}
