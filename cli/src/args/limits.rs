//! The flags of `consume` for shared limits and tenants.

use clap::error::ErrorKind;
use clap::{ArgGroup, ArgMatches, Args, Command, FromArgMatches};
use flota_tokio::Limit;

use super::values::{count, name, rate};

#[derive(Debug, Args)]
#[command(next_help_heading = "Shared limits and tenants")]
#[command(group(ArgGroup::new("limit_numbers").multiple(true).requires("limit")))]
#[command(group(ArgGroup::new("tenant_numbers").multiple(true).args(["limit_rate", "limit_concurrency_each"])))]
struct Flags {
    /// Let tenants take turns, so that one with a backlog does not delay the others; each message key or header value is a
    /// tenant [default: oldest message first]
    #[arg(long, value_name = "key|header:NAME", value_parser = per)]
    fair: Option<Per>,
    /// Share a limit with all workers that use NAME, whatever their topic and group. May be repeated; the --limit-* flags
    /// after each then belong to it [default: no limit]
    #[arg(long, value_name = "NAME", value_parser = name, requires = "limit_numbers")]
    limit: Vec<String>,
    /// Start at most N messages per second in all those workers together, such as 10 or 0.5 [default: no limit]
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = rate, group = "limit_numbers")]
    limit_rate: Vec<f64>,
    /// Handle at most N messages at once in all those workers together [default: no limit]
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = count::<u32>(1..), group = "limit_numbers")]
    limit_concurrency: Vec<u32>,
    /// Handle at most N messages of each tenant of --limit-per at once [default: no limit]
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = count::<u32>(1..), group = "limit_numbers", requires = "limit_per")]
    limit_concurrency_each: Vec<u32>,
    /// Apply --limit-rate and --limit-concurrency-each to each message key or header value; a tenant over its limit waits,
    /// and others go on [default: one rate for all messages]
    #[arg(long, value_name = "key|header:NAME", value_parser = per, requires = "tenant_numbers")]
    limit_per: Vec<Per>,
}

/// The [`Flags`], with each `--limit-*` applied to its limit.
#[derive(Debug)]
pub(crate) struct LimitArgs {
    pub(crate) fair: Option<Per>,
    pub(crate) limits: Vec<Limit>,
}

#[derive(Clone, Debug)]
pub(crate) enum Per {
    Key,
    Header(String),
}

fn per(text: &str) -> Result<Per, String> {
    match text.split_once(':').map(|(kind, name)| (kind.trim(), name.trim())) {
        None if text.trim().eq_ignore_ascii_case("key") => Ok(Per::Key),
        Some((kind, name)) if kind.eq_ignore_ascii_case("header") && !name.is_empty() => Ok(Per::Header(name.into())),
        _ => Err("expected `key` or `header:NAME`, such as header:tenant".to_string()),
    }
}

/// The limits of a command line. A name that is repeated continues its limit.
struct Limits<'a> {
    matches: &'a ArgMatches,
    names: &'a [String],
    limits: Vec<(&'a String, Limit)>,
}

impl<'a> Limits<'a> {
    fn new(matches: &'a ArgMatches, names: &'a [String]) -> Self {
        let distinct = names.iter().enumerate().filter(|(at, name)| !names[..*at].contains(name));
        Self { matches, names, limits: distinct.map(|(_, name)| (name, Limit::new(name))).collect() }
    }

    /// Applies each value of the flag `id` to the limit that precedes it, or to the only one.
    fn apply<T>(&mut self, id: &str, values: Vec<T>, set: impl Fn(Limit, T) -> Limit) -> Result<(), clap::Error> {
        let positions = |id| self.matches.indices_of(id).into_iter().flatten();
        for (position, value) in positions(id).zip(values) {
            let owner = positions("limit").zip(self.names).take_while(|(at, _)| *at < position).last();
            let owner = owner.map(|(_, name)| name).or(self.names.first().filter(|_| self.limits.len() == 1));
            let Some((_, limit)) = self.limits.iter_mut().find(|(name, _)| Some(*name) == owner) else {
                let message = format!("with several limits, --{} must follow its --limit", id.replace('_', "-"));
                return Err(clap::Error::raw(ErrorKind::ArgumentConflict, message));
            };
            *limit = set(limit.clone(), value);
        }
        Ok(())
    }
}

impl FromArgMatches for LimitArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let flags = Flags::from_arg_matches(matches)?;
        let mut limits = Limits::new(matches, &flags.limit);
        limits.apply("limit_rate", flags.limit_rate, Limit::rate)?;
        limits.apply("limit_concurrency", flags.limit_concurrency, Limit::concurrency)?;
        limits.apply("limit_concurrency_each", flags.limit_concurrency_each, Limit::concurrency_each)?;
        limits.apply("limit_per", flags.limit_per, |limit, per| match per {
            Per::Key => limit.per_key(),
            Per::Header(name) => limit.per_header(&name),
        })?;
        Ok(Self { fair: flags.fair, limits: limits.limits.into_iter().map(|(_, limit)| limit).collect() })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|parsed| *self = parsed)
    }
}

impl Args for LimitArgs {
    fn augment_args(command: Command) -> Command {
        Flags::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Flags::augment_args_for_update(command)
    }
}
