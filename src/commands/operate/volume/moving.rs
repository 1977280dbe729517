//! Carries out the move of a local volume.
//!
//! An annotation on the PersistentVolume keeps new pods from it, for as long as this command renews
//! it. The copy goes into a directory that no other attempt uses. One conditional write then ends
//! the annotation and switches the volume's node and path. Until that write the old copy is the
//! volume, and afterwards the new one, whatever fails. Only then is the old copy set aside.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use futures::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _};
use http::header::CONTENT_TYPE;
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use kontiki_admin::api::{self, Failure};
use kontiki_admin::text::{print, size};
use kontiki_rules::annotations::VOLUME_USED;
use kontiki_rules::local_volumes::{
    COPY_PATH, CopyProgress, CopyRequest, MOVE, MOVE_EXPIRES, Move, directory_of, forbids_keeping,
};
use kontiki_rules::text::escaped;
use kube::{Client, ResourceExt as _};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::plan::{HOSTNAME, Plan, is_wanted, needs, node_name};
use crate::commands::inspect::status::volumes::{list, path_on, stored_everywhere, stored_on};

/// A third of the time after which the controller ends a move.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long pods may take to stop, beyond their grace period.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// The receiving node reports each second, and gives a silent sender less time than this.
const SILENCE_MAX: Duration = Duration::from_secs(40);
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
const LINE_BYTES_MAX: u64 = 1 << 20;
/// The number of attempts for writes that meet those of the controller.
const WRITE_ATTEMPTS: usize = 10;
const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

pub struct Mover {
    client: Client,
    plan: Plan,
    own: Move,
}

impl Mover {
    pub fn new(client: Client, plan: Plan) -> Self {
        let own = Move {
            node: plan.target.clone(),
            directory: plan.new_directory(rand::random()),
        };
        Self { client, plan, own }
    }

    pub async fn run(&self) -> Result<()> {
        let outcome = tokio::select! {
            outcome = self.copy_and_switch() => outcome,
            never = self.keep_renewing() => never,
        };

        // The answer to the switch may have been lost, so the volume itself says what has happened.
        let release = json!({"metadata": {"annotations": {MOVE: null, MOVE_EXPIRES: null}}});
        let volume = self
            .update(|volume| Ok(self.holds(volume).then(|| release.clone())))
            .await;
        let has_moved = volume.map(|volume| directory_of(&volume) == Some(&self.own.directory));
        match (outcome, has_moved) {
            (Ok(()), _) | (_, Ok(true)) => {}
            (Err(error), Ok(false)) => {
                self.remove_other_copies().await;
                return Err(error.context("the volume has not moved, and its pods can start again"));
            }
            (Err(error), Err(_)) => {
                return Err(error.context("the move was interrupted; repeat the command"));
            }
        }

        self.finish().await;
        Ok(())
    }

