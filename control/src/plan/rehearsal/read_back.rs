//! Reads stored objects back as the API would serve them, and updates them on trial.

use kontiki_informers::resource::Key;
use kontiki_kinds::catalog::custom::KnownDefinitions;
use kontiki_kinds::catalog::json_fields::set_meta;
use kontiki_kinds::catalog::{self, Kind};
use kontiki_kinds::verbs;
use kontiki_schema::typed::{self, apiextensions_v1};
use serde_json::Value;

use super::{Harm, title};
use crate::clock;
use crate::object::{AnyObject, edit_metadata};
use crate::plan::sandbox::administrator;

/// Returns the harm to a custom resource, whose definition has the name `definition`.
pub(super) fn harm_to_custom(
    definitions: &KnownDefinitions,
    definition: &str,
    stored: &Value,
) -> Option<(Harm, String)> {
    let kind = definitions.stored_kind(definition)?;
    let custom = kind.strategy.custom()?;
    // Only the webhook knows how an object of an earlier version looks today.
    if custom.webhook().is_some()
        && AnyObject(stored).api_version() != Some(custom.stored_api_version())
    {
        return None;
    }

    let mut served = stored.clone();
    custom.decode_stored(&mut served);
    custom.finish_conversion(&mut served, custom.stored_api_version());

    // Under any other definition, Kubernetes hides the unknown fields too.
    let head = apiextensions_v1::CustomResourceDefinition::of(definitions.head(definition)?);
    let keeps_all = head.spec().preserve_unknown_fields();
    let is_lost = |(name, value): &(&String, &Value)| {
        !["apiVersion", "metadata"].contains(&name.as_str()) && served[name.as_str()] != **value
    };
    if keeps_all && let Some((field, _)) = stored.as_object()?.iter().find(is_lost) {
        return Some((
            Harm::Pruned,
            format!("{} ({field})", title_of(&kind, stored)),
        ));
    }

    refusal_of_update(&kind, &served).map(|refusal| (Harm::Frozen, refusal))
}

/// Returns the API's answer if it would refuse even a new label. The answer names the object.
pub(super) fn refusal_of_update(kind: &Kind, stored: &Value) -> Option<String> {
    let mut old = stored.clone();
    set_meta(&mut old, "resourceVersion", Some("1".into()));
    let mut new = old.clone();
    let mut metadata = edit_metadata(&mut new);
    metadata
        .labels()
        .create()
        .entry("kontiki-rehearsal")
        .set("true");

    let namespace = kind.namespaced.then(|| typed::metadata(stored).namespace());
    let ctx = clock::context(&administrator());
    let refusal = verbs::update(kind, namespace, &old, new, catalog::Target::Main, &ctx).err()?;
    Some(format!("{} ({})", title_of(kind, stored), refusal.message))
}

fn title_of(kind: &Kind, object: &Value) -> String {
    let metadata = typed::metadata(object);
    let namespace = if kind.namespaced {
        metadata.namespace()
    } else {
        ""
    };
    title(&kind.kind, &Key::new(namespace, metadata.name()))
}
