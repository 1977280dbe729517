//! Scheduler profiles: a pod's `spec.schedulerName` chooses how nodes are scored.
//!
//! The configuration is the part of kube-scheduler's file that concerns scores. Filters cannot be
//! turned off, and other fields are rejected.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use kontiki_encodings::invalid::Invalid;
use kontiki_encodings::yaml;
use serde::Deserialize;

use super::NAME;

/// Profiles by name. There is always one for the default scheduler.
#[derive(Clone, Debug)]
pub struct Profiles(BTreeMap<&'static str, Profile>);

#[derive(Clone, Debug)]
pub struct Profile {
    pub weights: BTreeMap<Score, u16>,
    pub strategy: Strategy,
    /// 0 adapts to the size of the cluster.
    pub percentage_of_nodes: u8,
}

/// Upstream's score plugins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub enum Score {
    TaintToleration,
    NodeAffinity,
    PodTopologySpread,
    InterPodAffinity,
    NodeResourcesFit,
    NodeResourcesBalancedAllocation,
    ImageLocality,
    DynamicResources,
    VolumeBinding,
}

/// How `NodeResourcesFit` scores a node.
#[derive(Clone, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Strategy {
    pub r#type: Packing,
    pub resources: Vec<Weighted<String>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub enum Packing {
    LeastAllocated,
    MostAllocated,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Weighted<T> {
    pub name: T,
    #[serde(default)]
    weight: u16,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Configuration {
    api_version: String,
    kind: String,
    profiles: Vec<Entry>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct Entry {
    scheduler_name: Option<String>,
    percentage_of_nodes_to_score: u8,
    plugins: Plugins,
    plugin_config: Vec<PluginConfig>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Plugins {
    score: PluginSet,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct PluginSet {
    enabled: Vec<Weighted<Score>>,
    /// Names of scores, or `*`.
    disabled: Vec<Weighted<String>>,
}

#[derive(Deserialize)]
#[serde(
    tag = "name",
    content = "args",
    rename_all_fields = "camelCase",
    deny_unknown_fields
)]
enum PluginConfig {
    NodeResourcesFit { scoring_strategy: Strategy },
}

impl Profiles {
    /// Reads a `KubeSchedulerConfiguration`.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn parse(text: &str) -> Result<Self, String> {
        let Configuration {
            api_version,
            kind,
            profiles,
        } = yaml::from_slice(text.as_bytes()).map_err(|error| error.to_string())?;
        if api_version != "kubescheduler.config.k8s.io/v1" || kind != "KubeSchedulerConfiguration" {
            return Err(format!(
                "{api_version} {kind} is not a KubeSchedulerConfiguration of kubescheduler.config.k8s.io/v1"
            ));
        }

        let mut all = BTreeMap::new();
        for (index, entry) in profiles.into_iter().enumerate() {
            // Events name their source with a static string. A process reads one such file.
            let name = entry
                .scheduler_name
                .clone()
                .map_or(NAME, |name| name.leak());
            let profile = entry
                .profile()
                .map_err(|invalid| invalid.within_item("profiles", index))?;
            if all.insert(name, profile).is_some() {
                return Err(format!("profiles[{index}].schedulerName: must be unique"));
            }
        }

        // Pods that name no scheduler need a profile even if the file has none for them.
        all.entry(NAME).or_default();
        Ok(Self(all))
    }

    /// `false` if the pod asks for another scheduler.
    pub fn serves(&self, pod: &Pod) -> bool {
        self.0.contains_key(scheduler_name(pod))
    }

    /// The name under which Events about the pod are reported.
    pub(crate) fn name_for(&self, pod: &Pod) -> &'static str {
        self.0
            .get_key_value(scheduler_name(pod))
            .map_or(NAME, |(name, _)| name)
    }

    /// The pod's profile, or else the default one.
    pub fn of(&self, pod: &Pod) -> &Profile {
        self.0
            .get(scheduler_name(pod))
            .unwrap_or_else(|| &self.0[NAME])
    }
}

pub fn scheduler_name(pod: &Pod) -> &str {
    pod.spec
        .as_ref()
        .and_then(|spec| spec.scheduler_name.as_deref())
        .unwrap_or(NAME)
}

impl Entry {
    fn profile(self) -> Result<Profile, Invalid> {
        if self.percentage_of_nodes_to_score > 100 {
            return Err(Invalid::at(
                "percentageOfNodesToScore",
                "must be at most 100",
            ));
        }

        let mut profile = Profile {
            percentage_of_nodes: self.percentage_of_nodes_to_score,
            ..Profile::default()
        };

        for Weighted { name, .. } in self.plugins.score.disabled {
            if name == "*" {
                profile.weights.clear();
                continue;
            }
            let score = serde_json::from_value(name.into())
                .map_err(|error| Invalid::at("plugins.score.disabled", error))?;
            profile.weights.remove(&score);
        }
        profile.weights.extend(
            self.plugins
                .score
                .enabled
                .iter()
                .map(|score| (score.name, score.weight())),
        );

        for PluginConfig::NodeResourcesFit { scoring_strategy } in self.plugin_config {
            profile.strategy = scoring_strategy;
        }
        Ok(profile)
    }
}

impl<T> Weighted<T> {
    /// A missing weight counts as 1.
    pub fn weight(&self) -> u16 {
        self.weight.max(1)
    }
}

impl Default for Profiles {
    fn default() -> Self {
        Self([(NAME, Profile::default())].into())
    }
}

/// Upstream's default profile.
impl Default for Profile {
    fn default() -> Self {
        let weights = [
            (Score::TaintToleration, 3),
            (Score::NodeAffinity, 2),
            (Score::PodTopologySpread, 2),
            (Score::InterPodAffinity, 2),
            (Score::NodeResourcesFit, 1),
            (Score::NodeResourcesBalancedAllocation, 1),
            (Score::ImageLocality, 1),
            (Score::DynamicResources, 2),
            (Score::VolumeBinding, 1),
        ];
        Self {
            weights: weights.into(),
            strategy: Strategy::default(),
            percentage_of_nodes: 0,
        }
    }
}

impl Default for Strategy {
    fn default() -> Self {
        let resources = ["cpu", "memory"].map(|name| Weighted {
            name: name.to_owned(),
            weight: 1,
        });
        Self {
            r#type: Packing::LeastAllocated,
            resources: resources.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::decide::script::{check, profiles};

    #[test]
    fn a_profile_packs_pods_while_the_default_spreads_them() {
        check(
            "profile pack pluginConfig: [{name: NodeResourcesFit, args: {scoringStrategy: {type: MostAllocated}}}], \
                 plugins: {score: {disabled: [{name: '*'}], enabled: [{name: NodeResourcesFit, weight: 5}]}}
             node empty
             node used
             pod first cpu=4 on=used
             pod packed cpu=1 scheduler=pack
             pod spread cpu=1",
            expect![[r"
                packed: used
                spread: empty
            "]],
        );
    }

    #[test]
    fn unsupported_settings_are_rejected_by_name() {
        for (settings, name) in [
            ("plugins: {filter: {}}", "filter"),
            ("plugins: {score: {disabled: [{name: Typo}]}}", "Typo"),
            (
                "pluginConfig: [{name: DefaultPreemption, args: {}}]",
                "DefaultPreemption",
            ),
            (
                "percentageOfNodesToScore: 101",
                "profiles[0].percentageOfNodesToScore",
            ),
        ] {
            assert!(
                profiles("mine", settings).unwrap_err().contains(name),
                "{settings}"
            );
        }
    }

    #[test]
    fn events_are_reported_under_the_name_of_the_profile() {
        let pod = serde_json::json!({"spec": {"schedulerName": "mine", "containers": []}});
        let profiles = profiles("mine", "plugins: {}").unwrap();

        assert_eq!(
            profiles.name_for(&serde_json::from_value(pod).unwrap()),
            "mine"
        );
    }
}
