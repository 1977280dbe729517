//! HostImage: a pod that runs on the node's own files gets the `hostPath` volume `/`.
//!
//! Nothing mounts the volume. It shows PodSecurity and other policies what the pod can read, and
//! nodes insist on it.

use kontiki_rules::images::HOST_IMAGE;
use kontiki_schema::status::ApiError;
use serde_json::{Value, json};

use super::{Attributes, Plugin, View};
use crate::catalog::json_fields::{items, object_mut, text};

#[derive(Debug)]
pub struct HostImage;

impl Plugin for HostImage {
    fn name(&self) -> &'static str {
        "HostImage"
    }

    fn mutate(
        &self,
        write: &Attributes<'_>,
        object: &mut Value,
        _view: &dyn View,
    ) -> Result<(), ApiError> {
        if !write.creates("", "pods") {
            return Ok(());
        }
        let Some(spec) = object_mut(object, "spec") else {
            return Ok(());
        };
        let has = |list, field, value| {
            items(spec, list)
                .iter()
                .any(|item| text(item, field) == value)
        };
        let is_used = has("/containers", "/image", HOST_IMAGE)
            || has("/initContainers", "/image", HOST_IMAGE);
        if is_used && !has("/volumes", "/hostPath/path", "/") {
            let volume =
                json!({"name": "kontiki-host-image", "hostPath": {"path": "/", "type": ""}});
            spec["volumes"] = items(spec, "/volumes")
                .iter()
                .cloned()
                .chain([volume])
                .collect();
        }
        Ok(())
    }
}
