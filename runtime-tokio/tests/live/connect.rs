//! TLS, broker URLs, password files and slow resolvers, against real servers.

mod conformance;
mod fixtures;
mod resets;
mod resolvers;
mod tls;
mod tokens;
mod urls;
