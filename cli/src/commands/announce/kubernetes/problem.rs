//! Failures of the Kubernetes API, with their remedies.

use std::error::Error;
use std::time::Duration;

use kube::core::Status;

use super::settings::Settings;
use crate::error::Failure;

/// A proxy's error page can be long.
const DETAIL_CHARS_MAX: usize = 400;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// The kubeconfig file or the mounted credentials cannot be used.
    Credentials,
    /// HTTP 400, which only the label selector can cause.
    Selector,
    /// HTTP 401.
    Unauthorized,
    /// HTTP 403.
    Forbidden,
    /// The namespace does not exist.
    NoNamespace,
    /// The watch cannot be resumed: it went silent, or the API no longer has the changes since its version (HTTP 410).
    Expired,
    /// HTTP 429.
    Throttled,
    /// Any other failure, including timeouts.
    Unavailable,
}

/// One failed request.
#[derive(Debug)]
pub(super) struct Problem {
    kind: Kind,
    detail: String,
    retry_after: Duration,
}

impl Problem {
    pub(super) fn new(kind: Kind, detail: &str) -> Self {
        let one_line = detail.trim().chars().map(|c| if c.is_control() { ' ' } else { c });
        Self { kind, detail: one_line.take(DETAIL_CHARS_MAX).collect(), retry_after: Duration::ZERO }
    }

    /// Describes an error with its causes.
    pub(super) fn of_error(kind: Kind, error: &(dyn Error + 'static)) -> Self {
        let mut text = String::new();
        for cause in std::iter::successors(Some(error), |error| (*error).source()).map(ToString::to_string) {
            if !text.contains(&cause) {
                text = if text.is_empty() { cause } else { format!("{text}: {cause}") };
            }
        }
        Self::new(kind, text.trim_start_matches("ServiceError: ").trim_start_matches("HyperError: "))
    }

    pub(super) fn of_status(status: &Status) -> Self {
        let kind = match status.code {
            400 => Kind::Selector,
            401 => Kind::Unauthorized,
            403 => Kind::Forbidden,
            410 => Kind::Expired,
            429 => Kind::Throttled,
            _ => Kind::Unavailable,
        };
        let seconds = status.details.as_ref().map_or(0, |details| details.retry_after_seconds);
        Self::new(kind, &format!("HTTP {}: {}", status.code, status.message)).retry_after_seconds(seconds.into())
    }

    pub(super) fn retry_after_seconds(mut self, seconds: u64) -> Self {
        self.retry_after = self.retry_after.max(Duration::from_secs(seconds));
        self
    }

    pub(super) fn kind(&self) -> Kind {
        self.kind
    }

    pub(super) fn detail(&self) -> &str {
        &self.detail
    }

    /// The delay that the API asked for, or zero.
    pub(super) fn retry_after(&self) -> Duration {
        self.retry_after
    }

    /// Whether only a change of the settings or the cluster can help.
    pub(super) fn is_permanent(&self) -> bool {
        !matches!(self.kind, Kind::Expired | Kind::Throttled | Kind::Unavailable)
    }

    /// The error that ends the command.
    pub(super) fn failure(&self, settings: &Settings) -> Failure {
        let code = if self.kind == Kind::Selector { "usage" } else { self.code() };
        Failure::new(code, self.message(settings)).hint(self.remedy(settings))
    }

    /// Logs the problem as a warning. `consequence` says what the announcer does meanwhile.
    pub(super) fn warn(&self, settings: &Settings, consequence: &str) {
        tracing::warn!(code = self.code(), "{}; {consequence}; {}", self.message(settings), self.remedy(settings));
    }

    fn code(&self) -> &'static str {
        match self.kind {
            Kind::Credentials | Kind::Unauthorized => "kubernetes_unauthorized",
            Kind::Forbidden => "kubernetes_forbidden",
            Kind::NoNamespace => "kubernetes_no_namespace",
            Kind::Selector | Kind::Expired | Kind::Throttled | Kind::Unavailable => "kubernetes_unavailable",
        }
    }

    fn message(&self, settings: &Settings) -> String {
        let Settings { namespace, origin, .. } = settings;
        match (self.kind, &settings.selector) {
            (Kind::Selector, Some(selector)) => format!("--selector {selector:?} is invalid: {}", self.detail),
            (Kind::NoNamespace, _) => format!("the Kubernetes namespace {namespace:?} (from {origin}) does not exist"),
            _ => format!("cannot read the pods of namespace {namespace:?} (from {origin}): {}", self.detail),
        }
    }

    fn remedy(&self, settings: &Settings) -> String {
        let namespace = &settings.namespace;
        match self.kind {
            Kind::Credentials => {
                "set `automountServiceAccountToken: true` on the pod, or outside a pod check the file in KUBECONFIG"
                    .into()
            }
            Kind::Selector if settings.selector.is_some() => {
                "use the syntax of `kubectl get pods --selector`, such as `app=orders` or `tier in (api,worker)`".into()
            }
            Kind::Unauthorized => "the API rejects the token: check that the service account exists, and recreate the \
                                   pod if the account was recreated; outside a pod, renew the credentials in KUBECONFIG"
                .into(),
            Kind::Forbidden => format!(
                "if the namespace is wrong, set DEPLOYMENT_ENV; otherwise run `kubectl -n {namespace} create role \
                 flota-announce --verb=list,watch --resource=pods` and `kubectl -n {namespace} create rolebinding \
                 flota-announce --role=flota-announce --serviceaccount={}`",
                service_account(&self.detail).unwrap_or("NAMESPACE:ACCOUNT")
            ),
            Kind::NoNamespace => {
                "set DEPLOYMENT_ENV to the namespace of the pods, or unset it to use the pod's own".into()
            }
            Kind::Throttled => "the API is overloaded; --selector reduces the size of the answers".into(),
            Kind::Selector | Kind::Expired | Kind::Unavailable => {
                "check the API server, and that network policies allow connections to it".into()
            }
        }
    }
}

impl From<kube::Error> for Problem {
    fn from(error: kube::Error) -> Self {
        match &error {
            kube::Error::Api(status) => Self::of_status(status),
            kube::Error::Auth(_) => Self::of_error(Kind::Credentials, &error),
            _ => Self::of_error(Kind::Unavailable, &error),
        }
    }
}

/// Describes an unusable kubeconfig file.
pub(super) fn kubeconfig_error(error: &kube::config::KubeconfigError) -> String {
    match error {
        // The parser quotes the file, which holds secrets.
        kube::config::KubeconfigError::Parse(_) => "cannot use KUBECONFIG: it is not a valid kubeconfig file".into(),
        _ => format!("cannot use KUBECONFIG: {}", Problem::of_error(Kind::Credentials, error).detail),
    }
}

/// Finds `NAMESPACE:ACCOUNT` in the API's refusal.
fn service_account(refusal: &str) -> Option<&str> {
    let (account, _) = refusal.split_once("\"system:serviceaccount:")?.1.split_once('"')?;
    account.bytes().all(|byte| byte.is_ascii_alphanumeric() || b":.-".contains(&byte)).then_some(account)
}
