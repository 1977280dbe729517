//! Translates the flags of a kubeadm control plane into those of `kontiki server`. Pure.
//!
//! A flag of kube-apiserver that is not listed here may be a guard, so it stops the import.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use anyhow::{Context, Result, ensure};
use kontiki_auth::admission::PLUGINS;
use kontiki_auth::authentication::token::ISSUER;
use kontiki_control::cluster_settings::{NODE_PORT_RANGE, POD_NETWORK, SERVICE_NETWORK};
use kontiki_control::join::client::API_PORT;
use kontiki_encodings::literal;
use kontiki_schema::yaml;
use serde_json::{Map, Value};

use super::kubeadm::{Component, ControlPlane};
use super::report::Report;

/// Flags that a server has under the same name, and whose value is a path.
const SAME_FILES: &str = "admission-control-config-file audit-log-path audit-policy-file \
    authentication-config authentication-token-webhook-config-file authorization-config";

/// Flags that a server has under the same name, and accepts only together with another flag.
struct Dependent {
    flags: &'static str,
    required: &'static str,
}

const SAME_VALUES: [Dependent; 2] = [
    Dependent {
        flags: "audit-log-maxage audit-log-maxbackup audit-log-maxsize audit-log-compress",
        required: "audit-log-path",
    },
    Dependent {
        flags: "authentication-token-webhook-cache-ttl authentication-token-webhook-version",
        required: "authentication-token-webhook-config-file",
    },
];

/// Flags of kube-apiserver that the import examines one by one, or that describe the old store.
const EXAMINED: &str = "advertise-address allow-privileged api-audiences authorization-mode \
    bind-address client-ca-file disable-admission-plugins enable-admission-plugins \
    encryption-provider-config etcd-cafile etcd-certfile etcd-keyfile etcd-prefix etcd-servers \
    kubelet-certificate-authority kubelet-client-certificate kubelet-client-key \
    kubelet-preferred-address-types proxy-client-cert-file proxy-client-key-file \
    requestheader-allowed-names requestheader-client-ca-file secure-port service-account-issuer \
    service-account-key-file service-account-signing-key-file service-cluster-ip-range \
    service-node-port-range tls-cert-file tls-private-key-file";

/// Values with which kube-apiserver does what a server does.
const EQUIVALENT: &str = "anonymous-auth=true audit-log-format=json audit-log-mode=blocking \
    enable-bootstrap-token-auth=true event-ttl=1h event-ttl=1h0m0s profiling=false \
    requestheader-extra-headers-prefix=X-Remote-Extra- requestheader-group-headers=X-Remote-Group \
    requestheader-username-headers=X-Remote-User service-account-lookup=true \
    storage-backend=etcd3 tls-min-version=VersionTLS12";

/// Flags of kube-apiserver that guard nothing.
const TUNING: &str = "apiserver-count default-not-ready-toleration-seconds \
    default-unreachable-toleration-seconds default-watch-cache-size delete-collection-workers \
    enable-aggregator-routing encryption-provider-config-automatic-reload endpoint-reconciler-type \
    etcd-compaction-interval event-ttl goaway-chance logging-format max-mutating-requests-inflight \
    max-requests-inflight min-request-timeout profiling request-timeout shutdown-delay-duration v \
    vmodule watch-cache watch-cache-sizes";

/// Flags of the controller manager and the scheduler that only connect them, or that the import
/// examines.
const PLUMBING: &str = "allocate-node-cidrs authentication-kubeconfig authorization-kubeconfig \
    bind-address client-ca-file cluster-cidr cluster-name cluster-signing-cert-file \
    cluster-signing-key-file controllers kubeconfig leader-elect profiling \
    requestheader-client-ca-file root-ca-file secure-port service-account-private-key-file \
    service-cluster-ip-range use-service-account-credentials";

/// Upstream's admission plugins that always run here, besides [`PLUGINS`].
const ALWAYS_ON: &str = "NamespaceLifecycle ResourceQuota MutatingAdmissionWebhook \
    ValidatingAdmissionWebhook MutatingAdmissionPolicy ValidatingAdmissionPolicy";

/// kube-apiserver's default.
const SERVICE_NETWORK_DEFAULT: &str = "10.0.0.0/24";

