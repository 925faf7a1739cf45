//! Answers one request: the guards, the URL table and the responses.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use flota_core::config::Limits;
use hyper::body::Incoming;
use hyper::header::{
    ALLOW, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE, EXPECT, HeaderMap, HeaderValue, RETRY_AFTER,
};
use hyper::http::request::Parts;
use hyper::{Method, Request, StatusCode};
use percent_encoding::percent_decode_str;

use super::batch::{Parser, Problem};
use super::budget::{Budget, Full, Share};
use super::destinations::{Destinations, Kind, each};
use super::health::Health;
use super::item::Item;
use super::jobs::{Jobs, Target};
use super::warnings::Warnings;
use super::{body, results};
use crate::args::GatewayArgs;
use crate::fleet::Fleet;
use crate::http_headers;
use crate::monitoring::Probe;
use crate::server::refusal::Refusal;
use crate::server::token::Token;
use crate::server::{Activity, Hosts};

const OPENAPI: &str = include_str!("../../../assets/gateway/openapi.json");

pub(super) struct Routes {
    hosts: Hosts,
    token: Option<Token>,
    max_body: usize,
    budget: Budget,
    destinations: Destinations,
    jobs: Jobs,
    health: Arc<Health>,
    warnings: Warnings,
}

enum Route<'a> {
    Probe(Probe),
    OpenApi,
    /// Without a kind, the name is that of a service.
    Post {
        kind: Option<Kind>,
        name: &'a str,
        is_batch: bool,
    },
    Job {
        topic: &'a str,
        id: &'a str,
        cancels: bool,
    },
}

impl Routes {
    pub(super) fn new(fleet: &Fleet, args: &GatewayArgs, token: Option<Token>, health: Arc<Health>) -> Self {
        Self {
            hosts: Hosts::new("gateway", &args.allow_host, token.is_some()),
            token,
            max_body: args.max_body as usize,
            budget: Budget::default(),
            destinations: Destinations::new(&fleet.client, args, Arc::clone(&health)),
            jobs: Jobs::new(&fleet.client, fleet.wait()),
            health,
            warnings: Warnings::default(),
        }
    }

    /// Ends the requests that only wait.
    pub(super) fn stop(&self) {
        self.jobs.stop();
    }

    pub(super) async fn answer(&self, request: Request<Incoming>, activity: &Activity) -> Response {
        let _busy = activity.begin();
        let (head, mut incoming) = request.into_parts();
        let mut response = self.route(&head, &mut incoming).await.into_response();
        if response.status() == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        // With `Expect`, the client reads the response first, and reading the body would ask for it.
        if !head.headers.contains_key(EXPECT) {
            body::discard(incoming);
        }
        response
    }

    async fn route(&self, head: &Parts, incoming: &mut Incoming) -> Result<Response, Refusal> {
        let (route, allowed) = (Route::of(head.uri.path()), self.guard(&head.headers));
        match (route, &head.method) {
            (Some(Route::Probe(probe)), &Method::GET | &Method::HEAD) => {
                Ok(self.health.answer(probe, allowed.is_ok()).await)
            }
            (Some(Route::OpenApi), &Method::GET | &Method::HEAD) => allowed.map(|()| json(OPENAPI.into())),
            (Some(Route::Post { kind, name, is_batch }), &Method::POST) => {
                let share = allowed.and_then(|()| self.admit())?;
                check_nothing_is_dropped(head)?;
                let body = body::read(incoming, self.max_body, &share).await?;
                let name = percent_decode_str(name).decode_utf8_lossy();
                if is_batch {
                    // Boxed, so that the future of a single message stays small.
                    return Box::pin(self.batch(kind, &name, &head.headers, body, share)).await;
                }
                self.single(kind, &name, &head.headers, body, share).await
            }
            (Some(Route::Job { topic, id, cancels: cancels @ false }), &Method::GET | &Method::HEAD)
            | (Some(Route::Job { topic, id, cancels: cancels @ true }), &Method::POST) => {
                let (share, topic) =
                    (allowed.and_then(|()| self.admit())?, percent_decode_str(topic).decode_utf8_lossy());
                let job = Target::parse(&topic, id, &head.uri)?;
                let object = if cancels {
                    Box::pin(self.jobs.cancel(&job)).await
                } else {
                    Box::pin(self.jobs.status(&job)).await
                };
                let response = json(share.hold(object?.to_string().into()));
                Ok(([(CACHE_CONTROL, "no-store")], response).into_response())
            }
            (Some(route), _) => {
                let methods = allowed.map(|()| {
                    if matches!(route, Route::Post { .. } | Route::Job { cancels: true, .. }) {
                        "POST"
                    } else {
                        "GET, HEAD"
                    }
                })?;
                let refusal = Refusal::new(StatusCode::METHOD_NOT_ALLOWED, "method", format!("use {methods}"));
                Ok(([(ALLOW, methods)], refusal).into_response())
            }
            (None, _) => allowed.and(Err(Refusal::not_found(
                "use /topics/NAME, /topics/NAME/jobs/ID, /channels/NAME or /services/NAME",
            ))),
        }
    }

