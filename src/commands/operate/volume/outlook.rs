//! Finds out, before any pod stops, whether the claim's pods will run on the new node, and
//! afterwards whether they do.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use k8s_openapi::api::core::v1::{ContainerStatus, Node, Pod, Toleration};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kontiki_admin::api::list;
use kontiki_admin::diagnosis::{Cause, diagnose};
use kontiki_rules::images::HOST_IMAGE;
use kontiki_rules::local_volumes::{claim_of, directory_of};
use kontiki_scheduler::explain::{Verdict, explain};
use kontiki_scheduler::io::read_cluster;
use kontiki_scheduler::view::ClusterView;
use kube::core::{Selector, SelectorExt as _};
use kube::{Client, ResourceExt as _};

use super::plan::{Plan, needs, node_name};
use super::say;
use crate::commands::inspect::status::volumes::holdings::Holdings;

/// A pod whose mount has failed for long tries again only after two minutes.
const RUN_TIMEOUT: Duration = Duration::from_secs(150);
/// From then on, a known cause ends the wait. Before, it may be left from the time of the move.
const DIAGNOSIS_DELAY: Duration = Duration::from_secs(15);
/// An application that rejects its files mostly exits within this time.
const RUN_TIME_MIN: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const DIAGNOSIS_INTERVAL: Duration = Duration::from_secs(2);
/// A Node that lists this many images may have more.
const LISTED_IMAGES_MAX: usize = 50;

#[derive(Debug, Default)]
pub struct Outlook {
    /// Lines for the plan.
    pub notes: Vec<String>,
    /// What the new node lacks for a pod.
    pub obstacles: Vec<String>,
    /// Why a pod will wait, if it will. That includes what operators usually lift after the move: a
    /// node selector, a cordon, and other local claims.
    hindrance: Option<String>,
    /// Whether a pod will be there to run.
    expects_pod: bool,
}

impl Outlook {
    /// `pods` are those of the claim's namespace.
    pub async fn of(client: &Client, holdings: &Holdings, plan: &Plan, pods: &[Pod]) -> Self {
        let users: Vec<&Pod> = pods.iter().filter(|it| needs(it, &plan.claim)).collect();
        let comes_back =
            |pod: &&&Pod| node_name(pod).is_none() || !pod.owner_references().is_empty();
        let returning: Vec<&Pod> = users.iter().filter(comes_back).copied().collect();
        let mut outlook = Self {
            expects_pod: !returning.is_empty(),
            ..Self::default()
        };
        if users.is_empty() {
            return outlook;
        }

        match list(client, "policy/v1/poddisruptionbudgets", &plan.namespace).await {
            Ok(budgets) => outlook.notes.extend(broken_budgets(&budgets, &users)),
            Err(why) => outlook
                .notes
                .push(format!("Ignore disruption budgets: {why}")),
        }
        if let Some(target) = holdings
            .nodes
            .iter()
            .find(|it| it.name_any() == plan.target)
        {
            outlook
                .notes
                .extend(returning.iter().flat_map(|pod| missing_images(pod, target)));
        }

        match read_cluster(client).await {
            Ok(mut view) => {
                for pod in returning {
                    outlook.schedule(&mut view, holdings, plan, pod);
                }
            }
            Err(why) => outlook
                .notes
                .push(format!("Not check whether the pods fit: {why}")),
        }
        outlook
    }

    /// Asks the scheduler about the pod as it will be, and as it could be made to be.
    fn schedule(&mut self, view: &mut ClusterView, holdings: &Holdings, plan: &Plan, pod: &Pod) {
        let moved = without_claims(pod, |claim| claim == plan.claim);
        let Some(why) = refusal(view, &moved, &plan.target) else {
            view.place(&Arc::new(moved), &plan.target);
            return;
        };
        let (name, target) = (pod.name_any(), &plan.target);
        self.hindrance = Some(format!("the claim's pod has to wait: node {target} {why}"));

        let is_local = |claim: &str| {
            let key = Some(format!("{}/{claim}", plan.namespace));
            let mut volumes = holdings.volumes.iter();
            volumes.any(|it| directory_of(it).is_some() && claim_of(it) == key)
        };
        let mut relaxed = without_claims(pod, is_local);
        let spec = relaxed.spec.get_or_insert_default();
        spec.node_selector = None;
        spec.affinity
            .iter_mut()
            .for_each(|it| it.node_affinity = None);
        spec.tolerations.get_or_insert_default().push(Toleration {
            key: Some("node.kubernetes.io/unschedulable".to_owned()),
            operator: Some("Exists".to_owned()),
            ..Toleration::default()
        });

        if let Some(why) = refusal(view, &relaxed, &plan.target) {
            self.obstacles.push(format!(
                "the pod {name} could not run there: node {target} {why}"
            ));
        }
    }

    /// Waits for the pod, unless the plan has foreseen that it stays pending.
    pub async fn await_pod(&self, client: &Client, plan: &Plan) -> Result<()> {
        if let Some(hindrance) = &self.hindrance {
            say(&format!("As planned, {hindrance}"));
        } else if self.expects_pod {
            await_pod(client, &plan.namespace, &plan.claim, &plan.target).await?;
        }
        Ok(())
    }
}

