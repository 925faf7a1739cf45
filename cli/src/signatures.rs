//! Signed announcements: finds the key file, and explains refusals.

use std::path::{Path, PathBuf};

use flota_core::diagnostic::{SignatureFault, SignatureRefusals};

use crate::variables::variable;

/// The key file of a command that has no connection flags: the flag's value, or else `FLOTA_ANNOUNCE_KEY_FILE`.
pub(crate) fn key_file(flag: Option<&Path>) -> Option<PathBuf> {
    flag.map(PathBuf::from).or_else(|| variable("FLOTA_ANNOUNCE_KEY_FILE").map(PathBuf::from))
}

/// The count and the reason, such as `3 without a signature`.
pub(crate) fn summary(refused: &SignatureRefusals) -> String {
    let reason = match refused.fault() {
        SignatureFault::Unsigned => "without a signature",
        SignatureFault::ClockSkew => "with clock skew",
        SignatureFault::Replayed => "replayed",
        _ => "with a bad signature",
    };
    format!("{} {reason}", refused.count())
}

/// The remedy for the most frequent fault. A valid signature comes first, because it proves that the broker is the user's.
pub(crate) fn remedy(refusals: &[SignatureRefusals]) -> Option<String> {
    let likeliest = refusals.iter().max_by_key(|refused| (refused.offset_ms().is_some(), refused.count()))?;
    likeliest.diagnostic().remedy().map(str::to_string)
}
