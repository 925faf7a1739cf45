//! `flota call`: sends one request to a service and prints the reply.

use flota_core::op::NotSent;
use flota_tokio::{Answer, CallError, Content, Error};
use serde::Serialize;
use tokio::time::Instant;

use crate::args::CallArgs;
use crate::commands::send::{blocked, not_utf8};
use crate::error::{End, Failure, Outcome};
use crate::fleet::{CLOSE, Fleet};
use crate::signal::Signals;
use crate::suggest;
use crate::{input, output};

pub(crate) async fn run(args: &CallArgs) -> Outcome {
    let mut signals = Signals::new()?;
    let content = Content { body: request(args)?, content_type: args.content_type.clone() };
    let fleet = Fleet::connect(&args.fleet).await?;
    // Compatible mode works with servers that do not use Flota, and costs nothing extra for a single call.
    let service = fleet.client.service(&args.service).timeout(args.timeout).compatible();
    let begun = Instant::now();
    let answer = tokio::select! {
        end = signals.next() => return Ok(end),
        answer = service.call(content) => answer,
        missed = fleet.wait_timed_out() => missed.map(|()| Err(Error::Call(CallError::NotSent(NotSent::NoBroker))))?,
    };
    let outcome = match answer {
        Ok(answer) => print(&answer, args.json).map(|()| End::Done),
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
    let _ = fleet.client.close(CLOSE).await;
    outcome
}

/// Reads the request body, which must be UTF-8.
fn request(args: &CallArgs) -> Result<String, Failure> {
    let not_utf8 = || not_utf8("the request");
    match &args.body {
        Some(body) if body != "-" => body.to_str().map(String::from).ok_or_else(not_utf8),
        _ => String::from_utf8(input::all_text(std::io::stdin().lock(), input::body_limit())?).map_err(|_| not_utf8()),
    }
}

fn print(answer: &Answer, json: bool) -> Result<(), Failure> {
    /// A reply, as `--json` writes it.
    #[derive(Serialize)]
    struct Line<'a> {
        body: &'a str,
        #[serde(skip_serializing_if = "Option::is_none")]
        content_type: Option<&'a str>,
        server: &'a str,
        #[serde(skip_serializing_if = "Option::is_none")]
        think_ms: Option<u128>,
    }
    let Answer { content: Content { body, content_type }, server, think_time } = answer;
    if !json {
        return output::line(body);
    }
    let think_ms = think_time.map(|time| time.as_millis());
    output::json(&Line { body, content_type: content_type.as_deref(), server, think_ms })
}

fn failure(error: &Error, args: &CallArgs) -> Failure {
    let service = &args.service;
    let message = format!("cannot call {service}: {error}");
    match error {
        Error::Call(CallError::Timeout(_)) => {
            let serve = suggest::command("serve", &[service]);
            Failure::new("no_answer", message)
                .hint(format!("check that a server is running ({serve} with --exec), or increase --timeout"))
        }
        Error::Call(CallError::Failed(_)) => Failure::new("failed", message),
        Error::ServiceName(_) => Failure::usage(message),
        _ => Failure::new("call", message),
    }
}
