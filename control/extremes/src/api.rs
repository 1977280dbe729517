//! What the API server does with an object, from its pure parts and without a store.

use kontiki_kinds::admission::{Attributes, AuditAnnotations, Operation, Plugin, View, Warnings};
use kontiki_kinds::catalog::{Context, Kind, Ranges, Target, User};
use kontiki_kinds::verbs;
use kontiki_kinds::verbs::{DeleteOptions, Update};
use kontiki_schema::apply::{self, Writer};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::meta_v1::ObjectMeta;
use kontiki_schema::{patch, strict, typed};
use serde_json::{Value, json};

/// The namespace of all objects.
pub const NAMESPACE: &str = "default";
/// When they are created.
pub const NOW: &str = "2026-01-01T12:00:00Z";
/// What the store accepts.
pub(crate) const OBJECT_SIZE_MAX: usize = (3 << 20) / 2;

struct EmptyCluster;

impl View for EmptyCluster {
    fn get(
        &self,
        _group: &str,
        _resource: &str,
        _namespace: Option<&str>,
        _name: &str,
    ) -> Option<Value> {
        None
    }

    fn list(&self, _group: &str, _resource: &str, _namespace: Option<&str>) -> Vec<Value> {
        Vec::new()
    }
}

fn context(kind: &Kind, object: &Value) -> Context {
    let uid = format!(
        "{}-{:.40}",
        kind.resource,
        kontiki_kinds::catalog::json_fields::meta(object, "name")
    );
    let user = User::new("admin", vec!["system:masters".to_owned()]);
    Context {
        now: NOW.to_owned(),
        uid,
        name_suffix: "x7k2p".to_owned(),
        user,
    }
}

fn writer<'a>(manager: &'a str, api_version: &'a str) -> Writer<'a> {
    Writer {
        manager,
        api_version,
        subresource: "",
        now: NOW,
        resets: &[],
    }
}

/// The object as stored after an administrator has created it and written its status.
///
/// # Errors
/// If the API refuses either.
pub fn create(kind: &Kind, sent: &Value, plugins: &[&dyn Plugin]) -> Result<Value, ApiError> {
    let ctx = context(kind, sent);
    let namespace = kind.namespaced.then_some(NAMESPACE);
    let decoded = strict::check(&kind.gvk(), sent.to_string().as_bytes())?.value;
    let status = kind
        .subresource("status")
        .and(decoded.get("status"))
        .cloned();

    let mut object = verbs::prepare_create(kind, namespace, decoded, &ctx)?;
    let name = typed::metadata(&object).name().to_owned();
    let write = Attributes {
        operation: Operation::Create,
        kind,
        subresource: "",
        namespace,
        name: &name,
        user: &ctx.user,
        old: None,
        dry_run: false,
        options: &Value::Null,
        warnings: &Warnings::default(),
        audit: &AuditAnnotations::default(),
    };

    apply::track_update(
        kind.type_ref(),
        None,
        &mut object,
        &writer("creator", &kind.api_version()),
    );
    plugins
        .iter()
        .try_for_each(|plugin| plugin.mutate(&write, &mut object, &EmptyCluster))?;

    let mut object = verbs::finish_create(kind, object, &ctx)?;
    // Only a panic matters here, so the result is dropped.
    kind.strategy.warnings(&object);
    plugins
        .iter()
        .try_for_each(|plugin| plugin.validate(&write, &object, &EmptyCluster))?;
    if kind.strategy.allocates(&object) {
        kind.strategy
            .allocate(&mut object, &[], &Ranges::default(), &ctx)?;
    }

    ObjectMeta::edit(&mut object["metadata"])
        .resource_version()
        .set("1");
    if let Some(status) = status {
        let mut new = object.clone();
        new["status"] = status;
        if let Update::Write(new) =
            verbs::update(kind, namespace, &object, new, Target::Status, &ctx)?
        {
            object = new;
        }
    }

    verbs::check_storable(kind, &object, None)?;
    if object.to_string().len() > OBJECT_SIZE_MAX {
        return Err(ApiError::new(
            413,
            "RequestEntityTooLarge",
            "too large for the store",
        ));
    }
    Ok(object)
}

/// Lists, prints, patches, applies and deletes a stored object. A patch or apply may be refused.
pub(crate) fn use_stored(kind: &Kind, sent: &Value, stored: &Value) {
    let list = json!({"items": [stored]}).to_string();
    serde_json::from_str::<Value>(&list).expect("clients can parse the object inside a list");
    kind.strategy.cells(stored, NOW);
    kind.strategy.selectable_fields(stored);

    let ctx = context(kind, sent);
    let api_version = kind.api_version();
    let update = |new| {
        verbs::update(
            kind,
            kind.namespaced.then_some(NAMESPACE),
            stored,
            new,
            Target::Main,
            &ctx,
        )
    };

    let mut changed = sent.clone();
    let mut metadata = ObjectMeta::edit(&mut changed["metadata"]).create();
    metadata.labels().create().entry("changed").set("yes");
    metadata.managed_fields().remove();

    if let Ok(mut patched) = patch::strategic(stored, &changed, &kind.gvk()) {
        apply::track_update(
            kind.type_ref(),
            Some(stored),
            &mut patched,
            &writer("patcher", &api_version),
        );
        let _ = update(patched);
    }

    let _ = apply::apply(
        kind.type_ref(),
        Some(stored),
        &changed,
        &writer("applier", &api_version),
        false,
    )
    .map(update);
    let _ = verbs::delete(kind, stored, &DeleteOptions::default(), &ctx);
}
