//! Requests to the Kubernetes API. Each one has a time limit.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use futures_util::io::{AsyncBufRead, AsyncBufReadExt};
use kube::config::KubeConfigOptions;
use kube::core::params::{GetParams, ListParams, Patch, PatchParams, PostParams, WatchParams};
use kube::core::{Request, Status};
use kube::{Client, Config};
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use tokio::time::{Instant, timeout, timeout_at};

use super::pods::{Page, Pod, Pods};
use super::problem::{Kind, Problem, kubeconfig_error};
use super::settings::Settings;
use crate::commands::announce::variable;

/// The pods per page, which bounds the memory that a list needs.
const PAGE: u32 = 100;
const UNFINISHED: &str = "status.phase!=Succeeded,status.phase!=Failed";
/// The API ends each watch after this many request time limits. A watch that outlasts that has gone silent.
const WATCH_TIMEOUTS: u32 = 4;

/// A connection to the API with one set of credentials.
pub(super) struct Api {
    client: Client,
    settings: Settings,
    /// The token file, and the token that `client` sends.
    token: Option<(String, String)>,
}

impl Api {
    /// Reads the credentials. This sends no request.
    pub(super) async fn new(settings: &Settings) -> Result<Self, Problem> {
        let mut config = if variable("KUBECONFIG").is_some() {
            let config = Config::from_kubeconfig(&KubeConfigOptions::default()).await;
            config.map_err(|error| Problem::new(Kind::Credentials, &kubeconfig_error(&error)))?
        } else {
            Config::incluster().map_err(|error| Problem::of_error(Kind::Credentials, &error))?
        };
        // kube's own retries would hide a 429 behind the time limit.
        config.default_retry = false;
        // kube applies HTTPS_PROXY regardless of NO_PROXY. A host that reaches pod addresses needs no proxy.
        config.proxy_url = None;
        // kube would keep a replaced token for up to 50 s, and refuses one that ends with a newline.
        let token = config.auth_info.token_file.take().map(|path| read_token(&path).map(|token| (path, token)));
        let token = token.transpose()?;
        if let Some((_, token)) = &token {
            config.auth_info.token = Some(token.clone().into());
        }
        // This may run a credential plugin.
        let client = match tokio::task::spawn_blocking(|| Client::try_from(config)).await {
            Ok(client) => client.map_err(|error| Problem::of_error(Kind::Credentials, &error))?,
            Err(error) => return Err(Problem::of_error(Kind::Credentials, &error)),
        };
        Ok(Self { client, settings: settings.clone(), token })
    }

    /// Whether the token file now holds another token.
    pub(super) fn has_stale_token(&self) -> bool {
        self.token.as_ref().is_some_and(|(path, used)| read_token(path).is_ok_and(|token| token != *used))
    }

    /// Lists the pods, and returns them with the version to watch from.
    pub(super) async fn list(&self) -> Result<(Pods, String), Problem> {
        let mut params = ListParams::default().fields(UNFINISHED).limit(PAGE);
        params.label_selector.clone_from(&self.settings.selector);
        let mut pods = Pods::default();
        loop {
            let page = within(self.settings.timeout, self.page(&params)).await?;
            page.pods().iter().for_each(|pod| _ = pods.update(pod));
            match page.next() {
                Some(token) => params.continue_token = Some(token.into()),
                None => return Ok((pods, page.version().into())),
            }
        }
    }

    async fn page(&self, params: &ListParams) -> Result<Page, Problem> {
        let request = self.pods().list(params).map_err(kube::Error::BuildRequest)?;
        let (head, body) = self.client.send(request.map(Into::into)).await?.into_parts();
        let body = body.collect_bytes().await?;
        if head.status.is_success() {
            return parse(&body);
        }
        let status =
            serde_json::from_slice(&body).unwrap_or_else(|_| Status::failure(&String::from_utf8_lossy(&body), ""));
        let seconds = head.headers.get("retry-after").and_then(|value| value.to_str().ok()?.parse().ok());
        Err(Problem::of_status(&status.with_code(head.status.as_u16())).retry_after_seconds(seconds.unwrap_or(0)))
    }

    /// Whether the API says that the namespace does not exist. Most service accounts are not allowed to ask.
    pub(super) async fn lacks_namespace(&self) -> bool {
        let request = Request::new("/api/v1/namespaces").get(&self.settings.namespace, &GetParams::default());
        let Ok(request) = request else { return false };
        let answer = timeout(self.settings.timeout, self.client.request_text(request)).await;
        matches!(answer, Ok(Err(kube::Error::Api(status))) if status.reason == "NotFound")
    }

