//! Formats an announcement as one line of JSON.
//!
//! It needs no JSON library, because the structure is fixed and only the strings need escaping.

use core::fmt::{Result, Write};

use super::{Announcement, InvalidDatagram, Status, Transport};
use crate::json::Escaped;

impl Announcement<'_> {
    /// Writes the announcement as one JSON object, without white space or a newline.
    ///
    /// The keys are `status`, `name`, `guid` and `address`, in this order. An `up` also has `interval_ms` and
    /// `transport` (`plain`, `tls` or `unspecified`).
    ///
    /// # Errors
    ///
    /// Writing to `out` failed.
    pub fn write_json(&self, out: &mut impl Write) -> Result {
        let status = match self.status {
            Status::Up { .. } => "up",
            Status::Down => "down",
        };
        write!(out, r#"{{"status":"{status}","name":""#)?;
        Escaped(out).write_str(self.name)?;
        write!(out, r#"","guid":"{}","address":""#, self.guid)?;
        // A parsed address needs no escaping, but a caller can construct any host name.
        write!(Escaped(out), "{}", self.address)?;
        out.write_char('"')?;
        if let Status::Up { interval, transport } = self.status {
            let transport = match transport {
                Transport::Plain => "plain",
                Transport::Tls => "tls",
                Transport::Unspecified => "unspecified",
            };
            write!(out, r#","interval_ms":{},"transport":"{transport}""#, interval.as_millis())?;
        }
        out.write_char('}')
    }
}

impl InvalidDatagram {
    /// Writes the reason as one JSON object, such as `{"reject":"TooLong"}`.
    ///
    /// # Errors
    ///
    /// Writing to `out` failed.
    pub fn write_json(self, out: &mut impl Write) -> Result {
        write!(out, r#"{{"reject":"{self}"}}"#)
    }
}
