//! Node authorization for the agent of node `a`.

use kontiki_kinds::catalog::User;
use kontiki_kinds::catalog::selector::FieldSelector;
use serde_json::Value;

use super::*;
use crate::authentication::user::{AUTHENTICATED, NODES};
use crate::authorization::authorize;
use crate::authorization::rbac::Policy;
use crate::authorization::testing::{on, path, user};

fn object(yaml: &str) -> Value {
    kontiki_schema::strict::plain_yaml(yaml.as_bytes()).unwrap()
}

fn agent() -> User {
    user("system:node:a", &[NODES, AUTHENTICATED])
}

const POD: &str = "{metadata: {name: web, namespace: team, uid: u1}, spec: {nodeName: a, serviceAccountName: robot,
    imagePullSecrets: [{name: pull}],
    initContainers: [{name: i, envFrom: [{secretRef: {name: from-all}}, {configMapRef: {name: map-all}}]}],
    containers: [{name: c, env: [{name: A, valueFrom: {secretKeyRef: {name: from-env, key: k}}},
                                 {name: B, valueFrom: {configMapKeyRef: {name: map-env, key: k}}}]}],
    volumes: [{name: s, secret: {secretName: mounted}}, {name: m, configMap: {name: map-mounted}},
              {name: p, projected: {sources: [{secret: {name: projected}}, {configMap: {name: map-projected}},
                                              {serviceAccountToken: {path: t, audience: vault}}]}},
              {name: d, persistentVolumeClaim: {claimName: disk}}, {name: own, ephemeral: {}}]}}";

struct Pods(Vec<Value>);

impl BoundPods for Pods {
    fn any(&self, node: &str, namespace: &str, test: &dyn Fn(&str, &[u8]) -> bool) -> bool {
        let is_there = |pod: &&Value| {
            pod["spec"]["nodeName"] == node && pod["metadata"]["namespace"] == namespace
        };
        self.0.iter().filter(is_there).any(|pod| {
            test(
                pod["metadata"]["name"].as_str().unwrap(),
                pod.to_string().as_bytes(),
            )
        })
    }
}

fn pods() -> Pods {
    let mut pods = Pods(Vec::new());
    let mut add = |text: &str| pods.0.push(object(text));
    add(POD);
    add("{metadata: {name: train, namespace: team}, spec: {nodeName: a,
          resourceClaims: [{name: a, resourceClaimName: shared}, {name: b, resourceClaimTemplateName: template}]},
          status: {resourceClaimStatuses: [{name: a, resourceClaimName: stray}, {name: b, resourceClaimName: train-b}],
                   extendedResourceClaimStatus: {resourceClaimName: train-extended}}}");
    add(
        "{metadata: {name: db, namespace: team}, spec: {nodeName: b, serviceAccountName: keeper,
          volumes: [{name: s, secret: {secretName: of-b}}]}}",
    );
    add("{metadata: {name: image, namespace: team, annotations: {kubernetes.io/config.mirror: x}},
          spec: {nodeName: a, serviceAccountName: stolen, volumes: [{name: s, secret: {secretName: stolen}}]}}");
    pods
}

