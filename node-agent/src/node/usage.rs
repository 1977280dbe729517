//! Resource usage of a node and its pods, in the kubelet's formats.
//!
//! The kernel counts CPU time, so current usage is the difference between two samples.
//! [`crate::node::usage::driver`] takes them.

pub(crate) mod disks;
pub(crate) mod driver;
pub(crate) mod metrics;
mod traffic;

use std::sync::Arc;

use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

use crate::limits::USAGE_WINDOW_MIN;
use crate::runtime::Usage;

/// The usage of a node and its pods at one moment.
#[derive(Debug, Clone)]
pub(crate) struct Sample {
    pub at: Timestamp,
    pub node: Usage,
    pub pods: Vec<PodAccount>,
}

#[derive(Debug, Clone)]
pub(crate) struct PodAccount {
    pub namespace: String,
    /// Includes what no container uses, such as memory volumes.
    pub total: Account,
    pub containers: Vec<Account>,
}

/// The usage of a pod or a container.
#[derive(Debug, Clone)]
pub(crate) struct Account {
    pub name: String,
    /// A pod's uid, or a container's ID.
    pub id: String,
    /// Empty for a pod.
    pub image: String,
    pub started_at: Timestamp,
    pub usage: Usage,
}

/// Two samples to compare.
#[derive(Debug)]
pub(crate) struct Report {
    pub node_name: String,
    /// `None` until the agent has taken its first sample.
    pub base: Option<Arc<Sample>>,
    pub current: Sample,
}

/// The sample to compare the current one with: the newest that is old enough, otherwise the oldest.
pub(crate) fn base(samples: &[Arc<Sample>], now: Timestamp) -> Option<Arc<Sample>> {
    let is_old_enough =
        |sample: &&Arc<Sample>| now.duration_since(sample.at).unsigned_abs() >= USAGE_WINDOW_MIN;
    samples
        .iter()
        .rev()
        .find(is_old_enough)
        .or(samples.first())
        .cloned()
}

/// CPU time at an earlier moment.
#[derive(Debug, Clone, Copy)]
struct Earlier {
    at: Timestamp,
    cpu_ns: u64,
}

impl Report {
    /// `/stats/summary`, with the fields that are known.
    ///
    /// `window` is an addition: the time over which `usageNanoCores` is the average. API servers
    /// publish it.
    pub(crate) fn summary(&self) -> Value {
        let earlier = self.base.as_ref().map(|base| Earlier {
            at: base.at,
            cpu_ns: base.node.cpu_ns,
        });
        let mut node = self.stats(&self.current.node, earlier);
        node["nodeName"] = self.node_name.as_str().into();
        let pods: Vec<Value> = self.current.pods.iter().map(|pod| self.pod(pod)).collect();
        json!({"node": node, "pods": pods})
    }

    fn pod(&self, pod: &PodAccount) -> Value {
        let before = self
            .base
            .iter()
            .flat_map(|base| &base.pods)
            .find(|before| before.total.id == pod.total.id);
        let containers: Vec<Value> = pod
            .containers
            .iter()
            .map(|container| {
                let before = before.and_then(|pod| {
                    pod.containers
                        .iter()
                        .find(|before| before.id == container.id)
                });
                let mut stats = self.stats(&container.usage, Some(self.earlier(container, before)));
                stats["name"] = container.name.as_str().into();
                stats["startTime"] = container.started_at.to_string().into();
                stats
            })
            .collect();

        let mut stats = self.stats(
            &pod.total.usage,
            Some(self.earlier(&pod.total, before.map(|pod| &pod.total))),
        );
        stats["process_stats"] = json!({"process_count": pod.total.usage.processes});
        stats["podRef"] =
            json!({"name": pod.total.name, "namespace": pod.namespace, "uid": pod.total.id});
        stats["startTime"] = pod.total.started_at.to_string().into();
        stats["containers"] = containers.into();
        stats
    }

    /// What started after the earlier sample had used nothing when it started.
    fn earlier(&self, account: &Account, before: Option<&Account>) -> Earlier {
        match (before, &self.base) {
            (Some(before), Some(base)) => Earlier {
                at: base.at,
                cpu_ns: before.usage.cpu_ns,
            },
            _ => Earlier {
                at: account.started_at,
                cpu_ns: 0,
            },
        }
    }

