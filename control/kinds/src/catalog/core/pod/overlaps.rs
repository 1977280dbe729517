//! Warnings about files of a volume that have the same path, or that lie below another file.

use kontiki_schema::status::truncated;
use kontiki_schema::typed::core_v1;
use serde_json::Value;

use crate::catalog::json_fields::{first_set, items, text};
use crate::limits;

/// Warnings show this much of a name or a path.
const SHOWN_SIZE_MAX: usize = 256;

/// A path, and where its content comes from if the volume has several sources.
type File<'a> = (&'a str, String);

pub(super) fn warn(spec: core_v1::PodSpec<'_>, warnings: &mut Vec<String>) {
    for volume in spec.volumes() {
        let name = quoted(volume.name());
        let mut check = |what: String, files: Vec<File<'_>>| {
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
                format!("ConfigMap {}", quoted(volume.config_map().name())),
            ),
            (
                volume.secret().json(),
                format!("Secret {}", quoted(volume.secret().secret_name())),
            ),
            (volume.downward_api().json(), "DownwardAPI".to_owned()),
        ] {
            check(what, listed(source, "").collect());
        }

        let sources = volume.projected().sources();
        check(
            "Projected".to_owned(),
            sources.iter().flat_map(projected).collect(),
        );
        if sources.iter().any(|source| !source.is_set()) {
            warnings.push(format!("volume {name} (Projected) has no sources provided"));
        }
    }
}

fn listed<'a>(source: &'a Value, origin: &str) -> impl Iterator<Item = File<'a>> {
    items(source, "/items")
        .iter()
        .map(move |item| (text(item, "/path"), origin.to_owned()))
}

fn projected(source: core_v1::VolumeProjection<'_>) -> Vec<File<'_>> {
    let mut files = Vec::new();
    files.extend(listed(
        source.config_map().json(),
        &format!("ConfigMap {}", quoted(source.config_map().name())),
    ));
    files.extend(listed(
        source.secret().json(),
        &format!("Secret {}", quoted(source.secret().name())),
    ));
    files.extend(listed(source.downward_api().json(), "DownwardAPI"));

    let bundle = source.cluster_trust_bundle();
    let certificate = source.pod_certificate();
    let bundle_name = first_set(
        bundle.name().unwrap_or_default(),
        bundle.signer_name().unwrap_or_default(),
    );
    for (path, origin) in [
        (source.service_account_token().path(), "ServiceAccountToken"),
        (
            bundle.path(),
            &format!("ClusterTrustBundle {}", quoted(bundle_name)),
        ),
        (certificate.certificate_chain_path(), "PodCertificate chain"),
        (certificate.key_path(), "PodCertificate key"),
        (
            certificate.credential_bundle_path(),
            "PodCertificate credential bundle",
        ),
    ] {
        if !path.is_empty() {
            files.push((path, origin.to_owned()));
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
    if origin.is_empty() {
        path
    } else {
        format!("{path} ({origin})")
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
