//! Builds the settings from flag values. Checks run in etcd's order, so that the same error is
//! reported first.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use super::{
    AuthSettings, AutoCompaction, CheckSettings, ClusterSettings, ClusterState, CompactionSettings,
    HttpSettings, KeepAliveSettings, RaftSettings, RequestSettings, StoreSettings,
};
use crate::config::flags::{Class, Flag};
use crate::config::listen::{self, Listener};
use crate::config::logs::LogSettings;
use crate::config::notice::Notice;
use crate::config::values::{Origin, Values};
use crate::config::{ConfigError, duration, exposure, wiring};
use crate::gates::FeatureGates;
use crate::limits;
use crate::maintenance::CompactionPace;
use crate::tls::settings::TlsSettings;
use crate::url::{Scheme, Url, strings};

/// etcd's limit: a longer timeout could leave the cluster without a leader for minutes.
const ELECTION_MS_MAX: u64 = 50_000;
/// etcd's limit.
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// etcd warns above this.
const REQUEST_BYTES_RECOMMENDED: u64 = 10 << 20;
/// A request must fit into one frame, with the entries that are read before it.
const REQUEST_BYTES_MAX: usize = limits::PEER_FRAME_BYTES_MAX - 2 * limits::LOG_READ_BYTES_MAX;
const VERSION_CHECK_TIME_DEFAULT: Duration = Duration::from_secs(5);
const BCRYPT_COSTS: std::ops::RangeInclusive<u64> = 4..=31;
const BCRYPT_COST_DEFAULT: u32 = 10;

impl StoreSettings {
    /// # Errors
    /// The first invalid setting, in etcd's words where it has some.
    pub fn from_values(mut values: Values, notices: &mut Vec<Notice>) -> Result<Self, ConfigError> {
        // Before the aliases are resolved, which forgets their deprecated names.
        check_unserved_flags(&values, notices)?;
        values.resolve_aliases();

        let logs = LogSettings::from_values(&values)?;
        let client_tls = TlsSettings::client(&values)?;
        let bound = Bound::from_values(&values, &client_tls)?;
        let settings = Self {
            name: values.text("name").to_owned(),
            data_dir: match values.text("data-dir") {
                "" => PathBuf::from(format!("{}.etcd", values.text("name"))),
                dir => PathBuf::from(dir),
            },
            wal_dir: Some(values.text("wal-dir"))
                .filter(|dir| !dir.is_empty())
                .map(PathBuf::from),
            cluster: cluster(&values),
            raft: raft(&values)?,
            client_listeners: bound.clients,
            metrics_listeners: bound.metrics,
            peer_listen_urls: bound.peers,
            advertise_peer_urls: values.urls("initial-advertise-peer-urls"),
            advertise_client_urls: advertised_to_clients(&values)?,
            socket_reuse_port: values.bool("socket-reuse-port"),
            io_threads: io_threads(&values)?,
            peer_tls: TlsSettings::peer(&values)?,
            client_tls,
            requests: requests(&values, notices)?,
            keep_alive: keep_alive(&values),
            compaction: compaction(&values)?,
            checks: checks(&values)?,
            auth: auth(&values, notices)?,
            http: http(&values),
            logs,
            gates: FeatureGates::from_values(&values)?,
            fsync: !values.bool("unsafe-no-fsync"),
            given: given(&values),
            values,
        };

        settings.check()?;
        settings.warn(notices);
        Ok(settings)
    }

    fn check(&self) -> Result<(), ConfigError> {
        has_hosts(
            "initial-advertise-peer-urls",
            &self.advertise_peer_urls,
            "\"host:port\"",
        )?;
        let forms =
            "in the format \"host:port\", \"unix:/path/to/socket\" or \"unixs:/path/to/socket\"";
        has_hosts("advertise-client-urls", &self.advertise_client_urls, forms)?;

        if self
            .peer_listen_urls
            .iter()
            .any(|url| url.scheme().is_secure())
            && !self.peer_tls.can_serve()
        {
            return Err(ConfigError(
                "TLS key/cert (--peer-cert-file, --peer-key-file) must be provided for --listen-peer-urls with HTTPS \
                 scheme"
                    .into(),
            ));
        }

        if self.wal_dir.as_ref() == Some(&self.data_dir) {
            return Err(ConfigError(
                "--wal-dir must not be the same directory as --data-dir".into(),
            ));
        }
        Ok(())
    }

