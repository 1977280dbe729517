//! Reads stories from `tests/controllers/stories.py`, whose header defines their format.

use std::collections::BTreeMap;
use std::ops::Range;
use std::process::Command;

use kontiki_schema::typed::core_v1::Pod;
use kontiki_schema::typed::metadata;
use serde::Deserialize;
use serde_json::Value;

use super::api::{self, Api, Request};
use super::node;

/// Relative to the package, where tests run. Clones that share a target directory share this build.
const GENERATOR: &str = "../../tests/controllers/stories.py";
/// Stories from one run of the generator.
const BATCH: u16 = 200;

#[derive(Deserialize)]
pub(super) struct Story {
    pub seed: u64,
    pub theme: String,
    pub steps: Vec<Step>,
}

#[derive(Deserialize)]
pub(super) struct Step {
    pub say: String,
    pub requests: Vec<Template>,
    needs: Option<String>,
}

#[derive(Deserialize)]
pub(super) struct Template {
    method: String,
    path: String,
    body: Value,
    pods: Option<Pods>,
}

#[derive(Deserialize)]
struct Pods {
    labels: BTreeMap<String, String>,
    node: Option<String>,
    terminating: bool,
    count: Option<usize>,
}

/// Leaves out the stories with custom resources.
pub(super) fn generate(seeds: Range<u64>) -> impl Iterator<Item = Story> {
    let end = seeds.end;
    let batch = move |first: u64| -> Vec<Story> {
        let seeds = format!("{first}..{}", end.min(first + u64::from(BATCH)));
        let output = Command::new("python3")
            .args(["-B", GENERATOR, &seeds])
            .output();
        let output = output.expect("python3 is installed");
        assert!(output.status.success(), "{output:?}");

        let stories = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
        stories.map(Result::unwrap).collect()
    };

    let defines = |step: &Step| step.needs.as_deref() == Some("definition");
    let stories = seeds.step_by(BATCH.into()).flat_map(batch);
    stories.filter(move |story| !story.steps.iter().any(defines))
}

impl Step {
    pub(super) fn edits_schedule(&self) -> bool {
        let patches = self.requests.iter().filter_map(|it| it.body.as_array());
        patches.flatten().any(|it| it["path"] == "/spec/schedule")
    }
}

impl Template {
    pub(super) fn fill(&self, api: &Api) -> Vec<Request> {
        let mut body = self.body.to_string();
        while let Some((before, rest)) = body.split_once("{uid ") {
            let (path, after) = rest.split_once('}').unwrap();
            let Request { kind, key, .. } = Request::new("user", "GET", path, Value::Null);
            let found = api.find(&kind.resource, &key);
            body = [before, found.map_or("gone", |it| metadata(it).uid()), after].concat();
        }

        let request = |pod: &str| {
            let body = serde_json::from_str(&body.replace("{pod}", pod)).unwrap();
            Request::new("user", &self.method, &self.path.replace("{pod}", pod), body)
        };
        match &self.pods {
            Some(pods) => pods.choose(api).into_iter().map(request).collect(),
            None => vec![request("")],
        }
    }
}

impl Pods {
    fn choose<'a>(&self, api: &'a Api) -> Vec<&'a str> {
        let mut pods: Vec<_> = api.all_of("pods").filter(|pod| self.has(pod)).collect();
        pods.sort_by_key(|&pod| {
            let metadata = metadata(pod);
            let order = [
                Pod::of(pod)
                    .spec()
                    .containers()
                    .first()
                    .map(|it| it.image()),
                Some(Pod::of(pod).spec().node_name()),
                node::fate(pod),
                metadata.annotations().get("hangs"),
                metadata.labels().get("apps.kubernetes.io/pod-index"),
                metadata
                    .labels()
                    .get("batch.kubernetes.io/job-completion-index"),
            ];
            // Age comes before the name, which faults change.
            (order, api::birth(pod))
        });

        pods.truncate(self.count.unwrap_or(usize::MAX));
        pods.into_iter().map(|pod| metadata(pod).name()).collect()
    }

    fn has(&self, pod: &Value) -> bool {
        let labels = metadata(pod).labels();
        let node = Pod::of(pod).spec().node_name();
        self.labels
            .iter()
            .all(|(key, value)| labels.get(key) == Some(value))
            && self.node.as_ref().is_none_or(|wanted| wanted == node)
            && metadata(pod).deletion_timestamp().is_some() == self.terminating
            && !node::has_ended(pod)
    }
}
