//! The fleet-wide metrics, in Prometheus's text format.

use std::fmt::Write as _;

use flota_core::driver::{Finding, Snapshot};

pub(super) fn render(snapshot: &Snapshot, _findings: &[Finding]) -> String {
    let mut text =
        String::from("# HELP flota_group_lag Messages not yet delivered to the group.\n# TYPE flota_group_lag gauge\n");
    for topic in &snapshot.topics {
        for group in &topic.groups {
            let (topic, name) = (escape(&topic.name), escape(&group.name));
            let _ = writeln!(text, "flota_group_lag{{topic=\"{topic}\",group=\"{name}\"}} {}", group.lag);
        }
    }
    text
}

fn escape(label: &str) -> String {
    label.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}
