//! `flota call`: sends one request to a service and prints the reply.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use flota_core::op::NotSent;
use flota_tokio::{CallError, Error, ErrorKind, Payload};
use serde::Serialize;
use tokio::time::Instant;

use crate::args::CallArgs;
use crate::commands::send::blocked;
use crate::error::{End, Failure, Outcome};
use crate::fleet::Fleet;
use crate::signal::Signals;
use crate::suggest;
use crate::{input, output};

pub(crate) async fn run(args: &CallArgs) -> Outcome {
    let mut signals = Signals::new()?;
    let request = request(args)?;
    let fleet = Fleet::connect(&args.fleet).await?;
    // Compatible mode works with servers that do not use Flota, and costs nothing extra for a single call.
    let service = fleet.client.service(&args.service).timeout(args.timeout).compatible();
    let begun = Instant::now();
    let answer = tokio::select! {
        _ = signals.next() => return Ok(End::Interrupted),
        answer = service.call_bytes(request) => answer,
        missed = fleet.wait_timed_out() => missed.map(|()| Err(Error::Call(CallError::NotSent(NotSent::NoBroker))))?,
    };
    let outcome = match answer {
        Ok(answer) => print(&answer, args).map(|()| End::Done),
        Err(Error::Call(error @ (CallError::NotSent(NotSent::NoBroker) | CallError::Refused(_)))) => {
            Err(match (blocked(&fleet, "call", &format!("cannot call {}", args.service)).await?, error) {
                (Some(failure), CallError::NotSent(_)) => failure,
                (Some(failure), error) => failure.detail(error.to_string()),
                (None, CallError::NotSent(_)) => fleet.no_broker_error(begun.elapsed()).await?,
                (None, error) => failure(&Error::Call(error), args),
            })
        }
        Err(error) => Err(failure(&error, args)),
    };
    // In a grace period, the client could still send a request that is reported as not sent.
    let _ = fleet.client.close(Duration::ZERO).await;
    outcome
}

fn request(args: &CallArgs) -> Result<Payload, Failure> {
    let (stdin, limit) = (std::io::stdin().lock(), input::body_limit());
    let request = Payload::new(match &args.body {
        Some(body) if body != "-" => body.as_bytes().to_vec(),
        _ if args.raw => input::all(stdin, limit)?,
        _ => input::all_text(stdin, limit)?,
    });
    let request = args.content_type.iter().fold(request, Payload::with_content_type);
    Ok(args.headers.iter().fold(request, |request, (name, value)| request.with_header(name, value)))
}

fn print(reply: &Payload, args: &CallArgs) -> Result<(), Failure> {
    /// A reply, as `--json` writes it.
    #[derive(Serialize)]
    struct Line<'a> {
        body: output::Bytes<'a>,
        #[serde(skip_serializing_if = "Option::is_none")]
        content_type: Option<&'a str>,
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        headers: BTreeMap<&'a str, output::Bytes<'a>>,
        server: &'a str,
        #[serde(skip_serializing_if = "Option::is_none")]
        think_ms: Option<u128>,
    }
    if !args.json {
        let text = std::str::from_utf8(reply.body()).ok().filter(|_| !args.raw);
        return text.map_or_else(|| output::write(reply.body()), output::line);
    }
    output::json(&Line {
        body: output::Bytes(reply.body()),
        content_type: reply.content_type(),
        headers: output::headers(reply.headers().map(|(name, value)| (name, value.as_bytes()))),
        server: reply.server(),
        think_ms: reply.think_time().map(|time| time.as_millis()),
    })
}

fn failure(error: &Error, args: &CallArgs) -> Failure {
    let service = &args.service;
    let message = format!("cannot call {service}: {error}");
    match error.kind() {
        ErrorKind::NoAnswer => {
            let serve = suggest::command("serve", &[service]);
            Failure::new("no_answer", message)
                .hint(format!("check that a server is running ({serve} with --exec or --post), or increase --timeout"))
        }
        ErrorKind::Failed => Failure::new("failed", message),
        ErrorKind::InvalidName => Failure::usage(message),
        _ => Failure::new("call", message),
    }
}
