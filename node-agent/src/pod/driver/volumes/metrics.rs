//! How many volumes the node's pods have, and how full their claims are.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, Volume};
use kontiki_encodings::metrics::Page;
use kube::ResourceExt as _;
use rustix::fs::StatVfs;
use tokio::sync::Semaphore;

use super::{VolumeLocation, locate, volumes_of};
use crate::io::files::Files;
use crate::limits::VOLUME_STATS_TIMEOUT;

/// The end of the name, the help text, and the value.
type Stat = (&'static str, &'static str, fn(&StatVfs) -> u64);

const STATS: [Stat; 6] = [
    (
        "available_bytes",
        "Space left in the claim's file system",
        |of| of.f_bavail.saturating_mul(of.f_frsize),
    ),
    ("capacity_bytes", "Size of the claim's file system", |of| {
        of.f_blocks.saturating_mul(of.f_frsize)
    }),
    (
        "used_bytes",
        "Space used in the claim's file system",
        |of| {
            of.f_blocks
                .saturating_sub(of.f_bfree)
                .saturating_mul(of.f_frsize)
        },
    ),
    ("inodes", "Inodes of the claim's file system", |of| {
        of.f_files
    }),
    (
        "inodes_free",
        "Inodes left in the claim's file system",
        |of| of.f_ffree,
    ),
    (
        "inodes_used",
        "Inodes used in the claim's file system",
        |of| of.f_files.saturating_sub(of.f_ffree),
    ),
];

/// A share whose server is away blocks the thread that asks it. Later scrapes must not add more.
static MEASURING: Semaphore = Semaphore::const_new(1);

/// The kubelet's name for a type of volume. What is behind a claim is not in the pod.
pub(super) fn plugin(volume: &Volume) -> &'static str {
    let types = [
        (volume.config_map.is_some(), "kubernetes.io/configmap"),
        (volume.csi.is_some(), "kubernetes.io/csi"),
        (volume.downward_api.is_some(), "kubernetes.io/downward-api"),
        (volume.empty_dir.is_some(), "kubernetes.io/empty-dir"),
        (volume.fc.is_some(), "kubernetes.io/fc"),
        (volume.flex_volume.is_some(), "kubernetes.io/flexvolume"),
        (volume.host_path.is_some(), "kubernetes.io/host-path"),
        (volume.image.is_some(), "kubernetes.io/image"),
        (volume.iscsi.is_some(), "kubernetes.io/iscsi"),
        (volume.nfs.is_some(), "kubernetes.io/nfs"),
        (volume.projected.is_some(), "kubernetes.io/projected"),
        (volume.secret.is_some(), "kubernetes.io/secret"),
        (
            volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some(),
            "kontiki/claim",
        ),
    ];
    types
        .into_iter()
        .find(|(is_it, _)| *is_it)
        .map_or("other", |(_, name)| name)
}

pub(crate) async fn write(page: &mut Page, files: &Files, pods: Vec<Pod>) {
    let mut counts = BTreeMap::<_, u32>::new();
    pods.iter()
        .flat_map(volumes_of)
        .for_each(|volume| *counts.entry(plugin(volume)).or_default() += 1);

    page.family("volume_manager_total_volumes", "Volumes of the node's pods");
    for (plugin, count) in counts {
        page.add(
            &[("plugin_name", plugin), ("state", "desired_state_of_world")],
            count.into(),
        );
    }

    let claims = claim_stats(files, pods).await;
    for (name, help, value) in STATS {
        page.family(&format!("kubelet_volume_stats_{name}"), help);
        for ((namespace, claim), stat) in &claims {
            page.add(
                &[("namespace", namespace), ("persistentvolumeclaim", claim)],
                value(stat) as f64,
            );
        }
    }
}

/// Returns the statistics by namespace and name of the claim. The map is empty if a mount hangs,
/// which must not hold up other metrics.
pub(crate) async fn claim_stats(
    files: &Files,
    pods: Vec<Pod>,
) -> BTreeMap<(String, String), StatVfs> {
    let measuring = measure(Arc::new(files.clone()), pods);
    let claims = tokio::time::timeout(VOLUME_STATS_TIMEOUT, measuring).await;
    claims.ok().flatten().unwrap_or_default()
}

async fn measure(files: Arc<Files>, pods: Vec<Pod>) -> Option<BTreeMap<(String, String), StatVfs>> {
    let permit = MEASURING.acquire().await.ok()?;
    let measuring = crate::io::spawn_blocking(move || {
        // The thread holds the permit, so that it outlasts a scrape that has timed out.
        let _permit = permit;
        let claims = pods.iter().flat_map(|pod| {
            volumes_of(pod)
                .iter()
                .filter_map(|volume| claim(&files, pod, volume))
        });
        claims
            .filter_map(|(key, path)| Some((key, rustix::fs::statvfs(&path).ok()?)))
            .collect()
    });
    measuring.await.ok()
}

fn claim(files: &Files, pod: &Pod, volume: &Volume) -> Option<((String, String), PathBuf)> {
    let (name, _) = crate::volume::claim::claim_of(pod, volume)?;

    let (VolumeLocation::Path(path) | VolumeLocation::ReadOnly(path)) =
        locate(files, pod, &volume.name)?
    else {
        return None;
    };
    // Not a block device.
    path.is_dir()
        .then(|| ((pod.namespace().unwrap_or_default(), name), path))
}
