//! Flags of `send`, `consume` and `tail`.

use std::ffi::OsString;
use std::time::Duration;

use clap::{ArgGroup, Args, ValueEnum};
use flota_core::time::Wall;

use super::controls::PriorityArgs;
use super::examples;
use super::fleet::FleetArgs;
use super::limits::LimitArgs;
use super::lines::LineArgs;
use super::metrics::MetricsArgs;
use super::source::SourceArgs;
use super::values::{count, due_time, header, name, positive_seconds, rate, seconds};

/// Send messages to a topic
///
/// The topic is created on first use. Messages without a key are spread over all brokers. The command waits until a
/// broker has stored each message, then prints a summary. The exit status is 1 if any message was not sent.
#[derive(Debug, Args)]
#[command(after_help = examples(&[
    ("Send one message", r#"flota send orders "4 apples""#),
    ("Send each line of a file as a message", "flota send orders < orders.jsonl"),
    ("Send a whole file as one message", "flota send invoices - < invoice.pdf"),
    ("Keep one customer's messages in order", r#"flota send orders "4 apples" --key customer-42 --partitions 8"#),
    ("Deliver a message in 10 minutes", r#"flota send reminders "call back" --delay 10m"#),
    ("Deliver a message at a given time", r#"flota send reminders "call back" --at 2030-03-01T09:00:00Z"#),
    ("Keep the id, to cancel the message later", r#"id=$(flota send reminders "call back" --delay 1h --print-ids)"#),
    ("Wait until a replica has the message", r#"flota send payments "invoice 4711" --replicas 1"#),
]))]
pub(crate) struct SendArgs {
    /// The topic to send to
    #[arg(value_parser = name)]
    pub(crate) topic: String,
    /// The message body, or `-` to read all of standard input as one message [default: one message per line of standard
    /// input]
    pub(crate) body: Option<OsString>,
    #[command(flatten)]
    pub(crate) lines: LineArgs,
    /// The message key; messages with the same key go to the same partition of the same broker [default: no key]
    #[arg(long)]
    pub(crate) key: Option<String>,
    /// The number of partitions per broker, 1 to 1000; the send fails if the topic already has a different number
    /// [default: the topic's current number, or 1]
    #[arg(long, value_name = "N", value_parser = count::<u32>(1..=1000))]
    pub(crate) partitions: Option<u32>,
    /// Delay delivery by DURATION, such as 30s or 2h; the broker stores the message until then [default: no delay]
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    pub(crate) delay: Option<Duration>,
    /// Delay delivery until TIME on the broker's clock, such as 2030-03-01T09:00:00+01:00 (RFC 3339); a time without a
    /// zone is in UTC [default: no delay]
    #[arg(long, value_name = "TIME", value_parser = due_time, conflicts_with_all = ["delay", "debounce"])]
    pub(crate) at: Option<Wall>,
    /// Delay delivery by DURATION, such as 5s, and replace the waiting message that has the same --key, so that a burst
    /// yields only its last message [default: off]
    #[arg(long, value_name = "DURATION", value_parser = positive_seconds, requires = "key", conflicts_with = "delay")]
    pub(crate) debounce: Option<Duration>,
    /// Expire the message DURATION after it is stored, such as 10m; consumers skip expired messages [default: never]
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    pub(crate) expires: Option<Duration>,
    /// An idempotency key: messages with the same NAME get the same id. Only consumers that use --dedupe skip
    /// duplicates [default: a new id for each message]
    #[arg(long, value_name = "NAME", requires = "body")]
    pub(crate) unique: Option<String>,
    /// Wait until N replicas of the broker have each message, 0 to 100; the exit status is 1 if they have not confirmed
    /// it within --wait [default: 0, wait only for the primary]
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = count::<u32>(0..=100))]
    pub(crate) replicas: Option<u32>,
    /// Never move a key to another broker, even while its own is unavailable; requires a fixed fleet (--broker)
    #[arg(long)]
    pub(crate) strict: bool,
    /// Add a header to each message, as NAME=VALUE or "NAME: VALUE"; may be repeated
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = header)]
    pub(crate) headers: Vec<(String, String)>,
    /// Print the id of each stored message, one per line in input order; a failed message prints nothing. The summary
    /// goes to standard error. With --json, each id is an object with its input line, and the summary follows them
    #[arg(long)]
    pub(crate) print_ids: bool,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Print the summary as JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) monitoring: MetricsArgs,
}

/// The unit of ordering.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum OrderBy {
    /// Handle messages with the same key one at a time
    Key,
    /// Handle all messages of a partition one at a time
    Partition,
}

/// The position at which reading starts.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum From {
    /// Start at the oldest stored message
    Start,
    /// Read only new messages
    Now,
}

