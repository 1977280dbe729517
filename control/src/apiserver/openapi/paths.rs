//! `paths`: the operations of each kind, with the parameters and extensions that clients look for.
//!
//! PATCH operations list their media types, because kubectl only computes strategic merge patches
//! from these documents if they do. Otherwise it fetches `/openapi/v2` for each apply, and then
//! falls back to its built-in types.

use kontiki_kinds::catalog::Kind;
use serde_json::{Map, Value, json};

use super::components::Components;

/// The kind that an operation accepts and returns.
struct Body<'a> {
    group: &'a str,
    version: &'a str,
    kind: &'a str,
    schema: Value,
    /// Custom resources have no strategic merge patch.
    is_custom: bool,
}

/// Adds the paths of a kind and its subresources.
pub(super) fn add(
    paths: &mut Map<String, Value>,
    kind: &Kind,
    root: &str,
    components: &Components,
) {
    let schema = components.reference(&kind.group, &kind.version, &kind.kind);
    let is_custom = kind.strategy.custom().is_some();
    let body = Body {
        group: &kind.group,
        version: &kind.version,
        kind: &kind.kind,
        schema,
        is_custom,
    };
    let plural = &kind.resource;

    // Each candidate is an API verb, its HTTP method and its `x-kubernetes-action`.
    let operations = |candidates: &[(&str, &str, &str)], parameters: &Value| {
        let served = candidates
            .iter()
            .filter(|(verb, ..)| kind.verbs.iter().any(|served| served == verb));
        let mut operations: Map<String, Value> = served
            .map(|(_, method, action)| ((*method).to_owned(), operation(action, &body)))
            .collect();
        add_parameters(&mut operations, parameters.clone());
        Value::Object(operations)
    };

    let collection = if kind.namespaced {
        if kind.is_stored() {
            let everywhere = json!({"get": operation("list", &body)});
            paths.insert(format!("/{root}/{plural}"), everywhere);
        }
        format!("/{root}/namespaces/{{namespace}}/{plural}")
    } else {
        format!("/{root}/{plural}")
    };
    let item = format!("{collection}/{{name}}");
    let parameters = path_parameters(kind.namespaced, false);
    let verbs = [
        ("list", "get", "list"),
        ("create", "post", "post"),
        ("deletecollection", "delete", "deletecollection"),
    ];
    paths.insert(collection, operations(&verbs, &parameters));
    if !kind.verbs.iter().any(|verb| verb == "get") {
        return;
    }

    let parameters = path_parameters(kind.namespaced, true);
    let verbs = [
        ("get", "get", "get"),
        ("update", "put", "put"),
        ("patch", "patch", "patch"),
        ("delete", "delete", "delete"),
    ];
    paths.insert(item.clone(), operations(&verbs, &parameters));

    for subresource in &kind.subresources {
        let schema =
            components.reference(&subresource.group, &subresource.version, &subresource.kind);
        let body = Body {
            group: &subresource.group,
            version: &subresource.version,
            kind: &subresource.kind,
            schema,
            is_custom,
        };

        let mut operations = Map::new();
        for verb in &subresource.verbs {
            let (method, action) = match verb.as_str() {
                "get" => ("get", "get"),
                "create" => ("post", "post"),
                "update" => ("put", "put"),
                "patch" => ("patch", "patch"),
                "delete" => ("delete", "delete"),
                _ => continue,
            };
            operations.insert(method.into(), operation(action, &body));
        }
        add_parameters(&mut operations, parameters.clone());
        paths.insert(
            format!("{item}/{}", &subresource.name),
            Value::Object(operations),
        );
    }
}

/// An empty list would not survive a round trip through Go's types.
fn add_parameters(owner: &mut Map<String, Value>, parameters: Value) {
    if parameters != json!([]) {
        owner.insert("parameters".into(), parameters);
    }
}