/// The configuration file of the new server.
#[derive(Debug)]
pub(super) struct Settings {
    flags: Map<String, Value>,
    /// The address of the old API server, which the new server takes over.
    pub api_address: SocketAddr,
}

impl Settings {
    pub(super) fn set(&mut self, flag: &str, value: impl Into<Value>) {
        self.flags.insert(flag.to_owned(), value.into());
    }

    pub(super) fn text(&self) -> String {
        yaml::to_string(&self.flags.clone().into())
    }
}

/// Returns the settings that carry over, and adds each difference and loss to the report.
pub(super) fn translate(control_plane: &ControlPlane, report: &mut Report) -> Result<Settings> {
    let api_server = &control_plane.api_server;
    let mut settings = addresses(api_server)?;
    carry_networks(control_plane, &mut settings, report);
    carry_issuer(api_server, &mut settings);
    carry_files(api_server, &mut settings, report);
    carry_values(api_server, &mut settings);

    // kubeadm's kubelets sign their own serving certificates, and nobody verifies them.
    if api_server.flag("kubelet-certificate-authority").is_none() {
        settings.set("kubelet-insecure-tls", true);
        report.differs("Kubelets stay unverified, until you remove kubelet-insecure-tls.");
    }

    check_authorization(api_server, report);
    check_admission(api_server, report);
    check_other_flags(api_server, report);
    check_controllers(control_plane, report);

    report
        .differs("`kubeadm join` and `kubeadm upgrade` stop working: use `kontiki token create`.");
    report.differs("A webhook on a kubelet's node has to listen on its loopback address too.");
    Ok(settings)
}

/// Begins the settings with the addresses at which the API server is reached, and listens.
fn addresses(api_server: &Component) -> Result<Settings> {
    let address = api_server.flag("advertise-address");
    let address = address.context("kube-apiserver has no --advertise-address: add it")?;
    let address: IpAddr = address.parse().context("--advertise-address")?;
    ensure!(
        address.is_ipv4(),
        "a server needs an IPv4 address, not {address}"
    );

    let port = api_server.flag("secure-port").map(str::parse).transpose();
    let port = port.context("--secure-port")?.unwrap_or(API_PORT);
    let bound = api_server.flag("bind-address").map(str::parse).transpose();
    let everywhere = IpAddr::from(Ipv4Addr::UNSPECIFIED);
    let bound = bound.context("--bind-address")?.unwrap_or(everywhere);

    let mut settings = Settings {
        flags: Map::new(),
        api_address: SocketAddr::new(address, port),
    };
    settings.set("address", address.to_string());
    if (bound, port) != (everywhere, API_PORT) {
        settings.set("api-listen", SocketAddr::new(bound, port).to_string());
    }
    Ok(settings)
}

fn carry_networks(control_plane: &ControlPlane, settings: &mut Settings, report: &mut Report) {
    let services = control_plane.api_server.flag("service-cluster-ip-range");
    settings.set(SERVICE_NETWORK, services.unwrap_or(SERVICE_NETWORK_DEFAULT));
    if let Some(ports) = control_plane.api_server.flag(NODE_PORT_RANGE) {
        settings.set(NODE_PORT_RANGE, ports);
    }

    let manager = &control_plane.controller_manager;
    if let Some(pods) = manager.flag("cluster-cidr") {
        settings.set(POD_NETWORK, pods);
    }
    if !manager.flag("allocate-node-cidrs").is_some_and(is_true) {
        report.differs("Nodes get a podCIDR from --pod-network, which a CNI plugin may ignore.");
    }
}

fn carry_issuer(api_server: &Component, settings: &mut Settings) {
    let urls = api_server.list("service-account-issuer");
    let audiences = api_server.list("api-audiences");
    if !audiences.is_empty() && audiences != urls {
        settings.set("api-audiences", audiences);
    }
    if urls != [ISSUER] {
        settings.set("service-account-issuer", urls);
    }
}