    /// Starts to watch the changes after `version`.
    pub(super) async fn watch(&self, version: &str) -> Result<Watch, Problem> {
        let lifetime = self.settings.timeout * WATCH_TIMEOUTS;
        let seconds = u32::try_from(lifetime.as_secs()).unwrap_or(u32::MAX);
        let mut params = WatchParams::default().fields(UNFINISHED).timeout(seconds);
        params.label_selector.clone_from(&self.settings.selector);
        let request = self.pods().watch(&params, version).map_err(kube::Error::BuildRequest)?;
        let lines = within(self.settings.timeout, async { Ok(self.client.request_stream(request).await?) }).await?;
        Ok(Watch {
            lines: Box::pin(lines),
            line: Vec::new(),
            deadline: Instant::now() + lifetime + self.settings.timeout,
        })
    }

    /// Reads one pod by listing it, which needs no further permission.
    pub(super) async fn pod(&self, name: &str) -> Result<Option<Value>, Problem> {
        let request = self.pods().list(&ListParams::default().fields(&format!("metadata.name={name}")));
        let list = self.object(self.client.request_text(request.map_err(kube::Error::BuildRequest)?)).await?;
        Ok(list["items"].get(0).cloned())
    }

    pub(super) async fn read(&self, group: &str, kind: &str, name: &str) -> Result<Value, Problem> {
        let request = self.resource(group, kind).get(name, &GetParams::default());
        self.object(self.client.request_text(request.map_err(kube::Error::BuildRequest)?)).await
    }

    /// Applies a JSON merge patch to an object of the core group.
    pub(super) async fn patch(&self, kind: &str, name: &str, patch: &Value) -> Result<Value, Problem> {
        let request = self.resource("api/v1", kind).patch(name, &PatchParams::default(), &Patch::Merge(patch));
        self.object(self.client.request_text(request.map_err(kube::Error::BuildRequest)?)).await
    }

    pub(super) async fn create(&self, kind: &str, object: &Value) -> Result<Value, Problem> {
        let request = self.resource("api/v1", kind).create(&PostParams::default(), object.to_string().into());
        self.object(self.client.request_text(request.map_err(kube::Error::BuildRequest)?)).await
    }

    async fn object(&self, answer: impl Future<Output = kube::Result<String>>) -> Result<Value, Problem> {
        within(self.settings.timeout, async { parse(answer.await?.as_bytes()) }).await
    }

    fn pods(&self) -> Request {
        self.resource("api/v1", "pods")
    }

    fn resource(&self, group: &str, kind: &str) -> Request {
        Request::new(format!("/{group}/namespaces/{}/{kind}", self.settings.namespace))
    }
}

/// An open watch.
pub(super) struct Watch {
    lines: Pin<Box<dyn AsyncBufRead + Send>>,
    line: Vec<u8>,
    deadline: Instant,
}

pub(super) enum Change {
    Updated(Pod),
    /// The pod was deleted, has finished or no longer matches the selector.
    Removed(Pod),
    /// Only the version has changed.
    Bookmark(Pod),
}

impl Watch {
    /// Waits for the next change. Returns `None` when the API ends the watch. It is safe to cancel.
    pub(super) async fn next(&mut self) -> Result<Option<Change>, Problem> {
        #[derive(Deserialize)]
        struct Event<'a> {
            r#type: &'a str,
            #[serde(borrow)]
            object: &'a RawValue,
        }
        let read = timeout_at(self.deadline, self.lines.read_until(b'\n', &mut self.line)).await;
        read.map_err(|_| Problem::new(Kind::Expired, "the watch has gone silent"))?
            .map_err(|error| Problem::of_error(Kind::Unavailable, &error))?;
        let line = std::mem::take(&mut self.line);
        if line.is_empty() {
            return Ok(None);
        }
        let event: Event<'_> = parse(&line)?;
        let object = event.object.get().as_bytes();
        Ok(Some(match event.r#type {
            "ADDED" | "MODIFIED" => Change::Updated(parse(object)?),
            "DELETED" => Change::Removed(parse(object)?),
            "ERROR" => return Err(Problem::of_status(&parse(object)?)),
            _ => Change::Bookmark(parse(object)?),
        }))
    }
}

fn read_token(path: &str) -> Result<String, Problem> {
    let problem = |why: &str| Problem::new(Kind::Credentials, &format!("cannot read the token in {path}: {why}"));
    let text = crate::input::value_in(path.as_ref()).map_err(|error| problem(&error.to_string()))?;
    match text.as_str() {
        "" => Err(problem("the file is empty")),
        token if !token.bytes().all(|byte| byte.is_ascii_graphic()) => Err(problem("expected one line of ASCII text")),
        token => Ok(token.into()),
    }
}

async fn within<T>(limit: Duration, request: impl Future<Output = Result<T, Problem>>) -> Result<T, Problem> {
    let late = |_| Problem::new(Kind::Unavailable, &format!("no answer within {} s", limit.as_secs()));
    timeout(limit, request).await.map_err(late)?
}

fn parse<'a, T: Deserialize<'a>>(json: &'a [u8]) -> Result<T, Problem> {
    serde_json::from_slice(json)
        .map_err(|error| Problem::new(Kind::Unavailable, &format!("unexpected answer: {error}")))
}