    async fn copy_and_switch(&self) -> Result<()> {
        let plan = &self.plan;
        let hold = json!({"metadata": {"annotations": {MOVE: json!(self.own).to_string(), MOVE_EXPIRES: null}}});
        self.update(|volume| {
            ensure!(
                directory_of(volume) == Some(&plan.source_directory),
                "another command has moved the volume"
            );
            Ok(Some(hold.clone()))
        })
        .await?;
        self.stop_pods().await?;

        let stored = stored_on(&self.client, &plan.source).await?;
        let has_data = stored
            .iter()
            .any(|one| one.directory == plan.source_directory && one.kept.is_none());
        if has_data {
            self.copy().await?;
        }

        let on_target = json!({"matchExpressions": [{"key": HOSTNAME, "operator": "In", "values": [plan.target_host]}]});
        let switch = json!({
            "metadata": {"annotations": {MOVE: null, MOVE_EXPIRES: null, VOLUME_USED: has_data.then_some("true")}},
            "spec": {
                "local": {"path": format!("{}/{}", plan.target_parent, self.own.directory)},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [on_target]}},
            },
        });
        let switched = self.update(|volume| {
            ensure!(
                self.holds(volume),
                "the move has expired, or another has replaced it"
            );
            // A volume that no pod has used gets its directory from its first pod.
            ensure!(
                has_data || !volume.annotations().contains_key(VOLUME_USED),
                "node {} has lost the directory {}",
                plan.source,
                plan.source_directory
            );
            Ok(Some(switch.clone()))
        });
        switched.await.map(drop)
    }

    fn holds(&self, volume: &PersistentVolume) -> bool {
        Move::of(volume).as_ref() == Some(&self.own)
    }

    /// A failure needs no handling: the switch checks that the move has not expired.
    async fn keep_renewing(&self) -> ! {
        let renewal = json!({"metadata": {"annotations": {MOVE_EXPIRES: null}}});
        loop {
            sleep(RENEW_INTERVAL).await;
            let _ = timeout(RENEW_INTERVAL, self.patch(&self.volume_path(), &renewal)).await;
        }
    }

    /// Deletes the claim's pods on the old node, and waits until they are gone.
    async fn stop_pods(&self) -> Result<()> {
        let pods = self.delete_pods(|_| true).await?;
        let grace_s = pods
            .iter()
            .filter_map(|pod| pod.spec.as_ref()?.termination_grace_period_seconds);
        let grace = Duration::from_secs(grace_s.max().unwrap_or(0).unsigned_abs());
        let begun = Instant::now();

        for pod in &pods {
            loop {
                match api::get::<Pod>(&self.client, &self.pod_path(pod)).await {
                    Ok(now) if now.uid() != pod.uid() || !needs(&now, &self.plan.claim) => break,
                    Err(Failure {
                        code: Some(404), ..
                    }) => break,
                    now => drop(now?),
                }
                ensure!(
                    begun.elapsed() < grace.saturating_add(STOP_TIMEOUT),
                    "the pod {} does not stop",
                    pod.name_any()
                );
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Considers the claim's pods on other nodes than the new one.
    async fn delete_pods(&self, may_go: impl Fn(&Pod) -> bool) -> Result<Vec<Pod>> {
        let Plan {
            namespace,
            claim,
            target,
            ..
        } = &self.plan;
        let mut pods: Vec<Pod> = list(&self.client, "v1/pods", namespace).await?;
        pods.retain(|pod| {
            needs(pod, claim) && node_name(pod).is_some_and(|node| node != target) && may_go(pod)
        });

        for pod in &pods {
            say(&format!("Stopping the pod {}", pod.name_any()));
            let request =
                http::Request::delete(self.pod_path(pod)).header(CONTENT_TYPE, "application/json");
            let options = json!({"preconditions": {"uid": pod.uid()}}).to_string();
            match api::send::<Value>(&self.client, request, options.into_bytes()).await {
                Err(Failure {
                    code: Some(404 | 409),
                    ..
                }) => {}
                deleted => drop(deleted?),
            }
        }
        Ok(pods)
    }

    async fn copy(&self) -> Result<()> {
        say(&format!("Copying to {}", self.plan.target));
        let mut lines = Box::pin(self.start_copy().await?);
        let mut reported_at = Instant::now();
        let mut bytes = 0;

        loop {
            let mut line = String::new();
            let read = timeout(
                SILENCE_MAX,
                (&mut lines).take(LINE_BYTES_MAX).read_line(&mut line),
            )
            .await;
            let progress = read.ok().and_then(|_| serde_json::from_str(&line).ok());

            match progress.with_context(|| {
                format!(
                    "the connection to node {} or {} has failed",
                    self.plan.source, self.plan.target
                )
            })? {
                CopyProgress::Received(received) => bytes = received,
                CopyProgress::Verified => break,
                CopyProgress::Failed(why) => bail!("node {}: {}", self.plan.target, escaped(&why)),
            }
            if reported_at.elapsed() >= REPORT_INTERVAL {
                say(&format!("Copied {}", size(bytes)));
                reported_at = Instant::now();
            }
        }
        say(&format!("Copied and verified {}", size(bytes)));
        Ok(())
    }

    /// The old node refuses while it is still cleaning up after a pod.
    async fn start_copy(&self) -> Result<impl AsyncBufRead> {
        let body = serde_json::to_vec(&CopyRequest {
            volume: self.plan.volume.clone(),
        })?;
        let begun = Instant::now();

        loop {
            let request = http::Request::post(COPY_PATH).body(body.clone())?;
            let answer = timeout(SILENCE_MAX, self.client.request_stream(request)).await;
            match answer
                .context("the API server does not answer")?
                .map_err(Failure::from)
            {
                Err(Failure {
                    code: Some(409), ..
                }) if begun.elapsed() < STOP_TIMEOUT => sleep(POLL_INTERVAL).await,
                Err(Failure {
                    code: Some(code @ (404 | 405)),
                    message,
                }) => {
                    bail!(
                        "the server cannot copy volumes ({code}: {}); is it upgraded?",
                        escaped(&message)
                    )
                }
                answer => return Ok(answer?),
            }
        }
    }

    /// All that follows the switch. Can be repeated.
    pub async fn finish(&self) {
        if let Err(error) = self.redirect_pods().await {
            eprintln!("The volume has moved, but: {error:#}");
        }
        self.remove_other_copies().await;
    }

    async fn redirect_pods(&self) -> Result<()> {
        // The scheduler may have put a controller's new pod on the old node just as the move began.
        self.delete_pods(|pod| !pod.owner_references().is_empty())
            .await?;

        let Plan {
            namespace,
            claim,
            target,
            ..
        } = &self.plan;
        let path = api::object_path("v1/persistentvolumeclaims", namespace, claim);
        self.patch(
            &path,
            &json!({"metadata": {"annotations": {SELECTED_NODE: target}}}),
        )
        .await?;
        Ok(())
    }

    /// Treats the old copy, and those of interrupted moves, as deleted volumes.
    async fn remove_other_copies(&self) {
        if let Err(error) = self.try_to_remove_other_copies().await {
            eprintln!(
                "A copy that is not in use may be left, until you repeat the command: {error:#}"
            );
        }
    }

    async fn try_to_remove_other_copies(&self) -> Result<()> {
        let plan = &self.plan;
        let mut copies = Vec::new();
        let mut silence = Ok(());
        for (node, stored) in
            stored_everywhere(&self.client, &list(&self.client, "v1/nodes", "").await?).await
        {
            match stored {
                Ok(stored) => {
                    let own = stored
                        .into_iter()
                        .filter(|one| one.kept.is_none() && plan.names_copy(&one.directory));
                    copies.extend(own.map(|one| (node.clone(), one.directory)));
                }
                Err(failure) => silence = Err(anyhow!("node {node}: {failure}")),
            }
        }

        // Read afterwards: a directory that was listed, and is not wanted now, never will be.
        let volume: PersistentVolume = api::get(&self.client, &self.volume_path()).await?;
        let is_in_use = |directory: &str| directory_of(&volume) == Some(directory);
        // After the restore of an older backup, another copy may be the only one.
        if !copies.iter().any(|(_, directory)| is_in_use(directory)) {
            return silence;
        }

        let claim = format!("{}/{}", plan.namespace, plan.claim);
        let keep = if self.may_keep(&volume).await? {
            &claim
        } else {
            ""
        };
        let volumes: Vec<PersistentVolume> = list(&self.client, "v1/persistentvolumes", "").await?;
        for (node, directory) in copies {
            if !is_in_use(&directory) && !is_wanted(&directory, &volumes) {
                let path = format!("{}/{}", path_on(&node), api::encoded(&directory));
                let request = http::Request::delete(api::with_query(&path, &[("keep", keep)]));
                api::send::<Value>(&self.client, request, Vec::new()).await?;
            }
        }
        silence
    }

    async fn may_keep(&self, volume: &PersistentVolume) -> Result<bool> {
        let name = volume
            .spec
            .as_ref()
            .and_then(|spec| spec.storage_class_name.as_ref());
        let classes: Vec<StorageClass> =
            list(&self.client, "storage.k8s.io/v1/storageclasses", "").await?;
        let class = classes
            .iter()
            .find(|class| class.metadata.name.as_ref() == name);
        Ok(!forbids_keeping(&volume.metadata)
            && !class.is_some_and(|class| forbids_keeping(&class.metadata)))
    }

    /// Patches the volume only as `decide` has seen it. Returns the volume.
    async fn update(
        &self,
        decide: impl Fn(&PersistentVolume) -> Result<Option<Value>>,
    ) -> Result<PersistentVolume> {
        let path = self.volume_path();
        for _ in 0..WRITE_ATTEMPTS {
            let volume: PersistentVolume = api::get(&self.client, &path).await?;
            let Some(mut change) = decide(&volume)? else {
                return Ok(volume);
            };

            change["metadata"]["resourceVersion"] = json!(volume.resource_version());
            match self.patch(&path, &change).await {
                Err(Failure {
                    code: Some(409), ..
                }) => {}
                patched => return Ok(serde_json::from_value(patched?)?),
            }
        }
        bail!("the volume {} keeps changing", self.plan.volume)
    }

    async fn patch(&self, path: &str, change: &Value) -> Result<Value, Failure> {
        let request = http::Request::patch(format!("{path}?fieldManager=kontiki-volume"));
        let request = request.header(CONTENT_TYPE, "application/merge-patch+json");
        api::send(&self.client, request, change.to_string().into_bytes()).await
    }

    fn volume_path(&self) -> String {
        api::object_path("v1/persistentvolumes", "", &self.plan.volume)
    }

    fn pod_path(&self, pod: &Pod) -> String {
        api::object_path("v1/pods", &self.plan.namespace, &pod.name_any())
    }
}

fn say(line: &str) {
    print(format!("{}\n", escaped(line)));
}