/// A file that the operator has accepted to lose is left out: a server may refuse what it says.
fn carry_files(api_server: &Component, settings: &mut Settings, report: &mut Report) {
    for flag in SAME_FILES.split(' ') {
        let Some(path) = api_server.flag(flag) else {
            continue;
        };

        if report.is_accepted(flag) {
            report.loses(flag, "the server runs without this file.");
        } else if path == "-" {
            settings.set(flag, path);
        } else {
            let file = api_server.locate(path);
            settings.set(flag, file.to_string_lossy());
            let file = file.display();
            report.differs(format!(
                "The server uses {file}. Give further servers --{flag} too."
            ));
        }
    }
}

/// Runs after [`carry_files`], which sets the flags that these values depend on.
fn carry_values(api_server: &Component, settings: &mut Settings) {
    for Dependent { flags, required } in SAME_VALUES {
        if !settings.flags.contains_key(required) {
            continue;
        }
        for flag in flags.split(' ') {
            match api_server.flag(flag) {
                Some(value) if flag == "audit-log-compress" => settings.set(flag, is_true(value)),
                Some(value) => settings.set(flag, value),
                None => {}
            }
        }
    }
}

fn check_authorization(api_server: &Component, report: &mut Report) {
    if api_server.flag("authorization-config").is_some() {
        return;
    }

    let modes = api_server.list("authorization-mode");
    let mut sorted = modes.clone();
    sorted.sort_unstable();
    if sorted != ["Node", "RBAC"] {
        let modes = modes.join(",");
        report.loses(
            "authorization-mode",
            format!(
                "Node and RBAC will decide, not {modes:?}. Webhooks need an --authorization-config."
            ),
        );
    }
}

fn check_admission(api_server: &Component, report: &mut Report) {
    let runs = |name: &str| has(ALWAYS_ON, name) || PLUGINS.iter().any(|it| it.name() == name);

    for name in api_server.list("enable-admission-plugins") {
        if !runs(name) {
            report.loses(name, "a server does not run this admission plugin.");
        }
    }
    for name in api_server.list("disable-admission-plugins") {
        if runs(name) {
            report.differs(format!(
                "The admission plugin {name} was off, and will run."
            ));
        }
    }

    if !api_server.flag("allow-privileged").is_some_and(is_true) {
        let text = "privileged containers were refused, and will be allowed. Use PodSecurity.";
        report.loses("allow-privileged", text);
    }
}

/// Reports each flag of kube-apiserver that no other step has handled.
fn check_other_flags(api_server: &Component, report: &mut Report) {
    for flag in api_server.flags.keys() {
        let value = api_server.flag(flag).unwrap_or_default();
        let is_known = has(EXAMINED, flag)
            || has(SAME_FILES, flag)
            || SAME_VALUES.iter().any(|same| has(same.flags, flag))
            || has(EQUIVALENT, &format!("{flag}={value}"));

        if is_known || value.is_empty() {
            continue;
        }
        if has(TUNING, flag) {
            report.differs(no_equivalent(api_server, flag));
        } else {
            report.loses(flag, no_equivalent(api_server, flag) + advice(flag));
        }
    }
}

fn advice(flag: &str) -> &'static str {
    if flag == "anonymous-auth" || flag.starts_with("oidc-") {
        " An --authentication-config can say the same."
    } else if flag == "etcd-servers-overrides" {
        " The objects in those stores do not come along."
    } else {
        ""
    }
}

fn check_controllers(control_plane: &ControlPlane, report: &mut Report) {
    let manager = &control_plane.controller_manager;
    let listed = manager.list("controllers");
    let has_all = listed.is_empty() || listed.contains(&"*");
    if !has_all || listed.iter().any(|name| name.starts_with('-')) {
        // This counts as a loss, because the approver of certificates may have been off.
        report.loses(
            "controllers",
            "some controllers were off, and all will run.",
        );
    }

    for component in [manager, &control_plane.scheduler] {
        for flag in component.flags.keys().filter(|flag| !has(PLUMBING, flag)) {
            if flag.starts_with("cluster-signing-") {
                report.loses(flag, no_equivalent(component, flag));
            } else if flag == "config" {
                report
                    .differs("Give the scheduler's --config to all servers as --scheduler-config.");
            } else {
                report.differs(no_equivalent(component, flag));
            }
        }
    }
}

fn no_equivalent(component: &Component, flag: &str) -> String {
    let value = component.flag(flag).unwrap_or_default();
    format!("--{flag}={value} of {} has no equivalent.", component.name)
}

