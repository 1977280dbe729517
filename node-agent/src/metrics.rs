//! What the agent counts as it happens, under the names and with the buckets of the kubelet and
//! kube-proxy.

#![allow(clippy::disallowed_methods, reason = "reads the clock and /proc")]

use std::time::Instant;

use k8s_openapi::jiff::Timestamp;
use kontiki_encodings::metrics::{Metric, Page, exponential, standard};

use crate::io::machine;

const OPERATION: [&str; 1] = ["operation_type"];

static OPERATIONS: Metric<1> = Metric::counter(
    "kubelet_runtime_operations_total",
    "Runtime operations.",
    OPERATION,
);
static OPERATION_ERRORS: Metric<1> = Metric::counter(
    "kubelet_runtime_operations_errors_total",
    "Runtime operations that have failed.",
    OPERATION,
);
static OPERATION_DURATION: Metric<1> = Metric::histogram(
    "kubelet_runtime_operations_duration_seconds",
    "Duration of runtime operations.",
    OPERATION,
    &exponential::<14>(0.005, 2.5),
);
pub(crate) static POD_START: Metric<0> = Metric::histogram(
    "kubelet_pod_start_duration_seconds",
    "Time from the first sight of a pending pod until it is no longer pending.",
    [],
    &[
        0.5, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 20.0, 30.0, 45.0, 60.0, 120.0, 180.0, 240.0,
        300.0, 360.0, 480.0, 600.0, 900.0, 1200.0, 1800.0, 2700.0, 3600.0,
    ],
);
pub(crate) static EVICTIONS: Metric<1> = Metric::counter(
    "kubelet_evictions",
    "Pods evicted because the node was short of something.",
    ["eviction_signal"],
);
pub(crate) static STORAGE: Metric<4> = Metric::histogram(
    "storage_operation_duration_seconds",
    "Time to prepare a volume.",
    ["migrated", "operation_name", "status", "volume_plugin"],
    &[
        0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 15.0, 25.0, 50.0, 120.0, 300.0, 600.0,
    ],
);
pub(crate) static SERVICE_RULES: Metric<0> = Metric::histogram(
    "kubeproxy_sync_proxy_rules_duration_seconds",
    "Time to write the rules of Services.",
    [],
    &exponential::<15>(0.001, 2.0),
);
/// This metric is for the program, which renews the certificate.
pub static RENEWAL_ERRORS: Metric<0> = Metric::counter(
    "kubelet_certificate_manager_client_expiration_renew_errors",
    "Failed attempts to renew the node's certificate.",
    [],
);

/// Runs an operation of the runtime. `name` is that of the kubelet's call.
pub(crate) async fn operation<T, E>(
    name: &str,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let started = Instant::now();
    let result = work.await;

    OPERATIONS.add([name], 1.0);
    OPERATION_ERRORS.add([name], f64::from(u8::from(result.is_err())));
    OPERATION_DURATION.observe([name], started.elapsed().as_secs_f64());
    result
}

/// `certificate` is the node's, as PEM.
pub(crate) fn write(page: &mut Page, certificate: &[u8]) {
    for metric in [
        &OPERATIONS,
        &OPERATION_ERRORS,
        &OPERATION_DURATION,
        &EVICTIONS,
    ] {
        metric.write(page);
    }
    for metric in [&POD_START, &SERVICE_RULES, &RENEWAL_ERRORS] {
        metric.write(page);
    }
    STORAGE.write(page);

    if let Some(expires_s) = expiry_s(certificate) {
        // One certificate has both uses.
        for usage in ["client", "server"] {
            page.family(
                &format!("kubelet_certificate_manager_{usage}_ttl_seconds"),
                "Time until the certificate expires.",
            );
            page.add(&[], (expires_s - Timestamp::now().as_second()) as f64);
        }
    }

    let open_files = std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
    standard::write(
        page,
        kontiki_rules::GIT_VERSION,
        |path| machine::read(path),
        open_files,
    );
}

fn expiry_s(certificate: &[u8]) -> Option<i64> {
    kontiki_tls::x509::read_first(certificate, |certificate| certificate.not_after_s)
}
