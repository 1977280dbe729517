//! Leaves out of discovery what differs from upstream's for a good reason.

use std::collections::HashSet;

/// Upstream still stores these in a beta version, so that it can be downgraded.
const STORED_AS_BETA: [&str; 5] = [
    "clustertrustbundles",
    "customresourcedefinitions",
    "devicetaintrules",
    "podcertificaterequests",
    "storageversionmigrations",
];
/// The hash of this custom resource depends on the random name of its group.
const CUSTOM: &str = "sizes";

/// Kontiki serves `metrics.k8s.io` itself. Other files add and remove groups while discovery is
/// read.
fn is_other_group(text: &str) -> bool {
    text.contains("metrics.k8s.io") || text.contains(".example.com")
}

pub fn comparable(answer: &str) -> String {
    // These groups have the lowest priorities, so they do not move the others.
    let others = answer.lines().filter(|line| is_other_group(line));
    let others: HashSet<&str> = others
        .filter_map(|line| Some(line.split_once("].metadata.name: ")?.0))
        .collect();
    let lines = answer
        .lines()
        .filter(|line| !others.contains(line.split(']').next().unwrap_or_default()));
    lines
        .filter_map(comparable_line)
        .collect::<Vec<_>>()
        .join("\n")
}

fn comparable_line(line: &str) -> Option<String> {
    let Some((field, value)) = line.split_once(": ") else {
        return Some(line.to_owned());
    };
    let hashed = field
        .strip_prefix("resources[")
        .and_then(|rest| rest.strip_suffix("].storageVersionHash"));
    if hashed.is_some_and(|resource| resource == CUSTOM || STORED_AS_BETA.contains(&resource)) {
        Some(field.to_owned())
    } else if field.starts_with("groups[") && is_other_group(field) {
        None
    } else if field.ends_with(".serverAddress") {
        // The port is random.
        Some(format!("{field}: {}", value.split(':').next()?))
    } else if let Some(path) = field
        .strip_prefix("paths.")
        .and_then(|rest| rest.strip_suffix(".serverRelativeURL"))
    {
        // Upstream also describes paths without kinds, such as `/version`, in OpenAPI. Hashes are
        // those of the content.
        let has_kinds =
            path == "api/v1" || (path.starts_with("apis/") && path.split('/').count() == 3);
        (has_kinds && !is_other_group(path))
            .then(|| value.split("hash=").next().unwrap_or_default().to_owned())
    } else if field == "paths" {
        let paths: Vec<String> = serde_json::from_str(value).unwrap();
        Some(
            paths
                .into_iter()
                .filter(|path| is_compared(path))
                .collect::<Vec<_>>()
                .join("\n"),
        )
    } else {
        Some(line.to_owned())
    }
}

/// Upstream's `/` also lists the health checks of its own parts, pages for debugging it, and paths
/// a second time with a slash.
fn is_compared(path: &str) -> bool {
    let own = [
        "/healthz/",
        "/livez/",
        "/readyz/",
        "/flagz",
        "/statusz",
        "/metrics/slis",
    ];
    !is_other_group(path)
        && !path.ends_with('/')
        && !own.iter().any(|start| path.starts_with(start))
}
