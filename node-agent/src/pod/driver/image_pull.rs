//! Provides the image for a container start, according to the pull policy.
//!
//! `Always` contacts the registry. An imported image may not exist in any registry, so it is used
//! if the registry cannot be reached; see [`crate::image`].

#![allow(clippy::disallowed_methods)]

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::jiff::Timestamp;
use kontiki_rules::images::HOST_IMAGE;

use super::context::Context;
use crate::client::recorder::Note;
use crate::image::{
    Access, Credential, Image, Origin, Progress, PullError, follow_pull, pinned_images,
};
use crate::pod::go_duration::go_duration;
use crate::pod::machine::ImageRef;
use crate::pod::pull_secrets;

/// The time between the Events about a long pull.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(20);

/// The reason and message of a container that waits for its image.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct NoImage {
    pub reason: &'static str,
    pub message: String,
}

#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Use,
    Pull,
    Refuse,
}

fn decide(policy: &str, is_present: bool) -> Decision {
    match (policy, is_present) {
        ("Never", false) => Decision::Refuse,
        ("Always", _) | (_, false) => Decision::Pull,
        (_, true) => Decision::Use,
    }
}

/// The container's pull policy. Defaults to `Always` for the tag `latest`, even with a digest, and
/// for images with neither tag nor digest, as in the API server.
fn policy(container: &Container) -> &str {
    let image = container.image.as_deref().unwrap_or_default();
    let (name, digest) = image
        .split_once('@')
        .map_or((image, None), |(name, digest)| (name, Some(digest)));
    // Only in the last component: an earlier colon is that of the registry's port.
    let tag = name
        .rsplit('/')
        .next()
        .and_then(|last| last.split_once(':'))
        .map(|(_, tag)| tag);
    let is_latest = tag.map_or(digest.is_none(), |tag| tag == "latest");
    let default = if is_latest { "Always" } else { "IfNotPresent" };

    container
        .image_pull_policy
        .as_deref()
        .filter(|policy| !policy.is_empty())
        .unwrap_or(default)
}

/// Provides the image, which then stays until the pod ends.
pub(crate) async fn ensure_image(
    context: &Arc<Context>,
    pod: &Pod,
    container: &Container,
    field_path: Option<String>,
) -> Result<Image, NoImage> {
    if container.image.as_deref() == Some(HOST_IMAGE) {
        return host_image(pod);
    }

    let image = find_or_pull(context, pod, container, field_path).await?;
    let files = context.files.clone();
    let uid = pod.metadata.uid.clone().unwrap_or_default();
    let pin = move || match pinned_images::pin(&files, &uid, &image.id) {
        Ok(()) => Ok(image),
        Err(error) => Err(format!("cannot record the use of the image: {error}")),
    };
    crate::io::blocking(pin).await.map_err(|message| NoImage {
        reason: "ErrImagePull",
        message,
    })
}

/// Only for a pod that policies have allowed to read the node. Any pod can change its images later,
/// but not its volumes.
fn host_image(pod: &Pod) -> Result<Image, NoImage> {
    let mut volumes = pod
        .spec
        .iter()
        .flat_map(|spec| spec.volumes.iter().flatten());
    if !volumes.any(|volume| {
        volume
            .host_path
            .as_ref()
            .is_some_and(|source| source.path == "/")
    }) {
        let message = format!("the image {HOST_IMAGE} is only for pods with the hostPath volume /");
        return Err(NoImage {
            reason: "InvalidImageName",
            message,
        });
    }

    Ok(Image {
        id: HOST_IMAGE.to_owned(),
        layers: vec!["/".into()],
        ..Image::default()
    })
}

/// Returns the local image or pulls it, and records Events about it.
async fn find_or_pull(
    context: &Arc<Context>,
    pod: &Pod,
    container: &Container,
    field_path: Option<String>,
) -> Result<Image, NoImage> {
    let name = container.image.clone().unwrap_or_default();
    let record = |is_warning, reason, message| {
        context.api.record(
            pod,
            Note {
                is_warning,
                reason,
                message,
                field_path: field_path.clone(),
            },
        )
    };

    if let Err(error) = context.images.check(&name) {
        let message = format!("Failed to apply default image tag \"{name}\": {error}");
        record(true, "InspectFailed", message.clone());
        return Err(NoImage {
            reason: "InvalidImageName",
            message,
        });
    }

    let present = usable(context, pod, context.images.resolve(&name).await).await;
    let present = match (decide(policy(container), present.is_some()), present) {
        (Decision::Pull, present) => present,
        (Decision::Use, Some(image)) => {
            let message = format!("Container image \"{name}\" already present on machine");
            record(false, "Pulled", message);
            return Ok(image);
        }
        (Decision::Use | Decision::Refuse, _) => {
            let message =
                format!("Container image \"{name}\" is not present with pull policy of Never");
            record(true, "ErrImageNeverPull", message.clone());
            return Err(NoImage {
                reason: "ErrImageNeverPull",
                message,
            });
        }
    };

    record(false, "Pulling", format!("Pulling image \"{name}\""));
    let started = Timestamp::now();
    let report = |progress| {
        let message = format!("Pulling image \"{name}\": {progress}");
        record(false, "Pulling", message);
    };

    match pull(context, pod, &name, present, report).await {
        Ok((image, None)) => {
            let took = go_duration(Timestamp::now().duration_since(started));
            let size = image.size_bytes;
            let message = format!(
                "Successfully pulled image \"{name}\" in {took} ({took} including waiting). Image size: {size} bytes."
            );
            record(false, "Pulled", message);
            Ok(image)
        }
        Ok((image, Some(why))) => {
            let message = format!(
                "Container image \"{name}\" already present on machine, and its registry cannot be reached: {why}"
            );
            record(false, "Pulled", message);
            Ok(image)
        }
        Err(error) => {
            let cause = format!("to pull image \"{name}\": {error}");
            record(true, "Failed", format!("Failed {cause}"));

            let reason = match error {
                PullError::Untrusted(_) => "SignatureValidationFailed",
                _ => "ErrImagePull",
            };
            let message = format!("failed {cause}");
            Err(NoImage { reason, message })
        }
    }
}

