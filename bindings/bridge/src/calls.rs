//! Calling and serving a service.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flota_tokio::{ErrorKind, IntoAnswer, Payload, Request, Stopping, Verdict, call};

use crate::handlers::{BLOCKED, Offer, Outcome};
use crate::options::{Builder, Fields, consuming, sending};
use crate::runners::Role;
use crate::shared::Shared;
use crate::{Bridge, Failure, Token};

/// The settings of a service's callers and servers.
pub struct Service {
    service: flota_tokio::Service,
    content_type: &'static str,
    grace: Option<Duration>,
}

impl Bridge {
    /// Describes a service.
    pub fn service(&self, name: &str, options: &str) -> Result<Service, Failure> {
        call::Service::new(name).map_err(|error| Failure::new(ErrorKind::InvalidName, error))?;
        Fields::read(self.shared.dialect, options, |fields| {
            let service = self.shared.client.service(name).accept_binary();
            let grace = fields.duration("grace")?;
            let service = consuming::service(fields, service)?.set(grace, flota_tokio::Service::grace);
            Ok(Service { service, content_type: sending::content_type(fields)?, grace })
        })
    }

    /// Calls a service. The body of the result is the reply.
    pub fn call(&self, to: &Service, body: Bytes, options: &str) -> Result<Token, Failure> {
        let (timeout, headers) = Fields::read(self.shared.dialect, options, |fields| {
            Ok((fields.of_host("signal").period("timeout")?, sending::headers(fields)?))
        })?;
        let service = to.service.clone().set(timeout, flota_tokio::Service::timeout);
        let request = Payload::new(body).with_content_type(to.content_type);
        let request = headers.into_iter().fold(request, |request, (name, value)| request.with_header(name, value));
        self.query(async move |shared| match service.call_bytes(request).await {
            Ok(reply) => Ok(((), reply.into_body())),
            Err(error) => Err(shared.failure(&error)),
        })
    }

    /// Starts a server. The details of a request are its headers.
    pub fn serve(&self, Service { service, content_type, grace }: &Service) -> Result<Token, Failure> {
        let (shared, runner, content_type) = (Arc::clone(&self.shared), self.shared.token(), *content_type);
        let run = service
            .serve_cooperative(move |request, stop| handle(Arc::clone(&shared), runner, content_type, request, stop));
        self.start(runner, Role::Server, *grace, run.stopper(), run)
    }
}

async fn handle(shared: Arc<Shared>, runner: Token, content_type: &str, request: Request, stopping: Stopping) -> Reply {
    let offer = Offer::new(&shared, runner, None, request.headers().collect::<Vec<_>>(), request.bytes());
    Reply(match offer.outcome(Some(stopping)).await {
        Outcome::Done(body) => Payload::new(body).with_content_type(content_type).into_answer(),
        Outcome::Blocked => {
            drop(request.release_and_pause(BLOCKED));
            Outcome::Blocked.verdict()
        }
        outcome => outcome.verdict(),
    })
}

struct Reply(Verdict);

impl IntoAnswer for Reply {
    fn into_answer(self) -> Verdict {
        self.0
    }
}
