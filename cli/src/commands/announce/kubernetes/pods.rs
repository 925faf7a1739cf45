//! The few fields of a pod that the announcer reads, and the table of pod addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use serde::Deserialize;

/// The addresses of each pod that has not finished, by name.
#[derive(Debug, Default)]
pub(super) struct Pods(BTreeMap<String, Vec<IpAddr>>);

impl Pods {
    /// Adds or updates a pod. Returns whether its addresses changed.
    pub(super) fn update(&mut self, pod: &Pod) -> bool {
        let addresses = pod.addresses();
        if addresses.is_empty() {
            return self.remove(pod);
        }
        self.0.insert(pod.metadata.name.clone(), addresses.clone()) != Some(addresses)
    }

    /// Returns whether the pod had addresses.
    pub(super) fn remove(&mut self, pod: &Pod) -> bool {
        self.0.remove(&pod.metadata.name).is_some()
    }

    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    /// Pods on the host's network share an address, which is listed once.
    pub(super) fn destinations(&self, port: u16) -> BTreeSet<SocketAddr> {
        self.0.values().flatten().map(|address| SocketAddr::new(*address, port)).collect()
    }
}

/// One page of a pod list.
#[derive(Debug, Deserialize)]
pub(super) struct Page {
    metadata: Metadata,
    items: Option<Vec<Pod>>,
}

impl Page {
    pub(super) fn pods(&self) -> &[Pod] {
        self.items.as_deref().unwrap_or_default()
    }

    pub(super) fn version(&self) -> &str {
        &self.metadata.resource_version
    }

    /// The token that requests the next page.
    pub(super) fn next(&self) -> Option<&str> {
        Some(self.metadata.r#continue.as_str()).filter(|token| !token.is_empty())
    }
}

/// A pod without its specification, which makes up most of its size.
#[derive(Debug, Deserialize)]
pub(super) struct Pod {
    metadata: Metadata,
    #[serde(default)]
    status: Status,
}

impl Pod {
    pub(super) fn version(&self) -> &str {
        &self.metadata.resource_version
    }

    /// A pod that is starting, not ready or terminating still needs its brokers. The address of a finished pod may
    /// already belong to another one.
    fn addresses(&self) -> Vec<IpAddr> {
        if matches!(self.status.phase.as_str(), "Succeeded" | "Failed") {
            return Vec::new();
        }
        let all = self.status.all.iter().flatten().map(|entry| &entry.ip).chain([&self.status.primary]);
        all.filter_map(|text| text.parse().ok()).collect::<BTreeSet<_>>().into_iter().collect()
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Metadata {
    name: String,
    resource_version: String,
    r#continue: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Status {
    phase: String,
    #[serde(rename = "podIP")]
    primary: String,
    #[serde(rename = "podIPs")]
    all: Option<Vec<PodIp>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct PodIp {
    ip: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(name: &str, status: &str) -> Pod {
        serde_json::from_str(&format!(r#"{{"metadata":{{"name":"{name}"}},"status":{{{status}}}}}"#)).unwrap()
    }

    fn listed(pods: &Pods) -> Vec<String> {
        pods.destinations(7).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_shared_address_stays_until_its_last_pod_is_gone() {
        let mut pods = Pods::default();
        let [a, b] = ["a", "b"].map(|name| pod(name, r#""podIP":"10.0.0.1""#));
        assert!(pods.update(&a) && pods.update(&b) && !pods.update(&a));
        assert!(pods.remove(&a));
        assert_eq!(listed(&pods), ["10.0.0.1:7"]);
        assert!(pods.update(&pod("b", r#""phase":"Failed","podIP":"10.0.0.1""#)));
        assert_eq!(listed(&pods), [""; 0]);
    }

    #[test]
    fn every_valid_address_of_a_pod_is_a_destination() {
        let mut pods = Pods::default();
        pods.update(&pod("dual", r#""podIP":"fd00::1","podIPs":[{"ip":"fd00::1"},{"ip":"10.0.0.1"},{"ip":"x"},{}]"#));
        assert!(!pods.update(&pod("unscheduled", r#""phase":"Pending""#)));
        assert_eq!(listed(&pods), ["10.0.0.1:7", "[fd00::1]:7"]);
    }
}
