//! Image volumes.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, ImageVolumeSource, Pod};

use super::{IMAGES, SetUpError, look_up};
use crate::io::files::write_text;
use crate::io::{spawn_blocking, with_path};
use crate::pod::driver::context::Context;
use crate::pod::driver::image_pull::ensure_image;

/// Resolves the image once per pod, so that all its containers see the same files even if the tag
/// moves.
pub(super) async fn prepare(
    context: &Arc<Context>,
    pod: &Arc<Pod>,
    name: &str,
    source: &ImageVolumeSource,
) -> Result<(), SetUpError> {
    if look_up(&context.files, pod, name).await?.is_some() {
        return Ok(());
    }

    let wanted = Container {
        image: source.reference.clone(),
        image_pull_policy: source.pull_policy.clone(),
        ..Container::default()
    };
    let image = ensure_image(context, pod, &wanted, None)
        .await
        .map_err(|none| SetUpError::Unavailable(none.message))?;

    let layers = serde_json::to_string(&image.layers).map_err(std::io::Error::from)?;
    let path = context.files.volume_dir(
        pod.metadata.uid.as_deref().unwrap_or_default(),
        IMAGES,
        name,
    );
    let write = move || write_text(&path, &layers).map_err(|error| with_path(&path, error));
    Ok(spawn_blocking(write).await??)
}