    fn guard(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        self.hosts.check(headers)?;
        if self.token.as_ref().is_some_and(|token| !token.is_in(headers)) {
            let message = "send the header `Authorization: Bearer TOKEN`";
            return Err(Refusal::new(StatusCode::UNAUTHORIZED, "unauthorized", message));
        }
        Ok(())
    }

    fn admit(&self) -> Result<Share, Refusal> {
        self.budget.admit().map_err(Refusal::from).inspect_err(|why| self.health.on_refusal(why.message()))
    }

    async fn single(
        &self,
        kind: Option<Kind>,
        name: &str,
        headers: &HeaderMap,
        body: Bytes,
        share: Share,
    ) -> Result<Response, Refusal> {
        let item = Item::of_request(headers, body).map_err(Refusal::bad_request)?;
        let warnings = item.warnings().collect();
        let mut response = if let Some(kind) = kind {
            let stored = self.destinations.send(kind, name, item).await?;
            json(format!(r#"{{"id":"{}"}}"#, stored.id).into())
        } else {
            let (reply, mut headers) = (Box::pin(self.destinations.call(name, item, &share)).await?, HeaderMap::new());
            http_headers::write_call(&mut headers, reply.content_type(), reply.headers())
                .and_then(|()| http_headers::default_content_type(&mut headers, || http_headers::BINARY))
                .map_err(|why| Refusal::new(StatusCode::BAD_GATEWAY, "failed", why))?;
            (headers, share.hold(reply.into_body())).into_response()
        };
        self.warnings.report(warnings, response.headers_mut());
        Ok(response)
    }

    async fn batch(
        &self,
        kind: Option<Kind>,
        name: &str,
        headers: &HeaderMap,
        body: Bytes,
        share: Share,
    ) -> Result<Response, Refusal> {
        let mut request = Item::of_request(headers, Bytes::new()).map_err(Refusal::bad_request)?;
        let trace = &request.take_trace().map_err(Refusal::bad_request)?;
        let max_headers = if kind.is_some() { Limits::default().headers as usize } else { usize::MAX };
        let items = Parser { trace, max_headers, share: &share }.parse(body)?;
        let warnings: BTreeSet<_> = items.iter().flatten().chain([&request]).flat_map(Item::warnings).collect();
        let results = if let Some(kind) = kind {
            let results = self.destinations.send_all(kind, name, items, &share).await?;
            results.into_iter().map(|result| Ok(results::stored(&result?))).collect()
        } else {
            let replies = results::Replies::default();
            let call = |item| async { replies.add(&self.destinations.call(name, item, &share).await?, &share) };
            each(items, &share, call).await?
        };
        let mut response = results::response(results, share);
        self.warnings.report(warnings, response.headers_mut());
        Ok(response)
    }
}

impl<'a> Route<'a> {
    fn of(path: &'a str) -> Option<Self> {
        let (first, rest) = path.strip_prefix('/')?.split_once('/').unwrap_or((&path[1..], ""));
        let rest = rest.strip_suffix('/').unwrap_or(rest);
        let (name, is_batch) = rest.strip_suffix("/batch").map_or((rest, false), |name| (name, true));
        let post = |kind| (!name.contains('/')).then_some(Self::Post { kind, name, is_batch });
        match (first, rest) {
            ("healthz", "") => Some(Self::Probe(Probe::Liveness)),
            ("readyz", "") => Some(Self::Probe(Probe::Readiness)),
            ("openapi.json", "") => Some(Self::OpenApi),
            ("topics", _) => post(Some(Kind::Topic)).or_else(|| {
                let (topic, job) = rest.split_once("/jobs/")?;
                let (id, cancels) = job.strip_suffix("/cancel").map_or((job, false), |id| (id, true));
                Some(Self::Job { topic, id, cancels })
            }),
            ("channels", _) => post(Some(Kind::Channel)),
            ("services", _) => post(None),
            _ => None,
        }
    }
}

impl From<Full> for Refusal {
    fn from(full: Full) -> Self {
        match full {
            Full::Now => Self::unavailable("overloaded", "not sent: too many requests are in progress; try again"),
            Full::Always => Self::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                "too_large",
                "not sent: the batch needs too much memory; split it",
            ),
        }
    }
}

impl From<Problem> for Refusal {
    fn from(problem: Problem) -> Self {
        match problem {
            Problem::Invalid(why) => Self::bad_request(format!("invalid batch: {why}")),
            Problem::Full(full) => full.into(),
        }
    }
}

/// Refuses the parts of a request that a message has no place for.
fn check_nothing_is_dropped(head: &Parts) -> Result<(), Refusal> {
    if head.uri.query().is_some_and(|query| !query.is_empty()) {
        return Err(Refusal::bad_request("a query is not supported; use headers such as Flota-Key and Flota-Delay"));
    }
    if head.headers.get_all(CONTENT_ENCODING).iter().any(|value| !value.as_bytes().eq_ignore_ascii_case(b"identity")) {
        let message =
            "Content-Encoding is not supported; to store a compressed body, use Flota-Header-Content-Encoding";
        return Err(Refusal::bad_request(message));
    }
    Ok(())
}

fn json(body: Bytes) -> Response {
    let mut response = Response::new(body.into());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
