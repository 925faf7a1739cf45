//! The extensible list of scenarios. [`Scenario`] is a closed enum and cannot gain variants.

use super::{Scenario, Seldom, permanent, sometimes};
use crate::oracle::Marks;
use crate::plan::ExtendedPlan;

/// Any scenario, including those that need an [`ExtendedPlan`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AnyScenario {
    /// A scenario whose faults all heal.
    Basic(Scenario),
    /// Some faults never heal.
    Permanent,
}

impl From<Scenario> for AnyScenario {
    fn from(scenario: Scenario) -> Self {
        Self::Basic(scenario)
    }
}

impl AnyScenario {
    /// All scenarios.
    pub fn all() -> impl Iterator<Item = Self> {
        Scenario::ALL.into_iter().map(Self::Basic).chain([Self::Permanent])
    }

    /// The scenario with this command-line name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::all().find(|scenario| scenario.name() == name)
    }

    /// The name on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Basic(scenario) => scenario.name(),
            Self::Permanent => permanent::NAME,
        }
    }

    /// A one-line description.
    #[must_use]
    pub fn description(self) -> &'static str {
        match self {
            Self::Basic(scenario) => scenario.what(),
            Self::Permanent => "faults that never heal: dead broker, full memory, refused reads, clone",
        }
    }

    /// The default duration of the workload, in simulated milliseconds.
    #[must_use]
    pub fn usual_ms(self) -> u64 {
        match self {
            Self::Basic(scenario) => scenario.usual_ms(),
            Self::Permanent => 18_000,
        }
    }

    /// Generates the plan of a seed, with a workload that lasts `for_ms`.
    #[must_use]
    pub fn draw(self, seed: u64, for_ms: u64) -> ExtendedPlan {
        match self {
            Self::Basic(scenario) => scenario.draw(seed, for_ms).into(),
            Self::Permanent => permanent::draw(seed, for_ms),
        }
    }

    /// The coverage marks that `runs` runs hit too rarely. See [`Scenario::seldom`].
    #[must_use]
    pub fn seldom(self, runs: u64, marks: &Marks) -> Vec<Seldom> {
        match self {
            Self::Basic(scenario) => scenario.seldom(runs, marks),
            Self::Permanent => sometimes::seldom(permanent::COVERAGE, runs, marks),
        }
    }
}
