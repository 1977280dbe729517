//! Switches a local volume to another copy: a new one for a move, or one that a node holds.
//!
//! An annotation on the PersistentVolume, the hold, keeps new pods from the volume for as long as
//! this command renews it. The copy goes into a directory that no other attempt uses. One
//! conditional write then ends the hold, and switches the volume's node and path. Whatever fails,
//! the old copy is the volume until that write, and the new copy afterwards. Only then is the old
//! copy set aside.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use futures::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _};
use http::header::CONTENT_TYPE;
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use kontiki_admin::api::{self, Failure, list};
use kontiki_admin::text::size;
use kontiki_rules::annotations::VOLUME_USED;
use kontiki_rules::local_volumes::{
    ADOPT_PATH, AdoptRequest, COPY_PATH, CopyProgress, CopyRequest, HOSTNAME, LEFT_COPIES, MOVE,
    MOVE_EXPIRES, MOVE_VERIFIED, Move, directory_of, left_copies, new_copy_name,
};
use kontiki_rules::text::escaped;
use kube::{Client, ResourceExt as _};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::plan::{Origin, Plan, needs, node_name};
use super::{leftovers, say};
use crate::commands::inspect::status::volumes::holdings::Holdings;

/// The hold is renewed three times within the time after which the controller ends a move.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long pods may take to stop, beyond their grace period.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// The receiving node reports each second, and gives a silent sender less time than this.
const SILENCE_MAX: Duration = Duration::from_secs(40);
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
const LINE_BYTES_MAX: u64 = 1 << 20;
/// How often a write is tried while it conflicts with the controller's writes.
const WRITE_ATTEMPTS: usize = 10;
/// Earlier copies are no longer listed in the volume. Their nodes delete them within a day.
const LEFT_COPIES_MAX: usize = 8;
const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

pub struct Mover {
    client: Client,
    plan: Plan,
    /// The hold of this command.
    hold: Move,
}

impl Mover {
    pub fn new(client: Client, plan: Plan) -> Self {
        let hold = Move {
            node: plan.target.clone(),
            directory: new_copy_name(&plan.volume, rand::random()),
        };
        Self { client, plan, hold }
    }

    /// The directory that the volume is after a successful run.
    pub fn directory(&self) -> &str {
        &self.hold.directory
    }

    pub async fn run(&self) -> Result<()> {
        let outcome = tokio::select! {
            outcome = self.copy_and_switch() => outcome,
            never = self.keep_renewing() => never,
        };

        // The answer to the switch may have been lost, so the volume itself says what has happened.
        let released = self.release_hold().await;
        let has_moved = released.map(|volume| directory_of(&volume) == Some(&self.hold.directory));

        match (outcome, has_moved) {
            (Ok(()), _) | (_, Ok(true)) => {
                self.finish().await;
                Ok(())
            }
            (Err(error), Ok(false)) => {
                self.remove_leftovers().await;
                Err(error.context("the volume has not moved, and its pods can start again"))
            }
            (Err(error), Err(_)) => {
                Err(error.context("the move was interrupted; repeat the command"))
            }
        }
    }

    /// Does all that follows the switch. It can be repeated.
    pub async fn finish(&self) {
        if let Err(error) = self.redirect_pods().await {
            eprintln!("The volume has moved, but: {error:#}");
        }
        self.remove_leftovers().await;
    }

    /// A restore has its own list, which the user has seen.
    async fn remove_leftovers(&self) {
        if self.plan.origin == Origin::Copy {
            leftovers::remove(&self.client, &self.plan, &self.hold.directory).await;
        }
    }

    async fn copy_and_switch(&self) -> Result<()> {
        self.take_hold().await?;
        self.stop_pods().await?;

        if let Origin::Existing(copy) = &self.plan.origin {
            let request = AdoptRequest {
                volume: self.plan.volume.clone(),
                copy: copy.clone(),
            };
            api::post::<Value>(&self.client, ADOPT_PATH, &request).await?;
            return self.switch(true).await;
        }

        // A pod may have created the directory since the plan was made.
        let source = Holdings::read_of(&self.client, &self.plan.source).await?;
        let survey = &source.on(&self.plan.source)?.inventory.survey;
        let directory = &self.plan.source_directory;
        let has_data = survey.latest(directory).is_some() || survey.former.contains_key(directory);
        if has_data {
            self.copy().await?;
        }

        self.switch(has_data).await
    }

