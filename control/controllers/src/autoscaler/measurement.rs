//! The paths and the answers of the three metrics APIs, and of the `scale` subresource.
//! `io::measure` sends the requests.

use k8s_openapi::api::autoscaling::v2::{
    CrossVersionObjectReference, HorizontalPodAutoscaler, MetricIdentifier, MetricSpec,
};
use k8s_openapi::jiff::Timestamp;
use kontiki_encodings::duration;
use kontiki_informers::measurement::{Sample, Scale};
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Resource, Target};
use kontiki_kinds::catalog::json_fields::{items, text};
use kontiki_kinds::catalog::label_selector;
use kontiki_rules::quantity::Quantity;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

const RESOURCE_METRICS: &str = "metrics.k8s.io";
pub(crate) const CUSTOM_METRICS: &str = "custom.metrics.k8s.io";
const EXTERNAL_METRICS: &str = "external.metrics.k8s.io";
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// Why a scale or a metric cannot be read. Most of the texts are those of Kubernetes.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("no matches for kind {kind:?} in group {group:?}")]
    UnknownKind { kind: String, group: String },
    #[error("objects of kind {0} are not in a namespace")]
    NotNamespaced(String),
    #[error("unable to fetch metrics from {group}: {cause}")]
    Fetch {
        group: &'static str,
        cause: Box<Self>,
    },
    #[error(transparent)]
    InvalidRequest(#[from] http::Error),
    #[error("no answer in time")]
    Timeout,
    #[error("{0}")]
    Failed(String),
    #[error("no known available metric versions found")]
    UnknownVersion,
    #[error("no metrics returned")]
    Empty,
    #[error("the server returned {0} results when we asked for exactly one")]
    SeveralResults(usize),
    #[error("invalid value: {0}")]
    InvalidValue(String),
}

/// A request for a metric.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Query {
    pub group: &'static str,
    /// What follows the version, with the query string.
    pub path: String,
}

/// The workload of an autoscaler, among the kinds that the server offers.
pub(crate) fn target(
    autoscaler: &HorizontalPodAutoscaler,
    kinds: &[Resource],
) -> Result<Target, ReadError> {
    let reference = &autoscaler.spec.scale_target_ref;
    let resource = resource_of(reference, kinds)?;
    if !resource.namespaced {
        return Err(ReadError::NotNamespaced(reference.kind.clone()));
    }
    Ok(Target::new(
        resource.clone(),
        autoscaler.namespace(),
        &reference.name,
    ))
}

pub(crate) fn scale_path(target: &Target) -> String {
    format!(
        "{}/{}/scale",
        target.resource.path(&target.key.namespace),
        encoded(&target.key.name)
    )
}

/// The version in a reference is ignored, as upstream.
fn resource_of<'a>(
    reference: &CrossVersionObjectReference,
    kinds: &'a [Resource],
) -> Result<&'a Resource, ReadError> {
    let group = group_of(reference);
    let find = |group: &str| {
        kinds
            .iter()
            .find(|kind| kind.group == group && kind.kind == reference.kind)
    };
    // Old manifests name Deployments without a group, or in the one that they came from.
    let is_legacy_group = matches!(group, "" | "extensions");
    let moved = || if is_legacy_group { find("apps") } else { None };
    find(group)
        .or_else(moved)
        .ok_or_else(|| ReadError::UnknownKind {
            kind: reference.kind.clone(),
            group: group.to_owned(),
        })
}

fn group_of(reference: &CrossVersionObjectReference) -> &str {
    reference
        .api_version
        .as_deref()
        .and_then(|both| both.split_once('/'))
        .map_or("", |(group, _)| group)
}

