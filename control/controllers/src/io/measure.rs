//! Reads the scale and the metrics of every HorizontalPodAutoscaler, periodically and whenever its
//! spec changes.
//!
//! The answers may come from aggregated servers, which may hang. So each autoscaler has a task of
//! its own, whose requests wait only for those to the same API group. They hold neither a share of
//! the controllers' plans nor a seat of the API server.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use http::Request;
use http::header::ACCEPT;
use k8s_openapi::api::autoscaling::v2::{HorizontalPodAutoscaler, MetricSpec};
use kontiki_connections::semaphores::Semaphores;
use kontiki_informers::cache::WatchEvent;
use kontiki_informers::json_request;
use kontiki_informers::measurement::{Measurement, Sample, Scale};
use kontiki_informers::object::Object;
use kontiki_informers::panics::contained_async;
use kontiki_informers::request::JSON;
use kontiki_informers::resource::{Key, Resource, Target};
use kontiki_informers::watched::Watched;
use kube::Client;
use serde_json::Value;
use tokio::sync::{mpsc, watch};
use tokio_util::task::AbortOnDropHandle;

use crate::autoscaler::measurement::{CUSTOM_METRICS, Query, ReadError};
use crate::autoscaler::{forced, is_same, measurement};
use crate::limits;

/// The kinds that the server offers. Empty until they are known.
pub(crate) type Kinds = Arc<Vec<Resource>>;

struct Meter {
    client: Client,
    kinds: watch::Receiver<Kinds>,
    controllers: mpsc::Sender<Watched>,
    /// The shares of requests that are in use.
    shares: Semaphores<String>,
}

struct Followed {
    latest: watch::Sender<Arc<HorizontalPodAutoscaler>>,
    task: AbortOnDropHandle<()>,
}

/// Returns when the watch of autoscalers has ended.
pub(crate) async fn follow(
    client: Client,
    kinds: watch::Receiver<Kinds>,
    mut events: mpsc::Receiver<WatchEvent<HorizontalPodAutoscaler>>,
    controllers: mpsc::Sender<Watched>,
) {
    let meter = Arc::new(Meter {
        client,
        kinds,
        controllers,
        shares: Semaphores::default(),
    });

    let mut all = BTreeMap::<Key, Followed>::new();
    let mut unlisted = BTreeSet::new();
    while let Some(event) = events.recv().await {
        match event {
            // A relist reports no deletions: whatever it does not mention is gone.
            WatchEvent::Init => unlisted = all.keys().cloned().collect(),
            WatchEvent::Apply(autoscaler) | WatchEvent::InitApply(autoscaler) => {
                let key = autoscaler.key();
                unlisted.remove(&key);
                if let Some(followed) = all
                    .get(&key)
                    .filter(|it| is_same(&it.latest.borrow(), &autoscaler))
                {
                    followed.latest.send_replace(autoscaler);
                    continue;
                }

                meter.forget(all.remove_entry(&key)).await;
                let (latest, receiver) = watch::channel(autoscaler);
                let task = AbortOnDropHandle::new(tokio::spawn(meter.clone().repeat(receiver)));
                all.insert(key, Followed { latest, task });
            }
            WatchEvent::Delete(autoscaler) => {
                meter.forget(all.remove_entry(&autoscaler.key())).await
            }
            WatchEvent::InitDone => {
                for key in std::mem::take(&mut unlisted) {
                    meter.forget(all.remove_entry(&key)).await;
                }
            }
        }
    }
}

impl Meter {
    async fn forget(&self, followed: Option<(Key, Followed)>) {
        let Some((key, Followed { task, .. })) = followed else {
            return;
        };
        // A measurement that arrived later would stay for ever.
        task.abort();
        let _ = task.await;
        // A send fails only once the controllers have stopped.
        let _ = self.controllers.send(Watched::Measured(key, None)).await;
    }

    async fn repeat(self: Arc<Self>, latest: watch::Receiver<Arc<HorizontalPodAutoscaler>>) {
        let mut served = self.kinds.clone();
        loop {
            let Ok(kinds) = served
                .wait_for(|kinds| !kinds.is_empty())
                .await
                .map(|kinds| kinds.clone())
            else {
                return;
            };

            let autoscaler = latest.borrow().clone();
            let next = tokio::time::Instant::now() + limits::AUTOSCALING_PERIOD;
            match contained_async(self.measure(autoscaler.clone(), &kinds)).await {
                Some(measurement) => {
                    let _ = self
                        .controllers
                        .send(Watched::Measured(
                            autoscaler.key(),
                            Some(measurement.into()),
                        ))
                        .await;
                }
                None => {
                    tracing::error!(key = %autoscaler.key(), "measuring an autoscaler panicked")
                }
            }

            // A chart installs a definition and its autoscaler together.
            let is_unknown = measurement::target(&autoscaler, &kinds).is_err();
            tokio::select! {
                () = tokio::time::sleep_until(next) => {}
                Ok(()) = served.changed(), if is_unknown => {}
            }
        }
    }