    async fn take_hold(&self) -> Result<()> {
        let annotations = json!({MOVE: json!(self.hold).to_string(), MOVE_EXPIRES: null});

        let decide = |volume: &PersistentVolume| {
            ensure!(
                directory_of(volume) == Some(&self.plan.source_directory),
                "another command has moved the volume"
            );
            Ok(Some(json!({"metadata": {"annotations": annotations}})))
        };
        self.update(decide).await.map(drop)
    }

    /// A failed renewal needs no handling: the switch checks that the hold has not expired.
    async fn keep_renewing(&self) -> ! {
        let path = self.plan.volume_path();
        let renewal = json!({"metadata": {"annotations": {MOVE_EXPIRES: null}}});
        loop {
            sleep(RENEW_INTERVAL).await;
            let _ = timeout(RENEW_INTERVAL, self.patch(&path, &renewal)).await;
        }
    }

    /// Points the volume to its new node and directory, and ends the hold in the same write.
    async fn switch(&self, has_data: bool) -> Result<()> {
        let plan = &self.plan;
        let used = has_data.then_some("true");
        let path = format!("{}/{}", plan.target_parent, self.hold.directory);
        let on_target = json!({"key": HOSTNAME, "operator": "In", "values": [plan.target_host]});
        let terms = json!([{"matchExpressions": [on_target]}]);
        let change = json!({
            "metadata": {"annotations": {
                MOVE: null, MOVE_EXPIRES: null, MOVE_VERIFIED: null, VOLUME_USED: used,
            }},
            "spec": {
                "local": {"path": path},
                "nodeAffinity": {"required": {"nodeSelectorTerms": terms}},
            },
        });

        let decide = |volume: &PersistentVolume| {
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

            let mut left = left_copies(volume);
            left.push(Move {
                node: plan.source.clone(),
                directory: plan.source_directory.clone(),
            });
            left.drain(..left.len().saturating_sub(LEFT_COPIES_MAX));

            let mut change = change.clone();
            change["metadata"]["annotations"][LEFT_COPIES] = json!(left).to_string().into();
            Ok(Some(change))
        };
        self.update(decide).await.map(drop)
    }

    /// Ends the hold if this command still has it, and returns the volume.
    async fn release_hold(&self) -> Result<PersistentVolume> {
        let annotations = json!({MOVE: null, MOVE_EXPIRES: null, MOVE_VERIFIED: null});
        let release = json!({"metadata": {"annotations": annotations}});
        self.update(|volume| Ok(self.holds(volume).then(|| release.clone())))
            .await
    }

    fn holds(&self, volume: &PersistentVolume) -> bool {
        Move::of(volume).as_ref() == Some(&self.hold)
    }

