//! `flota serve`: runs a command for each request to a service.

use std::sync::Arc;
use std::time::Duration;

use flota_tokio::{Error, IntoAnswer, Request, Verdict};

use crate::args::ServeArgs;
use crate::error::{End, Failure, Outcome};
use crate::exec::{Exec, Exit, Output};
use crate::fleet::{CLOSE, Fleet};
use crate::signal::Signals;

/// Added to the library's timeouts, so that a command's own timeout fires first and its reply can still be sent.
const ANSWER: Duration = Duration::from_secs(5);

pub(crate) async fn run(args: &ServeArgs) -> Outcome {
    let mut signals = Signals::new()?;
    let fleet = Fleet::connect(&args.fleet).await?;
    let exec = Exec::new(&args.exec, args.handler_timeout, args.concurrency, Output::Answer)?;
    let exec = exec.with_key_file(args.fleet.connection.announce_key_file.as_deref());
    let exec = Arc::new(exec.in_namespace(fleet.client.namespace()));
    let service = fleet
        .client
        .service(&args.service)
        .concurrency(args.concurrency)
        .handler_timeout(args.handler_timeout + ANSWER)
        .grace(args.handler_timeout + ANSWER);
    let mut run = Box::pin(service.serve(|request: Request| {
        let exec = Arc::clone(&exec);
        async move { Reply::of(exec.answer(&request).await, request) }
    }));
    let stopper = run.stopper();
    let end = tokio::select! {
        end = signals.next() => end,
        ended = &mut run => return ended.map(|()| End::Done).map_err(|why| failure(&why, args)),
    };
    // Let running commands finish, unless a second signal arrives.
    stopper.stop();
    let end = tokio::select! {
        () = signals.next_deliberate() => End::Interrupted,
        ended = &mut run => ended.map(|()| end).map_err(|why| failure(&why, args))?,
    };
    drop(run);
    let _ = fleet.client.close(CLOSE).await;
    Ok(end)
}

/// The result of one request's command.
struct Reply(Verdict);

impl Reply {
    fn of(output: Result<String, Exit>, request: Request) -> Self {
        Self(match output {
            Ok(text) => text.into_answer(),
            Err(Exit::Failed(ending)) => Verdict::Retry { reason: ending.reason.into(), after: None },
            Err(unanswered) => {
                if let Exit::Unable(ending) = unanswered {
                    drop(request.release_and_pause(ending.reason));
                }
                Verdict::Release { started: false }
            }
        })
    }
}

impl IntoAnswer for Reply {
    fn into_answer(self) -> Verdict {
        self.0
    }
}

fn failure(why: &Error, args: &ServeArgs) -> Failure {
    let message = format!("cannot serve {}: {why}", args.service);
    if let Error::ServiceName(_) = why { Failure::usage(message) } else { Failure::new("serve", message) }
}
