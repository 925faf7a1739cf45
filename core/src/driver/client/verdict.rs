//! Converts a handler's result into a verdict on its message.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use core::any::Any;
use core::error::Error;
use core::fmt::{self, Display};
use core::time::Duration;

use crate::op::Verdict;

/// A return type for handlers that use `?` with several error types. `anyhow::Result` works as well.
///
/// `Ok` acknowledges the message, a [`Reject`] dead-letters it, and any other error retries it.
///
/// ```
/// # use flota_core::driver::{HandlerResult, Job};
/// async fn archive(job: Job) -> HandlerResult {
///     let line = job.text()?; // not UTF-8: dead-lettered
///     std::fs::write("last-order.txt", line)?; // I/O error: retried
///     Ok(())
/// }
/// ```
pub type HandlerResult<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

/// A handler error that dead-letters the message immediately, because a retry cannot succeed.
///
/// Return it directly, in a `Box<dyn Error>` such as [`HandlerResult`], or in an `anyhow::Error`. Inside those two it is
/// found anywhere in the chain of causes, so `.context(...)` keeps it. The whole chain becomes the dead letter's reason.
///
/// ```
/// # use flota_core::driver::{Job, Reject};
/// use anyhow::{Context, bail};
///
/// # async fn reserve(_: &str) -> std::io::Result<()> { Ok(()) }
/// async fn handle(job: Job) -> anyhow::Result<()> {
///     let item = job.text().context("reading the order")?; // dead-lettered
///     if item.is_empty() {
///         bail!(Reject::new("the order is empty")); // dead-lettered
///     }
///     reserve(item).await.context("reserving stock")?; // retried
///     Ok(())
/// }
/// ```
///
/// Flota cannot look inside other error types, such as your own enum or `eyre::Report`, so they cause a retry. Box such an
/// error to expose its [`source`](Error::source) chain, or call [`Job::reject`](crate::driver::Job::reject). The handler of a
/// task needs neither.
#[derive(Clone, PartialEq, Eq)]
pub struct Reject(pub String);

/// The name in the `Debug` form of a [`Reject`]. Its address shows that an error has printed one, which no text can imitate.
static REJECT: [u8; 6] = *b"Reject";

impl fmt::Debug for Reject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple(core::str::from_utf8(&REJECT).unwrap_or_default()).field(&self.0).finish()
    }
}

impl Reject {
    /// Creates a rejection with the reason `why`.
    #[must_use]
    pub fn new(why: impl Into<String>) -> Self {
        Self(why.into())
    }
}

impl Display for Reject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Error for Reject {}

/// A type that a handler can return.
///
/// | Handler returns | The message is |
/// | --- | --- |
/// | `()` or `Ok(())` | acknowledged |
/// | an error that is or contains a [`Reject`] | dead-lettered |
/// | any other error | retried |
/// | a [`Verdict`] | settled as the verdict specifies |
///
/// The error's text becomes the reason in logs and dead letters. It includes the causes of a `Box<dyn Error>`, an
/// `Arc<dyn Error + Send + Sync>` or an `io::Error`, and of any error that prints them with `{:#}`, as `anyhow` and
/// `eyre` do. For other types only `Display` is visible: return a [`HandlerResult`] to keep the
/// [`source`](Error::source) chain.
pub trait IntoVerdict {
    /// Converts the handler's result into a verdict.
    fn into_verdict(self) -> Verdict;
}

impl IntoVerdict for Verdict {
    fn into_verdict(self) -> Verdict {
        self
    }
}

impl IntoVerdict for () {
    fn into_verdict(self) -> Verdict {
        Verdict::Done
    }
}

impl<E: Display + 'static> IntoVerdict for Result<(), E> {
    fn into_verdict(self) -> Verdict {
        match self {
            Ok(()) => Verdict::Done,
            Err(error) => failed(&error),
        }
    }
}

/// Returns the verdict for a handler that returned `error`.
pub(crate) fn failed<E: Display + 'static>(error: &E) -> Verdict {
    let reason = describe(error).into();
    if is_rejection(error) { Verdict::Reject { reason } } else { Verdict::Retry { reason, after: None } }
}

/// Returns the verdict for a task that returned `error`. A [`Reject`] counts also inside the application's own type.
#[cfg(feature = "serde")]
pub(in crate::driver) fn failed_task<E: Into<Box<dyn Error + Send + Sync>> + Display + 'static>(error: E) -> Verdict {
    /// Fails when a `Reject` prints itself.
    struct Finder;
    impl fmt::Write for Finder {
        fn write_str(&mut self, text: &str) -> fmt::Result {
            if text.as_ptr() == REJECT.as_ptr() { Err(fmt::Error) } else { Ok(()) }
        }
    }
    let (is_known, error) = (is_rejection(&error), error.into());
    let has_reject = |cause| fmt::write(&mut Finder, format_args!("{cause:#?}")).is_err();
    let reason = describe(&error).into();
    if is_known || chain(&error).any(has_reject) {
        Verdict::Reject { reason }
    } else {
        Verdict::Retry { reason, after: None }
    }
}

