//! Reads what pods use from the metrics API, as long as there is a HorizontalPodAutoscaler.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_rules::quantity::Quantity;
use kube::Client;
use serde_json::Value;

use super::watch::Subscribers;
use crate::controllers::cluster::{PodUsage, Watched};
use crate::controllers::limits::AUTOSCALING_PERIOD;
use crate::informers::resource::{Key, Resource};

/// Returns when the controllers have stopped.
pub(crate) async fn follow(client: Client, subscribers: Subscribers) {
    let get = async |path: &str| {
        let request = http::Request::get(path).body(Vec::new()).expect("a path is a valid URI");
        client.request::<Value>(request).await
    };
    let autoscalers = format!("{}?limit=1&resourceVersion=0", Resource::HORIZONTAL_POD_AUTOSCALER.path(""));
    loop {
        let is_needed =
            get(&autoscalers).await.is_ok_and(|list| list["items"].as_array().is_some_and(|all| !all.is_empty()));
        if is_needed {
            match get("/apis/metrics.k8s.io/v1beta1/pods").await {
                Ok(list) => {
                    let pods = list["items"].as_array().into_iter().flatten();
                    let usage = pods.filter_map(of_pod).collect();
                    if !subscribers.send(Watched::Usage(usage)).await {
                        return;
                    }
                }
                Err(error) => tracing::debug!(%error, "cannot read the usage of pods"),
            }
        }
        tokio::time::sleep(AUTOSCALING_PERIOD).await;
    }
}

fn of_pod(metrics: &Value) -> Option<(Key, PodUsage)> {
    let metadata = &metrics["metadata"];
    let key = Key::new(metadata["namespace"].as_str()?, metadata["name"].as_str()?);
    let window: f64 = metrics["window"].as_str()?.trim_end_matches('s').parse().ok()?;
    let containers = metrics["containers"].as_array()?.iter().map(|container| {
        let amounts = container["usage"].as_object()?.iter();
        let amounts = amounts.map(|(name, amount)| Some((name.clone(), Quantity::from_json(amount).ok()?.millis())));
        Some((container["name"].as_str()?.to_owned(), amounts.collect::<Option<BTreeMap<_, _>>>()?))
    });
    let window = Duration::try_from_secs_f64(window).ok()?;
    let at = metrics["timestamp"].as_str()?.parse().ok()?;
    Some((key, PodUsage { at, window, containers: containers.collect::<Option<_>>()? }))
}
