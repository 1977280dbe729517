//! RPC counts by method and code.
//!
//! All methods are known from the `.proto` files, so a call finds its counters by binary search
//! over the paths; they are plain atomics in an array. Labels are built only when the metrics are
//! scraped.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

use kontiki_api::DESCRIPTORS;
use parking_lot::{Mutex, RwLock};
use prometheus::core::{Collector, Desc};
use prometheus::proto::{Counter, LabelPair, Metric, MetricFamily, MetricType};
use prometheus::{Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, Registry};
use prost_reflect::{DescriptorPool, MethodDescriptor};
use tonic::Code;

use super::slow_requests::SlowRequests;
use super::{WELL_FORMED, counter, counters, doubling, gauge, histogram, labelled};
use crate::io::clock::Stopwatch;
use crate::limits::CLIENT_VERSIONS_MAX;

const CODES: [(Code, &str); 17] = [
    (Code::Ok, "OK"),
    (Code::Cancelled, "Canceled"),
    (Code::Unknown, "Unknown"),
    (Code::InvalidArgument, "InvalidArgument"),
    (Code::DeadlineExceeded, "DeadlineExceeded"),
    (Code::NotFound, "NotFound"),
    (Code::AlreadyExists, "AlreadyExists"),
    (Code::PermissionDenied, "PermissionDenied"),
    (Code::ResourceExhausted, "ResourceExhausted"),
    (Code::FailedPrecondition, "FailedPrecondition"),
    (Code::Aborted, "Aborted"),
    (Code::OutOfRange, "OutOfRange"),
    (Code::Unimplemented, "Unimplemented"),
    (Code::Internal, "Internal"),
    (Code::Unavailable, "Unavailable"),
    (Code::DataLoss, "DataLoss"),
    (Code::Unauthenticated, "Unauthenticated"),
];

/// The service, name and kind of each method. Decoded once, because a simulation starts thousands
/// of members.
static DECLARED: LazyLock<Vec<(String, String, &str)>> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(DESCRIPTORS).expect("the built-in descriptors are valid");
    let methods = pool
        .services()
        .flat_map(|service| service.methods().collect::<Vec<_>>());
    methods
        .map(|one| {
            (
                one.parent_service().full_name().to_owned(),
                one.name().to_owned(),
                kind(&one),
            )
        })
        .collect()
});

/// Services that are not in this repository's `.proto` files.
const OTHERS: [(&str, &str, &str); 2] = [
    ("grpc.health.v1.Health", "Check", UNARY),
    ("grpc.health.v1.Health", "Watch", SERVER_STREAM),
];

const UNARY: &str = "unary";
const SERVER_STREAM: &str = "server_stream";

/// The counters of one method.
#[derive(Debug, Default)]
pub struct Method {
    path: String,
    kind: &'static str,
    started: AtomicU64,
    received: AtomicU64,
    sent: AtomicU64,
    handled: [AtomicU64; CODES.len()],
    /// This exists only with `--metrics=extensive`.
    handling: OnceLock<Histogram>,
    /// etcd's dedicated histogram for this method, by success.
    timed: Option<[Histogram; 2]>,
}

impl Method {
    pub fn is_unary(&self) -> bool {
        self.kind == UNARY
    }

    /// `/package.Service/Method`.
    pub fn path(&self) -> &str {
        &self.path
    }

    pub fn start(&self) {
        self.started.fetch_add(1, Relaxed);
    }

    pub fn receive(&self, messages: u64) {
        self.received.fetch_add(messages, Relaxed);
    }

    pub fn send(&self, messages: u64) {
        self.sent.fetch_add(messages, Relaxed);
    }

    pub fn finish(&self, code: Code, took: Duration, extensive: bool) {
        self.handled[code as usize].fetch_add(1, Relaxed);
        if let Some(timed) = &self.timed {
            timed[usize::from(code == Code::Ok)].observe(took.as_secs_f64());
        }
        if extensive {
            self.handling
                .get_or_init(|| self.handling_histogram())
                .observe(took.as_secs_f64());
        }
    }

