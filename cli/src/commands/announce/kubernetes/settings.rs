//! The settings of `--kubernetes`: which pods to follow, and how often to ask.
//!
//! The namespace is `DEPLOYMENT_ENV`, else the pod's own, else that of the `KUBECONFIG` context. `--namespace` is
//! unrelated: it sets the prefix of Redis keys. `REDIS_BROADCAST_PODS_REFRESH` defaults to 1 s for each 100 pods, up to
//! 5 s. `REDIS_BROADCAST_PODS_TIMEOUT` defaults to 5 s and is at most 60 s. A watch is renewed after four times that
//! limit, and counts as dead after five.

use std::fs;
use std::time::Duration;

use kube::config::Kubeconfig;

use crate::args::AnnounceArgs;
use crate::commands::announce::{variable, whole};
use crate::error::Failure;

const MOUNTED_NAMESPACE: &str = "/var/run/secrets/kubernetes.io/serviceaccount/namespace";
/// The default time limit of a request, as for existing announcers.
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub(in crate::commands::announce) struct Settings {
    pub(super) namespace: String,
    /// Where the namespace was set, for messages.
    pub(super) origin: &'static str,
    pub(super) selector: Option<String>,
    /// The UDP port on each pod.
    pub(super) port: u16,
    pub(super) timeout: Duration,
    refresh: Option<Duration>,
}

impl Settings {
    pub(in crate::commands::announce) fn new(args: &AnnounceArgs, port: u16) -> Result<Self, Failure> {
        if variable("KUBECONFIG").is_none() && variable("KUBERNETES_SERVICE_HOST").is_none() {
            return Err(Failure::usage("--kubernetes found no cluster: KUBERNETES_SERVICE_HOST is not set")
                .hint("run the announcer in a pod, or set KUBECONFIG to a kubeconfig file"));
        }
        let (namespace, origin) = namespace()?;
        if !is_dns_label(&namespace) {
            return Err(Failure::usage(format!("{namespace:?} (from {origin}) is not a valid Kubernetes namespace"))
                .hint("set DEPLOYMENT_ENV to the namespace of the pods: up to 63 lowercase letters, digits and `-`"));
        }
        Ok(Self {
            namespace,
            origin,
            selector: args.selector.as_deref().map(str::trim).filter(|text| !text.is_empty()).map(String::from),
            port,
            timeout: seconds("REDIS_BROADCAST_PODS_TIMEOUT", 60).unwrap_or(TIMEOUT),
            refresh: seconds("REDIS_BROADCAST_PODS_REFRESH", 86_400),
        })
    }

    pub(in crate::commands::announce) fn describe(&self) -> String {
        let selector = self.selector.as_ref().map(|selector| format!(" that match {selector:?}")).unwrap_or_default();
        format!("the pods of namespace {:?}{selector}", self.namespace)
    }

    /// The time between lists when watching is not allowed. By default it grows with the cost of a list.
    pub(super) fn refresh(&self, pods: usize) -> Duration {
        self.refresh.unwrap_or_else(|| Duration::from_secs((pods as u64).div_ceil(100).clamp(1, 5)))
    }
}

/// Returns the namespace and where it was set.
fn namespace() -> Result<(String, &'static str), Failure> {
    let present = |text: String| Some(text.trim().to_string()).filter(|text| !text.is_empty());
    if let Some(namespace) = variable("DEPLOYMENT_ENV").and_then(present) {
        return Ok((namespace, "DEPLOYMENT_ENV"));
    }
    if let Some(namespace) = fs::read_to_string(MOUNTED_NAMESPACE).ok().and_then(present) {
        return Ok((namespace, "the pod's service account"));
    }
    let file = Kubeconfig::from_env().map_err(|error| {
        Failure::usage(super::problem::kubeconfig_error(&error)).hint("check it with `kubectl config view`")
    })?;
    let of_context = file.and_then(|file| {
        let current = file.current_context?;
        file.contexts.into_iter().find(|context| context.name == current)?.context?.namespace
    });
    of_context.and_then(present).map(|namespace| (namespace, "KUBECONFIG")).ok_or_else(|| {
        Failure::usage("--kubernetes found no namespace")
            .detail(format!("DEPLOYMENT_ENV is not set, {MOUNTED_NAMESPACE} is missing, and no KUBECONFIG context has one"))
            .hint("set DEPLOYMENT_ENV to the namespace of the pods; a pod also needs `automountServiceAccountToken: true`")
    })
}

fn is_dns_label(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=63).contains(&text.len()) && text.bytes().all(is_allowed) && !text.starts_with('-') && !text.ends_with('-')
}

/// Reads a variable that holds whole seconds. Like existing announcers, it ignores an invalid value.
fn seconds(name: &str, most: u64) -> Option<Duration> {
    let text = variable(name)?;
    let seconds = whole(text.trim()).filter(|seconds| (1..=most).contains(seconds));
    if seconds.is_none() {
        tracing::warn!("ignoring {name}={text:?}: use a whole number of seconds from 1 to {most}");
    }
    seconds.map(Duration::from_secs)
}
