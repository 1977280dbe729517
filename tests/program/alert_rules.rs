//! The alerting rules in the packages use only metrics that a server's API port has.

use std::collections::BTreeSet;

use crate::support::dev::Dev;

const RULES: &str = include_str!("../../xtask/packaging/monitoring/kontiki.rules.yml");
/// The words with an underscore that name no metric.
const FUNCTIONS: [&str; 4] = [
    "group_left",
    "histogram_quantile",
    "max_over_time",
    "min_over_time",
];

fn metrics_of_rules() -> BTreeSet<String> {
    let file: serde_json::Value = kontiki_encodings::yaml::from_slice(RULES.as_bytes()).unwrap();
    let rules = file["groups"]
        .as_array()
        .unwrap()
        .iter()
        .flat_map(|group| group["rules"].as_array().unwrap());
    let words = rules.flat_map(|rule| {
        rule["expr"]
            .as_str()
            .unwrap()
            .split(|c: char| !c.is_alphanumeric() && c != '_')
    });
    let metrics = words.filter(|word| word.contains('_') && !FUNCTIONS.contains(word));
    metrics
        .map(|name| name.trim_end_matches("_bucket").to_owned())
        .collect()
}

#[tokio::test]
async fn a_server_has_all_metrics_of_the_rules_once() {
    let used = metrics_of_rules();
    assert!(
        used.contains("etcd_server_has_leader") && used.contains("kontiki_backup_failures_total"),
        "{used:?}"
    );

    let dev = Dev::start(1, 0);
    let request = http::Request::get("/metrics").body(Vec::new()).unwrap();
    let page = dev.client(None).await.request_text(request).await.unwrap();
    let types = page
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    let families = Vec::from_iter(types.map(str::to_owned));
    let served = BTreeSet::from_iter(families.iter().cloned());
    assert_eq!(
        Vec::from_iter(used.difference(&served)),
        Vec::<&String>::new()
    );
    assert_eq!(served.len(), families.len(), "a family is repeated");
}
