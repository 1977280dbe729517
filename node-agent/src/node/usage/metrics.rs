//! The kubelet's four pages of metrics, in Prometheus' text format.
//!
//! Names and labels are those that common dashboards and alerts select.

use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kontiki_encodings::metrics::Page;
use kube::ResourceExt as _;

use super::driver::Accounting;
use super::traffic::{POD_INTERFACE, interfaces};
use super::{Account, PodAccount, Sample};
use crate::io::machine;
use crate::pod::probe::ProbeSeries;
use crate::runtime::Details;
use crate::runtime::plan::CPU_PERIOD_US;

/// The end of the name, the help text, and the value.
type Metric = (&'static str, &'static str, fn(&Account) -> f64);

const CPU: Metric = (
    "cpu_usage_seconds_total",
    "CPU time in core-seconds",
    |of| of.usage.cpu_ns as f64 / 1e9,
);
const WORKING_SET: Metric = ("memory_working_set_bytes", "Working set", |of| {
    of.usage.working_set_bytes as f64
});
const START: Metric = ("start_time_seconds", "Start in Unix time", |of| {
    of.started_at.as_millisecond() as f64 / 1e3
});
const CADVISOR: [Metric; 10] = [
    CPU,
    WORKING_SET,
    START,
    ("cpu_cfs_periods_total", "Periods with a CPU limit", |of| {
        of.usage.periods as f64
    }),
    (
        "cpu_cfs_throttled_periods_total",
        "Periods in which the container was throttled",
        |of| of.usage.throttled_periods as f64,
    ),
    ("memory_usage_bytes", "Memory with all cached files", |of| {
        of.usage.memory_bytes as f64
    }),
    ("memory_rss", "Anonymous memory in bytes", |of| {
        of.usage.rss_bytes as f64
    }),
    ("memory_cache", "Files in memory, in bytes", |of| {
        of.usage.cache_bytes as f64
    }),
    ("memory_swap", "Swap in bytes", |of| {
        of.usage.swap_bytes as f64
    }),
    ("threads", "Number of threads", |of| {
        of.usage.processes as f64
    }),
];

/// The metrics of [`CADVISOR`] that the whole node has too, as its root cgroup.
const OF_NODE: [&str; 4] = [CPU.0, WORKING_SET.0, "memory_usage_bytes", "memory_rss"];
/// Dashboards select the traffic of pods by `image!=""`, which is a kubelet's pause image.
const SANDBOX_IMAGE: &str = "sandbox";

/// Like [`Metric`], for a value that a container may lack.
type Detail = (&'static str, &'static str, fn(&Details) -> Option<f64>);

/// As in cAdvisor, no limit of memory or threads is 0, and no CPU quota has no series.
#[rustfmt::skip]
const DETAILS: [Detail; 14] = [
    ("cpu_user_seconds_total", "CPU time in user mode", |of| Some(of.user_ns as f64 / 1e9)),
    ("cpu_system_seconds_total", "CPU time in the kernel", |of| Some(of.system_ns as f64 / 1e9)),
    ("cpu_cfs_throttled_seconds_total", "Time throttled", |of| Some(of.throttled_ns as f64 / 1e9)),
    ("spec_cpu_quota", "Microseconds per period", |of| Some(of.cpu_quota_us? as f64)),
    ("spec_cpu_period", "Period in microseconds", |_| Some(CPU_PERIOD_US as f64)),
    ("spec_cpu_shares", "CPU shares", |of| Some(of.cpu_shares as f64)),
    ("spec_memory_limit_bytes", "Limit", |of| Some(of.memory_limit_bytes.unwrap_or(0) as f64)),
    ("memory_max_usage_bytes", "Highest usage", |of| Some(of.memory_peak_bytes as f64)),
    ("memory_failcnt", "How often the limit was hit", |of| Some(of.memory_limit_hits as f64)),
    ("memory_mapped_file", "Mapped files, in bytes", |of| Some(of.mapped_file_bytes as f64)),
    ("memory_total_active_file_bytes", "Active cache", |of| Some(of.active_file_bytes as f64)),
    ("memory_total_inactive_file_bytes", "Other cache", |of| Some(of.inactive_file_bytes as f64)),
    ("oom_events_total", "Processes killed for memory", |of| Some(of.oom_kills as f64)),
    ("threads_max", "Limit of threads", |of| Some(of.threads_max.unwrap_or(0) as f64)),
];

/// `/metrics/resource`, for metrics-server.
pub(crate) fn resource(sample: &Sample) -> String {
    let mut page = Page::default();
    page.set_timestamp_ms(Some(sample.at.as_millisecond()));

    for (name, help, value) in [CPU, WORKING_SET, START] {
        page.family(&format!("container_{name}"), help);
        for (pod, each) in containers(sample) {
            page.add(
                &[
                    ("container", &each.name),
                    ("namespace", &pod.namespace),
                    ("pod", &pod.total.name),
                ],
                value(each),
            );
        }
    }

    page.family("node_cpu_usage_seconds_total", CPU.1)
        .add(&[], sample.node.cpu_ns as f64 / 1e9);
    page.family("node_memory_working_set_bytes", WORKING_SET.1)
        .add(&[], sample.node.working_set_bytes as f64);

    for (name, help, value) in [CPU, WORKING_SET] {
        page.family(&format!("pod_{name}"), help);
        for pod in &sample.pods {
            page.add(
                &[("namespace", &pod.namespace), ("pod", &pod.total.name)],
                value(&pod.total),
            );
        }
    }

    page.set_timestamp_ms(None);
    page.family(
        "resource_scrape_error",
        "1 if there was an error while getting container metrics",
    )
    .add(&[], 0.0);
    page.into_text()
}

