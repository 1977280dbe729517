//! Reads every key of the snapshot once, for the report.

use std::collections::BTreeMap;
use std::fs::File;

use anyhow::{Result, ensure};
use kontiki_auth::join_token;
use kontiki_control::cluster_settings::{CLUSTER_DOMAIN, DISABLE};
use kontiki_control::plan::rehearsal::{Findings, Harm, Rehearsal};
use kontiki_encodings::{bytes, yaml};
use kontiki_kinds::catalog::json_fields::text;
use kontiki_rules::GIT_VERSION;
use kontiki_rules::parts::Part;
use kontiki_schema::typed::{self, core_v1};
use kontiki_store::bolt::rewrite::LiveKeys;
use serde_json::Value;

use super::flags::Settings;
use super::kubeadm::ControlPlane;
use super::objects::{Converter, Entry, Resource};
use super::report::Report;
use super::{add_ons, in_tree};
use crate::Progress;

/// How many releases of Kubernetes are supported, up to the one that Kontiki serves.
const RELEASES: u32 = 4;
const DEFAULT_DOMAIN: &str = "cluster.local";
/// kubeadm puts its join tokens into this group.
const JOIN_GROUP: &str = "system:bootstrappers:kubeadm:default-node-token";
/// This ClusterRoleBinding approves the nodes of [`JOIN_GROUP`].
const JOIN_APPROVAL: &str = "kubeadm:node-autoapprove-bootstrap";

#[derive(Default)]
pub(super) struct Survey {
    /// The number of readable objects, by resource.
    objects: BTreeMap<String, usize>,
    unreadable: BTreeMap<String, Unreadable>,
    foreign_keys: usize,
    /// Each built-in part that would compete with an add-on, and the first object of that add-on.
    competing: BTreeMap<Part, String>,
    /// The CAs that pods trust.
    pub root_ca: Option<String>,
    /// The tokens in Secrets of ServiceAccounts.
    pub tokens: Vec<String>,
    /// The minor version of the newest kubelet. A kubelet is never newer than its API server.
    kubelet_release: Option<u32>,
    /// The Secrets of bootstrap tokens, and whether each is in [`JOIN_GROUP`].
    bootstrap_tokens: BTreeMap<String, bool>,
    /// Whether [`JOIN_APPROVAL`] exists.
    approves_joins: bool,
    /// The objects with in-tree volumes that Kubernetes hands to CSI drivers.
    migrated: Vec<String>,
    /// The DNS domain that kubeadm gives to kubelets.
    kubelets_domain: Option<String>,
    /// The DNS domain with which kubeadm has made the cluster.
    kubeadms_domain: Option<String>,
    rehearsal: Rehearsal,
}

/// The objects of one resource that cannot be converted.
#[derive(Debug)]
struct Unreadable {
    count: usize,
    /// The key of the first object, and what is wrong with it.
    first: String,
}

impl Survey {
    pub(super) fn take(live: &LiveKeys<'_, File>, converter: &Converter) -> Result<Self> {
        let mut survey = Self::default();
        let mut done = 0;
        let mut progress = Progress::shown();

        live.for_each::<anyhow::Error>(&mut |kv| {
            match converter.read(&kv)? {
                Entry::Object(resource, object) => survey.add(&resource, &object),
                Entry::Unreadable(resource, why) => survey.add_unreadable(&resource, why),
                Entry::Foreign => survey.foreign_keys += 1,
                Entry::Internal => {}
            }

            done += 1;
            progress.count("Read", done, live.count());
            Ok(())
        })?;

        // A definition may come after its objects, which are too many to keep.
        live.for_each::<anyhow::Error>(&mut |kv| {
            if converter.is_in_a_group(&kv)
                && let Entry::Object(resource, object) = converter.read(&kv)?
            {
                survey.rehearsal.read_back(&resource.name(), &object);
            }
            Ok(())
        })?;

        ensure!(
            survey.objects.contains_key("namespaces"),
            "the snapshot has no readable namespace, so it is not that of a Kubernetes cluster"
        );
        Ok(survey)
    }