/// The local image, if the pod may use it without contacting the registry.
async fn usable(context: &Arc<Context>, pod: &Pod, present: Option<Image>) -> Option<Image> {
    let image = present?;
    // A private image that one pod has pulled is not thereby open to the others.
    let is_open = image.access == Access::Everyone
        || image
            .access
            .is_open_to(&pull_credentials(context, pod).await);
    is_open.then_some(image)
}

/// Returns the image and, if it is the imported one, why the registry has not provided it.
async fn pull(
    context: &Arc<Context>,
    pod: &Pod,
    name: &str,
    present: Option<Image>,
    report: impl Fn(Progress),
) -> Result<(Image, Option<String>), PullError> {
    let imported = present.filter(|image| image.origin == Origin::Imported);
    let credentials = pull_credentials(context, pod).await;
    let images = &context.images;
    let pull = match imported {
        None => images.pull(name, &credentials),
        Some(_) => images.pull_if_reachable(name, &credentials),
    };
    let progress = || images.progress(name, &credentials);
    let tick = || progress().into_iter().for_each(&report);

    match (follow_pull(pull, PROGRESS_INTERVAL, tick).await, imported) {
        (Err(PullError::Unreachable(why)), Some(imported)) => Ok((imported, Some(why))),
        (pulled, _) => pulled.map(|image| (image, None)),
    }
}

async fn pull_credentials(context: &Arc<Context>, pod: &Pod) -> Vec<Credential> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let mut found = Vec::new();
    for reference in pod
        .spec
        .iter()
        .flat_map(|spec| spec.image_pull_secrets.iter().flatten())
    {
        let name = &reference.name;
        let problem = match context
            .api
            .secret(namespace, name)
            .await
            .map(|it| it.as_ref().map(pull_secrets::of))
        {
            Ok(Some(credentials)) if !credentials.is_empty() => {
                found.extend(credentials);
                continue;
            }
            Ok(Some(_)) => format!(
                "The image pull secret {name} has no username and password for any registry"
            ),
            Ok(None) | Err(_) => format!("Unable to retrieve some image pull secrets ({name})"),
        };

        // Only a warning: the image may be public, or another Secret may fit.
        let message = format!("{problem}; attempting to pull the image may not succeed.");
        let note = Note {
            is_warning: true,
            reason: "FailedToRetrieveImagePullSecret",
            message,
            field_path: None,
        };
        context.api.record(pod, note);
    }
    found
}

/// The image as shown in the container's status.
pub(crate) fn image_ref(container: &Container, image: &Image) -> ImageRef {
    let name = image
        .repo_tags
        .first()
        .cloned()
        .or_else(|| container.image.clone())
        .unwrap_or_default();
    ImageRef {
        name,
        id: image
            .repo_digests
            .first()
            .cloned()
            .unwrap_or_else(|| image.id.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pull_policies() {
        let cases = [
            ("Always", true, Decision::Pull),
            ("Always", false, Decision::Pull),
            ("IfNotPresent", true, Decision::Use),
            ("IfNotPresent", false, Decision::Pull),
            ("Never", true, Decision::Use),
            ("Never", false, Decision::Refuse),
        ];
        for (policy, is_present, expected) in cases {
            assert_eq!(
                decide(policy, is_present),
                expected,
                "{policy} {is_present}"
            );
        }
    }

    #[test]
    fn the_default_policy_depends_on_the_tag() {
        let of = |image: &str| {
            policy(&Container {
                image: Some(image.to_owned()),
                ..Container::default()
            })
            .to_owned()
        };

        assert_eq!(of("debian"), "Always");
        assert_eq!(of("localhost:5000/debian"), "Always");
        assert_eq!(of("debian:latest"), "Always");
        assert_eq!(of("localhost:5000/debian:latest@sha256:0123"), "Always");
        assert_eq!(of("debian:12@sha256:0123"), "IfNotPresent");
        assert_eq!(of("debian:12"), "IfNotPresent");
        assert_eq!(of("debian@sha256:0123"), "IfNotPresent");
    }
}