/// The error and its causes, outermost first, separated by `: `.
pub(in crate::driver) fn describe<E: Display + 'static>(error: &E) -> String {
    // The alternate form of `anyhow` and `eyre` errors includes their causes.
    let mut text = format!("{error:#}");
    for cause in chain(error).skip(1).map(ToString::to_string) {
        // Many errors repeat their source in their own text.
        let part = format!(": {cause}");
        if text != cause && !text.ends_with(&part) && !text.contains(&format!("{part}: ")) {
            text.push_str(&part);
        }
    }
    text
}

/// Handler errors are only required to implement `Display`, so `source()` is reachable only for known types.
fn as_error(error: &dyn Any) -> Option<&(dyn Error + 'static)> {
    None.or_else(|| error.downcast_ref::<Box<dyn Error + Send + Sync>>().map(|error| &**error as _))
        .or_else(|| error.downcast_ref::<Box<dyn Error + Send>>().map(|error| &**error as _))
        .or_else(|| error.downcast_ref::<Box<dyn Error>>().map(|error| &**error))
        .or_else(|| error.downcast_ref::<alloc::sync::Arc<dyn Error + Send + Sync>>().map(|error| &**error as _))
        .or_else(|| error.downcast_ref::<anyhow::Error>().map(|error| &**error as _))
        .or_else(|| error.downcast_ref::<std::io::Error>().map(|error| error as _))
}

fn is_rejection(error: &dyn Any) -> bool {
    // The downcast of `anyhow` also finds a `Reject` that was attached with `.context(...)`, which is not in the chain.
    error.is::<Reject>()
        || error.downcast_ref::<anyhow::Error>().is_some_and(anyhow::Error::is::<Reject>)
        || chain(error).any(is_reject)
}

/// Whether this link of a chain is a [`Reject`], or a wrapper that stands in for one and omits it from the chain.
fn is_reject(error: &(dyn Error + 'static)) -> bool {
    let error = error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref).map_or(error, |inner| inner);
    // `?` between `anyhow::Error` and `Box<dyn Error>` wraps the error in a private type of `anyhow`. That type cannot be
    // downcast, but it forwards `Display` and the alternate `Debug` form, which includes the name of the type.
    let prints_as_reject = || format!("{error:#?}") == format!("{:#?}", Reject(error.to_string()));
    error.is::<Reject>() || (error.source().is_none() && prints_as_reject())
}

/// The error followed by its causes. Empty if [`as_error`] does not know the type.
fn chain(error: &dyn Any) -> impl Iterator<Item = &(dyn Error + 'static)> {
    /// Ends a cyclic chain.
    const MAX_DEPTH: usize = 32;
    core::iter::successors(as_error(error), |error| (*error).source()).take(MAX_DEPTH)
}

pub(crate) fn retry(reason: &str) -> Verdict {
    Verdict::Retry { reason: reason.into(), after: None }
}

/// Returns the verdict for a handler that panicked with `payload`.
pub(super) fn panicked(payload: &(dyn Any + Send)) -> Verdict {
    let literal = payload.downcast_ref::<&str>().copied();
    let message = literal.or_else(|| payload.downcast_ref::<String>().map(String::as_str));
    retry(&format!("handler panicked: {}", message.unwrap_or("(the panic payload is not a string)")))
}

