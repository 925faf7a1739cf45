//! The tables of metrics and alerts.

use super::{Names, assert_lists, captures, column, pages, read, sources};

#[test]
fn the_reference_lists_every_metric() {
    let metrics = metrics();
    assert_lists("docs/metrics.md", &column(&read("docs/metrics.md"), "name"), &metrics, &metrics);
}

#[test]
fn every_metric_in_a_query_or_a_sentence_exists() {
    let metrics = metrics();
    let families: Names = metrics.iter().map(|name| name.split('_').nth(1).unwrap().to_string()).collect();
    let pattern = format!(r"\b(flota_(?:{})_\w+?)(?:_bucket)?\b", Vec::from_iter(families).join("|"));
    for page in pages() {
        let unknown: Vec<_> = captures(&pattern, &read(&page)).difference(&metrics).cloned().collect();
        assert!(unknown.is_empty(), "{page} names the unknown metrics {unknown:?}");
    }
}

#[test]
fn the_monitoring_page_lists_every_alert() {
    let alerts = captures(r"- alert: (\w+)", &read("deploy/monitoring/alerts.yaml"));
    assert_lists("docs/monitoring.md", &column(&read("docs/monitoring.md"), "alert"), &alerts, &alerts);
}

fn metrics() -> Names {
    // The other names with this prefix, such as a cookie's, have only two words.
    captures(r#""(flota_[a-z]+_\w+)""#, &sources(&["broadcast/src", "core/src", "cli/src"]).concat())
}