fn operation(action: &str, body: &Body<'_>) -> Value {
    let Body {
        group,
        version,
        kind,
        schema,
        is_custom,
    } = body;
    let mut operation = json!({
        "x-kubernetes-action": action,
        "x-kubernetes-group-version-kind": {"group": group, "kind": kind, "version": version},
        "responses": {"200": {"description": "OK", "content": {"application/json": {"schema": schema}}}},
    });
    if let Value::Object(operation) = &mut operation {
        add_parameters(operation, query_parameters(action));
    }

    if let "post" | "put" = action {
        operation["requestBody"] =
            json!({"content": {"application/json": {"schema": schema}}, "required": true});
    }
    if action == "patch" {
        let types = [
            "json-patch+json",
            "merge-patch+json",
            "strategic-merge-patch+json",
            "apply-patch+yaml",
        ];
        let types = types
            .into_iter()
            .filter(|name| !is_custom || !name.starts_with("strategic"));
        let content: Map<String, Value> = types
            .map(|t| {
                (
                    format!("application/{t}"),
                    json!({"schema": {"type": "object"}}),
                )
            })
            .collect();
        operation["requestBody"] = json!({"content": content, "required": true});
    }
    operation
}

fn query_parameters(action: &str) -> Value {
    let dry_run = (
        "dryRun",
        "When present, indicates that modifications should not be persisted.",
    );
    let manager = (
        "fieldManager",
        "The name of the actor that makes these changes.",
    );
    let validation = ("fieldValidation", FIELD_VALIDATION);

    let names: &[(&str, &str)] = match action {
        "post" | "put" => &[dry_run, manager, validation],
        "patch" => &[
            dry_run,
            manager,
            validation,
            (
                "force",
                "Force re-acquires conflicting fields of other managers in a server-side apply.",
            ),
        ],
        "list" => &[
            (
                "allowWatchBookmarks",
                "Requests watch events of type BOOKMARK.",
            ),
            ("continue", "The continue token of the previous chunk."),
            ("fieldSelector", "Restricts the objects by their fields."),
            ("labelSelector", "Restricts the objects by their labels."),
            ("limit", "The most objects to return in a chunk."),
            (
                "resourceVersion",
                "Constrains which resource versions a request may be served from.",
            ),
            (
                "resourceVersionMatch",
                "Determines how resourceVersion is applied.",
            ),
            (
                "sendInitialEvents",
                "Starts a watch with the current objects.",
            ),
            ("timeoutSeconds", "Limits the duration of the call."),
            ("watch", "Streams changes instead of returning a list."),
        ],
        "delete" | "deletecollection" => &[
            dry_run,
            (
                "gracePeriodSeconds",
                "The seconds before the object is removed.",
            ),
            (
                "propagationPolicy",
                "Whether and how dependents are deleted: Orphan, Background or Foreground.",
            ),
        ],
        _ => &[],
    };

    names
        .iter()
        .map(|(name, description)| {
            let kind = match *name {
                "allowWatchBookmarks" | "force" | "sendInitialEvents" | "watch" => "boolean",
                "limit" | "timeoutSeconds" | "gracePeriodSeconds" => "integer",
                _ => "string",
            };
            json!({"name": name, "in": "query", "description": description, "schema": {"type": kind, "uniqueItems": true}})
        })
        .collect()
}

const FIELD_VALIDATION: &str = "What happens to unknown or duplicate fields: Ignore drops them, Warn (the default) \
                                drops them with a warning, Strict rejects the request.";

fn path_parameters(is_namespaced: bool, is_named: bool) -> Value {
    let parameter = |name: &str, description: &str| {
        json!({"name": name, "in": "path", "required": true, "description": description,
            "schema": {"type": "string", "uniqueItems": true}})
    };

    let mut parameters = Vec::new();
    if is_named {
        parameters.push(parameter("name", "name of the object"));
    }
    if is_namespaced {
        parameters.push(parameter(
            "namespace",
            "object name and auth scope, such as for teams and projects",
        ));
    }
    Value::Array(parameters)
}
