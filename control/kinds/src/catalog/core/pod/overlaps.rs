//! Warnings about files of a volume that have the same path, or that lie below another file.

use std::fmt;

use kontiki_schema::status::truncated;
use kontiki_schema::typed::core_v1;
use serde_json::Value;

use crate::catalog::json_fields::{first_set, items, text};
use crate::limits;

/// Warnings show this much of a name or a path.
const SHOWN_SIZE_MAX: usize = 256;

/// A path, and where its content comes from if the volume has several sources.
type File<'a> = (&'a str, Option<Origin<'a>>);

/// A type of source, and the name of the object that it reads. Formatted only for a warning.
#[derive(Clone, Copy)]
struct Origin<'a>(&'static str, Option<&'a str>);

impl fmt::Display for Origin<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self(source, Some(name)) => write!(f, "{source} {}", quoted(name)),
            Self(source, None) => f.write_str(source),
        }
    }
}

pub(super) fn warn(spec: core_v1::PodSpec<'_>, warnings: &mut Vec<String>) {
    for volume in spec.volumes() {
        let name = quoted(volume.name());
        let mut check = |what: Origin<'_>, files: Vec<File<'_>>| {
            let room = limits::WARNINGS_MAX.saturating_sub(warnings.len());
            warnings.extend(
                pairs(&files)
                    .take(room)
                    .map(|pair| format!("volume {name} ({what}): overlapping paths: {pair}")),
            );
        };

        for (source, what) in [
            (
                volume.config_map().json(),
                Origin("ConfigMap", Some(volume.config_map().name())),
            ),
            (
                volume.secret().json(),
                Origin("Secret", Some(volume.secret().secret_name())),
            ),
            (volume.downward_api().json(), Origin("DownwardAPI", None)),
        ] {
            check(what, listed(source, None).collect());
        }

        let sources = volume.projected().sources();
        check(
            Origin("Projected", None),
            sources.iter().flat_map(projected).collect(),
        );
        if sources.iter().any(|source| !source.is_set()) {
            warnings.push(format!("volume {name} (Projected) has no sources provided"));
        }
    }
}

fn listed<'a>(source: &'a Value, origin: Option<Origin<'a>>) -> impl Iterator<Item = File<'a>> {
    items(source, "/items")
        .iter()
        .map(move |item| (text(item, "/path"), origin))
}

fn projected(source: core_v1::VolumeProjection<'_>) -> Vec<File<'_>> {
    let mut files = Vec::new();
    files.extend(listed(
        source.config_map().json(),
        Some(Origin("ConfigMap", Some(source.config_map().name()))),
    ));
    files.extend(listed(
        source.secret().json(),
        Some(Origin("Secret", Some(source.secret().name()))),
    ));
    files.extend(listed(
        source.downward_api().json(),
        Some(Origin("DownwardAPI", None)),
    ));

    let bundle = source.cluster_trust_bundle();
    let certificate = source.pod_certificate();
    let bundle_name = first_set(
        bundle.name().unwrap_or_default(),
        bundle.signer_name().unwrap_or_default(),
    );
    for (path, origin) in [
        (
            source.service_account_token().path(),
            Origin("ServiceAccountToken", None),
        ),
        (
            bundle.path(),
            Origin("ClusterTrustBundle", Some(bundle_name)),
        ),
        (
            certificate.certificate_chain_path(),
            Origin("PodCertificate chain", None),
        ),
        (certificate.key_path(), Origin("PodCertificate key", None)),
        (
            certificate.credential_bundle_path(),
            Origin("PodCertificate credential bundle", None),
        ),
    ] {
        if !path.is_empty() {
            files.push((path, Some(origin)));
        }
    }
    files
}

/// `"a/b" with "a"`, for each file and each earlier one that it collides with.
fn pairs(files: &[File<'_>]) -> impl Iterator<Item = String> {
    let files = &files[..files.len().min(limits::COMPARED_FILES_MAX)];
    files.iter().enumerate().flat_map(move |(index, file)| {
        let earlier = files[..index]
            .iter()
            .filter(|other| covers(file.0, other.0) || covers(other.0, file.0));
        earlier.map(|other| format!("{} with {}", shown(file), shown(other)))
    })
}

fn covers(outer: &str, inner: &str) -> bool {
    let rest = inner.strip_prefix(outer.trim_end_matches('/'));
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn shown((path, origin): &File<'_>) -> String {
    let path = quoted(path.trim_end_matches('/'));
    match origin {
        Some(origin) => format!("{path} ({origin})"),
        None => path,
    }
}

fn quoted(text: &str) -> String {
    format!("{:?}", truncated(text, SHOWN_SIZE_MAX))
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use kontiki_schema::typed::core_v1;

    use crate::catalog::testing::object;

    #[test]
    fn a_file_at_or_below_another_one_gets_a_warning() {
        let spec = object(
            "{volumes: [
              {name: a, secret: {secretName: s, items: [{path: x/}, {path: xy}, {path: x/y}]}},
              {name: b, projected: {sources: [
                {configMap: {name: c, items: [{path: t/u}]}}, {serviceAccountToken: {path: t}}, {}]}}]}",
        );
        let mut warnings = Vec::new();
        super::warn(core_v1::PodSpec::of(&spec), &mut warnings);

        expect![[r#"
            volume "a" (Secret "s"): overlapping paths: "x/y" with "x"
            volume "b" (Projected): overlapping paths: "t" (ServiceAccountToken) with "t/u" (ConfigMap "c")
            volume "b" (Projected) has no sources provided"#]]
        .assert_eq(&warnings.join("\n"));
    }
}
