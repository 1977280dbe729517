//! Finds the credentials for S3, in a file or in the environment.
//!
//! They must be explicit. Without any, `object_store` would ask the cloud's metadata service for
//! the machine's own.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result};
use object_store::aws::AwsCredential;

pub(crate) fn find(
    file: Option<&Path>,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<AwsCredential> {
    let Some(file) = file else {
        return credential(variable).context(
            "no credentials for S3: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or --backup-s3-credentials-file",
        );
    };

    let text = std::fs::read(file).and_then(kontiki_encodings::text::decode);
    let text =
        text.with_context(|| format!("cannot read the credentials in {}", file.display()))?;
    let profile = variable("AWS_PROFILE").unwrap_or_else(|| "default".to_owned());
    let values = values(&text, &profile);
    credential(|name| values.get(name).cloned()).with_context(|| {
        format!(
            "{} needs aws_access_key_id and aws_secret_access_key in the profile [{profile}]",
            file.display()
        )
    })
}

fn credential(value: impl Fn(&str) -> Option<String>) -> Option<AwsCredential> {
    // They go into headers.
    let value = |name: &str| {
        let value = value(name)?.trim().to_owned();
        (!value.is_empty() && !value.contains(char::is_control)).then_some(value)
    };
    Some(AwsCredential {
        key_id: value("AWS_ACCESS_KEY_ID")?,
        secret_key: value("AWS_SECRET_ACCESS_KEY")?,
        token: value("AWS_SESSION_TOKEN"),
    })
}

/// The values of a profile, by name in upper case. A file of environment variables has no profiles,
/// and works too.
fn values(text: &str, profile: &str) -> BTreeMap<String, String> {
    let mut values = BTreeMap::new();
    let mut is_wanted = true;
    for line in text.lines().map(str::trim) {
        if let Some((section, _)) = line.strip_prefix('[').and_then(|line| line.split_once(']')) {
            is_wanted = section.trim() == profile;
        } else if is_wanted
            && let Some((name, value)) = line.trim_start_matches("export ").split_once('=')
        {
            values.insert(
                name.trim().to_uppercase(),
                value.trim().trim_matches(['"', '\'']).to_owned(),
            );
        }
    }
    values
}

/// An environment variable, unless it is empty.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from_file(text: &str) -> Result<(String, String)> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        find(Some(file.path()), |_| None).map(|found| (found.key_id, found.secret_key))
    }

    #[test]
    fn credentials_are_read_from_profiles_and_from_variables() {
        let profiles = "\u{feff}[default]\r\naws_access_key_id = id\r\naws_secret_access_key = a=b\r\n\
                        # aws_access_key_id = old\r\n[other]\r\naws_access_key_id = other\r\n";
        for text in [
            profiles,
            "export AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY='a=b'",
        ] {
            assert_eq!(
                from_file(text).unwrap(),
                ("id".to_owned(), "a=b".to_owned())
            );
        }
    }

    #[test]
    fn incomplete_credentials_are_refused() {
        let error = from_file("aws_access_key_id = id").unwrap_err().to_string();
        assert!(error.contains("and aws_secret_access_key"), "{error}");

        let only_id = |name: &str| (name == "AWS_ACCESS_KEY_ID").then(|| "id".to_owned());
        assert!(
            find(None, only_id)
                .unwrap_err()
                .to_string()
                .starts_with("no credentials for S3")
        );
    }
}