    fn warn(&self, notices: &mut Vec<Notice>) {
        if self.name == "default" {
            notices.push(Notice::warn(
                "it isn't recommended to use default name, please set a value for --name. Note that etcd might run \
                 into issue when multiple members have the same default name",
                &[("name", "default")],
            ));
        }

        let has_certificate = self.client_tls.cert_file.is_some();
        if has_certificate && self.client_listeners.iter().any(|listener| !listener.tls) {
            notices.push(Notice::warn(
                "scheme is http or unix while key and cert files are present; ignoring key and cert files",
                &[],
            ));
        }

        notices.extend(exposure::warnings(
            &self.client_listeners,
            &self.peer_listen_urls,
        ));
        notices.extend(exposure::unverified(&self.client_tls, "--trusted-ca-file"));
        notices.extend(exposure::unverified(
            &self.peer_tls,
            "--peer-trusted-ca-file",
        ));
        for name in wiring::gates_without_effect(&self.gates) {
            let message = format!("the feature gate {name} is accepted and has no effect");
            notices.push(Notice::warn(message, &[("gate", name)]));
        }
    }
}

/// A deprecated flag for a gate counts as `feature-gates`.
fn given(values: &Values) -> BTreeSet<&'static str> {
    let gates = values
        .given()
        .filter(|(flag, _)| matches!(flag.class, Class::GateAlias(_)))
        .map(|_| "feature-gates");
    values
        .given()
        .map(|(flag, _)| flag.name)
        .chain(gates)
        .collect()
}

/// Warns about deprecated flags and flags without effect; refuses those that are unsafe to ignore.
fn check_unserved_flags(values: &Values, notices: &mut Vec<Notice>) -> Result<(), ConfigError> {
    let deprecated = |flag: &Flag, instead: String| {
        Notice::warn(
            format!("--{} is deprecated, use --{instead} instead", flag.name),
            &[("flag", flag.name)],
        )
    };

    for (flag, given) in values.given() {
        match flag.class {
            Class::Served | Class::Silent | Class::FileOnly => {}
            Class::Ignored => {
                let message = format!("--{} is accepted and has no effect", flag.name);
                notices.push(Notice::warn(message, &[("flag", flag.name)]));
            }
            Class::Alias(target) => notices.push(deprecated(flag, target.to_owned())),
            Class::GateAlias(gate) => {
                notices.push(deprecated(
                    flag,
                    format!("feature-gates={gate}={}", values.bool(flag.name)),
                ));
            }
            // Spelling out a default turns nothing on.
            Class::Refused(_) if given.text.is_empty() || given.text == flag.default => {}
            // etcd's sample file sets the proxy fallback, which matters only with discovery.
            Class::Refused(_)
                if flag.name == "discovery-fallback" && given.origin == Origin::File => {}
            Class::Refused(reason) => {
                return Err(ConfigError(format!("--{}: {reason}", flag.name)));
            }
        }
    }

    match values.text("logger") {
        "zap" => Ok(()),
        "capnslog" => Err(ConfigError("--logger=capnslog is removed in v3.5".into())),
        other => Err(ConfigError(format!("unknown logger option {other:?}"))),
    }
}

/// The URLs and sockets to listen on.
struct Bound {
    peers: Vec<Url>,
    clients: Vec<Listener>,
    metrics: Vec<Listener>,
}

impl Bound {
    fn from_values(values: &Values, tls: &TlsSettings) -> Result<Self, ConfigError> {
        let peers = required_urls(values, "listen-peer-urls")?;
        for url in &peers {
            url.bind().map_err(ConfigError)?;
            if url.scheme() == Scheme::Unixs {
                return Err(ConfigError(format!(
                    "--listen-peer-urls: members need no TLS on a unix socket ({url})"
                )));
            }
        }

        let clients = required_urls(values, "listen-client-urls")?;
        Ok(Self {
            peers,
            clients: listen::clients(&clients, &values.urls("listen-client-http-urls"), tls)?,
            metrics: listen::metrics(&values.urls("listen-metrics-urls"), tls)?,
        })
    }
}

fn required_urls(values: &Values, flag: &'static str) -> Result<Vec<Url>, ConfigError> {
    let urls = values.urls(flag);
    if urls.is_empty() {
        Err(ConfigError(format!("--{flag}: no valid URLs given")))
    } else {
        Ok(urls)
    }
}

/// With other listen URLs than the default, clients need advertised URLs that only the operator
/// knows.
fn advertised_to_clients(values: &Values) -> Result<Vec<Url>, ConfigError> {
    let in_a_file = values
        .given()
        .any(|(_, given)| given.origin == Origin::File);
    let moved = values.is_given("listen-client-urls") && !in_a_file;
    let urls = values.urls("advertise-client-urls");
    if urls.is_empty() || (moved && !values.is_given("advertise-client-urls")) {
        let reason =
            "--advertise-client-urls is required when --listen-client-urls is set explicitly";
        return Err(ConfigError(reason.into()));
    }
    Ok(urls)
}