/// `later`: a pod missing from the view could change the decision.
fn answer(request: &Attributes<'_>) -> &'static str {
    match authorize(&agent(), request, &Policy::default(), &pods()) {
        Decision::Allowed => "yes",
        Decision::Denied(_) => "no",
        Decision::Unrelated(_) => "later",
    }
}

#[test]
fn agents_read_objects_that_their_pods_refer_to() {
    for (verb, place, expected) in [
        ("get", ":team:secrets:mounted", "yes"),
        ("get", ":team:secrets:projected", "yes"),
        ("get", ":team:secrets:pull", "yes"),
        ("get", ":team:secrets:from-env", "yes"),
        ("get", ":team:secrets:from-all", "yes"),
        ("list", ":team:secrets:mounted", "yes"),
        ("watch", ":team:secrets:mounted", "yes"),
        ("get", ":team:secrets:of-b", "later"),
        ("get", ":team:secrets:stolen", "later"),
        ("get", ":other:secrets:mounted", "later"),
        ("get", ":team:secrets:map-mounted", "later"),
        ("list", ":team:secrets:", "no"),
        ("list", "::secrets:", "no"),
        ("list", "::secrets:mounted", "no"),
        ("watch", "::secrets:", "no"),
        ("update", ":team:secrets:mounted", "no"),
        ("delete", ":team:secrets:mounted", "no"),
        ("get", ":team:configmaps:map-mounted", "yes"),
        ("get", ":team:configmaps:map-projected", "yes"),
        ("get", ":team:configmaps:map-env", "yes"),
        ("get", ":team:configmaps:map-all", "yes"),
        ("get", ":team:configmaps:other", "later"),
        ("list", ":team:configmaps:", "no"),
        ("get", ":team:persistentvolumeclaims:disk", "yes"),
        ("get", ":team:persistentvolumeclaims:web-own", "yes"),
        ("list", ":team:persistentvolumeclaims:disk", "no"),
        ("patch", ":team:persistentvolumeclaims/status:disk", "yes"),
        (
            "patch",
            ":team:persistentvolumeclaims/status:other",
            "later",
        ),
        ("patch", ":team:persistentvolumeclaims:disk", "no"),
        ("get", "::persistentvolumes:any", "no"),
        (
            "create",
            "certificates.k8s.io::certificatesigningrequests:",
            "yes",
        ),
        (
            "update",
            "certificates.k8s.io::certificatesigningrequests/approval:csr-1",
            "no",
        ),
        ("deletecollection", "resource.k8s.io::resourceslices:", "no"),
        ("create", ":team:serviceaccounts/token:robot", "yes"),
        ("create", ":team:serviceaccounts/token:keeper", "later"),
        ("create", ":team:serviceaccounts/token:stolen", "later"),
        (
            "create",
            ":kube-system:serviceaccounts/token:generic-garbage-collector",
            "later",
        ),
        (
            "create",
            "certificates.k8s.io:team:podcertificaterequests:",
            "yes",
        ),
        (
            "list",
            "certificates.k8s.io:team:podcertificaterequests:",
            "no",
        ),
        (
            "update",
            "certificates.k8s.io:team:podcertificaterequests/status:req-1",
            "no",
        ),
        ("get", ":team:serviceaccounts:robot", "yes"),
        ("get", ":team:serviceaccounts:keeper", "later"),
    ] {
        assert_eq!(answer(&on(verb, place)), expected, "{verb} {place}");
    }
}

#[test]
fn agents_access_only_their_own_node_lease_and_pods() {
    for (verb, place, expected) in [
        ("get", "::nodes:a", "yes"),
        ("watch", "::nodes:a", "yes"),
        ("create", "::nodes:", "yes"),
        ("patch", "::nodes:a", "yes"),
        ("patch", "::nodes/status:a", "yes"),
        ("get", "::nodes:b", "yes"),
        ("list", "::nodes:", "yes"),
        // NodeRestriction refuses these, once the Node is found.
        ("patch", "::nodes:b", "yes"),
        ("patch", "::nodes/status:b", "yes"),
        ("delete", "::nodes:a", "no"),
        (
            "update",
            "coordination.k8s.io:kube-node-lease:leases:a",
            "yes",
        ),
        (
            "create",
            "coordination.k8s.io:kube-node-lease:leases:",
            "yes",
        ),
        (
            "update",
            "coordination.k8s.io:kube-node-lease:leases:b",
            "no",
        ),
        ("update", "coordination.k8s.io:kube-system:leases:a", "no"),
        ("create", "coordination.k8s.io:kube-system:leases:", "no"),
        ("list", "coordination.k8s.io:kube-node-lease:leases:", "no"),
        ("get", ":team:pods:web", "yes"),
        ("get", ":team:pods:db", "later"),
        ("watch", ":team:pods:web", "yes"),
        ("list", "::pods:", "no"),
        ("list", ":team:pods:", "no"),
        ("get", ":team:pods/log:web", "no"),
        ("create", ":team:pods/binding:web", "no"),
        ("update", ":team:pods:web", "no"),
        ("deletecollection", ":team:pods:", "no"),
        ("patch", ":team:pods/status:web", "yes"),
        ("create", ":team:pods/eviction:web", "yes"),
        ("list", "::services:", "yes"),
        ("watch", "networking.k8s.io::networkpolicies:", "yes"),
        ("create", "networking.k8s.io:team:networkpolicies:", "no"),
        ("watch", "networking.k8s.io::ingresses:", "yes"),
        ("watch", "networking.k8s.io::ingressclasses:", "yes"),
        ("patch", "networking.k8s.io:team:ingresses/status:web", "no"),
        ("create", ":team:events:", "yes"),
        ("create", "authentication.k8s.io::tokenreviews:", "yes"),
        ("list", "::namespaces:", "no"),
        ("create", ":team:services:", "no"),
        ("list", "batch::jobs:", "no"),
    ] {
        assert_eq!(answer(&on(verb, place)), expected, "{verb} {place}");
    }
    assert_eq!(answer(&path("get", "/metrics")), "no");

    let stranger = user("system:node:a", &[AUTHENTICATED]);
    assert!(
        matches!(
            authorize(
                &stranger,
                &on("get", "::nodes:a"),
                &Policy::default(),
                &pods()
            ),
            Decision::Denied(_)
        ),
        "not in the group"
    );
}

#[test]
fn agents_list_pods_and_slices_only_by_their_node_name() {
    for (selector, expected) in [
        ("spec.nodeName=a", "yes"),
        ("spec.nodeName=a,status.phase!=Failed", "yes"),
        ("spec.nodeName=b", "no"),
        ("spec.nodeName!=a", "no"),
        ("spec.nodeName=", "no"),
        ("status.phase=Running", "no"),
    ] {
        let fields = FieldSelector::parse(selector).unwrap();
        for (verb, group, resource) in [
            ("list", "", "pods"),
            ("watch", "", "pods"),
            ("list", "resource.k8s.io", "resourceslices"),
            ("deletecollection", "resource.k8s.io", "resourceslices"),
        ] {
            let request = ResourceRequest {
                verb,
                group,
                resource,
                fields: Some(&fields),
                ..ResourceRequest::default()
            };
            assert_eq!(
                answer(&Attributes::Resource(request)),
                expected,
                "{verb} {selector}"
            );
        }
    }
}

#[test]
fn agents_only_get_the_resource_claims_of_their_pods() {
    for (verb, place, expected) in [
        ("get", "team:resourceclaims:shared", "yes"),
        ("get", "team:resourceclaims:train-b", "yes"),
        ("get", "team:resourceclaims:train-extended", "yes"),
        ("get", "team:resourceclaims:stray", "later"),
        ("get", "team:resourceclaims:template", "later"),
        ("get", "other:resourceclaims:shared", "later"),
        ("watch", "team:resourceclaims:shared", "no"),
        ("patch", "team:resourceclaims/status:shared", "no"),
    ] {
        let place = format!("resource.k8s.io:{place}");
        assert_eq!(answer(&on(verb, &place)), expected, "{verb} {place}");
    }
}

#[test]
fn access_ends_with_the_pod() {
    let mut pods = pods();
    assert!(pods.refers_to("a", Referent::Secret, "team", "mounted"));
    pods.0.retain(|pod| pod["metadata"]["name"] != "web");
    assert!(!pods.refers_to("a", Referent::Secret, "team", "mounted"));
    assert!(!pods.refers_to("a", Referent::Pod, "team", "web"));
}