    fn handled(&self, code: Code) -> u64 {
        self.handled[code as usize].load(Relaxed)
    }

    fn names(&self) -> (&str, &str) {
        self.path[1..].split_once('/').expect("a path of two names")
    }

    fn handling_histogram(&self) -> Histogram {
        let (service, method) = self.names();
        let labels = [
            ("grpc_type", self.kind),
            ("grpc_service", service),
            ("grpc_method", method),
        ];
        let labels = labels
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        let options = HistogramOpts::new(HANDLING, HANDLING_HELP).const_labels(labels);
        Histogram::with_opts(options).expect(WELL_FORMED)
    }

    fn metric(&self, code: Option<&str>, value: u64) -> Metric {
        let (service, method) = self.names();
        let mut labels = vec![
            label("grpc_method", method),
            label("grpc_service", service),
            label("grpc_type", self.kind),
        ];
        labels.extend(code.map(|code| label("grpc_code", code)));
        labels.sort();

        let mut metric = Metric::from_label(labels);
        let mut counter = Counter::default();
        counter.set_value(value as f64);
        metric.set_counter(counter);
        metric
    }
}

/// Counters by the client's version: `[unary, stream]`.
type ClientVersion = (Vec<u8>, [IntCounter; 2]);

pub struct RpcMetrics {
    /// Sorted by path.
    methods: Arc<Vec<Method>>,
    pub sent_bytes: IntCounter,
    pub received_bytes: IntCounter,
    pub defragmenting: IntGauge,
    requests: IntCounterVec,
    versions: RwLock<Vec<ClientVersion>>,
    slow: Mutex<SlowRequests>,
    uptime: Stopwatch,
}

impl RpcMetrics {
    /// Whether to log a slow request, and how many were skipped before it.
    pub(crate) fn admit_slow_request(&self) -> Option<u64> {
        self.slow.lock().admit(self.uptime.elapsed())
    }

    pub(super) fn new(registry: &Registry) -> Arc<Self> {
        let named = |service: &str, method: &str, kind: &'static str| Method {
            path: format!("/{service}/{method}"),
            kind,
            timed: timed(registry, service, method),
            ..Method::default()
        };

        let mut methods: Vec<Method> = DECLARED
            .iter()
            .map(|(service, method, kind)| named(service, method, kind))
            .chain(OTHERS.map(|(service, method, kind)| named(service, method, kind)))
            .collect();
        methods.sort_by(|a, b| a.path.cmp(&b.path));

        let methods = Arc::new(methods);
        registry
            .register(Box::new(Families::new(methods.clone())))
            .expect(WELL_FORMED);

        Arc::new(Self {
            methods,
            sent_bytes: counter(
                registry,
                "etcd_network_client_grpc_sent_bytes_total",
                "The total number of bytes sent to grpc clients.",
            ),
            received_bytes: counter(
                registry,
                "etcd_network_client_grpc_received_bytes_total",
                "The total number of bytes received from grpc clients.",
            ),
            slow: Mutex::default(),
            uptime: Stopwatch::start(),
            defragmenting: gauge(
                registry,
                "etcd_disk_defrag_inflight",
                "Whether or not defrag is active on the member. 1 means active, 0 means not.",
            ),
            requests: counters(
                registry,
                "etcd_server_client_requests_total",
                "The total number of client requests per client version.",
                &["type", "client_api_version"],
            ),
            versions: RwLock::default(),
        })
    }

    /// The index of a method for [`RpcMetrics::method`].
    pub fn find(&self, path: &str) -> Option<usize> {
        self.methods
            .binary_search_by(|method| method.path.as_str().cmp(path))
            .ok()
    }

    pub fn method(&self, index: usize) -> &Method {
        &self.methods[index]
    }

    /// The number of calls of a method that ended with `code`; 0 for an unknown method.
    pub fn handled(&self, path: &str, code: Code) -> u64 {
        self.find(path)
            .map_or(0, |index| self.methods[index].handled(code))
    }

    /// Counts a request by the version that the client reports.
    ///
    /// # Errors
    /// The version is not UTF-8.
    pub fn count_client(&self, unary: bool, version: &[u8]) -> Result<(), std::str::Utf8Error> {
        let kind = usize::from(!unary);
        if let Some((_, counters)) = self
            .versions
            .read()
            .iter()
            .find(|(known, _)| known == version)
        {
            counters[kind].inc();
            return Ok(());
        }

        let text = std::str::from_utf8(version)?;
        let mut versions = self.versions.write();
        // Limits the memory that invented versions can use.
        let text = if versions.len() < CLIENT_VERSIONS_MAX {
            text
        } else {
            "other"
        };

        let counters = [UNARY, "stream"].map(|kind| self.requests.with_label_values(&[kind, text]));
        counters[kind].inc();
        if text != "other" {
            versions.push((version.to_owned(), counters));
        }
        Ok(())
    }
}

