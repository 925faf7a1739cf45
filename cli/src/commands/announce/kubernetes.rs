//! Follows the pods of a Kubernetes namespace: lists them, then watches for changes, or polls if it may not watch.
//!
//! Every IPv4 and IPv6 address of a pod is a destination, also while it starts or terminates, until it has succeeded or
//! failed. While the API fails, the last list stays in use however old it is: `REDIS_BROADCAST_PODS_MAX_AGE` has no
//! effect. The token file is read again before each list and watch, so a rotated token needs no restart.

mod api;
mod outage;
mod pods;
mod problem;
mod settings;
mod volume;

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use self::api::{Api, Change, Watch};
use self::outage::Outage;
use self::pods::Pods;
use self::problem::{Kind, Problem};
pub(super) use self::settings::Settings;
pub(super) use self::volume::Volume;
use super::destinations::Source;
use super::log;
use crate::error::Failure;

/// A watch counts as working once it has lasted this long. The API reports some errors as the first event.
const WATCH_SETTLED: Duration = Duration::from_secs(1);
/// How often an announcer that polls checks whether it may watch.
const WATCH_RETRY: Duration = Duration::from_secs(60);
/// The time between lists while watching. A list repairs what a watch cannot notice, such as a restored etcd backup.
const RELIST: Duration = Duration::from_secs(600);

/// Keeps `source` at the addresses of the pods. Returns only if the first list fails for a reason that needs an operator.
pub(super) fn follow(settings: &Settings, source: Source, json: bool) -> impl Future<Output = Failure> + use<> {
    let follower = Follower {
        settings: settings.clone(),
        source,
        json,
        pods: Pods::default(),
        listed: None,
        version: None,
        is_empty: None,
        poll_until: None,
        outage: None,
    };
    follower.run()
}

struct Follower {
    settings: Settings,
    source: Source,
    json: bool,
    pods: Pods,
    /// The time of the last complete list.
    listed: Option<Instant>,
    /// The version that `pods` reflects. Without one, the next step is a list.
    version: Option<String>,
    /// Whether the log last said that there are no pods.
    is_empty: Option<bool>,
    /// When to try watching again. It is set while watching is forbidden.
    poll_until: Option<Instant>,
    outage: Option<Outage>,
}

impl Follower {
    async fn run(mut self) -> Failure {
        let mut api = None;
        loop {
            // After a failure `api` is empty, so the next attempt has fresh credentials and connections.
            match self.step(api.take()).await {
                Ok(used) => api = Some(used),
                Err(problem) => match self.on_problem(&problem) {
                    Ok(delay) => sleep(delay).await,
                    Err(failure) => return failure,
                },
            }
        }
    }

    /// Lists the pods if necessary, then runs one watch to its end or waits for the next poll.
    async fn step(&mut self, api: Option<Api>) -> Result<Api, Problem> {
        let api = match api.filter(|api| !api.has_stale_token()) {
            Some(api) => api,
            None => Api::new(&self.settings).await?,
        };
        let resumed = self.version.clone().filter(|_| self.listed.is_some_and(|at| at.elapsed() < RELIST));
        let is_resumed = resumed.is_some();
        let version = match resumed {
            Some(version) => version,
            None => self.list(&api).await?,
        };
        if self.poll_until.is_none_or(|at| at <= Instant::now()) {
            match self.watch(&api, version).await {
                Err(problem) if is_resumed && matches!(problem.kind(), Kind::Expired | Kind::Forbidden) => {
                    tracing::info!("listing the pods again: {}", problem.detail());
                    self.version = None;
                    return Ok(api);
                }
                // The list has just succeeded, so only the verb `watch` is missing.
                Err(problem) if problem.kind() == Kind::Forbidden => self.start_polling(),
                result => return result.map(|()| api),
            }
        }
        self.version = None;
        self.on_success();
        sleep(self.settings.refresh(self.pods.count())).await;
        Ok(api)
    }

    async fn list(&mut self, api: &Api) -> Result<String, Problem> {
        let (pods, version) = api.list().await?;
        // The API answers with an empty list for a namespace that does not exist.
        if pods.count() == 0 && self.listed.is_none() && api.lacks_namespace().await {
            return Err(Problem::new(Kind::NoNamespace, ""));
        }
        self.pods = pods;
        self.listed = Some(Instant::now());
        self.publish();
        Ok(version)
    }

    async fn watch(&mut self, api: &Api, version: String) -> Result<(), Problem> {
        let version = self.version.insert(version).clone();
        let mut watch = api.watch(&version).await?;
        if self.poll_until.take().is_some() {
            log("watching the pods: the Role now allows it", self.json);
        }
        if let Ok(result) = timeout(WATCH_SETTLED, self.apply_changes(&mut watch)).await {
            return result.and(Err(Problem::new(Kind::Unavailable, "the watch ended immediately")));
        }
        self.on_success();
        self.apply_changes(&mut watch).await
    }

    async fn apply_changes(&mut self, watch: &mut Watch) -> Result<(), Problem> {
        while let Some(change) = watch.next().await? {
            let (has_changed, pod) = match &change {
                Change::Updated(pod) => (self.pods.update(pod), pod),
                Change::Removed(pod) => (self.pods.remove(pod), pod),
                Change::Bookmark(pod) => (false, pod),
            };
            self.version = Some(pod.version().to_string()).filter(|version| !version.is_empty());
            if has_changed {
                self.publish();
            }
        }
        Ok(())
    }

    fn start_polling(&mut self) {
        if self.poll_until.replace(Instant::now() + WATCH_RETRY).is_none() {
            let seconds = self.settings.refresh(self.pods.count()).as_secs();
            let advice = "add the verb `watch` to the Role to reach new pods at once";
            log(&format!("polling the pods every {seconds} s, because watching is forbidden; {advice}"), self.json);
        }
    }

    fn publish(&mut self) {
        let (count, pods) = (self.pods.count(), self.settings.describe());
        let has_changed = self.source.replace(self.pods.destinations(self.settings.port));
        if self.is_empty.replace(count == 0) == Some(count == 0) {
            if has_changed {
                tracing::info!("found {count} of {pods}");
            }
        } else if count == 0 {
            let selector = if self.settings.selector.is_some() { "--selector and " } else { "" };
            tracing::warn!(
                code = "kubernetes_no_pods",
                "found none of {pods}; if some are running, check {selector}the namespace, which is from {}",
                self.settings.origin
            );
        } else {
            log(&format!("found {count} of {pods}"), self.json);
        }
    }

    fn on_success(&mut self) {
        if let Some(outage) = self.outage.take() {
            outage.end();
        }
    }

    /// Returns the time until the next attempt, or the error that ends the command.
    fn on_problem(&mut self, problem: &Problem) -> Result<Duration, Failure> {
        tracing::info!("a request to the Kubernetes API failed: {}", problem.detail());
        let outage = self.outage.get_or_insert_with(Outage::new);
        if self.listed.is_none() && outage.is_final(problem) {
            return Err(problem.failure(&self.settings));
        }
        if outage.record(problem) {
            let kept = format!("still announcing to the last list of pods ({})", self.pods.count());
            problem.warn(&self.settings, if self.listed.is_some() { &kept } else { "retrying" });
        }
        // A lost connection can resume its watch. A watch that keeps failing is replaced by lists, which keep the pods
        // up to date meanwhile.
        if problem.kind() == Kind::Expired || outage.is_long() {
            self.version = None;
        }
        Ok(outage.delay(problem))
    }
}