/// Consume a topic: print each message, run a command for it, or post it to a URL
///
/// Without --exec or --post, a message is acknowledged once it is written to standard output. To take only some
/// messages, use --max instead of `| head`.
///
/// With --exec, CMD runs in `sh -c` with the message body on standard input. Exit status 0 acknowledges the message;
/// any other status schedules a retry with exponential backoff. If CMD cannot start, the consumer releases the message
/// and pauses. The output of CMD is forwarded (to standard error with --json), and the consumer stops if its standard
/// output is closed. Processes that CMD starts are killed when CMD or the consumer ends.
///
/// CMD gets these environment variables: FLOTA_ID, FLOTA_ENTRY, FLOTA_TOPIC, FLOTA_GROUP, FLOTA_BROKER,
/// FLOTA_PARTITION, FLOTA_ATTEMPT, FLOTA_DELIVERIES, FLOTA_KEY (if the message has a key), FLOTA_FENCE (with
/// --partitioned) and one FLOTA_HEADER_NAME for each header. Broker credentials are removed from its environment.
///
/// With --post, the response is the verdict: 2xx acknowledges the message, 422 dead-letters it, 429 or 503 with
/// Retry-After postpones it, and any other status schedules a retry. While the application is down, messages wait and
/// use no attempts. Each request has headers such as Flota-Id, Flota-Attempt, Flota-Key and Flota-Header-NAME, with
/// percent-encoded values. A request whose connection closes without a response is repeated within --rate and --limit,
/// and never with --max-deliveries 1.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("handler").args(["exec", "post"])))]
#[command(after_help = examples(&[
    ("Print messages until you press Ctrl-C", "flota consume orders --group billing"),
    ("Print the backlog as JSON, then exit", "flota consume orders --group audit --json --idle 2s"),
    ("Run a script for each message, eight at a time", "flota consume orders -g billing --exec ./bill.sh --concurrency 8"),
    ("Post each message to an application", "flota consume jobs -g app --post http://127.0.0.1:3000/ --content-type auto"),
    ("Call an API at most ten times a second in all workers", "flota consume orders -g billing --exec ./bill.sh --limit api --limit-rate 10"),
    ("Handle nine urgent messages for each bulk one", "flota consume urgent -g mail --exec ./mail.sh --weight 9 --also bulk=1"),
    ("Postpone a message whose script exits with 75", "flota consume orders -g billing --exec ./bill.sh --snooze-exit 75"),
    ("Handle the messages of each key in order", "flota consume orders -g billing --order key --exec ./bill.sh"),
]))]
pub(crate) struct ConsumeArgs {
    #[command(flatten)]
    pub(crate) source: SourceArgs,
    /// With --stream, the field NAME of each entry is the body, unchanged; an entry without it becomes a dead letter
    /// [default: a JSON object of all fields]
    #[arg(long, value_name = "NAME", conflicts_with = "topic", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) body_field: Option<String>,
    /// The consumer group; each group gets every message, and its consumers share the work
    #[arg(short, long, value_parser = name)]
    pub(crate) group: String,
    /// Assign each partition to one consumer at a time; all consumers of the group must use this mode
    #[arg(long)]
    pub(crate) partitioned: bool,
    /// Handle messages in order, per key or per partition; implies --partitioned [default: unordered]
    #[arg(long, value_name = "BY", value_enum, ignore_case = true)]
    pub(crate) order: Option<OrderBy>,
    /// While a message waits for a retry, hold back the later messages of its key or partition; by default they
    /// overtake it
    #[arg(long, requires = "order")]
    pub(crate) block_retries: bool,
    /// The maximum number of messages fetched but not yet acknowledged [default: --concurrency plus 10 ms of work]
    #[arg(long, value_name = "N", value_parser = count::<u32>(1..))]
    pub(crate) in_flight: Option<u32>,
    /// Where a new group starts; an existing group keeps its position
    #[arg(long, value_enum, ignore_case = true, default_value_t = From::Start)]
    pub(crate) from: From,
    /// Take over the messages of a consumer that has been unresponsive for DURATION [default: 30s; with --partitioned
    /// 15s, minimum 3s]
    #[arg(long, value_name = "DURATION", value_parser = positive_seconds)]
    pub(crate) claim_after: Option<Duration>,
    /// Dead-letter a message after N failed attempts
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = count::<u32>(1..))]
    pub(crate) max_deliveries: u32,
    /// The delay before the first retry; it doubles with each attempt, and a retry waits between half and all of it
    /// [default: 1s, or --retry-max-delay if that is shorter]
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    pub(crate) retry_delay: Option<Duration>,
    /// The longest delay before a retry [default: 5m, or --retry-delay if that is longer]
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    pub(crate) retry_max_delay: Option<Duration>,
    /// Skip messages whose id this group has handled in the last DURATION, such as 10m [default: off]
    #[arg(long, value_name = "DURATION", value_parser = positive_seconds)]
    pub(crate) dedupe: Option<Duration>,
    /// Start at most N messages per second, evenly spaced, such as 10 or 0.5; the limit is for this process, unlike
    /// --limit-rate [default: no limit]
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = rate)]
    pub(crate) rate: Option<f64>,
    /// Exit after N messages, counting each retry and each snooze by a handler [default: no limit]
    #[arg(long, value_name = "N", value_parser = count::<u64>(1..))]
    pub(crate) max: Option<u64>,
    /// Exit after DURATION without a message, such as 500ms or 30s; the exit status is 1 if a broker cannot be read
    /// [default: keep waiting]
    #[arg(long, value_name = "DURATION", value_parser = positive_seconds)]
    pub(crate) idle: Option<Duration>,
    /// Run this shell command for each message, with the body on standard input [default: print the body]
    #[arg(long, value_name = "CMD")]
    pub(crate) exec: Option<OsString>,
    /// Send each message to this http:// or https:// URL in a POST request [default: print the body]
    #[arg(long, value_name = "URL", conflicts_with_all = ["snooze_exit", "snooze_for", "reject_exit"])]
    pub(crate) post: Option<String>,
    /// The Content-Type with which --post sends a message that has none; `auto` is application/json if the body is JSON
    /// [default: application/octet-stream]
    #[arg(long, value_name = "auto|TYPE", requires = "post", conflicts_with = "exec")]
    pub(crate) content_type: Option<String>,
    /// The maximum number of --exec commands or --post requests at once
    #[arg(long, value_name = "N", default_value_t = 1, requires = "handler", value_parser = count::<u32>(1..))]
    pub(crate) concurrency: u32,
    /// Kill a command and its descendants, or abort a request, after DURATION, and retry the message
    #[arg(long, value_name = "DURATION", default_value = "25s", requires = "handler", value_parser = positive_seconds)]
    pub(crate) handler_timeout: Duration,
    /// Postpone the message without using an attempt if the command exits with STATUS, such as 75 [default: none]
    #[arg(long, value_name = "STATUS", requires = "exec", value_parser = count::<u8>(1..=125))]
    pub(crate) snooze_exit: Option<u8>,
    /// How long --snooze-exit postpones a message, unless the last line of the command's standard error is a duration
    /// with a unit, such as 90s
    #[arg(long, value_name = "DURATION", default_value = "30s", requires = "snooze_exit", value_parser = positive_seconds)]
    pub(crate) snooze_for: Duration,
    /// Dead-letter the message at once if the command exits with STATUS, such as 65 [default: none]
    #[arg(long, value_name = "STATUS", requires = "exec", value_parser = count::<u8>(1..=125))]
    pub(crate) reject_exit: Option<u8>,
    /// Record each job's state for DURATION, such as 1h, and obey `flota job cancel`; the first 64 KiB of the command's
    /// standard output or of the response are also the job's result [default: off]
    #[arg(long, value_name = "DURATION", value_parser = positive_seconds)]
    pub(crate) track: Option<Duration>,
    /// Print one JSON object per message
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) limit: LimitArgs,
    #[command(flatten)]
    pub(crate) priorities: PriorityArgs,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    #[command(flatten)]
    pub(crate) monitoring: MetricsArgs,
}

