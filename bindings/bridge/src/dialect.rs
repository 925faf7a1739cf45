//! How a host spells names and durations.

/// The client's texts that name Rust items or flags, each with the host's wording and the option that `{}` stands for.
pub(crate) const PHRASES: &[(&str, &str, &str)] = &[
    ("; `Client::ready_within` gives the cause", "", ""),
    (", or its driver task has stopped", ", or has failed", ""),
    (" (`Admin::cancel`)", "", ""),
    (" (limits.backlog_ops, limits.backlog_bytes)", "", ""),
    (" (limits.headers)", "", ""),
    (" (limits.subscriptions)", "", ""),
    ("its handler is stopped", "its handler is asked to stop", ""),
    ("raise Limits::brokers", "use fewer brokers", ""),
    ("limits.body_bytes", "option {}", "body_bytes"),
    ("`Message::key` or `Topic::send_json_with_key`", "the option {}", "key"),
    ("`handler_timeout`", "`{}`", "handler_timeout"),
    ("(--tls-cert, --tls-key)", "(option {})", "tls.cert_file"),
    ("or --tls-ca", "or the option {}", "tls.ca_file"),
    ("(--password-file)", "(option {})", "password_file"),
    ("(--tls-server-name)", "(option {})", "tls.server_name"),
    ("(--tls)", "(option {})", "tls"),
    ("(--dedupe)", "(option {})", "dedupe"),
    ("(--replicas)", "(option {})", "replicas"),
    ("(--keep for", "(option {} for", "keep"),
    (" (for `flota recur`, --fleet-name)", "", ""),
    ("name with --name", "name with the option {}", "name"),
    ("pass --announce-key-file", "set the option {}", "announce_key_file"),
    ("widen --allow", "widen the option {}", "allow"),
    ("add it to --bootstrap", "add it to the option {}", "bootstrap"),
];

const PYTHON_TYPES: &[(&str, &str)] = &[
    ("a date object", "a datetime with a time zone,"),
    ("an object", "a dict"),
    ("this object", "this dict"),
    ("true", "True"),
    ("false", "False"),
];

/// The conventions of a host language.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// Names in camel case, and durations in milliseconds.
    JavaScript,
    /// Names in snake case, and durations in seconds.
    Python,
}

impl Dialect {
    /// Spells a name that is given in snake case.
    pub(crate) fn spell(self, name: &str) -> String {
        self.letters(name).collect()
    }

    pub(crate) fn letters(self, name: &str) -> impl Iterator<Item = char> {
        let mut letters = name.chars();
        std::iter::from_fn(move || match letters.next()? {
            '_' if self == Self::JavaScript => letters.next().map(|letter| letter.to_ascii_uppercase()),
            letter => Some(letter),
        })
    }

    /// The unit of a duration that is a bare number, and how many of them make a second.
    pub(crate) fn time_unit(self) -> (&'static str, f64) {
        match self {
            Self::JavaScript => ("milliseconds", 1_000.0),
            Self::Python => ("seconds, a timedelta", 1.0),
        }
    }

    /// Rewrites the description of a type, which is given in the terms of JSON.
    pub(crate) fn name_types(self, text: &str) -> String {
        let terms = if self == Self::Python { PYTHON_TYPES } else { &[] };
        terms.iter().fold(text.into(), |text, (json, host)| text.replace(json, host))
    }

    /// Whether the host has this one of the options that hosts read themselves.
    pub(crate) fn has_option(self, name: &str) -> bool {
        self == Self::JavaScript || name == "pool"
    }

    /// Rewrites a text of the client in the host's terms.
    pub(crate) fn translate(self, text: &str) -> String {
        let found = PHRASES.iter().filter(|(phrase, ..)| text.contains(phrase));
        found.fold(text.into(), |text, (phrase, wording, option)| {
            text.replace(phrase, &wording.replace("{}", &self.spell(option)))
        })
    }
}