    fn stats(&self, usage: &Usage, earlier: Option<Earlier>) -> Value {
        let at = self.current.at.to_string();
        let mut stats = json!({
            "cpu": {"time": at, "usageCoreNanoSeconds": usage.cpu_ns},
            "memory": {
                "time": at, "usageBytes": usage.memory_bytes, "workingSetBytes": usage.working_set_bytes,
                "rssBytes": usage.rss_bytes,
            },
        });

        let window = earlier.map(|earlier| {
            (
                earlier,
                self.current.at.duration_since(earlier.at).as_millis(),
            )
        });
        // Start times have whole seconds, so a shorter window could be far off.
        if let Some((earlier, window_ms)) = window.filter(|(_, window_ms)| *window_ms >= 1000) {
            let used_ns = u128::from(usage.cpu_ns.saturating_sub(earlier.cpu_ns));
            let nano_cores = used_ns * 1000 / window_ms.unsigned_abs();
            stats["cpu"]["usageNanoCores"] = u64::try_from(nano_cores).unwrap_or(u64::MAX).into();
            stats["window"] = format!("{}.{:03}s", window_ms / 1000, window_ms % 1000).into();
        }
        stats
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_000_000 + second).unwrap()
    }

    fn used(cpu_s: u64) -> Usage {
        Usage {
            cpu_ns: cpu_s * 1_000_000_000,
            memory_bytes: 3 << 20,
            working_set_bytes: 2 << 20,
            rss_bytes: 1 << 20,
            processes: 3,
            ..Usage::default()
        }
    }

    fn sample(second: i64, pod_started: i64, cpu_s: u64) -> Sample {
        let account = |name: &str| Account {
            name: name.into(),
            id: name.into(),
            image: String::new(),
            started_at: at(pod_started),
            usage: used(cpu_s),
        };
        let pod = PodAccount {
            namespace: "ns".into(),
            total: account("p"),
            containers: vec![account("c")],
        };
        Sample {
            at: at(second),
            node: used(cpu_s * 2),
            pods: vec![pod],
        }
    }

    #[test]
    fn cpu_usage_is_the_average_since_the_earlier_sample() {
        let report = |base: Option<Sample>| Report {
            node_name: "n".into(),
            base: base.map(Arc::new),
            current: sample(20, 15, 10),
        };
        let rates = |report: &Report| {
            let summary = report.summary();
            let of = |path: &str| {
                summary
                    .pointer(path)
                    .and_then(Value::as_u64)
                    .map(|nano| nano / 1_000_000)
            };
            let container = of("/pods/0/containers/0/cpu/usageNanoCores");
            assert_eq!(of("/pods/0/cpu/usageNanoCores"), container);
            (
                of("/node/cpu/usageNanoCores"),
                container,
                summary["pods"][0]["window"].clone(),
            )
        };
        assert_eq!(
            rates(&report(Some(sample(10, 5, 5)))),
            (Some(1000), Some(500), json!("10.000s"))
        );

        let without_pods = Sample {
            pods: Vec::new(),
            ..sample(10, 5, 5)
        };
        assert_eq!(
            rates(&report(Some(without_pods))),
            (Some(1000), Some(2000), json!("5.000s"))
        );
        assert_eq!(rates(&report(None)), (None, Some(2000), json!("5.000s")));
    }

    #[test]
    fn the_base_is_the_newest_sample_that_is_old_enough() {
        let samples = [Arc::new(sample(0, 0, 0)), Arc::new(sample(15, 0, 0))];
        for (now, expected) in [(16, 0), (19, 0), (20, 15), (29, 15)] {
            assert_eq!(
                base(&samples, at(now)).unwrap().at,
                at(expected),
                "at {now}"
            );
        }
        assert_eq!(base(&samples[1..], at(16)).unwrap().at, at(15));
        assert!(base(&[], at(0)).is_none());
    }

    #[test]
    fn metrics_have_the_kubelets_names_and_labels() {
        let text = metrics::resource(&sample(20, 15, 10));
        for line in [
            "container_cpu_usage_seconds_total{container=\"c\",namespace=\"ns\",pod=\"p\"} 10 1000020000",
            "pod_memory_working_set_bytes{namespace=\"ns\",pod=\"p\"} 2097152 1000020000",
            "node_cpu_usage_seconds_total 20 1000020000",
            "# TYPE node_memory_working_set_bytes gauge",
        ] {
            assert!(
                text.lines().any(|found| found == line),
                "{line} is missing in\n{text}"
            );
        }
    }
}
