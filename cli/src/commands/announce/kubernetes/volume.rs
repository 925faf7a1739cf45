//! The volume of `--data-volume`: whether the pod will return to it, and the record on its claim of what it holds.

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::api::Api;
use super::problem::Problem;
use super::settings::Settings;
use crate::commands::announce::variable;
use crate::error::Failure;

/// The time limit of each step at shutdown.
const LIMIT: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_secs(5);
const CLAIMS: &str = "persistentvolumeclaims";

pub(in crate::commands::announce) struct Volume {
    mount: Mount,
    labelling: AbortHandle,
}

/// A volume of a pod.
#[derive(Clone)]
struct Mount {
    settings: Settings,
    pod: String,
    name: String,
}

impl Volume {
    /// Labels the claim as in use, which replaces the result of an earlier drain.
    pub(in crate::commands::announce) fn start(settings: &Settings, name: &str) -> Result<Self, Failure> {
        let pod = variable("HOSTNAME").ok_or_else(|| {
            Failure::usage("--data-volume cannot find its pod: HOSTNAME is not set").hint("set it to the pod's name")
        })?;
        let mount = Mount { settings: settings.clone(), pod, name: name.into() };
        Ok(Self { labelling: tokio::spawn(mount.clone().label_in_use()).abort_handle(), mount })
    }

    /// Succeeds if the pod will be created again with this volume. Otherwise it gives the reason for doubt.
    pub(in crate::commands::announce) async fn check_restart(&self) -> Result<(), String> {
        in_time(async {
            let (api, pod, claim) = self.mount.find().await?;
            let claim = claim.ok_or("its volume is not persistent")?;
            let mut owners = items(&pod["metadata"]["ownerReferences"]);
            let set = owners.find(|owner| owner["kind"] == "StatefulSet").and_then(|owner| owner["name"].as_str());
            let set =
                api.read("apis/apps/v1", "statefulsets", set.ok_or("it has no StatefulSet")?).await.map_err(detail)?;
            let claim = api.read("api/v1", CLAIMS, &claim).await.map_err(detail)?;
            doubt(&pod, &set, &claim).map_or(Ok(()), |doubt| Err(doubt.into()))
        })
        .await
    }

    /// Records on the claim whether it may be deleted, and why. With `is_failure`, it also creates an event.
    pub(in crate::commands::announce) async fn record(&self, is_drained: bool, result: &str, is_failure: bool) {
        self.labelling.abort();
        let recorded = in_time(async {
            let state = if is_drained { "drained" } else { "not-drained" };
            if let Some((api, claim)) = self.mount.label(state, Some(result)).await?.filter(|_| is_failure) {
                api.create("events", &event(&claim["metadata"], result)).await.map_err(detail)?;
            }
            Ok(())
        });
        if let Err(why) = recorded.await {
            tracing::warn!(code = "claim_not_labelled", "cannot record the result on the volume claim: {why}");
        }
    }
}

impl Mount {
    async fn label_in_use(self) {
        let mut is_reported = false;
        while let Err(why) = self.label("in-use", None).await {
            if !std::mem::replace(&mut is_reported, true) {
                tracing::warn!(
                    code = "claim_not_labelled",
                    "cannot label the volume claim as in use, so do not trust its label flota/state: {why}; retrying"
                );
            }
            sleep(RETRY).await;
        }
    }

    /// Returns the claim, or `None` if the volume has none.
    async fn label(&self, state: &str, result: Option<&str>) -> Result<Option<(Api, Value)>, String> {
        let (api, _, Some(claim)) = self.find().await? else { return Ok(None) };
        let result = result.map(|result| format!("{} {result}", now()));
        let patch = json!({"metadata": {"labels": {"flota/state": state}, "annotations": {"flota/result": result}}});
        let claim = api.patch(CLAIMS, &claim, &patch).await.map_err(detail)?;
        Ok(Some((api, claim)))
    }

