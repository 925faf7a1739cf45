//! The manual's page on the simulator agrees with the code.

#[test]
fn the_manual_lists_every_invariant() {
    let page = include_str!("../../../docs/simulator.md");
    for (number, name, description) in flota_sim::invariants::ALL {
        let row = format!("| {number} | {name} | {description} |");
        assert!(page.contains(&row), "docs/simulator.md lacks the row {row}");
    }
}
