//! `--namespace`: gives the kubeconfig's user a role in one namespace, and says how far it reaches.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum as _;
use k8s_openapi::api::authorization::v1::{
    ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec,
};
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::api::rbac::v1::{ClusterRole, PolicyRule, RoleBinding, RoleRef, Subject};
use kontiki_admin::api;
use kontiki_rules::text::escaped;
use kontiki_schema::typed::core_v1;
use kube::api::ObjectMeta;
use kube::{Client, ResourceExt as _};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::default_level::is_restricted;

const RBAC: &str = "rbac.authorization.k8s.io";
const BINDINGS: &str = "rbac.authorization.k8s.io/v1/rolebindings";
const NAMESPACES: &str = "v1/namespaces";
const SYSTEM_NAMESPACE: &str = "kube-system";
const ENFORCE_LABEL: &str = "pod-security.kubernetes.io/enforce";
/// The code and the agent with which the API begins a `Warning` header.
const WARNING_PREFIX: &str = "299 - ";
/// Whoever may write one of these resources chooses what a pod mounts.
const WORKLOADS: [&str; 8] = [
    "pods",
    "replicationcontrollers",
    "replicasets",
    "deployments",
    "statefulsets",
    "daemonsets",
    "jobs",
    "cronjobs",
];

/// A level of the Pod Security Standards.
#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    Privileged,
    Baseline,
    Restricted,
}

pub struct Grant<'a> {
    pub user: &'a str,
    pub groups: &'a [String],
    pub namespace: &'a str,
    /// The name of a ClusterRole.
    pub role: &'a str,
    /// The level to set for the namespace. Otherwise, one that has none gets `baseline`.
    pub level: Option<Level>,
}