fn without_claims(pod: &Pod, is_dropped: impl Fn(&str) -> bool) -> Pod {
    let mut pod = pod.clone();
    if let Some(volumes) = pod.spec.as_mut().and_then(|spec| spec.volumes.as_mut()) {
        volumes.retain(|volume| {
            let claim = volume.persistent_volume_claim.as_ref();
            // The successor gets an ephemeral volume of its own.
            volume.ephemeral.is_none() && !claim.is_some_and(|it| is_dropped(&it.claim_name))
        });
    }
    pod
}

fn refusal(view: &mut ClusterView, pod: &Pod, node: &str) -> Option<String> {
    let explanation = explain(view, pod);
    match explanation.nodes.into_iter().find(|(name, _)| name == node) {
        Some((_, Verdict::Possible { .. })) => None,
        Some((_, Verdict::Refused { reasons })) => Some(reasons.join("; ")),
        None => explanation.summary.lines().last().map(str::to_owned),
    }
}

fn broken_budgets(budgets: &[PodDisruptionBudget], pods: &[&Pod]) -> Vec<String> {
    let broken = |budget: &PodDisruptionBudget| {
        let selector = Selector::try_from(budget.spec.as_ref()?.selector.clone()?).ok()?;
        let is_stopped = |pod: &&&Pod| node_name(pod).is_some() && selector.matches(pod.labels());
        let stopped = pods.iter().filter(is_stopped).count();

        let status = serde_json::json!(budget.status);
        let allowed = status["disruptionsAllowed"].as_u64().unwrap_or(0);
        (stopped as u64 > allowed).then(|| {
            let name = budget.name_any();
            format!("BREAK THE DISRUPTION BUDGET {name}, which allows {allowed} of {stopped} pods to stop")
        })
    };
    budgets.iter().filter_map(broken).collect()
}

/// Only notes, because a Node's list of images lags and spells out their names.
fn missing_images(pod: &Pod, node: &Node) -> Vec<String> {
    let images = node.status.as_ref().and_then(|it| it.images.as_deref());
    let images = images.unwrap_or_default();
    let may_have = |wanted: &str| {
        let mut names = images.iter().flat_map(|it| it.names.iter().flatten());
        wanted == HOST_IMAGE
            || images.len() >= LISTED_IMAGES_MAX
            || names.any(|it| it.contains(wanted))
    };

    let specs = pod.spec.iter();
    let containers = specs.flat_map(|it| {
        it.containers
            .iter()
            .chain(it.init_containers.iter().flatten())
    });
    containers
        .filter(|container| container.image_pull_policy.as_deref() == Some("Never"))
        .filter_map(|container| container.image.as_deref().filter(|it| !may_have(it)))
        .map(|image| {
            format!(
                "NEED THE IMAGE {image}, which {} does not list and may not pull",
                node.name_any()
            )
        })
        .collect()
}

/// Waits until a pod of the claim runs on the node. Fails with the reason if none does.
pub async fn await_pod(client: &Client, namespace: &str, claim: &str, node: &str) -> Result<()> {
    let begun = Instant::now();
    let mut watched: Option<(Vec<String>, Instant)> = None;
    loop {
        let mut pods: Vec<Pod> = list(client, "v1/pods", namespace).await?;
        pods.retain(|pod| needs(pod, claim) && pod.metadata.deletion_timestamp.is_none());
        let on_node = pods.iter().filter(|it| node_name(it) == Some(node));
        let running = on_node.filter_map(|pod| Some((pod, run_of(pod)?))).next();
        match (running, &watched) {
            (Some((pod, run)), Some((known, since))) if run == *known => {
                if since.elapsed() >= RUN_TIME_MIN {
                    say(&format!("The pod {} runs.", pod.name_any()));
                    return Ok(());
                }
            }
            (running, _) => watched = running.map(|(_, run)| (run, Instant::now())),
        }

        let is_promising = watched.is_some() && begun.elapsed() < RUN_TIMEOUT;
        if is_promising || begun.elapsed() < DIAGNOSIS_DELAY {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }

        let Some(name) = pods.first().map(Pod::name_any) else {
            say("No pod has the claim now.");
            return Ok(());
        };
        let diagnosis = diagnose(client, namespace).await?;
        let finding = diagnosis.findings().find(|it| it.pods.contains(&name));
        let is_over = begun.elapsed() >= RUN_TIMEOUT;
        match finding {
            Some(finding) if is_over || finding.cause != Cause::NotReady => {
                bail!("the pod {name} does not run. {}", finding.sentence)
            }
            None if is_over => bail!("the pod {name} does not run yet; `kontiki why` may say why"),
            _ => tokio::time::sleep(DIAGNOSIS_INTERVAL).await,
        }
    }
}

/// The ids of the pod's containers, if all of them run.
fn run_of(pod: &Pod) -> Option<Vec<String>> {
    let containers = pod.status.as_ref()?.container_statuses.as_ref()?;
    let id = |container: &ContainerStatus| {
        container.state.as_ref()?.running.as_ref()?;
        container.container_id.clone()
    };
    containers.iter().map(id).collect()
}
