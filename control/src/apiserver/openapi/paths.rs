//! `paths`: the operations of each kind, with the parameters and extensions that clients look for.
//!
//! PATCH operations list their media types, because kubectl only computes strategic merge patches
//! from these documents if they do. Otherwise it fetches `/openapi/v2` for each apply, and then
//! falls back to its built-in types.

use kontiki_auth::authorization::Verb;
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

/// The operations that the documents describe.
#[derive(Clone, Copy)]
enum Action {
    Get,
    List,
    Post,
    Put,
    Patch,
    Delete,
    DeleteCollection,
}

impl Action {
    const ON_COLLECTION: [Self; 3] = [Self::List, Self::Post, Self::DeleteCollection];
    const ON_OBJECT: [Self; 4] = [Self::Get, Self::Put, Self::Patch, Self::Delete];
    const ON_SUBRESOURCE: [Self; 5] = [Self::Get, Self::Post, Self::Put, Self::Patch, Self::Delete];

    /// The value of `x-kubernetes-action`.
    fn name(self) -> &'static str {
        match self {
            Self::List => "list",
            Self::DeleteCollection => "deletecollection",
            Self::Get | Self::Post | Self::Put | Self::Patch | Self::Delete => self.method(),
        }
    }

    fn method(self) -> &'static str {
        match self {
            Self::Get | Self::List => "get",
            Self::Post => "post",
            Self::Put => "put",
            Self::Patch => "patch",
            Self::Delete | Self::DeleteCollection => "delete",
        }
    }

    fn verb(self) -> Verb {
        match self {
            Self::Get => Verb::Get,
            Self::List => Verb::List,
            Self::Post => Verb::Create,
            Self::Put => Verb::Update,
            Self::Patch => Verb::Patch,
            Self::Delete => Verb::Delete,
            Self::DeleteCollection => Verb::DeleteCollection,
        }
    }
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

    let is_served = |action: &Action| kind.verbs.iter().any(|verb| verb == action.verb().name());

    let collection = if kind.namespaced {
        if kind.is_stored() {
            let everywhere = json!({"get": operation(Action::List, &body)});
            paths.insert(format!("/{root}/{plural}"), everywhere);
        }
        format!("/{root}/namespaces/{{namespace}}/{plural}")
    } else {
        format!("/{root}/{plural}")
    };
    let item = format!("{collection}/{{name}}");
    let parameters = path_parameters(kind.namespaced, false);
    let actions = Action::ON_COLLECTION.into_iter().filter(is_served);
    paths.insert(collection, path_item(actions, &body, &parameters));
    if !is_served(&Action::Get) {
        return;
    }

    let parameters = path_parameters(kind.namespaced, true);
    let actions = Action::ON_OBJECT.into_iter().filter(is_served);
    paths.insert(item.clone(), path_item(actions, &body, &parameters));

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

        let actions = subresource.verbs.iter().filter_map(|verb| {
            Action::ON_SUBRESOURCE
                .into_iter()
                .find(|action| verb == action.verb().name())
        });
        paths.insert(
            format!("{item}/{}", subresource.name),
            path_item(actions, &body, &parameters),
        );
    }
}

/// The operations of one path, by their HTTP method.
fn path_item(actions: impl Iterator<Item = Action>, body: &Body<'_>, parameters: &Value) -> Value {
    let mut operations: Map<String, Value> = actions
        .map(|action| (action.method().to_owned(), operation(action, body)))
        .collect();
    add_parameters(&mut operations, parameters.clone());
    Value::Object(operations)
}

/// An empty list would not survive a round trip through Go's types.
fn add_parameters(owner: &mut Map<String, Value>, parameters: Value) {
    if parameters != json!([]) {
        owner.insert("parameters".into(), parameters);
    }
}

fn operation(action: Action, body: &Body<'_>) -> Value {
    let Body {
        group,
        version,
        kind,
        schema,
        ..
    } = body;
    let mut operation = json!({
        "x-kubernetes-action": action.name(),
        "x-kubernetes-group-version-kind": {"group": group, "kind": kind, "version": version},
        "responses": {"200": {"description": "OK", "content": {"application/json": {"schema": schema}}}},
    });
    if let Value::Object(operation) = &mut operation {
        add_parameters(operation, query_parameters(action));
    }

    if let Some(content) = request_content(action, body) {
        operation["requestBody"] = json!({"content": content, "required": true});
    }
    operation
}

/// The schemas of a request's body, by media type.
fn request_content(action: Action, body: &Body<'_>) -> Option<Value> {
    match action {
        Action::Post | Action::Put => Some(json!({"application/json": {"schema": body.schema}})),
        Action::Patch => {
            let types = [
                "json-patch+json",
                "merge-patch+json",
                "strategic-merge-patch+json",
                "apply-patch+yaml",
            ];
            let any_object = json!({"schema": {"type": "object"}});
            let content = types
                .into_iter()
                .filter(|name| !body.is_custom || !name.starts_with("strategic"))
                .map(|name| (format!("application/{name}"), any_object.clone()));
            Some(content.collect())
        }
        Action::Get | Action::List | Action::Delete | Action::DeleteCollection => None,
    }
}

fn query_parameters(action: Action) -> Value {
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
        Action::Post | Action::Put => &[dry_run, manager, validation],
        Action::Patch => &[
            dry_run,
            manager,
            validation,
            (
                "force",
                "Force re-acquires conflicting fields of other managers in a server-side apply.",
            ),
        ],
        Action::List => &[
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
        Action::Delete | Action::DeleteCollection => &[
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
        Action::Get => &[],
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