impl Grant<'_> {
    /// Sets the level, binds the role in place of an earlier one, and prints what the user has now.
    pub async fn carry_out(&self, client: &Client) -> Result<()> {
        let namespace: Namespace = require(client, NAMESPACES, "namespace", self.namespace).await?;
        // The API would accept a binding to a role that does not exist.
        let roles = format!("{RBAC}/v1/clusterroles");
        let role: ClusterRole = require(client, &roles, "ClusterRole", self.role).await?;

        // The level comes first, so that the user never has the role without it.
        let label = namespace.labels().get(ENFORCE_LABEL);
        let earlier = label.and_then(|label| Level::from_str(label, false).ok());
        let rules = role.rules.as_deref().unwrap_or_default();
        let level = match self.level {
            Some(level) => {
                self.set_level(client, level, earlier).await?;
                Some(level)
            }
            None if label.is_some() || only_reads(rules) => earlier,
            None => Some(self.set_default_level(client).await?),
        };

        let has_other_bindings = self.bind(client).await?;
        if !self.groups.is_empty() {
            eprintln!("The groups may give {} further rights.", self.user);
        }

        // The server may not have seen this command's changes yet, so it is asked only about the
        // rights from elsewhere.
        let has_more = has_other_bindings || !self.groups.is_empty();
        let reach = Reach {
            may_run_pods: may_write(rules, &WORKLOADS)
                || (has_more && self.may_create_pods(client, Some(self.namespace)).await?),
            may_run_pods_anywhere: self.may_create_pods(client, None).await?,
            may_relabel: may_write(rules, &["namespaces"]),
            level,
        };
        if let Some(cause) = reach.way_to_root(self.namespace) {
            let user = self.user;
            eprintln!(
                "kontiki: warning: {user} can become root on the cluster's machines, because {cause}"
            );
        }
        Ok(())
    }

    /// Gives a namespace without a label the level `baseline`. Returns the level that it then has.
    async fn set_default_level(&self, client: &Client) -> Result<Level> {
        let namespace = self.namespace;
        ensure!(
            namespace != SYSTEM_NAMESPACE,
            "{namespace} has the cluster's own credentials, and its add-ons may need privileges: \
             choose its level with --pod-security"
        );
        // The label would replace the servers' stricter default.
        if is_restricted(client, namespace).await? {
            return Ok(Level::Restricted);
        }

        // The user could exec into such pods, and their controllers could not replace them.
        let objections = self.label(client, Level::Baseline, "?dryRun=All").await?;
        ensure!(
            objections.is_empty(),
            "the namespace {namespace} has no Pod Security level, and baseline does not fit it:\n  \
             {}\nChoose one with --pod-security. With privileged, {} can become root on the \
             cluster's machines",
            objections.join("\n  "),
            self.user
        );
        self.set_level(client, Level::Baseline, None).await?;
        Ok(Level::Baseline)
    }

    async fn set_level(&self, client: &Client, level: Level, earlier: Option<Level>) -> Result<()> {
        let warnings = self.label(client, level, "").await?;

        let change = match earlier {
            Some(earlier) if earlier != level => format!(" instead of {earlier}"),
            Some(_) | None => String::new(),
        };
        let namespace = self.namespace;
        eprintln!("The namespace {namespace} has the Pod Security level {level}{change}.");
        for warning in warnings {
            eprintln!("kontiki: warning: {warning}");
        }
        Ok(())
    }

    /// Returns the server's warnings, which name the pods that exceed the level already.
    async fn label(&self, client: &Client, level: Level, query: &str) -> Result<Vec<String>> {
        let path = api::object_path(NAMESPACES, "", self.namespace) + query;
        let request = http::Request::patch(path)
            .header(http::header::CONTENT_TYPE, "application/merge-patch+json");
        let patch = json!({"metadata": {"labels": {ENFORCE_LABEL: level.to_string()}}});
        let request = request.body(patch.to_string().into_bytes().into())?;
        let response = client.send(request).await;
        let response = response.context("cannot set the Pod Security level")?;
        let status = response.status();
        ensure!(
            status.is_success(),
            "cannot set the Pod Security level: {status}"
        );

        let read = |warning: &http::HeaderValue| {
            let text = String::from_utf8_lossy(warning.as_bytes());
            let text = text.trim_start_matches(WARNING_PREFIX).trim_matches('"');
            escaped(&text.replace("\\\"", "\"")).to_string()
        };
        let warnings = response.headers().get_all(http::header::WARNING);
        Ok(warnings.iter().map(read).collect())
    }

    /// Creates the RoleBinding unless an equal one exists. It deletes the bindings of earlier runs
    /// for the user, and only names those that somebody else has made. Returns whether there are
    /// such.
    async fn bind(&self, client: &Client) -> Result<bool> {
        let Self {
            user,
            namespace,
            role,
            ..
        } = self;
        let wanted = self.binding(role);
        let mut bindings: Vec<RoleBinding> = api::list(client, BINDINGS, namespace).await?;
        bindings.retain(|it| it.subjects.iter().flatten().any(|it| self.is_user(it)));

        let is_equal =
            |it: &&RoleBinding| it.role_ref == wanted.role_ref && it.subjects == wanted.subjects;
        let name = match bindings.iter().find(is_equal) {
            Some(existing) => existing.name_any(),
            None => {
                let path = api::collection_path(BINDINGS, namespace);
                let created: RoleBinding = api::post(client, &path, &wanted).await?;
                created.name_any()
            }
        };
        eprintln!(
            "{user} has the role {role} in the namespace {namespace}, through the RoleBinding {name}."
        );

        bindings.retain(|it| it.role_ref != wanted.role_ref);
        for other in &bindings {
            let name = other.name_any();
            let role = escaped(&other.role_ref.name);
            if self.has_made(other) {
                let request = http::Request::delete(api::object_path(BINDINGS, namespace, &name));
                api::send::<Value>(client, request, Vec::new())
                    .await
                    .with_context(|| format!("{user} still has the earlier role {role}"))?;
                eprintln!("It replaces the earlier role {role}.");
            } else {
                let name = escaped(&name);
                eprintln!(
                    "kontiki: warning: {user} also has the role {role}, through the RoleBinding {name}"
                );
            }
        }
        Ok(bindings.iter().any(|it| !self.has_made(it)))
    }

    fn is_user(&self, subject: &Subject) -> bool {
        subject.kind == "User" && subject.name == self.user
    }

    /// Whether a binding is what this command makes for the user, with any role.
    fn has_made(&self, binding: &RoleBinding) -> bool {
        let own = self.binding(&binding.role_ref.name);
        binding.metadata.generate_name == own.metadata.generate_name
            && binding.role_ref == own.role_ref
            && binding.subjects == own.subjects
    }

    /// Asks the server about a namespace, or without one about all of them.
    async fn may_create_pods(&self, client: &Client, namespace: Option<&str>) -> Result<bool> {
        let groups = self.groups.iter().cloned();
        let spec = SubjectAccessReviewSpec {
            user: Some(self.user.to_owned()),
            groups: Some(groups.chain(["system:authenticated".to_owned()]).collect()),
            resource_attributes: Some(ResourceAttributes {
                verb: Some("create".to_owned()),
                resource: Some("pods".to_owned()),
                namespace: namespace.map(str::to_owned),
                ..ResourceAttributes::default()
            }),
            ..SubjectAccessReviewSpec::default()
        };
        let review = SubjectAccessReview {
            spec,
            ..SubjectAccessReview::default()
        };

        let path = api::collection_path("authorization.k8s.io/v1/subjectaccessreviews", "");
        let review: SubjectAccessReview = api::post(client, &path, &review).await?;
        Ok(review.status.is_some_and(|status| status.allowed))
    }

    fn binding(&self, role: &str) -> RoleBinding {
        let prefix = format!("{}-{role}-", self.user).replace(['/', '%'], "-");
        RoleBinding {
            metadata: ObjectMeta {
                generate_name: Some(prefix),
                ..ObjectMeta::default()
            },
            role_ref: RoleRef {
                api_group: Some(RBAC.to_owned()),
                kind: "ClusterRole".to_owned(),
                name: role.to_owned(),
            },
            subjects: Some(vec![Subject {
                api_group: Some(RBAC.to_owned()),
                kind: "User".to_owned(),
                name: self.user.to_owned(),
                namespace: None,
            }]),
        }
    }
}