    fn add(&mut self, resource: &Resource, object: &Value) {
        *self.objects.entry(resource.name()).or_default() += 1;
        self.rehearsal
            .add(&resource.group, &resource.plural, object);

        let is_custom = resource.group.contains('.') && !resource.group.ends_with(".k8s.io");
        if is_custom {
            return;
        }

        let metadata = typed::metadata(object);
        let name = metadata.name();
        for part in add_ons::competing(&resource.plural, object) {
            let sign = || format!("the {} {name}", text(object, "/kind"));
            self.competing.entry(*part).or_insert_with(sign);
        }

        if let Some(type_) = in_tree::migrated_type(object) {
            let path = [metadata.namespace(), name].join("/");
            let path = path.trim_start_matches('/');
            self.migrated
                .push(format!("{} {path} ({type_})", text(object, "/kind")));
        }

        match (resource.plural.as_str(), metadata.namespace(), name) {
            ("configmaps", "kube-system", "kubelet-config") => {
                self.kubelets_domain = configured(object, "kubelet", "/clusterDomain");
            }
            ("configmaps", "kube-system", "kubeadm-config") => {
                self.kubeadms_domain =
                    configured(object, "ClusterConfiguration", "/networking/dnsDomain");
            }
            ("configmaps", "kube-system", "kube-root-ca.crt") => {
                let certificates = core_v1::ConfigMap::of(object).data().get("ca.crt");
                self.root_ca = Some(certificates.unwrap_or_default().to_owned());
            }
            ("secrets", ..) => self.add_secret(core_v1::Secret::of(object)),
            ("clusterrolebindings", _, JOIN_APPROVAL) => self.approves_joins = true,
            ("nodes", ..) => {
                let info = core_v1::Node::of(object).status().node_info();
                self.kubelet_release = self.kubelet_release.max(minor(info.kubelet_version()));
            }
            _ => {}
        }
    }

    fn add_secret(&mut self, secret: core_v1::Secret<'_>) {
        let metadata = secret.metadata();
        let value = |key: &str| {
            let encoded = secret.data().get(key).unwrap_or_default();
            bytes::decode(encoded).unwrap_or_default()
        };

        match secret.type_() {
            // `kubeadm init --upload-certs` leaves a token that admits nobody.
            join_token::SECRET_TYPE
                if metadata.namespace() == join_token::NAMESPACE
                    && value("usage-bootstrap-authentication") == b"true" =>
            {
                let is_for_nodes = value("auth-extra-groups") == JOIN_GROUP.as_bytes();
                let name = metadata.name().to_owned();
                self.bootstrap_tokens.insert(name, is_for_nodes);
            }
            "kubernetes.io/service-account-token" => {
                let token = String::from_utf8(value("token")).ok();
                self.tokens.extend(token.filter(|token| !token.is_empty()));
            }
            _ => {}
        }
    }

    fn add_unreadable(&mut self, resource: &Resource, why: String) {
        let unreadable = self
            .unreadable
            .entry(resource.name())
            .or_insert(Unreadable {
                count: 0,
                first: why,
            });
        unreadable.count += 1;
    }

