//! Compiles the Rust examples of the README and the manual as doctests. The example programs are in `src/bin`.
//!
//! The pages are included here because this crate is not published: a published crate cannot include a file from outside
//! its folder.

pub mod propagator;

#[cfg(doctest)]
mod user_guide {
    #[doc = include_str!("../../README.md")]
    struct Readme;

    #[doc = include_str!("../../docs/getting-started.md")]
    struct GettingStarted;

    #[doc = include_str!("../../docs/work-queues.md")]
    struct WorkQueues;

    #[doc = include_str!("../../docs/ordering.md")]
    struct Ordering;

    #[doc = include_str!("../../docs/replication.md")]
    struct Replication;

    #[doc = include_str!("../../docs/broadcast.md")]
    struct Broadcast;

    #[doc = include_str!("../../docs/request-reply.md")]
    struct RequestReply;

    #[doc = include_str!("../../docs/list-queues.md")]
    struct ListQueues;

    #[doc = include_str!("../../docs/configuration.md")]
    struct Configuration;

    #[doc = include_str!("../../docs/monitoring.md")]
    struct Monitoring;

    #[doc = include_str!("../../docs/connecting.md")]
    struct Connecting;

    #[doc = include_str!("../../docs/diagnostics.md")]
    struct Diagnostics;

    #[doc = include_str!("../../docs/doctor.md")]
    struct Doctor;

    #[doc = include_str!("../../docs/health.md")]
    struct Health;

    #[doc = include_str!("../../docs/metrics.md")]
    struct Metrics;

    #[doc = include_str!("../../docs/tracing.md")]
    struct Tracing;
}

#[cfg(doctest)]
mod reference {
    #[doc = include_str!("../../docs/embedding.md")]
    struct Embedding;
}

#[cfg(doctest)]
mod testing {
    #[doc = include_str!("../../docs/testing.md")]
    struct Testing;
}

#[cfg(doctest)]
mod packages {
    #[doc = include_str!("../../runtime-tokio/README.md")]
    struct Tokio;

    #[doc = include_str!("../../runtime-async-std/README.md")]
    struct AsyncStd;
}

#[cfg(doctest)]
mod simulator {
    #[doc = include_str!("../../docs/simulator.md")]
    struct Simulator;
}