    /// Deletes the claim's pods on the old node, and waits until they are gone.
    async fn stop_pods(&self) -> Result<()> {
        let pods = self.pods_with_old_copy().await?;
        for pod in &pods {
            self.delete_pod(pod).await?;
        }

        let grace_s = pods
            .iter()
            .filter_map(|pod| pod.spec.as_ref()?.termination_grace_period_seconds);
        let grace = Duration::from_secs(grace_s.max().unwrap_or(0).unsigned_abs());
        let begun = Instant::now();

        for pod in &pods {
            while !self.has_stopped(pod).await? {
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

    /// Lists the pods that need the claim, and are bound to a node that may give them the old copy.
    async fn pods_with_old_copy(&self) -> Result<Vec<Pod>> {
        let plan = &self.plan;
        let mut pods: Vec<Pod> = list(&self.client, "v1/pods", &plan.namespace).await?;
        // A pod on the target cannot have the old copy, unless that is there too.
        let has_old_copy = |node: &str| node != plan.target || node == plan.source;
        pods.retain(|pod| needs(pod, &plan.claim) && node_name(pod).is_some_and(has_old_copy));
        Ok(pods)
    }

    async fn delete_pod(&self, pod: &Pod) -> Result<(), Failure> {
        say(&format!("Stopping the pod {}", pod.name_any()));

        let request = http::Request::delete(self.pod_path(pod));
        let request = request.header(CONTENT_TYPE, "application/json");
        let grace_s = self.plan.forces_out(pod).then_some(0);
        let options = json!({"preconditions": {"uid": pod.uid()}, "gracePeriodSeconds": grace_s});
        let options = options.to_string();

        match api::send::<Value>(&self.client, request, options.into_bytes()).await {
            // The pod is gone, or a successor has its name.
            Err(failure) if matches!(failure.code, Some(404 | 409)) => Ok(()),
            deleted => deleted.map(drop),
        }
    }

    async fn has_stopped(&self, pod: &Pod) -> Result<bool, Failure> {
        match api::get::<Pod>(&self.client, &self.pod_path(pod)).await {
            Ok(current) => Ok(current.uid() != pod.uid() || !needs(&current, &self.plan.claim)),
            Err(failure) if failure.code == Some(404) => Ok(true),
            Err(failure) => Err(failure),
        }
    }

    async fn copy(&self) -> Result<()> {
        let Plan { source, target, .. } = &self.plan;
        say(&format!("Copying to {target}"));
        let mut lines = Box::pin(self.start_copy().await?);
        let mut reported_at = Instant::now();
        let mut bytes = 0;

        loop {
            match next_progress(&mut lines).await {
                Some(CopyProgress::Received(received)) => bytes = received,
                Some(CopyProgress::Verified) => break,
                Some(CopyProgress::Failed(why)) => bail!("node {target}: {}", escaped(&why)),
                None => bail!("the connection to node {source} or {target} has failed"),
            }

            if reported_at.elapsed() >= REPORT_INTERVAL {
                say(&format!("Copied {}", size(bytes)));
                reported_at = Instant::now();
            }
        }

        say(&format!("Copied and verified {}", size(bytes)));
        Ok(())
    }

    /// Asks the API server for the copy, and returns the lines of its progress.
    async fn start_copy(&self) -> Result<impl AsyncBufRead> {
        let body = serde_json::to_vec(&CopyRequest {
            volume: self.plan.volume.clone(),
        })?;
        let begun = Instant::now();

        loop {
            let request = http::Request::post(COPY_PATH).body(body.clone())?;
            let answer = timeout(SILENCE_MAX, self.client.request_stream(request)).await;
            let failure = match answer.context("the API server does not answer")? {
                Ok(lines) => return Ok(lines),
                Err(error) => Failure::from(error),
            };

            match failure.code {
                // The old node refuses while it is still cleaning up after a pod.
                Some(409) if begun.elapsed() < STOP_TIMEOUT => sleep(POLL_INTERVAL).await,
                Some(code @ (404 | 405)) => {
                    bail!("the server cannot copy volumes ({code}: {failure}); is it upgraded?")
                }
                _ => return Err(failure.into()),
            }
        }
    }

    async fn redirect_pods(&self) -> Result<()> {
        // The scheduler may have put a controller's new pod on the old node just as the move began.
        for pod in self.pods_with_old_copy().await? {
            if !pod.owner_references().is_empty() && node_name(&pod) != Some(&self.plan.target) {
                self.delete_pod(&pod).await?;
            }
        }

        let plan = &self.plan;
        let path = api::object_path("v1/persistentvolumeclaims", &plan.namespace, &plan.claim);
        let change = json!({"metadata": {"annotations": {SELECTED_NODE: plan.target}}});
        self.patch(&path, &change).await?;
        Ok(())
    }

    /// Applies the patch that `decide` returns, on condition that the volume is still as `decide`
    /// has seen it. Returns the resulting volume.
    async fn update(
        &self,
        decide: impl Fn(&PersistentVolume) -> Result<Option<Value>>,
    ) -> Result<PersistentVolume> {
        let path = self.plan.volume_path();
        for _ in 0..WRITE_ATTEMPTS {
            let volume: PersistentVolume = api::get(&self.client, &path).await?;
            let Some(mut change) = decide(&volume)? else {
                return Ok(volume);
            };

            change["metadata"]["resourceVersion"] = json!(volume.resource_version());
            match self.patch(&path, &change).await {
                Err(failure) if failure.code == Some(409) => {}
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

    fn pod_path(&self, pod: &Pod) -> String {
        api::object_path("v1/pods", &self.plan.namespace, &pod.name_any())
    }
}

/// Returns `None` if the connection has ended, stays silent, or sends something else.
async fn next_progress(lines: impl AsyncBufRead + Unpin) -> Option<CopyProgress> {
    let mut line = String::new();
    let mut limited = lines.take(LINE_BYTES_MAX);

    let read = timeout(SILENCE_MAX, limited.read_line(&mut line)).await;
    read.ok().and_then(|_| serde_json::from_str(&line).ok())
}