impl Query {
    pub(crate) fn of(
        metric: &MetricSpec,
        scale: &Scale,
        kinds: &[Resource],
    ) -> Result<Self, ReadError> {
        let pods = ("labelSelector", scale.selector_text.clone());
        let series = |metric: &MetricIdentifier| label_selector::syntax(&json!(metric.selector));
        let (group, path, parameters) = if let Some(source) = &metric.pods {
            let path = format!("pods/*/{}", encoded(&source.metric.name));
            (
                CUSTOM_METRICS,
                path,
                vec![pods, ("metricLabelSelector", series(&source.metric))],
            )
        } else if let Some(source) = &metric.object {
            let path = format!(
                "{}/{}",
                described(&source.described_object, kinds)?,
                encoded(&source.metric.name)
            );
            (
                CUSTOM_METRICS,
                path,
                vec![("metricLabelSelector", series(&source.metric))],
            )
        } else if let Some(source) = &metric.external {
            (
                EXTERNAL_METRICS,
                encoded(&source.metric.name),
                vec![("labelSelector", series(&source.metric))],
            )
        } else {
            (RESOURCE_METRICS, "pods".to_owned(), vec![pods])
        };

        let mut path = format!("namespaces/{}/{path}", scale.target.key.namespace);
        for (index, (name, value)) in parameters
            .iter()
            .filter(|(_, value)| !value.is_empty())
            .enumerate()
        {
            path += &format!(
                "{}{name}={}",
                if index == 0 { '?' } else { '&' },
                encoded(value)
            );
        }
        Ok(Self { group, path })
    }
}

/// The path of an object in the custom metrics API.
fn described(
    object: &CrossVersionObjectReference,
    kinds: &[Resource],
) -> Result<String, ReadError> {
    // Whichever is named, an autoscaler sees only its own namespace.
    if object.kind == Resource::NAMESPACE.kind && group_of(object).is_empty() {
        return Ok("metrics".to_owned());
    }
    let Resource { plural, group, .. } = resource_of(object, kinds)?;
    Ok(format!(
        "{plural}{}{group}/{}",
        if group.is_empty() { "" } else { "." },
        encoded(&object.name)
    ))
}

fn encoded(part: &str) -> String {
    utf8_percent_encode(part, RESERVED).to_string()
}

/// The version to use of the custom metrics API, from its `APIGroup`.
pub(crate) fn custom_version(group: &Value) -> Option<&str> {
    let offered = [&group["preferredVersion"]]
        .into_iter()
        .chain(items(group, "/versions"));
    offered
        .map(|version| text(version, "/version"))
        .find(|version| matches!(*version, "v1beta1" | "v1beta2"))
}

/// Reads the answer to a metric's [`Query`]. What is read is the same in both versions of the
/// custom metrics API.
pub(crate) fn samples(metric: &MetricSpec, list: &Value) -> Result<Vec<Sample>, ReadError> {
    let all = items(list, "/items");
    if all.is_empty() {
        return Err(ReadError::Empty);
    }

    if let Some(source) = &metric.resource {
        return Ok(all
            .iter()
            .filter_map(|pod| usage(pod, &source.name, None))
            .collect());
    }
    if let Some(source) = &metric.container_resource {
        return Ok(all
            .iter()
            .filter_map(|pod| usage(pod, &source.name, Some(&source.container)))
            .collect());
    }

    if metric.object.is_some() && all.len() > 1 {
        return Err(ReadError::SeveralResults(all.len()));
    }

    let sample = |item: &Value| {
        let value = Quantity::from_json(&item["value"])
            .map_err(|error| ReadError::InvalidValue(error.to_string()))?;
        let pod = if metric.pods.is_some() {
            text(item, "/describedObject/name")
        } else {
            ""
        };
        Ok(Sample {
            pod: pod.to_owned(),
            millis: value.millis(),
            since: None,
        })
    };
    all.iter().map(sample).collect()
}

/// What a pod or one of its containers uses. `None` if a part of it is unknown.
fn usage(pod: &Value, resource: &str, container: Option<&str>) -> Option<Sample> {
    let counted = items(pod, "/containers")
        .iter()
        .filter(|it| container.is_none_or(|only| it["name"] == only));
    let amounts = counted.map(|it| {
        Quantity::from_json(&it["usage"][resource])
            .ok()
            .map(Quantity::millis)
    });
    let millis = amounts
        .collect::<Option<Vec<i64>>>()?
        .into_iter()
        .reduce(i64::saturating_add)?;

    let at: Timestamp = text(pod, "/timestamp").parse().ok()?;
    let since = at
        .checked_sub(duration::parse(text(pod, "/window")).ok()?)
        .ok()?;
    Some(Sample {
        pod: text(pod, "/metadata/name").to_owned(),
        millis,
        since: Some(since),
    })
}
