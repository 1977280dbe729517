//! Reads every key of the snapshot once, for the report.

use std::collections::BTreeMap;
use std::fs::File;

use anyhow::{Result, ensure};
use kontiki_auth::join_token;
use kontiki_control::cluster_settings::DISABLE;
use kontiki_encodings::bytes;
use kontiki_kinds::catalog::json_fields::{meta, text};
use kontiki_rules::GIT_VERSION;
use kontiki_rules::parts::Part;
use kontiki_store::bolt::rewrite::LiveKeys;
use serde_json::Value;

use super::add_ons;
use super::flags::Settings;
use super::kubeadm::ControlPlane;
use super::objects::{Converter, Entry, Resource};
use super::report::Report;
use crate::Progress;

/// How many releases of Kubernetes are supported, up to the one that Kontiki serves.
const RELEASES: u32 = 4;
/// kubeadm's group of join tokens, and the binding that approves their nodes.
const JOIN_GROUP: &str = "system:bootstrappers:kubeadm:default-node-token";
const JOIN_APPROVAL: &str = "kubeadm:node-autoapprove-bootstrap";

#[derive(Debug, Default)]
pub(super) struct Survey {
    objects: BTreeMap<String, usize>,
    /// How many of a resource, and what is wrong with the first.
    unreadable: BTreeMap<String, (usize, String)>,
    foreign_keys: usize,
    /// Each part that meets an add-on, and the first object that shows it.
    competing: BTreeMap<Part, String>,
    /// The CAs that pods trust.
    pub root_ca: Option<String>,
    /// The tokens in Secrets of ServiceAccounts.
    pub tokens: Vec<String>,
    /// The minor version of the newest kubelet. None is newer than its API server.
    kubelet_release: Option<u32>,
    /// The Secrets of bootstrap tokens, and whether each is in [`JOIN_GROUP`].
    bootstrap_tokens: BTreeMap<String, bool>,
    approves_joins: bool,
}

impl Survey {
    pub(super) fn take(live: &LiveKeys<'_, File>, converter: &Converter) -> Result<Self> {
        let mut survey = Self::default();
        let mut done = 0;
        let mut progress = Progress::shown();

        live.for_each::<anyhow::Error>(&mut |kv| {
            match converter.read(&kv)? {
                Entry::Object(resource, object) => survey.add(&resource, &object),
                Entry::Unreadable(resource, why) => {
                    survey
                        .unreadable
                        .entry(resource.name())
                        .or_insert((0, why))
                        .0 += 1;
                }
                Entry::Foreign => survey.foreign_keys += 1,
                Entry::Internal => {}
            }

            done += 1;
            progress.count("Read", done, live.count());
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

        let is_custom = resource.group.contains('.') && !resource.group.ends_with(".k8s.io");
        if is_custom {
            return;
        }

        let name = meta(object, "name");
        for part in add_ons::competing(&resource.plural, object) {
            let sign = || format!("the {} {name}", text(object, "/kind"));
            self.competing.entry(*part).or_insert_with(sign);
        }

        match (resource.plural.as_str(), meta(object, "namespace"), name) {
            ("configmaps", "kube-system", "kube-root-ca.crt") => {
                self.root_ca = Some(text(object, "/data/ca.crt").to_owned());
            }
            ("secrets", join_token::NAMESPACE, _) if object["type"] == join_token::SECRET_TYPE => {
                let groups = bytes::decode(text(object, "/data/auth-extra-groups"));
                let is_for_nodes = groups.is_ok_and(|groups| groups == JOIN_GROUP.as_bytes());
                self.bootstrap_tokens.insert(name.to_owned(), is_for_nodes);
            }
            ("secrets", ..) if object["type"] == "kubernetes.io/service-account-token" => {
                let token = bytes::decode(text(object, "/data/token")).unwrap_or_default();
                self.tokens
                    .extend(String::from_utf8(token).ok().filter(|it| !it.is_empty()));
            }
            ("clusterrolebindings", _, JOIN_APPROVAL) => self.approves_joins = true,
            ("nodes", ..) => {
                let version = text(object, "/status/nodeInfo/kubeletVersion");
                self.kubelet_release = self.kubelet_release.max(minor(version));
            }
            _ => {}
        }
    }

    pub(super) fn conclude(
        self,
        control_plane: &ControlPlane,
        settings: &mut Settings,
        report: &mut Report,
    ) -> Result<()> {
        self.check_release(&control_plane.api_server.image, report)?;
        self.check_tokens(report);
        report.objects = self.objects;

        for (resource, (count, first)) in self.unreadable {
            report.loses(
                &resource,
                format!("{count} cannot be read, such as {first}."),
            );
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

    /// Any bootstrap token admits an agent, whatever RBAC says about its requests for certificates.
    fn check_tokens(&self, report: &mut Report) {
        let tokens = self.bootstrap_tokens.iter();
        let mut gaining =
            tokens.filter(|(_, is_for_nodes)| !(**is_for_nodes && self.approves_joins));
        if let Some((name, _)) = gaining.next() {
            let text = format!(
                "tokens such as kube-system/{name} will admit nodes without approval. Delete them first."
            );
            report.loses("bootstrap-tokens", text);
        }
    }

    /// Fields of a newer release would be dropped without a trace.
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

/// 34 for `v1.34.2`.
fn minor(version: &str) -> Option<u32> {
    let rest = version.trim_start_matches('v').strip_prefix("1.")?;
    let mut numbers = rest.split(|character: char| !character.is_ascii_digit());
    numbers.next()?.parse().ok()
}