/// Whether a list of words, which spaces separate, has this word.
fn has(words: &str, word: &str) -> bool {
    words.split(' ').any(|listed| listed == word)
}

fn is_true(value: &str) -> bool {
    literal::boolean(value) == Some(true)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use serde_json::json;

    use super::*;

    const USUAL: &str = "--advertise-address=192.0.2.1 --allow-privileged=true \
        --enable-admission-plugins=NodeRestriction --enable-bootstrap-token-auth=true \
        --service-account-issuer=https://kubernetes.default.svc.cluster.local \
        --service-cluster-ip-range=10.96.0.0/12 --authorization-mode=Node,RBAC";

    struct Translated {
        settings: Value,
        /// The names of the losses that stop the import, with commas between them.
        unaccepted: String,
    }

    fn translated(api_server: &str, manager: &str, accepted: &[&str]) -> Translated {
        let component = |flags: &str| {
            let command: Vec<_> = flags.split(' ').collect();
            let pod = json!({"spec": {"containers": [{"name": "c", "command": command}]}});
            Component::parse("c", &pod.to_string(), Path::new("/etc/kubernetes")).unwrap()
        };
        let control_plane = ControlPlane {
            api_server: component(&format!("{USUAL} {api_server}")),
            controller_manager: component(manager),
            scheduler: component(""),
        };

        let accepted: Vec<_> = accepted.iter().map(|name| (*name).to_owned()).collect();
        let mut report = Report::accepting(&accepted);
        let settings = translate(&control_plane, &mut report).unwrap();
        Translated {
            settings: settings.flags.into(),
            unaccepted: report.unaccepted().join(","),
        }
    }

    #[test]
    fn the_defaults_of_kubeadm_lose_nothing() {
        let manager = "--cluster-cidr=10.244.0.0/16 --controllers=*,bootstrapsigner,tokencleaner";

        let translated = translated("", manager, &[]);

        let expected = json!({
            "address": "192.0.2.1", "service-network": "10.96.0.0/12",
            "pod-network": "10.244.0.0/16", "kubelet-insecure-tls": true,
        });
        assert_eq!(translated.settings, expected);
        assert_eq!(translated.unaccepted, "");
    }

    #[test]
    fn a_guard_stops_the_import_until_it_is_accepted() {
        for (api_server, manager, name) in [
            ("--authorization-mode=Webhook", "", "authorization-mode"),
            (
                "--enable-admission-plugins=AlwaysPullImages",
                "",
                "AlwaysPullImages",
            ),
            ("--allow-privileged=false", "", "allow-privileged"),
            ("--anonymous-auth=false", "", "anonymous-auth"),
            ("--tls-min-version=VersionTLS13", "", "tls-min-version"),
            (
                "--audit-webhook-config-file=/a",
                "",
                "audit-webhook-config-file",
            ),
            ("--of-a-later-release", "", "of-a-later-release"),
            ("", "--controllers=*,-csrapproving", "controllers"),
            (
                "",
                "--cluster-signing-duration=1h",
                "cluster-signing-duration",
            ),
        ] {
            assert_eq!(translated(api_server, manager, &[]).unaccepted, name);
            assert_eq!(translated(api_server, manager, &[name]).unaccepted, "");
        }
    }

    #[test]
    fn tuning_does_not_stop_the_import() {
        assert_eq!(translated("--v=2", "--kube-api-qps=9", &[]).unaccepted, "");
    }

    #[test]
    fn auditing_the_issuer_and_the_verification_of_kubelets_carry_over() {
        let flags = "--audit-policy-file=/p --audit-log-path=- --audit-log-maxage=3 \
            --service-account-issuer=https://b --api-audiences=x,y --secure-port=443 \
            --kubelet-certificate-authority=/ca";

        let translated = translated(flags, "", &[]);

        let expected = json!({
            "address": "192.0.2.1", "api-listen": "0.0.0.0:443", "service-network": "10.96.0.0/12",
            "service-account-issuer": [ISSUER, "https://b"], "api-audiences": ["x", "y"],
            "audit-policy-file": "/p", "audit-log-path": "-", "audit-log-maxage": "3",
        });
        assert_eq!(translated.settings, expected);
        assert_eq!(translated.unaccepted, "");
    }
}