    /// Reads the pod, and the name of the volume's claim.
    async fn find(&self) -> Result<(Api, Value, Option<String>), String> {
        let api = Api::new(&self.settings).await.map_err(detail)?;
        let pod = api.pod(&self.pod).await.map_err(detail)?.ok_or_else(|| format!("there is no pod {:?}", self.pod))?;
        let volume = items(&pod["spec"]["volumes"]).find(|volume| volume["name"] == self.name);
        let volume = volume.ok_or_else(|| format!("the pod has no volume {:?}; correct --data-volume", self.name))?;
        let claim = volume["persistentVolumeClaim"]["claimName"].as_str().map(String::from);
        Ok((api, pod, claim))
    }
}

/// Why a stopping pod may not return to its claim.
fn doubt(pod: &Value, set: &Value, claim: &Value) -> Option<&'static str> {
    let is_deleted = |object: &Value| !object["metadata"]["deletionTimestamp"].is_null();
    let is_eviction = |it: &Value| it["type"] == "DisruptionTarget" && it["status"] == "True";
    let ordinal = pod["metadata"]["name"].as_str().and_then(|name| name.rsplit('-').next()?.parse::<u64>().ok());
    let index = ordinal.and_then(|it| it.checked_sub(set["spec"]["ordinals"]["start"].as_u64().unwrap_or(0)));
    let is_kept = index.zip(set["spec"]["replicas"].as_u64()).is_some_and(|(index, replicas)| index < replicas);
    let doubts = [
        (is_deleted(set), "its StatefulSet is being deleted"),
        (!is_kept, "its StatefulSet is scaling in"),
        (is_deleted(claim), "its volume claim is being deleted"),
        // A local volume does not follow the pod to another node.
        (
            !is_deleted(pod) || items(&pod["status"]["conditions"]).any(is_eviction),
            "it was evicted, or stopped by its node",
        ),
        (
            set["spec"]["persistentVolumeClaimRetentionPolicy"]["whenScaled"] == "Delete",
            "a scale-in during the restart would delete its volume",
        ),
    ];
    doubts.into_iter().find_map(|(applies, doubt)| applies.then_some(doubt))
}

fn event(claim: &Value, message: &str) -> Value {
    json!({
        "metadata": {"generateName": "flota-drain-"},
        "involvedObject": {
            "apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "namespace": claim["namespace"], "name": claim["name"], "uid": claim["uid"],
        },
        "type": "Warning", "reason": "DrainFailed", "message": message, "source": {"component": "flota-announce"},
        "count": 1, "firstTimestamp": now(), "lastTimestamp": now(),
    })
}

fn now() -> String {
    let now = Timestamp::from_millisecond(crate::output::wall_ms().cast_signed());
    format!("{:.0}", now.unwrap_or_default())
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn detail(problem: Problem) -> String {
    problem.detail().into()
}

async fn in_time(step: impl Future<Output = Result<(), String>>) -> Result<(), String> {
    timeout(LIMIT, step).await.unwrap_or_else(|_| Err(format!("the Kubernetes API did not answer in {LIMIT:?}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pod_that_is_replaced_on_its_claim_restarts() {
        let restart =
            json!([{"metadata": {"name": "my-flota-2", "deletionTimestamp": "now"}}, {"spec": {"replicas": 3}}, {}]);
        assert_eq!(doubt(&restart[0], &restart[1], &restart[2]), None);
        for (object, section, field, value, expected) in [
            (0, "metadata", "deletionTimestamp", Value::Null, "stopped by its node"),
            (0, "status", "conditions", json!([{"type": "DisruptionTarget", "status": "True"}]), "evicted"),
            (1, "metadata", "deletionTimestamp", json!("now"), "StatefulSet is being deleted"),
            (1, "spec", "replicas", json!(2), "scaling in"),
            (1, "spec", "ordinals", json!({"start": 3}), "scaling in"),
            (1, "spec", "persistentVolumeClaimRetentionPolicy", json!({"whenScaled": "Delete"}), "would delete"),
            (2, "metadata", "deletionTimestamp", json!("now"), "claim is being deleted"),
        ] {
            let mut changed = restart.clone();
            changed[object][section][field] = value;
            assert!(doubt(&changed[0], &changed[1], &changed[2]).is_some_and(|it| it.contains(expected)), "{changed}");
        }
    }
}