fn has_hosts(flag: &str, urls: &[Url], forms: &str) -> Result<(), ConfigError> {
    match urls
        .iter()
        .find(|url| !url.scheme().is_unix() && url.host().is_empty())
    {
        Some(url) => {
            let all = strings(urls).join(",");
            Err(ConfigError(format!(
                "--{flag} {all:?} must be {forms} (unexpected empty host ({url}))"
            )))
        }
        None => Ok(()),
    }
}

fn cluster(values: &Values) -> ClusterSettings {
    let given = values.is_given("initial-cluster");
    ClusterSettings {
        // The table's default names the member `default`, which would be wrong with `--name`.
        initial_cluster: if given {
            values.text("initial-cluster").to_owned()
        } else {
            String::new()
        },
        state: match values.text("initial-cluster-state") {
            "existing" => ClusterState::Existing,
            _ => ClusterState::New,
        },
        token: values.text("initial-cluster-token").to_owned(),
        force_new_cluster: values.bool("force-new-cluster"),
        strict_reconfig_check: values.bool("strict-reconfig-check"),
        learners_max: values.signed("max-learners"),
    }
}

fn raft(values: &Values) -> Result<RaftSettings, ConfigError> {
    let heartbeat_ms = values.unsigned("heartbeat-interval");
    let election_ms = values.unsigned("election-timeout");

    let error = |text: String| Err(ConfigError(text));
    if heartbeat_ms == 0 {
        return error("--heartbeat-interval must be >0 (set to 0ms)".into());
    }
    if election_ms == 0 {
        return error("--election-timeout must be >0 (set to 0ms)".into());
    }
    if heartbeat_ms.saturating_mul(5) > election_ms {
        return error(format!(
            "--election-timeout[{election_ms}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat_ms}ms]"
        ));
    }
    if election_ms > ELECTION_MS_MAX {
        return error(format!(
            "--election-timeout[{election_ms}ms] is too long, and should be set less than {ELECTION_MS_MAX}ms"
        ));
    }

    Ok(RaftSettings {
        heartbeat_ms,
        election_ms,
        times_given: values.is_given("heartbeat-interval") || values.is_given("election-timeout"),
        initial_election_tick_advance: values.bool("initial-election-tick-advance"),
        pre_vote: values.bool("pre-vote"),
        snapshot_count: values.unsigned("snapshot-count"),
        snapshot_catchup_entries: values.unsigned("snapshot-catchup-entries"),
    })
}

fn requests(values: &Values, notices: &mut Vec<Notice>) -> Result<RequestSettings, ConfigError> {
    let size = |flag: &str| {
        usize::try_from(values.unsigned(flag))
            .map_err(|_| ConfigError(format!("--{flag} is too large for this machine")))
    };

    let quota_backend_bytes = values.signed("quota-backend-bytes");
    if values.unsigned("max-request-bytes") > REQUEST_BYTES_RECOMMENDED {
        let fields = [("max-request-bytes", values.text("max-request-bytes"))];
        notices.push(Notice::warn("exceeded recommended request limit", &fields));
    }

    let mut request_bytes_max = size("max-request-bytes")?;
    if request_bytes_max > REQUEST_BYTES_MAX {
        request_bytes_max = REQUEST_BYTES_MAX;
        let fields = [("max-request-bytes", &*REQUEST_BYTES_MAX.to_string())];
        notices.push(Notice::warn(
            "lowering the request limit to what a log entry can hold",
            &fields,
        ));
    }

    let mut progress = values.duration("watch-progress-notify-interval");
    if progress < PROGRESS_INTERVAL_MIN {
        let fields = [(
            "min-watch-progress-notify-interval",
            &*duration::format(PROGRESS_INTERVAL_MIN),
        )];
        notices.push(Notice::warn(
            "adjusting watch progress notify interval to minimum period",
            &fields,
        ));
        progress = PROGRESS_INTERVAL_MIN;
    }

    Ok(RequestSettings {
        quota_backend_bytes,
        txn_ops_max: size("max-txn-ops")?,
        request_bytes_max,
        concurrent_streams_max: match values.text("max-concurrent-streams").parse() {
            // As in grpc-go, 0 means no limit.
            Ok(0) | Err(_) => u32::MAX,
            Ok(streams) => streams,
        },
        watch_progress_notify_interval: progress,
        warning_apply_duration: values.duration("warning-apply-duration"),
        warning_unary_request_duration: values.duration("warning-unary-request-duration"),
    })
}

