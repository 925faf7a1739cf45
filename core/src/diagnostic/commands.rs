//! The `flota` commands that diagnostics suggest, in a form that can be pasted.

#[cfg(feature = "std")]
use alloc::format;
use alloc::string::String;

/// `flota SUBCOMMAND ARGUMENTS` in backticks.
pub(crate) fn command(subcommand: &str, arguments: &[&str]) -> String {
    crate::text::command(subcommand, arguments, &[])
}

#[cfg(feature = "std")]
impl super::Diagnostic {
    /// Adds the namespace to the suggested commands, which would otherwise act outside it.
    pub(crate) fn in_namespace(mut self, namespace: &str) -> Self {
        let name = namespace.strip_suffix(':').unwrap_or(namespace);
        // Other messages can quote a handler or a server.
        let text = if self.code == "partitions_differ" { Some(&mut self.message) } else { self.remedy.as_mut() };
        if let Some(text) = text {
            if let Some(at) = end_of_flags(text) {
                text.insert_str(at, &format!(" --namespace={}", crate::text::shell_word(name)));
            }
            let store = crate::key::STORE;
            *text = text.replace(&format!("`DEL {store}`"), &format!("`DEL {name}:{store}`"));
        }
        self
    }
}

/// Where a flag can be added to the command in `text`, if it has one that depends on the namespace.
#[cfg(feature = "std")]
fn end_of_flags(text: &str) -> Option<usize> {
    let (before, rest) = text.split_once("`flota ")?;
    let (command, _) = rest.split_once('`')?;
    let flags = command.split_once(" -- ").map_or(command, |(flags, _)| flags);
    (!matches!(command, "watch" | "dev")).then_some(before.len() + "`flota ".len() + flags.len())
}

#[cfg(all(test, feature = "std"))]
mod tests {
    use crate::diagnostic::{Diagnostic, Level};
    use crate::output::{KeysMoved, Warning};

    #[test]
    fn a_suggested_command_has_the_namespace_and_separates_names_from_flags() {
        let remedy = |topic: &str| {
            let dead = Diagnostic::from(&Warning::Dead { topic: topic.into(), group: "g".into(), count: 2 });
            dead.in_namespace("shop:eu").remedy
        };
        assert_eq!(remedy("orders").unwrap(), "see `flota dlq list orders --namespace=shop:eu`");
        assert_eq!(remedy("-x").unwrap(), "see `flota dlq list --namespace=shop:eu -- -x`");
        let clone = Diagnostic::warning("duplicate_store", "")
            .with_remedy(alloc::format!("`DEL streaming:mq:store` or {}", super::command("drain", &["[::1]:1"])));
        let expected = "`DEL $a:streaming:mq:store` or `flota drain '[::1]:1' --namespace='$a'`";
        assert_eq!(clone.in_namespace("$a:").remedy(), Some(expected));
        let watch = Diagnostic::warning("no_broker", "`flota x`").with_remedy("check with `flota watch`");
        assert_eq!(watch.clone().in_namespace("shop"), watch);
    }

    #[test]
    fn moved_keys_are_a_warning_only_if_messages_were_waiting() {
        for (keys, level) in [(0, Level::Info), (1, Level::Warn)] {
            let broker = "10.0.0.5:6379".parse().unwrap();
            let warning = Warning::KeysMoved { broker, moved: KeysMoved::Away, keys, messages: keys as _ };
            assert_eq!(Diagnostic::from(&warning).level(), level);
        }
    }
}