/// `/metrics/cadvisor`
pub(crate) fn cadvisor(sample: &Sample, accounting: &dyn Accounting) -> String {
    let mut page = Page::default();
    let node = Account {
        name: String::new(),
        id: String::new(),
        image: String::new(),
        started_at: sample.at,
        usage: sample.node,
    };

    for (name, help, value) in CADVISOR {
        page.family(&format!("container_{name}"), help);
        for (pod, each) in containers(sample) {
            page.add(&labels(pod, each), value(each));
        }

        // As in cAdvisor, a pod's total is the series without a container.
        for pod in &sample.pods {
            let labels = [("namespace", &*pod.namespace), ("pod", &pod.total.name)];
            page.add(&labels, value(&pod.total));
        }
        if OF_NODE.contains(&name) {
            page.add(&[("id", "/")], value(&node));
        }
    }
    page.family("container_last_seen", "Unix time of this sample");
    for (pod, each) in containers(sample) {
        page.add(&labels(pod, each), sample.at.as_second() as f64);
    }
    add_details(&mut page, sample, accounting);
    add_traffic(&mut page, sample, accounting);

    let machine = machine::resources("/".as_ref());
    page.family("machine_cpu_cores", "Logical CPUs")
        .add(&[], machine.cpu_milli as f64 / 1e3);
    page.family("machine_memory_bytes", "Installed memory")
        .add(&[], machine.memory_bytes as f64);
    page.into_text()
}

fn labels<'a>(pod: &'a PodAccount, container: &'a Account) -> [(&'static str, &'a str); 5] {
    [
        ("container", &container.name),
        ("image", &container.image),
        ("name", &container.id),
        ("namespace", &pod.namespace),
        ("pod", &pod.total.name),
    ]
}

fn add_details(page: &mut Page, sample: &Sample, accounting: &dyn Accounting) {
    let detailed: Vec<_> = containers(sample)
        .filter_map(|(pod, each)| {
            Some((
                labels(pod, each),
                accounting.details(&pod.total.id, &each.id)?,
            ))
        })
        .collect();

    for (name, help, value) in DETAILS {
        page.family(&format!("container_{name}"), help);
        for (labels, details) in &detailed {
            if let Some(value) = value(details) {
                page.add(labels, value);
            }
        }
    }

    page.family("container_memory_failures_total", "Page faults");
    for (labels, details) in &detailed {
        for (kind, count) in [
            ("pgfault", details.page_faults),
            ("pgmajfault", details.major_page_faults),
        ] {
            page.add(
                &[
                    &labels[..],
                    &[("failure_type", kind), ("scope", "container")],
                ]
                .concat(),
                count as f64,
            );
        }
    }
}

fn add_traffic(page: &mut Page, sample: &Sample, accounting: &dyn Accounting) {
    let pods: Vec<_> = sample
        .pods
        .iter()
        .filter_map(|pod| {
            let table = accounting.traffic(&pod.total.id)?;
            let interface = interfaces(&table).find(|it| it.name == POD_INTERFACE)?;
            Some((pod, interface.counters))
        })
        .collect();

    // In `/proc/net/dev`, each direction has eight columns, which start with these four.
    for (direction, first_column) in [("receive", 0), ("transmit", 8)] {
        for (column, what) in
            (first_column..).zip(["bytes", "packets", "errors", "packets_dropped"])
        {
            page.family(
                &format!("container_network_{direction}_{what}_total"),
                "Counter of the pod's interface",
            );
            for (pod, counters) in &pods {
                page.add(
                    &[
                        ("image", SANDBOX_IMAGE),
                        ("interface", POD_INTERFACE),
                        ("namespace", &pod.namespace),
                        ("pod", &pod.total.name),
                    ],
                    counters[column] as f64,
                );
            }
        }
    }
}

/// `/metrics/probes`
pub(crate) fn probes(pods: &[(Arc<Pod>, HashMap<ProbeSeries, u64>)]) -> String {
    let mut page = Page::default();
    page.family("prober_probe_total", "Probes by their result");

    for (pod, counts) in pods {
        let namespace = pod.namespace().unwrap_or_default();
        let name = pod.name_any();
        let uid = pod.uid().unwrap_or_default();
        for (
            ProbeSeries {
                container,
                probe_type,
                result,
            },
            count,
        ) in counts
        {
            page.add(
                &[
                    ("container", container),
                    ("namespace", &namespace),
                    ("pod", &name),
                    ("pod_uid", &uid),
                    ("probe_type", probe_type),
                    ("result", result),
                ],
                *count as f64,
            );
        }
    }
    page.into_text()
}

/// The start of `/metrics`.
pub(crate) fn agent(sample: &Sample, node_name: &str) -> Page {
    let mut page = Page::default();
    page.family("kubelet_node_name", "Always 1")
        .add(&[("node", node_name)], 1.0);
    page.family("kubelet_running_pods", "Pods with a sandbox")
        .add(&[], sample.pods.len() as f64);
    page.family("kubelet_running_containers", "Containers by state");
    page.add(
        &[("container_state", "running")],
        containers(sample).count() as f64,
    );
    page
}

fn containers(sample: &Sample) -> impl Iterator<Item = (&PodAccount, &Account)> {
    sample
        .pods
        .iter()
        .flat_map(|pod| pod.containers.iter().map(move |container| (pod, container)))
}
