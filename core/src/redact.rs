//! Removes secrets from addresses before they are shown.

use alloc::format;
use alloc::string::String;

/// Replaces the parts of an address or URL that may be secret with `***`. The text need not be valid.
///
/// ```
/// use flota_core::config::redact;
///
/// assert_eq!(redact("rediss://app:s3cret@cache.example.com:6380/2"), "rediss://***@cache.example.com:6380/2");
/// assert_eq!(redact("10.0.0.5:6379"), "10.0.0.5:6379");
/// ```
#[must_use]
pub fn redact(text: &str) -> String {
    let (scheme, rest) = text.find("://").map_or(("", text), |at| text.split_at(at + "://".len()));
    // The name of an adopted stream starts with `@`.
    let (login, rest) =
        rest.rsplit_once('@').filter(|(login, _)| !login.is_empty()).map_or(("", rest), |(_, host)| ("***@", host));
    // A URL that lost its end, for example at a `#` in an env file, has the password where the port would be.
    if !scheme.is_empty()
        && login.is_empty()
        && !rest.starts_with('[')
        && let Some((host, port)) = rest.split_once(':')
        && !is_port(port.split(['/', '?']).next().unwrap_or(port))
    {
        return format!("{scheme}{host}:***");
    }
    // Queries and `host:port,password=…` connection strings.
    match rest.find(['?', '#', '=']) {
        Some(at) => format!("{scheme}{login}{}***", &rest[..=at]),
        None => format!("{scheme}{login}{rest}"),
    }
}

fn is_port(text: &str) -> bool {
    text.len() <= 5 && text.bytes().all(|b| b.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::redact;

    #[test]
    fn hides_a_password_wherever_it_may_be() {
        for (text, shown) in [
            ("redis://:s3cret@host", "redis://***@host"),
            ("redis://s3cret@host:99999", "redis://***@host:99999"),
            ("redis://app:s3@c/r#et@host/0", "redis://***@host/0"),
            ("@orders", "@orders"),
            ("app:s3cret@host:6379", "***@host:6379"),
            ("redis://app:s3cret", "redis://app:***"),
            ("redis://app:123456789", "redis://app:***"),
            ("redis://host:6379/0?password=s3cret", "redis://host:6379/0?***"),
            ("host:6380,password=s3cret,ssl=True", "host:6380,password=***"),
            ("redis://[::1]:6379/1", "redis://[::1]:6379/1"),
        ] {
            assert_eq!(redact(text), shown);
        }
    }
}