/// What decides whether a user can run a pod with the rights of a machine's root.
struct Reach {
    may_run_pods: bool,
    may_run_pods_anywhere: bool,
    /// Whether the user may change the namespace's labels.
    may_relabel: bool,
    level: Option<Level>,
}

impl Reach {
    fn way_to_root(&self, namespace: &str) -> Option<String> {
        Some(match self.level {
            _ if self.may_run_pods_anywhere => {
                "another binding or a group allows pods in every namespace".to_owned()
            }
            _ if !self.may_run_pods => return None,
            _ if namespace == SYSTEM_NAMESPACE => {
                "kube-system has the cluster's own credentials".to_owned()
            }
            _ if self.may_relabel => {
                "this role may change the namespace's Pod Security level".to_owned()
            }
            Some(Level::Baseline | Level::Restricted) => return None,
            Some(Level::Privileged) => {
                format!("the namespace {namespace} has the Pod Security level privileged")
            }
            None => format!(
                "the namespace {namespace} has no Pod Security level: pass --pod-security baseline"
            ),
        })
    }
}

impl std::fmt::Display for Level {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let value = self.to_possible_value().expect("no level is skipped");
        formatter.write_str(value.get_name())
    }
}

/// An aggregated role has no rules until a controller has filled it, and may then allow anything.
fn only_reads(rules: &[PolicyRule]) -> bool {
    let mut verbs = rules.iter().flat_map(|rule| &rule.verbs);
    !rules.is_empty() && verbs.all(|verb| ["get", "list", "watch"].contains(&verb.as_str()))
}

fn may_write(rules: &[PolicyRule], resources: &[&str]) -> bool {
    let has = |words: &[String], wanted: &[&str]| {
        let mut words = words.iter().map(String::as_str);
        words.any(|word| word == "*" || wanted.contains(&word))
    };
    rules.iter().any(|rule| {
        has(&rule.verbs, &["create", "update", "patch"])
            && has(rule.resources.as_deref().unwrap_or_default(), resources)
    })
}

/// Returns a cluster-wide object, which must exist.
async fn require<T: DeserializeOwned>(
    client: &Client,
    collection: &str,
    kind: &str,
    name: &str,
) -> Result<T> {
    match api::get(client, &api::object_path(collection, "", name)).await {
        Ok(object) => Ok(object),
        Err(failure) if failure.code == Some(404) => bail!("the {kind} {name} does not exist"),
        Err(failure) => Err(failure.into()),
    }
}

/// Returns the URLs that the servers advertise to other machines.
pub async fn advertised_servers(client: &Client) -> Result<Vec<String>> {
    let path = api::object_path("v1/endpoints", "default", "kubernetes");
    let endpoints: Value = api::get(client, &path)
        .await
        .context("cannot find the servers' addresses")?;

    let mut urls = Vec::new();
    for subset in core_v1::Endpoints::of(&endpoints).subsets() {
        let port = subset
            .ports()
            .first()
            .and_then(|port| u16::try_from(port.port()).ok());
        let addresses = subset
            .addresses()
            .iter()
            .filter_map(|it| it.ip().parse::<IpAddr>().ok());
        let sockets = addresses.filter_map(|address| Some(SocketAddr::new(address, port?)));
        urls.extend(sockets.map(|socket| format!("https://{socket}")));
    }

    ensure!(
        !urls.is_empty(),
        "no server advertises an address: name them with --servers"
    );
    Ok(urls)
}
