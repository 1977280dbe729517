//! HostImage: a pod that runs on the node's own files gets the `hostPath` volume `/`.
//!
//! Nothing mounts the volume. It shows PodSecurity and other policies what the pod can read, and
//! nodes insist on it.

use kontiki_rules::images::HOST_IMAGE;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::core_v1;
use serde_json::{Value, json};

use super::{Attributes, Plugin, View};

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

        let given = core_v1::Pod::of(object).spec();
        let is_used = given
            .containers()
            .iter()
            .chain(given.init_containers())
            .any(|container| container.image() == HOST_IMAGE);
        let is_root = |volume: core_v1::Volume<'_>| volume.host_path().path() == "/";
        if is_used && !given.volumes().iter().any(is_root) {
            let volume =
                json!({"name": "kontiki-host-image", "hostPath": {"path": "/", "type": ""}});
            core_v1::Pod::edit(object).spec().volumes().push(volume);
        }
        Ok(())
    }
}
