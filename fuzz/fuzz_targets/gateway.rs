//! The gateway's parsers and their oracle. The command is no library, so its files are included.
#![allow(dead_code, reason = "each target uses a part")]

#[path = "../../cli/src/commands/gateway/batch.rs"]
mod batch;
#[path = "../../cli/src/commands/gateway/budget.rs"]
mod budget;
#[path = "../../cli/src/http_headers.rs"]
pub(crate) mod http_headers;
#[path = "../../cli/src/commands/gateway/item.rs"]
mod item;
#[path = "../../cli/src/commands/gateway/oracle.rs"]
pub(crate) mod oracle;