fn kind(method: &MethodDescriptor) -> &'static str {
    match (method.is_client_streaming(), method.is_server_streaming()) {
        (false, false) => UNARY,
        (true, false) => "client_stream",
        (false, true) => SERVER_STREAM,
        (true, true) => "bidi_stream",
    }
}

/// The dedicated histograms that etcd has for some methods.
fn timed(registry: &Registry, service: &str, method: &str) -> Option<[Histogram; 2]> {
    let one = |name: &str, help: &str, buckets| {
        // These have no label for success, so both outcomes share one histogram.
        let histogram = histogram(registry, name, help, buckets);
        Some([histogram.clone(), histogram])
    };
    match (service, method) {
        ("etcdserverpb.KV", "Range") => Some(["false", "true"].map(|success| {
            let help = "The latency distributions of txn.Range";
            let buckets = doubling(0.0001, 20);
            labelled(
                registry,
                "etcd_server_range_duration_seconds",
                help,
                buckets,
                &[("success", success)],
            )
        })),
        ("etcdserverpb.Maintenance", "Hash") => one(
            "etcd_mvcc_hash_duration_seconds",
            "The latency distribution of storage hash operation.",
            doubling(0.01, 15),
        ),
        ("etcdserverpb.Maintenance", "HashKV") => one(
            "etcd_mvcc_hash_rev_duration_seconds",
            "The latency distribution of storage hash by revision operation.",
            doubling(0.01, 15),
        ),
        ("etcdserverpb.Maintenance", "Defragment") => one(
            "etcd_disk_backend_defrag_duration_seconds",
            "The latency distribution of backend defragmentation.",
            doubling(0.1, 13),
        ),
        ("etcdserverpb.Maintenance", "Snapshot") => one(
            "etcd_disk_backend_snapshot_duration_seconds",
            "The latency distribution of backend snapshots.",
            doubling(0.01, 17),
        ),
        _ => None,
    }
}

const HANDLING: &str = "grpc_server_handling_seconds";
const HANDLING_HELP: &str = "Histogram of response latency (seconds) of gRPC that had been application-level handled by the server.";

/// Builds metric families from the arrays on each scrape.
struct Families {
    methods: Arc<Vec<Method>>,
    descriptions: Vec<Desc>,
}

impl Families {
    fn new(methods: Arc<Vec<Method>>) -> Self {
        let labels = ["grpc_type", "grpc_service", "grpc_method"];
        let describe = |name: &str, labels: &[&str]| {
            let labels = labels.iter().map(|label| (*label).to_owned()).collect();
            Desc::new(
                name.to_owned(),
                "RPCs.".to_owned(),
                labels,
                std::collections::HashMap::new(),
            )
            .expect(WELL_FORMED)
        };

        let names = [
            "grpc_server_started_total",
            "grpc_server_handled_total",
            "grpc_server_msg_received_total",
        ];
        let names = names
            .into_iter()
            .chain(["grpc_server_msg_sent_total", HANDLING]);
        let descriptions = names.map(|name| describe(name, &labels)).collect();
        Self {
            methods,
            descriptions,
        }
    }

