//! `flota serve`: runs a command for each request to a service, or posts the request to an application.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use flota_tokio::{Error, IntoAnswer, Request, Service, Verdict};

use crate::args::ServeArgs;
use crate::error::{End, Failure, Outcome};
use crate::exec::{Exec, Exit, Output};
use crate::fleet::{CLOSE, Fleet};
use crate::post::Post;
use crate::signal::Signals;

/// Added to the library's timeouts, so that a handler's own timeout fires first and its reply can still be sent.
const ANSWER: Duration = Duration::from_secs(5);

pub(crate) async fn run(args: &ServeArgs) -> Outcome {
    let mut signals = Signals::new()?;
    let fleet = Fleet::connect(&args.fleet).await?;
    let handler = Arc::new(Handler::of(args, fleet.client.namespace())?);
    let service = fleet
        .client
        .service(&args.service)
        .accept_binary()
        .concurrency(args.concurrency)
        .handler_timeout(args.handler_timeout + ANSWER)
        .grace(args.handler_timeout + ANSWER);
    let end = loop {
        if let Some(end) = serve(&service, &handler, &mut signals).await.map_err(|why| failure(&why, args))? {
            break end;
        }
        if let Handler::Post(post) = &*handler {
            tokio::select! {
                end = signals.next() => break end,
                up = post.until_up(None) => up?,
            }
        }
    };
    let _ = fleet.client.close(CLOSE).await;
    Ok(end)
}

/// Serves until a signal arrives. Returns `None` if the application is down, so that other servers get the requests.
async fn serve(service: &Service, handler: &Arc<Handler>, signals: &mut Signals) -> Result<Option<End>, Error> {
    let mut run = Box::pin(service.serve(|request| Arc::clone(handler).answer(request)));
    let stopper = run.stopper();
    let mut end = tokio::select! {
        biased;
        end = signals.next() => Some(end),
        // Before the outage, so that an invalid name is reported.
        ended = &mut run => return ended.map(|()| Some(End::Done)),
        () = handler.until_down() => None,
    };
    // Let running handlers finish, unless a second signal arrives.
    stopper.stop();
    if end.is_none() {
        end = tokio::select! {
            end = signals.next() => Some(end),
            ended = &mut run => return ended.map(|()| None),
        };
    }
    tokio::select! {
        () = signals.next_deliberate() => Ok(Some(End::Interrupted)),
        ended = &mut run => ended.map(|()| end),
    }
}

enum Handler {
    Exec(Box<Exec>),
    Post(Box<Post>),
}

impl Handler {
    fn of(args: &ServeArgs, namespace: Option<&str>) -> Result<Self, Failure> {
        let Some(script) = &args.exec else {
            let url = args.post.as_deref().unwrap_or_default();
            return Ok(Self::Post(Post::for_calls(url, args)?.into()));
        };
        let exec = Exec::new(script, args.handler_timeout, args.concurrency, Output::Answer)?.in_namespace(namespace);
        Ok(Self::Exec(exec.with_key_file(args.fleet.connection.announce_key_file.as_deref()).into()))
    }

    async fn answer(self: Arc<Self>, request: Request) -> Reply {
        let answer = match &*self {
            Self::Post(post) => post.answer(&request).await,
            Self::Exec(exec) => match exec.answer(&request).await {
                Ok(reply) => Some(Ok(reply)),
                Err(Exit::Failed(ending)) => Some(Err(ending.reason)),
                Err(Exit::Unable(ending)) => {
                    drop(request.release_and_pause(ending.reason));
                    None
                }
                Err(_) => None,
            },
        };
        Reply(match answer {
            Some(Ok(reply)) => reply.into_answer(),
            Some(Err(reason)) => Verdict::Retry { reason: reason.into(), after: None },
            None => Verdict::Release { started: false },
        })
    }

    async fn until_down(&self) {
        if let Self::Post(post) = self { post.until_down().await } else { pending().await }
    }
}

/// The result of one request's handler.
struct Reply(Verdict);

impl IntoAnswer for Reply {
    fn into_answer(self) -> Verdict {
        self.0
    }
}

fn failure(why: &Error, args: &ServeArgs) -> Failure {
    let message = format!("cannot serve {}: {why}", args.service);
    if let Error::ServiceName(_) = why { Failure::usage(message) } else { Failure::new("serve", message) }
}
