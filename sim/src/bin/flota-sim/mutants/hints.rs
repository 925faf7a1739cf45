//! `flota-sim mutants --hints`: the run that caught each mutant last time.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use flota_core::mutant::Mutant;
use flota_sim::scenario::AnyScenario;
use serde::Deserialize;

use crate::error::Failure;

/// A scenario and a seed by mutant name. An outdated hint costs one run and does not change the result.
#[derive(Default)]
pub(super) struct Hints(BTreeMap<String, (AnyScenario, u64)>);

/// The fields that are used from a line of `flota-sim mutants --json`.
#[derive(Deserialize)]
struct Line {
    mutant: String,
    scenario: Option<String>,
    seed: Option<u64>,
}

impl Hints {
    pub(super) fn read(path: &Path) -> Result<Self, Failure> {
        let text =
            fs::read_to_string(path).map_err(|error| Failure::io(format!("cannot read {}", path.display()), &error))?;
        let mut hints = BTreeMap::new();
        for line in serde_json::Deserializer::from_str(&text).into_iter::<Line>() {
            let Line { mutant, scenario, seed } = line.map_err(|error| {
                Failure::usage(format!("{} is not a list of hints: {error}", path.display()))
                    .hint("write the file with `flota-sim mutants --json`")
            })?;
            // Lease mutants and mutants that were not caught have no scenario to run.
            if let Some(run) = scenario.as_deref().and_then(AnyScenario::named).zip(seed) {
                hints.insert(mutant, run);
            }
        }
        Ok(Self(hints))
    }

    pub(super) fn run_for(&self, mutant: Mutant) -> Option<(AnyScenario, u64)> {
        self.0.get(mutant.name()).copied()
    }
}