    fn counters(
        &self,
        name: &str,
        help: &str,
        metrics: impl Fn(&Method) -> Vec<Metric>,
    ) -> MetricFamily {
        let mut family = MetricFamily::default();
        family.set_name(name.to_owned());
        family.set_help(help.to_owned());
        family.set_field_type(MetricType::COUNTER);
        family.set_metric(self.methods.iter().flat_map(metrics).collect());
        family
    }
}

impl Collector for Families {
    fn desc(&self) -> Vec<&Desc> {
        self.descriptions.iter().collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let one = |counter: fn(&Method) -> &AtomicU64| {
            move |method: &Method| vec![method.metric(None, counter(method).load(Relaxed))]
        };
        let by_code = |method: &Method| {
            CODES
                .iter()
                .map(|(code, name)| method.metric(Some(name), method.handled(*code)))
                .collect()
        };

        let mut families = vec![
            self.counters(
                "grpc_server_started_total",
                "Total number of RPCs started on the server.",
                one(|method| &method.started),
            ),
            self.counters(
                "grpc_server_handled_total",
                "Total number of RPCs completed on the server, regardless of success or failure.",
                by_code,
            ),
            self.counters(
                "grpc_server_msg_received_total",
                "Total number of RPC stream messages received on the server.",
                one(|method| &method.received),
            ),
            self.counters(
                "grpc_server_msg_sent_total",
                "Total number of gRPC stream messages sent by the server.",
                one(|method| &method.sent),
            ),
        ];

        // There are no histograms without `--metrics=extensive`.
        let handling = self
            .methods
            .iter()
            .filter_map(|method| method.handling.get());
        let metrics: Vec<Metric> = handling
            .flat_map(|histogram| {
                histogram
                    .collect()
                    .into_iter()
                    .flat_map(|mut family| family.take_metric())
            })
            .collect();

        if !metrics.is_empty() {
            let mut family = MetricFamily::default();
            family.set_name(HANDLING.to_owned());
            family.set_help(HANDLING_HELP.to_owned());
            family.set_field_type(MetricType::HISTOGRAM);
            family.set_metric(metrics);
            families.push(family);
        }
        families
    }
}

fn label(name: &str, value: &str) -> LabelPair {
    let mut label = LabelPair::default();
    label.set_name(name.to_owned());
    label.set_value(value.to_owned());
    label
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_ordered_by_number() {
        for (place, (code, _)) in CODES.iter().enumerate() {
            assert_eq!(*code as usize, place);
        }
    }

    #[test]
    fn every_method_is_found_by_its_path() {
        let metrics = RpcMetrics::new(&Registry::new());
        assert!(metrics.methods.len() > 50);
        for (place, method) in metrics.methods.iter().enumerate() {
            assert_eq!(metrics.find(&method.path), Some(place));
        }
        assert_eq!(metrics.find("/etcdserverpb.KV/Nothing"), None);
    }

    #[test]
    fn invented_client_versions_share_a_counter() {
        let registry = Registry::new();
        let metrics = RpcMetrics::new(&registry);
        for number in 0..2 * CLIENT_VERSIONS_MAX {
            metrics
                .count_client(true, number.to_string().as_bytes())
                .unwrap();
        }
        assert_eq!(metrics.versions.read().len(), CLIENT_VERSIONS_MAX);
        assert_eq!(
            metrics
                .requests
                .with_label_values(&["unary", "other"])
                .get(),
            CLIENT_VERSIONS_MAX as u64
        );

        let refusal = metrics.count_client(true, b"\xff").unwrap_err().to_string();
        assert!(refusal.contains("invalid utf-8"), "{refusal}");
    }
}