    /// Adds the findings to the report, and disables the parts that would compete with add-ons.
    ///
    /// # Errors
    /// If the cluster runs a newer Kubernetes than this release serves.
    pub(super) fn conclude(
        self,
        control_plane: &ControlPlane,
        settings: &mut Settings,
        report: &mut Report,
    ) -> Result<()> {
        self.check_release(&control_plane.api_server.image, report)?;
        self.check_tokens(report);
        report.objects = self.objects;

        for (resource, Unreadable { count, first }) in self.unreadable {
            report.loses(
                &resource,
                format!("{count} cannot be read, such as {first}."),
            );
        }
        if !self.migrated.is_empty() {
            let text = format!(
                "Kontiki neither attaches nor provisions in-tree volumes that Kubernetes hands to CSI \
                 drivers. Replace them with CSI volumes first: {}.",
                self.migrated.join(", ")
            );
            report.loses("in-tree-volumes", text);
        }
        eprintln!("Trying the controllers and the scheduler on the objects");
        add_findings(self.rehearsal.run(), report);

        let domain = self.kubelets_domain.or(self.kubeadms_domain);
        if let Some(domain) = domain.filter(|it| it != DEFAULT_DOMAIN) {
            settings.set(CLUSTER_DOMAIN, domain);
        }
        if self.foreign_keys > 0 {
            report.differs(format!(
                "{} keys of other programs carry over, but the store has another CA than etcd.",
                self.foreign_keys
            ));
        }

        let parts: Vec<&str> = self.competing.keys().map(|part| part.name()).collect();
        if !parts.is_empty() {
            settings.set(DISABLE, parts);
        }
        let reasons = self.competing.iter();
        let reasons = reasons.map(|(part, sign)| format!("{}, because of {sign}", part.name()));
        report.disabled = reasons.collect();
        Ok(())
    }

    /// Reports a token that would gain the right to admit nodes. Any bootstrap token admits an
    /// agent, whatever RBAC says about its requests for certificates.
    fn check_tokens(&self, report: &mut Report) {
        let gaining = self.bootstrap_tokens.iter().find(|&(_, &is_for_nodes)| {
            let admits_already = is_for_nodes && self.approves_joins;
            !admits_already
        });

        if let Some((name, _)) = gaining {
            let text = format!(
                "tokens such as kube-system/{name} will admit nodes without approval. Delete them first."
            );
            report.loses("bootstrap-tokens", text);
        }
    }

    /// Refuses a newer release of Kubernetes, whose new fields would be dropped without a trace.
    fn check_release(&self, image: &str, report: &mut Report) -> Result<()> {
        let newest = minor(GIT_VERSION).expect("it is a version");
        let oldest = newest + 1 - RELEASES;

        let reference = image.split('@').next().unwrap_or_default();
        let tag = reference.rsplit(':').next().unwrap_or_default();
        let Some(release) = minor(tag).max(self.kubelet_release) else {
            return Ok(());
        };

        ensure!(
            release <= newest,
            "the cluster runs Kubernetes 1.{release}, which is newer than this release's 1.{newest}"
        );
        if release < oldest {
            let text = format!(
                "the cluster runs Kubernetes 1.{release}. What was removed before 1.{oldest} is \
                 dropped from its objects. Upgrade it first."
            );
            report.loses("old-release", text);
        }
        Ok(())
    }
}

fn add_findings(findings: Findings, report: &mut Report) {
    for (harm, titles) in findings {
        let (name, what) = match harm {
            Harm::Deleted => ("deletions", "the server would delete"),
            Harm::Restarted => ("restarts", "the server would replace pods, beginning with"),
            Harm::Detached => (
                "detachments",
                "the server would detach, or stop listing as attached,",
            ),
            Harm::Frozen => (
                "frozen-objects",
                "the server would refuse even a new label on",
            ),
            Harm::Pruned => ("pruned-fields", "the server would leave out fields of"),
        };
        report.loses(
            name,
            format!("{what} {}.", Vec::from_iter(titles).join(", ")),
        );
    }
}

/// Returns a text from the YAML document that a ConfigMap has under `key`.
fn configured(config_map: &Value, key: &str, pointer: &str) -> Option<String> {
    let document = core_v1::ConfigMap::of(config_map).data().get(key)?;
    let document: Value = yaml::from_slice(document.as_bytes()).ok()?;
    let text = document.pointer(pointer)?.as_str()?;
    (!text.is_empty()).then(|| text.to_owned())
}

/// Returns the minor version, such as 34 for `v1.34.2`.
fn minor(version: &str) -> Option<u32> {
    let rest = version.trim_start_matches('v').strip_prefix("1.")?;
    let mut numbers = rest.split(|character: char| !character.is_ascii_digit());
    numbers.next()?.parse().ok()
}
