//! Marking the output of admin commands that missed a broker or capped a figure.

use flota_core::driver::{Admin, Coverage};
use serde::Serialize;

use crate::error::Failure;
use crate::fleet::Fleet;
use crate::output::{self, Cell, one_line};

/// An admin handle together with the brokers that its calls have missed.
pub(crate) struct PartialAdmin {
    pub(crate) admin: Admin,
    unavailable: Vec<Unavailable>,
    /// Brokers that [`Fleet::wait_for_all`] has already warned about.
    warned: Vec<String>,
}

#[derive(Serialize)]
struct Unavailable {
    address: String,
    cause: String,
}

impl PartialAdmin {
    /// Call after [`Fleet::wait_for_all`].
    pub(crate) fn new(fleet: &Fleet) -> Self {
        let warned = fleet
            .client
            .fleet()
            .iter()
            .filter(|broker| !broker.ready)
            .map(|broker| broker.address.to_string())
            .collect();
        Self { admin: fleet.client.admin().allow_partial(), unavailable: Vec::new(), warned }
    }

    /// Takes the coverage of the calls since the last output, and warns about newly missed brokers.
    pub(crate) fn update(&mut self) -> Coverage {
        let coverage = self.admin.take_coverage();
        for (address, cause) in coverage.unavailable() {
            let (address, cause) = (address.to_string(), one_line(cause));
            if self.unavailable.iter().all(|known| known.address != address) {
                if !self.warned.contains(&address) {
                    tracing::warn!(code = "partial_result", "skipping unavailable broker {address}: {cause}");
                }
                self.unavailable.push(Unavailable { address, cause });
            }
        }
        coverage
    }

    /// Writes a JSON object, adding `partial` and `unavailable` if a broker was missed.
    pub(crate) fn json<T: Serialize>(&mut self, value: &T) -> Result<(), Failure> {
        #[derive(Serialize)]
        struct Partial<'a, T> {
            #[serde(flatten)]
            value: &'a T,
            partial: bool,
            unavailable: &'a [Unavailable],
        }
        self.update();
        match &*self.unavailable {
            [] => output::json(value),
            unavailable => output::json(&Partial { value, partial: true, unavailable }),
        }
    }

    /// Ends the output of a read.
    pub(crate) fn end_read(&mut self, json: bool) -> Result<(), Failure> {
        self.missed()
            .filter(|_| !json)
            .map_or(Ok(()), |brokers| output::line(&format!("partial result: omits {brokers}")))
    }

    /// Ends the output of a change that services apply to a returning broker.
    pub(crate) fn end_propagated(&mut self, json: bool) -> Result<(), Failure> {
        let Some(brokers) = self.missed().filter(|_| !json) else { return Ok(()) };
        output::line(&format!("partial change: missed {brokers}; repeat the command when all brokers are available"))
    }

    /// Fails if a change that is not propagated missed a broker.
    pub(crate) fn require_all(&mut self) -> Result<(), Failure> {
        let Some(brokers) = self.missed() else { return Ok(()) };
        Err(Failure::new("partial", format!("partial change: missed {brokers}"))
            .hint("the other brokers were changed; repeat the command when all brokers are available"))
    }

    fn missed(&mut self) -> Option<String> {
        self.update();
        let named: Vec<String> =
            self.unavailable.iter().map(|broker| format!("{} ({})", broker.address, broker.cause)).collect();
        (!named.is_empty()).then(|| named.join(", "))
    }
}

/// A figure followed by `+` if it is a lower bound.
pub(crate) fn at_least(figure: u64, is_lower_bound: bool) -> String {
    format!("{figure}{}", if is_lower_bound { "+" } else { "" })
}

/// A table cell for [`at_least`].
pub(crate) fn lag_cell(lag: u64, is_lower_bound: bool) -> Cell {
    Cell::number(at_least(lag, is_lower_bound))
}