impl ConsumeArgs {
    /// Whether messages go to a handler instead of standard output.
    pub(crate) fn has_handler(&self) -> bool {
        self.exec.is_some() || self.post.is_some()
    }

    /// Whether each partition has one consumer at a time.
    pub(crate) fn is_exclusive(&self) -> bool {
        self.partitioned || self.order.is_some()
    }
}

/// Print the messages of a topic without consuming them
///
/// No group is created and nothing is acknowledged. By default a topic deletes a message once every group has processed
/// it, so tail can miss messages that are consumed quickly. Use `flota topic retain` to keep them longer.
#[derive(Debug, Args)]
#[command(after_help = examples(&[
    ("Follow new messages", "flota tail orders"),
    ("Print ten stored messages as JSON", "flota tail orders --from start --max 10 --json"),
]))]
pub(crate) struct TailArgs {
    #[command(flatten)]
    pub(crate) source: SourceArgs,
    /// Where to start reading
    #[arg(long, value_enum, ignore_case = true, default_value_t = From::Now)]
    pub(crate) from: From,
    /// Exit after N messages [default: no limit]
    #[arg(long, value_name = "N", value_parser = count::<u64>(1..))]
    pub(crate) max: Option<u64>,
    /// Exit after DURATION without a message, such as 500ms or 30s; the exit status is 1 if a broker cannot be read
    /// [default: keep waiting]
    #[arg(long, value_name = "DURATION", value_parser = positive_seconds)]
    pub(crate) idle: Option<Duration>,
    #[command(flatten)]
    pub(crate) fleet: FleetArgs,
    /// Print one JSON object per message
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) monitoring: MetricsArgs,
}
