//! Resource usage of a node and its pods, in the kubelet's formats.
//!
//! The kernel counts CPU time, so current usage is the difference between two samples.
//! [`crate::node::usage::driver`] takes them.

pub(crate) mod disks;
pub(crate) mod driver;
pub(crate) mod metrics;
mod summary;
mod traffic;

use std::sync::Arc;

use k8s_openapi::jiff::Timestamp;

use self::summary::{
    ContainerStats, CpuStats, MemoryStats, NodeStats, PodReference, PodStats, ProcessStats,
    Summary, UsageStats,
};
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
    /// Returns `/stats/summary`, without file systems and traffic.
    pub(crate) fn summary(&self) -> Summary {
        let earlier = self.base.as_ref().map(|base| Earlier {
            at: base.at,
            cpu_ns: base.node.cpu_ns,
        });
        let node = NodeStats {
            usage: self.stats(&self.current.node, earlier),
            node_name: self.node_name.clone(),
            fs: None,
            network: None,
        };

        let pods = self.current.pods.iter().map(|pod| self.pod(pod)).collect();
        Summary { node, pods }
    }

    fn pod(&self, pod: &PodAccount) -> PodStats {
        let before = self
            .base
            .iter()
            .flat_map(|base| &base.pods)
            .find(|before| before.total.id == pod.total.id);
        let earlier = self.earlier(&pod.total, before.map(|pod| &pod.total));
        let containers = pod.containers.iter().map(|it| self.container(it, before));

        PodStats {
            usage: self.stats(&pod.total.usage, Some(earlier)),
            process_stats: ProcessStats {
                process_count: pod.total.usage.processes,
            },
            pod_ref: PodReference {
                name: pod.total.name.clone(),
                namespace: pod.namespace.clone(),
                uid: pod.total.id.clone(),
            },
            start_time: pod.total.started_at,
            containers: containers.collect(),
            network: None,
            ephemeral_storage: None,
            volume: None,
        }
    }

    /// `pod_before` is the container's pod in the earlier sample.
    fn container(&self, container: &Account, pod_before: Option<&PodAccount>) -> ContainerStats {
        let before =
            pod_before.and_then(|pod| pod.containers.iter().find(|it| it.id == container.id));

        ContainerStats {
            usage: self.stats(&container.usage, Some(self.earlier(container, before))),
            name: container.name.clone(),
            start_time: container.started_at,
            logs: None,
            rootfs: None,
        }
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

    fn stats(&self, usage: &Usage, earlier: Option<Earlier>) -> UsageStats {
        let time = self.current.at;
        let mut stats = UsageStats {
            cpu: CpuStats {
                time,
                usage_core_nano_seconds: usage.cpu_ns,
                usage_nano_cores: None,
            },
            memory: MemoryStats {
                time,
                usage_bytes: usage.memory_bytes,
                working_set_bytes: usage.working_set_bytes,
                rss_bytes: usage.rss_bytes,
            },
            window: None,
        };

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
            stats.cpu.usage_nano_cores = Some(u64::try_from(nano_cores).unwrap_or(u64::MAX));
            stats.window = Some(format!("{}.{:03}s", window_ms / 1000, window_ms % 1000));
        }
        stats
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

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
            let summary = json!(report.summary());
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
