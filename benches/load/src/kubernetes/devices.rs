//! A simulated DRA driver: the devices of simulated nodes, and the claims of their pods.
//!
//! Each turn has a driver name of its own, so its class selects no real device. Nothing is prepared
//! on the nodes, because the control plane does not see that.

use std::collections::HashSet;

use anyhow::{Result, bail, ensure};
use serde::Deserialize;
use serde_json::{Value, json};

use super::client::{Identity, is_not_found};
use super::turn::{Turn, concurrently};

pub(crate) const CLASSES: &str = "/apis/resource.k8s.io/v1/deviceclasses";
pub(crate) const SLICES: &str = "/apis/resource.k8s.io/v1/resourceslices";
const API: &str = "/apis/resource.k8s.io/v1";
const TEMPLATE: &str = "gpu";
/// The API refuses more.
const DEVICES_PER_SLICE_MAX: usize = 128;

#[derive(Deserialize)]
struct Claims {
    items: Vec<Claim>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Claim {
    metadata: Identity,
    status: ClaimStatus,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ClaimStatus {
    allocation: Allocation,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Allocation {
    devices: Devices,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Devices {
    results: Vec<Allocated>,
}

#[derive(PartialEq, Eq, Hash, Deserialize)]
struct Allocated {
    pool: String,
    device: String,
}

pub(crate) async fn is_served(turn: &Turn<'_>) -> Result<bool> {
    match turn.client.get(CLASSES).await {
        Err(error) if is_not_found(&error) => Ok(false),
        result => result.map(|()| true),
    }
}

/// Creates the class, the template, and devices for this many pods.
pub(crate) async fn install(turn: &Turn<'_>, nodes: &[String], pods: u32) -> Result<()> {
    let driver = format!("{}.example.com", turn.name);
    let expression =
        format!("device.driver == '{driver}' && device.attributes['{driver}'].model == 'large'");
    let class = json!({
        "metadata": turn.metadata(&turn.name),
        "spec": {"selectors": [{"cel": {"expression": expression}}]},
    });
    turn.client.create(CLASSES, &class).await?;

    let request = json!({"name": "gpu", "exactly": {"deviceClassName": turn.name}});
    let template = json!({
        "metadata": {"name": TEMPLATE},
        "spec": {"spec": {"devices": {"requests": [request]}}},
    });
    let templates = format!("{API}/namespaces/{}/resourceclaimtemplates", turn.name);
    turn.client.create(&templates, &template).await?;

    // Twice its share, so that a node stays a candidate to the end, as for pods without claims.
    let node_count = nodes.len() as u32;
    let devices: Vec<Value> = (0..2 * pods.div_ceil(node_count)).map(device).collect();
    let slice_count = devices.len().div_ceil(DEVICES_PER_SLICE_MAX);

    concurrently("publishing devices", node_count, async |number| {
        let node = &nodes[number as usize];
        let pool = json!({"name": node, "generation": 1, "resourceSliceCount": slice_count});

        for (part, devices) in devices.chunks(DEVICES_PER_SLICE_MAX).enumerate() {
            let slice = json!({
                "metadata": turn.metadata(&format!("{node}-{part}")),
                "spec": {"driver": driver, "nodeName": node, "pool": pool, "devices": devices},
            });
            turn.client.create(SLICES, &slice).await?;
        }
        Ok(())
    })
    .await
}

fn device(number: u32) -> Value {
    json!({"name": format!("gpu-{number}"), "attributes": {"model": {"string": "large"}}})
}

/// Adds a claim for one device to the spec of a pod.
pub(crate) fn with_claim(mut spec: Value) -> Value {
    spec["resourceClaims"] = json!([{"name": "gpu", "resourceClaimTemplateName": TEMPLATE}]);
    spec["containers"][0]["resources"]["claims"] = json!([{"name": "gpu"}]);
    spec
}

pub(crate) fn claims_path(namespace: &str) -> String {
    format!("{API}/namespaces/{namespace}/resourceclaims")
}

/// Kontiki 0.3 serves the API, but starts the pods without claims.
pub(crate) async fn has_claims(turn: &Turn<'_>) -> Result<bool> {
    let first = format!("{}?limit=1", claims_path(&turn.name));
    let claims: Claims = turn.client.read(&first).await?;
    Ok(!claims.items.is_empty())
}

/// Fails unless there is a claim for each pod, with a device of its own.
pub(crate) async fn verify(turn: &Turn<'_>, pods: u32) -> Result<()> {
    let claims: Claims = turn.client.read(&claims_path(&turn.name)).await?;
    check(&claims.items, pods)
}

fn check(claims: &[Claim], pods: u32) -> Result<()> {
    let count = claims.len();
    ensure!(count == pods as usize, "{pods} pods have {count} claims");

    let mut taken = HashSet::new();
    for claim in claims {
        let [result] = &claim.status.allocation.devices.results[..] else {
            bail!(
                "claim {:?} does not have exactly one device",
                claim.metadata.name
            );
        };

        let Allocated { pool, device } = result;
        ensure!(
            taken.insert(result),
            "device {device:?} of pool {pool:?} is allocated twice"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pod_needs_a_claim_with_a_device_of_its_own() {
        let on = |pool: &str| {
            let results = json!([{"pool": pool, "device": "gpu-0"}]);
            json!({"status": {"allocation": {"devices": {"results": results}}}})
        };
        let check = |claims: &[Value], pods| check(&Vec::deserialize(json!(claims)).unwrap(), pods);
        let error = |claims: &[Value]| check(claims, 2).unwrap_err().to_string();

        check(&[on("a"), on("b")], 2).unwrap();
        assert_eq!(error(&[]), "2 pods have 0 claims");
        assert_eq!(
            error(&[on("a"), json!({"metadata": {"name": "late"}})]),
            r#"claim "late" does not have exactly one device"#
        );
        assert_eq!(
            error(&[on("a"), on("a")]),
            r#"device "gpu-0" of pool "a" is allocated twice"#
        );
    }
}