fn io_threads(values: &Values) -> Result<Option<usize>, ConfigError> {
    let given = values.signed("io-threads");
    match usize::try_from(given) {
        Ok(count @ ..=limits::IO_THREADS_MAX) => Ok(Some(count)),
        _ if given == -1 => Ok(None),
        _ => Err(ConfigError(format!(
            "--io-threads must be -1 or from 0 to {}, not {given}",
            limits::IO_THREADS_MAX
        ))),
    }
}

fn keep_alive(values: &Values) -> KeepAliveSettings {
    KeepAliveSettings {
        interval: values.duration("grpc-keepalive-interval"),
        timeout: values.duration("grpc-keepalive-timeout"),
    }
}

fn compaction(values: &Values) -> Result<CompactionSettings, ConfigError> {
    let mode = values.text("auto-compaction-mode");
    let retention = values.text("auto-compaction-retention");
    let number: Option<u32> = if retention.is_empty() {
        Some(0)
    } else {
        retention.parse().ok()
    };

    let auto = match (mode, number) {
        ("periodic" | "revision", Some(0)) => AutoCompaction::Off,
        // A bare number has the unit of its mode.
        ("periodic", Some(hours)) => {
            AutoCompaction::Periodic(Duration::from_secs(3600 * u64::from(hours)))
        }
        ("revision", Some(revisions)) => AutoCompaction::Revision(i64::from(revisions)),
        ("periodic", None) => match duration::parse(retention) {
            Ok(Duration::ZERO) => AutoCompaction::Off,
            Ok(period) => AutoCompaction::Periodic(period),
            Err(error) => {
                return Err(ConfigError(format!(
                    "error parsing CompactionRetention: {error}"
                )));
            }
        },
        ("revision", None) => {
            return Err(ConfigError(format!(
                "error parsing CompactionRetention: {retention:?} is not a number"
            )));
        }
        ("", _) => return Err(ConfigError("undefined auto-compaction-mode".into())),
        (other, _) => {
            return Err(ConfigError(format!(
                "unknown auto-compaction-mode {other:?}"
            )));
        }
    };

    Ok(CompactionSettings {
        auto,
        pace: CompactionPace {
            // As etcd: an invalid batch size means the default.
            batch: usize::try_from(values.signed("compaction-batch-limit"))
                .ok()
                .filter(|batch| *batch > 0)
                .unwrap_or(limits::COMPACTION_BATCH_RECORDS),
            pause: values.duration("compaction-sleep-interval"),
        },
    })
}

fn checks(values: &Values) -> Result<CheckSettings, ConfigError> {
    let compact_hash_check_time = values.duration("compact-hash-check-time");
    if compact_hash_check_time.is_zero() {
        return Err(ConfigError(
            "--compact-hash-check-time must be >0 (set to 0s)".into(),
        ));
    }
    Ok(CheckSettings {
        corrupt_check_time: values.duration("corrupt-check-time"),
        compact_hash_check_time,
        downgrade_check_time: match values.duration("downgrade-check-time") {
            // In etcd, 0 turns the check off. Here it also finishes upgrades.
            Duration::ZERO => VERSION_CHECK_TIME_DEFAULT,
            given => given,
        },
    })
}

fn auth(values: &Values, notices: &mut Vec<Notice>) -> Result<AuthSettings, ConfigError> {
    let token = values.text("auth-token");
    let kind = token.split(',').next().unwrap_or("");
    if !matches!(kind, "" | "simple" | "jwt") {
        return Err(ConfigError(format!(
            "auth: invalid auth options (--auth-token {token:?})"
        )));
    }

    let cost = values.unsigned("bcrypt-cost");
    let bcrypt_cost = match u32::try_from(cost) {
        Ok(fits) if BCRYPT_COSTS.contains(&cost) => fits,
        _ => {
            let fields = [("given-cost", &*cost.to_string())];
            notices.push(Notice::warn(
                "use default bcrypt cost instead of the invalid given cost",
                &fields,
            ));
            BCRYPT_COST_DEFAULT
        }
    };

    Ok(AuthSettings {
        token: token.to_owned(),
        token_ttl_s: values.unsigned("auth-token-ttl"),
        bcrypt_cost,
    })
}

fn http(values: &Values) -> HttpSettings {
    HttpSettings {
        gateway: values.bool("enable-grpc-gateway"),
        cors: values.list("cors"),
        host_whitelist: values.list("host-whitelist"),
        extensive_metrics: values.text("metrics") == "extensive",
    }
}
