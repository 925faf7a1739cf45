//! Compiles the Rust examples of the README and the manual as doctests. The example programs are in `src/bin`.
//!
//! The pages are included here because this crate is not published: a published crate cannot include a file from outside
//! its folder.

pub mod propagator;
pub mod summary;

#[cfg(doctest)]
mod pages {
    macro_rules! pages {
        ($($name:ident: $path:literal,)*) => { $(#[doc = include_str!($path)] struct $name;)* };
    }

    pages! {
        Readme: "../../README.md",
        AsyncStdReadme: "../../runtime-async-std/README.md",
        TokioReadme: "../../runtime-tokio/README.md",
        Broadcast: "../../docs/broadcast.md",
        Configuration: "../../docs/configuration.md",
        Connecting: "../../docs/connecting.md",
        Consuming: "../../docs/consuming.md",
        Deduplication: "../../docs/deduplication.md",
        Diagnostics: "../../docs/diagnostics.md",
        Embedding: "../../docs/embedding.md",
        Errors: "../../docs/errors.md",
        ExistingStreams: "../../docs/existing-streams.md",
        GettingStarted: "../../docs/getting-started.md",
        Health: "../../docs/health.md",
        JobStatus: "../../docs/job-status.md",
        Limits: "../../docs/limits.md",
        ListQueues: "../../docs/list-queues.md",
        Monitoring: "../../docs/monitoring.md",
        Operations: "../../docs/operations.md",
        Ordering: "../../docs/ordering.md",
        Recipes: "../../docs/recipes.md",
        Recurring: "../../docs/recurring.md",
        Replication: "../../docs/replication.md",
        RequestReply: "../../docs/request-reply.md",
        Retries: "../../docs/retries.md",
        Scheduling: "../../docs/scheduling.md",
        Sending: "../../docs/sending.md",
        Shutdown: "../../docs/shutdown.md",
        Simulating: "../../docs/simulating.md",
        Tasks: "../../docs/tasks.md",
        Testing: "../../docs/testing.md",
        Tls: "../../docs/tls.md",
        Tracing: "../../docs/tracing.md",
    }
}