    async fn measure(
        &self,
        autoscaler: Arc<HorizontalPodAutoscaler>,
        kinds: &[Resource],
    ) -> Measurement {
        let first = match measurement::target(&autoscaler, kinds) {
            Ok(target) => self.scale(target).await,
            Err(why) => Err(why),
        };
        let scale = match first {
            // The metrics are read only if they can decide the count.
            Ok(scale) if scale.pods().is_some() && forced(&autoscaler, scale.wanted).is_none() => {
                scale
            }
            scale => {
                return Measurement {
                    autoscaler,
                    scale: scale.map_err(|why| why.to_string()),
                    metrics: Vec::new(),
                };
            }
        };

        let specs = autoscaler.spec.metrics.as_deref().unwrap_or_default();
        let mut reads = Vec::new();
        for metric in specs.iter().take(limits::METRICS_PER_AUTOSCALER_MAX) {
            reads.push(self.samples(metric, &scale, kinds));
        }
        let results = join_all(reads).await.into_iter();
        let mut metrics: Vec<_> = results
            .map(|read| read.map_err(|why| why.to_string()))
            .collect();
        // Results are matched to metrics by position, so those over the limit get one too.
        metrics.resize(
            specs.len(),
            Err(format!(
                "only {} metrics are read",
                limits::METRICS_PER_AUTOSCALER_MAX
            )),
        );

        // Somebody may have scaled the workload while a slow adapter answered.
        let scale = self.scale(scale.target).await;
        Measurement {
            autoscaler,
            scale: scale.map_err(|why| why.to_string()),
            metrics,
        }
    }

    async fn scale(&self, target: Target) -> Result<Scale, ReadError> {
        let answer = self
            .get(
                &target.resource.group,
                &target.key.namespace,
                &measurement::scale_path(&target),
            )
            .await?;
        Ok(Scale::read(target, &answer))
    }

    async fn samples(
        &self,
        metric: &MetricSpec,
        scale: &Scale,
        kinds: &[Resource],
    ) -> Result<Vec<Sample>, ReadError> {
        let Query { group, path } = Query::of(metric, scale, kinds)?;
        let namespace = &scale.target.key.namespace;
        let failed = |cause| ReadError::Fetch {
            group,
            cause: Box::new(cause),
        };

        let mut version = "v1beta1".to_owned();
        if group == CUSTOM_METRICS {
            let offered = self
                .get("discovery", namespace, &format!("/apis/{group}"))
                .await
                .map_err(failed)?;
            let known = measurement::custom_version(&offered);
            version = known
                .ok_or_else(|| failed(ReadError::UnknownVersion))?
                .to_owned();
        }

        let list = self
            .get(group, namespace, &format!("/apis/{group}/{version}/{path}"))
            .await
            .map_err(failed)?;
        measurement::samples(metric, &list).map_err(failed)
    }

    async fn get(&self, group: &str, namespace: &str, path: &str) -> Result<Value, ReadError> {
        let request = Request::get(path).header(ACCEPT, JSON).body(Vec::new())?;

        let answer = async {
            // The namespace's share first, so that its waiting requests hold none of the group's.
            let _own = self
                .shares
                .acquire(
                    format!("{group}/{namespace}"),
                    1,
                    limits::MEASUREMENTS_PER_NAMESPACE_MAX,
                )
                .await;
            let _all = self
                .shares
                .acquire(group.to_owned(), 1, limits::MEASUREMENTS_PER_GROUP_MAX)
                .await;
            json_request::send(&self.client, request, limits::MEASUREMENT_SIZE_MAX).await
        };

        let answer = tokio::time::timeout(limits::MEASUREMENT_TIMEOUT, answer).await;
        answer
            .map_err(|_| ReadError::Timeout)?
            .map_err(|error| ReadError::Failed(error.message))
    }
}

#[cfg(test)]
mod tests {
    use kontiki_informers::json_request::testing::client;
    use serde_json::json;

    use super::*;

    fn autoscaler(namespace: &str, name: &str, metric: &str) -> Arc<HorizontalPodAutoscaler> {
        let external =
            json!({"metric": {"name": metric}, "target": {"type": "Value", "value": "1"}});
        let spec = json!({
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": name},
            "maxReplicas": 5, "metrics": [{"type": "External", "external": external}],
        });
        serde_json::from_value(
            json!({"metadata": {"namespace": namespace, "name": name}, "spec": spec}),
        )
        .unwrap()
    }

    #[tokio::test]
    async fn a_metric_that_hangs_delays_no_other_namespace() {
        let client = client(|path| {
            let both = json!({"spec": {"replicas": 1}, "status": {"selector": "a=b"}, "items": [{"value": "7"}]});
            (!path.ends_with("/hangs")).then(|| (200, both.to_string()))
        });
        let (_kinds, kinds) = watch::channel(Arc::new(vec![Resource::DEPLOYMENT]));
        let ((events, received), (controllers, mut measured)) =
            (mpsc::channel(1024), mpsc::channel(1024));
        let _task =
            AbortOnDropHandle::new(tokio::spawn(follow(client, kinds, received, controllers)));
        for number in 0..2 * limits::MEASUREMENTS_PER_GROUP_MAX {
            events
                .send(WatchEvent::Apply(autoscaler(
                    "a",
                    &number.to_string(),
                    "hangs",
                )))
                .await
                .unwrap();
        }
        events
            .send(WatchEvent::Apply(autoscaler("b", "web", "queue")))
            .await
            .unwrap();
        let mut next = async || match measured.recv().await {
            Some(Watched::Measured(key, it)) => (key.namespace, it.map(|it| it.metrics[0].clone())),
            other => panic!("{other:?}"),
        };
        let seven = Some(Ok(vec![Sample {
            pod: String::new(),
            millis: 7000,
            since: None,
        }]));
        assert_eq!(next().await, ("b".to_owned(), seven));

        events
            .send(WatchEvent::Delete(autoscaler("b", "web", "queue")))
            .await
            .unwrap();
        assert_eq!(next().await, ("b".to_owned(), None));
    }
}