/// Returns the verdict for a handler that exceeded its timeout.
pub(crate) fn overdue(limit: Duration) -> Verdict {
    let (seconds, ms) = (limit.as_secs(), limit.as_millis());
    let limit = if limit.subsec_millis() == 0 { format!("{seconds} s") } else { format!("{ms} ms") };
    retry(&format!("handler timeout after {limit}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reason(verdict: Verdict) -> String {
        match verdict {
            Verdict::Retry { reason, after: None } => format!("retry {reason}"),
            Verdict::Reject { reason } => format!("reject {reason}"),
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn handler_results_map_to_the_documented_verdicts() {
        assert_eq!(().into_verdict(), Verdict::Done);
        assert_eq!(Ok::<_, fmt::Error>(()).into_verdict(), Verdict::Done);
        assert_eq!(reason(Err("later").into_verdict()), "retry later");
        assert_eq!(reason(Err(Reject::new("bad")).into_verdict()), "reject bad");
        assert_eq!(Verdict::Release { started: true }.into_verdict(), Verdict::Release { started: true });
    }

    #[test]
    fn a_rejection_is_found_in_a_box() {
        let shared: Result<(), Box<dyn Error + Send + Sync>> = Err(Reject::new("bad").into());
        assert_eq!(reason(shared.into_verdict()), "reject bad");
        let local: Result<(), Box<dyn Error>> = Err(Reject::new("bad").into());
        assert_eq!(reason(local.into_verdict()), "reject bad");
        let other: Result<(), Box<dyn Error>> = Err("later".into());
        assert_eq!(reason(other.into_verdict()), "retry later");
    }

    fn verdict_of<E: Display + 'static>(error: E) -> String {
        reason(Err::<(), E>(error).into_verdict())
    }

    #[test]
    fn a_rejection_is_found_through_anyhow() {
        let bad = || anyhow::Error::from(Reject::new("bad"));
        assert_eq!(verdict_of(bad()), "reject bad");
        assert_eq!(verdict_of(bad().context("parse").context("order 7")), "reject order 7: parse: bad");
        assert_eq!(verdict_of(anyhow::anyhow!("no such user").context(Reject::new("bad"))), "reject bad: no such user");
        assert_eq!(verdict_of(anyhow::anyhow!("bad").context("parse")), "retry parse: bad");
    }

    #[test]
    fn a_rejection_survives_conversion_between_anyhow_and_a_box() {
        type Boxed = Box<dyn Error + Send + Sync>;
        let bad = || anyhow::Error::from(Reject::new("bad"));
        assert_eq!(verdict_of(Boxed::from(bad())), "reject bad");
        assert_eq!(verdict_of(Boxed::from(bad().context("parse"))), "reject parse: bad");
        assert_eq!(verdict_of(anyhow::Error::from_boxed(Reject::new("bad").into())), "reject bad");
        // Printing a rejection's text does not make an error one.
        assert_eq!(verdict_of(Boxed::from(anyhow::anyhow!("{}", Reject::new("bad")))), "retry bad");
        assert_eq!(verdict_of(Boxed::from(format!("{:#?}", Reject::new("bad"))))[..5], *"retry");
    }

    #[test]
    fn a_rejection_is_found_among_the_sources() {
        #[derive(Debug)]
        struct Invalid(Reject);
        impl Display for Invalid {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("invalid order")
            }
        }
        impl Error for Invalid {
            fn source(&self) -> Option<&(dyn Error + 'static)> {
                Some(&self.0)
            }
        }
        let invalid = || Invalid(Reject::new("bad"));
        assert_eq!(verdict_of(Box::<dyn Error>::from(invalid())), "reject invalid order: bad");
        assert_eq!(verdict_of(anyhow::Error::from(invalid())), "reject invalid order: bad");
        assert_eq!(verdict_of(std::io::Error::other(Reject::new("bad"))), "reject bad");
    }

    #[cfg(feature = "serde")]
    #[test]
    fn a_task_finds_a_rejection_in_a_field_of_its_own_error() {
        #[derive(Debug)]
        enum Own {
            Final(Reject),
            Passing(String),
        }
        impl Display for Own {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {
                    Self::Final(reject) => write!(f, "declined: {reject}"),
                    Self::Passing(text) => f.write_str(text),
                }
            }
        }
        impl Error for Own {}
        let own = || Own::Final(Reject::new("bad"));
        assert_eq!(reason(failed_task(own())), "reject declined: bad");
        assert_eq!(reason(failed_task(anyhow::Error::from(own()).context("pay"))), "reject pay: declined: bad");
        assert_eq!(reason(failed_task(anyhow::anyhow!("no").context(Reject::new("bad")))), "reject bad: no");
        assert_eq!(reason(failed_task(Own::Passing("Reject".into()))), "retry Reject");
        assert_eq!(reason(failed_task("later")), "retry later");
    }

    #[derive(Debug)]
    struct Layer(&'static str, Option<Box<Self>>);

    impl Display for Layer {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str(self.0)
        }
    }

    impl Error for Layer {
        fn source(&self) -> Option<&(dyn Error + 'static)> {
            self.1.as_deref().map(|cause| cause as _)
        }
    }

    #[test]
    fn the_reason_names_each_cause_once() {
        for top in ["charge", "charge: query", "charge: query: refused"] {
            let error = || Layer(top, Some(Layer("query", Some(Layer("refused", None).into())).into()));
            assert_eq!(describe(&Box::<dyn Error>::from(error())), "charge: query: refused");
            assert_eq!(describe(&Box::<dyn Error + Send + Sync>::from(error())), "charge: query: refused");
            assert_eq!(describe(&std::io::Error::other(error())), "charge: query: refused");
        }
    }

    #[test]
    fn causes_in_the_alternate_form_are_kept() {
        struct Report;
        impl Display for Report {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(if f.alternate() { "charge: refused" } else { "charge" })
            }
        }
        assert_eq!(reason(Err(Report).into_verdict()), "retry charge: refused");
    }

    #[test]
    fn panics_and_timeouts_are_named() {
        let payload: Box<dyn Any + Send> = Box::new("oh");
        assert_eq!(reason(panicked(&*payload)), "retry handler panicked: oh");
        let payload: Box<dyn Any + Send> = Box::new(String::from("no"));
        assert_eq!(reason(panicked(&*payload)), "retry handler panicked: no");
        assert_eq!(reason(overdue(Duration::from_secs(25))), "retry handler timeout after 25 s");
        assert_eq!(reason(overdue(Duration::from_millis(1_500))), "retry handler timeout after 1500 ms");
    }
}
