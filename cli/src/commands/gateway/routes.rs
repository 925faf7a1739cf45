//! Answers one request: the guards, the URL table and the responses.

use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use flota_tokio::Client;
use futures_util::future::join_all;
use hyper::body::Incoming;
use hyper::header::{ALLOW, CONTENT_ENCODING, CONTENT_TYPE, EXPECT, HeaderMap, HeaderValue, RETRY_AFTER};
use hyper::http::request::Parts;
use hyper::{Method, Request, StatusCode};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

use super::budget::{Budget, Share};
use super::destinations::{Destinations, Kind};
use super::item::Item;
use super::{batch, body};
use crate::args::GatewayArgs;
use crate::http_headers;
use crate::monitoring::{Probe, Probes};
use crate::server::refusal::Refusal;
use crate::server::token::Token;
use crate::server::{Activity, Hosts};

const OPENAPI: &str = include_str!("../../../assets/gateway/openapi.json");
/// The memory that a message of a batch needs beside its body and headers.
const MESSAGE_BYTES: usize = 1_024;

pub(super) struct Routes {
    hosts: Hosts,
    token: Option<Token>,
    max_body: usize,
    budget: Budget,
    destinations: Destinations,
    probes: Probes,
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
}

impl Routes {
    pub(super) fn new(client: &Client, args: &GatewayArgs, token: Option<Token>) -> Self {
        let probes = Probes::default();
        probes.watch(client);
        Self {
            hosts: Hosts::new("gateway", &args.allow_host, token.is_some()),
            token,
            max_body: args.max_body as usize,
            budget: Budget::default(),
            destinations: Destinations::new(client, args),
            probes,
        }
    }

    pub(super) async fn answer(&self, request: Request<Incoming>, activity: &Activity) -> Response {
        let _busy = activity.begin();
        let (head, mut incoming) = request.into_parts();
        let mut response = self.route(&head, &mut incoming).await.into_response();
        if response.status() == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        // With `Expect`, the client reads the response first, and reading the body would ask for it.
        if !response.status().is_success() && !head.headers.contains_key(EXPECT) {
            body::discard(incoming);
        }
        response
    }

    async fn route(&self, head: &Parts, incoming: &mut Incoming) -> Result<Response, Refusal> {
        let (route, allowed) = (Route::of(head.uri.path()), self.guard(&head.headers));
        match (route, &head.method) {
            (Some(Route::Probe(probe)), &Method::GET | &Method::HEAD) => Ok(self.probe(probe, allowed.is_ok()).await),
            (Some(Route::OpenApi), &Method::GET | &Method::HEAD) => {
                allowed.map(|()| json(StatusCode::OK, OPENAPI.into()))
            }
            (Some(Route::Post { kind, name, is_batch }), &Method::POST) => {
                let share = allowed.and_then(|()| self.budget.admit())?;
                check_nothing_is_dropped(head)?;
                let body = body::read(incoming, self.max_body, &share).await?;
                let name = percent_decode_str(name).decode_utf8_lossy();
                if is_batch {
                    // Boxed, so that the future of a single message stays small.
                    return Box::pin(self.batch(kind, &name, &head.headers, body, share)).await;
                }
                self.single(kind, &name, Item::of_request(&head.headers, body)?, share).await
            }
            (Some(route), _) => {
                let methods =
                    allowed.map(|()| if matches!(route, Route::Post { .. }) { "POST" } else { "GET, HEAD" })?;
                let refusal = Refusal::new(StatusCode::METHOD_NOT_ALLOWED, "method", format!("use {methods}"));
                Ok(([(ALLOW, methods)], refusal).into_response())
            }
            (None, _) => allowed.and(Err(Refusal::not_found("use /topics/NAME, /channels/NAME or /services/NAME"))),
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

    /// Anyone gets the status. The reasons name brokers, so they are only for clients that pass the guards.
    async fn probe(&self, probe: Probe, with_reasons: bool) -> Response {
        let report = self.probes.report().await;
        let status = if report.passes(probe) { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        let lines = if with_reasons { usize::MAX } else { 1 };
        (status, report.to_string().split_inclusive('\n').take(lines).collect::<String>()).into_response()
    }

    async fn single(&self, kind: Option<Kind>, name: &str, item: Item, share: Share) -> Result<Response, Refusal> {
        if let Some(kind) = kind {
            let message = item.into_message()?;
            let stored = self.destinations.named(kind, name)?.send(message).await?;
            return Ok(json(StatusCode::OK, format!(r#"{{"id":"{}"}}"#, stored.id).into()));
        }
        let (reply, mut headers) = (Box::pin(self.destinations.call(name, item)).await?, HeaderMap::new());
        http_headers::write_call(&mut headers, reply.content_type(), reply.headers())
            .and_then(|()| http_headers::default_content_type(&mut headers, || http_headers::BINARY))
            .map_err(|why| Refusal::new(StatusCode::BAD_GATEWAY, "failed", why))?;
        Ok((headers, share.hold(reply.into_body())).into_response())
    }

    async fn batch(
        &self,
        kind: Option<Kind>,
        name: &str,
        headers: &HeaderMap,
        body: Bytes,
        share: Share,
    ) -> Result<Response, Refusal> {
        let items = batch::parse(&body, &Item::of_request(headers, Bytes::new())?.into_trace()?)?;
        drop(body);
        share.grow(items.len() * MESSAGE_BYTES)?;
        let results = if let Some(kind) = kind {
            let results = self.destinations.named(kind, name)?.send_all(items).await;
            results.into_iter().map(|result| Ok(json!({ "id": result?.id.to_string() }))).collect()
        } else {
            join_all(items.into_iter().map(|item| self.call_in_batch(name, item, &share))).await
        };
        let (status, body) = batch::response(results);
        Ok(json(status, share.hold(body.into())))
    }

    async fn call_in_batch(&self, name: &str, item: Result<Item, Refusal>, share: &Share) -> Result<Value, Refusal> {
        let reply = self.destinations.call(name, item?).await?;
        share.grow(reply.body().len()).map_err(|_| {
            let message = "the call was handled, but the gateway has no memory for its reply; use smaller batches";
            Refusal::new(StatusCode::BAD_GATEWAY, "too_large", message)
        })?;
        Ok(batch::reply(&reply))
    }
}

impl<'a> Route<'a> {
    fn of(path: &'a str) -> Option<Self> {
        let (first, rest) = path.strip_prefix('/')?.split_once('/').unwrap_or((&path[1..], ""));
        let (name, is_batch) = rest.strip_suffix("/batch").map_or((rest, false), |name| (name, true));
        let post = |kind| (!name.contains('/')).then_some(Self::Post { kind, name, is_batch });
        match (first, rest) {
            ("healthz", "") => Some(Self::Probe(Probe::Liveness)),
            ("readyz", "") => Some(Self::Probe(Probe::Readiness)),
            ("openapi.json", "") => Some(Self::OpenApi),
            ("topics", _) => post(Some(Kind::Topic)),
            ("channels", _) => post(Some(Kind::Channel)),
            ("services", _) => post(None),
            _ => None,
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

fn json(status: StatusCode, body: Bytes) -> Response {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
