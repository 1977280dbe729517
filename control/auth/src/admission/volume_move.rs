//! Who may move a local volume, and where to.
//!
//! In Kubernetes, the place of a PersistentVolume is immutable, so CSI sidecars get the right to
//! patch all of them. A move has to change it. The kind checks that the new directory is the
//! verified copy; this plugin checks the user and the node, and cannot be disabled.

use kontiki_kinds::admission::{Attributes, Operation, Plugin, View};
use kontiki_kinds::catalog::json_fields::same;
use kontiki_rules::annotations::VOLUME_DIRECTORY;
use kontiki_rules::local_volumes::{COPY_PATH, HOSTNAME, MOVE, MOVE_VERIFIED, Move};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{self, core_v1};
use serde_json::{Value, json};

use crate::authentication::user::APISERVER;
use crate::authorization::node::NoPods;
use crate::authorization::rbac::roles_in;
use crate::authorization::{self, Decision, authorize};

#[derive(Debug)]
pub struct VolumeMove;

impl Plugin for VolumeMove {
    fn name(&self) -> &'static str {
        "VolumeMove"
    }

    fn reads(&self) -> &'static [(&'static str, &'static str)] {
        const RBAC: &str = "rbac.authorization.k8s.io";
        &[
            ("", "nodes"),
            (RBAC, "clusterroles"),
            (RBAC, "clusterrolebindings"),
        ]
    }

    fn validate(
        &self,
        write: &Attributes<'_>,
        object: &Value,
        view: &dyn View,
    ) -> Result<(), ApiError> {
        // A write to the status can change annotations too.
        let is_volume = write.kind.group.is_empty() && write.kind.resource == "persistentvolumes";
        let (true, Operation::Update, Some(old)) = (is_volume, write.operation, write.old) else {
            return Ok(());
        };

        let is_set =
            |name| annotation(object, name).is_some_and(|it| Some(it) != annotation(old, name));
        if is_set(MOVE_VERIFIED) && write.user.name != APISERVER {
            return Err(write.forbidden(&format!("only an API server sets {MOVE_VERIFIED}")));
        }

        let [before, after] = [old, object].map(|it| core_v1::PersistentVolume::of(it).spec());
        let stays = same(before.local().json(), after.local().json())
            && same(before.node_affinity().json(), after.node_affinity().json());
        let switch = annotation(old, MOVE).filter(|_| !stays);
        if (is_set(MOVE) || switch.is_some()) && !may_move(write, view) {
            let why = format!("a move of a volume needs the right to post to {COPY_PATH}");
            return Err(write.forbidden(&why));
        }

        match switch {
            Some(moving) if !is_at_target(after, moving, view) => {
                Err(write.forbidden("the volume may only go to the node and directory of its move"))
            }
            _ => Ok(()),
        }
    }
}

fn annotation<'a>(object: &'a Value, name: &str) -> Option<&'a str> {
    typed::metadata(object).annotations().get(name)
}

fn may_move(write: &Attributes<'_>, view: &dyn View) -> bool {
    let request = authorization::Attributes::Path {
        verb: "post",
        path: COPY_PATH,
    };
    let decision = authorize(write.user, &request, &*roles_in(view), &NoPods);
    matches!(decision, Decision::Allowed)
}

fn is_at_target(spec: core_v1::PersistentVolumeSpec<'_>, moving: &str, view: &dyn View) -> bool {
    let Ok(Move { node, directory }) = serde_json::from_str(moving) else {
        return false;
    };
    let node = view.get("", "nodes", None, &node).unwrap_or_default();
    let host = typed::metadata(&node).labels().get(HOSTNAME);
    let (Some(host), Some(parent)) = (host, annotation(&node, VOLUME_DIRECTORY)) else {
        return false;
    };

    let on_host = json!({"key": HOSTNAME, "operator": "In", "values": [host]});
    let affinity = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [on_host]}]}});
    spec.local().path() == format!("{parent}/{directory}")
        && same(spec.node_affinity().json(), &affinity)
}

#[cfg(test)]
mod tests {
    use kontiki_kinds::catalog::{User, kind};

    use super::*;
    use crate::authentication::user::AUTHENTICATED;

    /// Has the node `b`. `mover` may post to the route, and `patcher` may do all to volumes.
    struct Cluster;

    impl View for Cluster {
        fn get(&self, _: &str, _: &str, _: Option<&str>, name: &str) -> Option<Value> {
            let metadata =
                json!({"labels": {HOSTNAME: "b"}, "annotations": {VOLUME_DIRECTORY: "/volumes"}});
            (name == "b").then(|| json!({"metadata": metadata}))
        }

        fn list(&self, _: &str, resource: &str, _: Option<&str>) -> Vec<Value> {
            let roles = [
                (
                    "mover",
                    json!({"verbs": ["post"], "nonResourceURLs": [COPY_PATH]}),
                ),
                (
                    "patcher",
                    json!({"verbs": ["*"], "apiGroups": [""], "resources": ["*"]}),
                ),
            ];
            let object = |(name, rule): (&str, Value)| match resource {
                "clusterroles" => Some(json!({"metadata": {"name": name}, "rules": [rule]})),
                "clusterrolebindings" => Some(json!({
                    "metadata": {"name": name},
                    "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": name},
                    "subjects": [{"kind": "User", "name": name}],
                })),
                _ => None,
            };
            roles.into_iter().filter_map(object).collect()
        }
    }

    fn volume(annotations: &Value, host: &str, path: &str) -> Value {
        let on_host = json!({"key": HOSTNAME, "operator": "In", "values": [host]});
        json!({
            "metadata": {"annotations": annotations},
            "spec": {
                "local": {"path": path},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_host]}]}},
            },
        })
    }

    fn admits(user: &str, old: &Value, new: &Value) -> bool {
        let write = Attributes {
            operation: Operation::Update,
            kind: kind("", "persistentvolumes"),
            subresource: "",
            namespace: None,
            name: "pvc-a",
            user: &User::new(user, vec![AUTHENTICATED.to_owned()]),
            old: Some(old),
            dry_run: false,
            options: &Value::Null,
            warnings: &Default::default(),
            audit: &Default::default(),
        };
        VolumeMove.validate(&write, new, &Cluster).is_ok()
    }

    #[test]
    fn a_move_needs_its_right_and_ends_at_its_target() {
        let hold = json!({"node": "b", "directory": "pvc-a-1"}).to_string();
        let at_source = |annotations| volume(&annotations, "a", "/volumes/pvc-a");
        let at = |host, path| volume(&json!({}), host, path);
        let resting = at_source(json!({}));
        let held = at_source(json!({MOVE: hold}));
        let annotated = at_source(json!({MOVE: hold, "note": "1"}));
        let verified = at_source(json!({MOVE: hold, MOVE_VERIFIED: "pvc-a-1"}));

        for (user, old, new, expected) in [
            ("mover", &resting, &held, true),
            ("patcher", &resting, &held, false),
            ("patcher", &held, &annotated, true),
            ("patcher", &held, &resting, true),
            (APISERVER, &held, &verified, true),
            ("mover", &held, &verified, false),
            ("mover", &verified, &at("b", "/volumes/pvc-a-1"), true),
            ("patcher", &verified, &at("b", "/volumes/pvc-a-1"), false),
            ("mover", &verified, &at("c", "/volumes/pvc-a-1"), false),
            ("mover", &verified, &at("b", "/volumes/pvc-bank"), false),
            ("mover", &verified, &at("b", "/etc/pvc-a-1"), false),
        ] {
            assert_eq!(admits(user, old, new), expected, "{user}: {old} to {new}");
        }
    }
}
