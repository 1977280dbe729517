//! Why a Service, an Ingress or a webhook reaches no pod.

use std::collections::{BTreeSet, HashMap};

use kontiki_rules::keywords::{FailurePolicy, Keyword, ServiceType};
use kontiki_schema::typed::{self, admissionregistration_v1, apps_v1, core_v1, networking_v1};
use serde_json::Value;

use super::culprit::Suspect;
use super::kind::Kind;
use super::pods::Phase;
use super::snapshot::{Snapshot, is_deleted, name_of};
use super::{Cause, Finding, Name, Trouble, pods};

const CONFIGURATIONS: [Kind; 2] = [
    Kind::MutatingWebhookConfiguration,
    Kind::ValidatingWebhookConfiguration,
];
const WORKLOADS: [Kind; 5] = [
    Kind::Deployment,
    Kind::StatefulSet,
    Kind::DaemonSet,
    Kind::ReplicationController,
    Kind::Job,
];

/// Both kinds have the fields that are read here.
type Webhook<'a> = admissionregistration_v1::ValidatingWebhook<'a>;

/// Pods and workloads by namespace and one label of their pods.
struct Labelled<'a>(HashMap<(&'a str, &'a str, &'a str), Vec<&'a Value>>);

/// Adds the findings about the network. It also notes on the earlier findings which Services and
/// Ingresses suffer from them.
pub(super) fn add_findings(snapshot: &Snapshot, findings: &mut Vec<Finding>) {
    let labelled = Labelled::new(snapshot);
    let spread = |findings: &mut Vec<Finding>, causes: &[Name], effect: Name| {
        for finding in findings {
            if causes.iter().any(|cause| finding.concerns(cause)) {
                finding.affected.insert(effect.clone());
            }
        }
    };

    for service in snapshot
        .all(Kind::Service)
        .filter(|service| !is_deleted(service))
    {
        let selected = labelled.selected_by(service);
        if !selected.iter().any(|one| pods::is_ready(one)) {
            spread(
                findings,
                &selected.iter().map(|one| name_of(one)).collect::<Vec<_>>(),
                name_of(service),
            );
        }
        findings.extend(of_service(snapshot, service, &selected));
    }

    // After Services, so that an Ingress inherits their findings.
    for ingress in snapshot
        .all(Kind::Ingress)
        .filter(|ingress| !is_deleted(ingress))
    {
        let name = name_of(ingress);
        let services =
            backends(ingress).map(|backend| Name::new("Service", &name.namespace, backend.name()));
        spread(findings, &services.collect::<Vec<_>>(), name.clone());
        findings.extend(ingress_trouble(snapshot, ingress).map(|trouble| {
            trouble
                .suspecting([Suspect::Touched(name.clone(), "/spec")])
                .at(name)
        }));
    }

    for configuration in CONFIGURATIONS
        .into_iter()
        .flat_map(|kind| snapshot.all(kind))
    {
        let mut blocking = webhooks(configuration)
            .filter(|webhook| FailurePolicy::Fail.is(webhook.failure_policy()));
        let trouble = blocking.find_map(|webhook| {
            let (why, suspects) = outage(snapshot, &labelled, configuration, webhook);
            let sentence = format!(
                "Each request that needs the webhook {} fails: {}",
                webhook.name(),
                why?
            );
            Some(Trouble::new(Cause::DeadWebhook, sentence).suspecting(suspects))
        });
        findings.extend(trouble.map(|trouble| trouble.at(name_of(configuration))));
    }
}

impl<'a> Labelled<'a> {
    fn new(snapshot: &'a Snapshot) -> Self {
        let is_over = |pod| {
            matches!(
                Phase::of(core_v1::Pod::of(pod)),
                Phase::Succeeded | Phase::Failed
            )
        };
        let pods = snapshot
            .all(Kind::Pod)
            .filter(|pod| !is_deleted(pod) && !is_over(*pod));

        let mut index = HashMap::<_, Vec<_>>::new();
        for object in pods.chain(WORKLOADS.into_iter().flat_map(|kind| snapshot.all(kind))) {
            for (key, value) in template(object).metadata().labels().iter() {
                index
                    .entry((typed::metadata(object).namespace(), key, value))
                    .or_default()
                    .push(object);
            }
        }
        Self(index)
    }

    fn selected_by(&self, service: &'a Value) -> Vec<&'a Value> {
        let namespace = typed::metadata(service).namespace();
        let selector = core_v1::Service::of(service).spec().selector();
        let candidates = selector.iter().map(|(key, value)| {
            self.0
                .get(&(namespace, key, value))
                .map_or(&[][..], Vec::as_slice)
        });

        let matches = |object: &&Value| {
            selector
                .iter()
                .all(|(key, value)| template(object).metadata().labels().get(key) == Some(value))
        };
        // Every match has all the labels, so the shortest list is enough.
        candidates
            .min_by_key(|some| some.len())
            .unwrap_or_default()
            .iter()
            .copied()
            .filter(matches)
            .collect()
    }
}

/// A pod is its own template.
fn template(object: &Value) -> core_v1::PodTemplateSpec<'_> {
    if Kind::of(object) == Some(Kind::Pod) {
        core_v1::PodTemplateSpec::of(object)
    } else {
        apps_v1::Deployment::of(object).spec().template()
    }
}

fn of_service(snapshot: &Snapshot, json: &Value, selected: &[&Value]) -> Option<Finding> {
    let spec = core_v1::Service::of(json).spec();
    let name = name_of(json);
    if spec.selector().is_empty()
        || ServiceType::ExternalName.is(spec.type_())
        || !snapshot.has_read(Kind::Pod)
    {
        return None;
    }

    if selected.is_empty() {
        let selector: Vec<_> = spec
            .selector()
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        let suspects = [
            Suspect::Touched(name.clone(), "/spec/selector"),
            Suspect::Unselected(name.namespace.clone(), spec.selector().json().clone()),
        ];
        let sentence = format!(
            "No pod has the labels {} that it selects",
            selector.join(",")
        );
        return Some(
            Trouble::new(Cause::Selector, sentence)
                .suspecting(suspects)
                .at(name),
        );
    }

    let containers = selected
        .iter()
        .flat_map(|one| template(one).spec().all_containers());
    let declared: BTreeSet<_> = containers
        .flat_map(|container| container.ports())
        .map(|port| (port.container_port(), port.name()))
        .collect();
    // A container may listen on a port that it does not declare, but a name has to be declared.
    let is_served = |port: &core_v1::ServicePort<'_>| match port.target_port() {
        Value::String(wanted) => declared.iter().any(|(_, name)| name == wanted),
        wanted => declared.is_empty() || declared.iter().any(|(number, _)| wanted == number),
    };
    let lost = spec.ports().iter().find(|port| !is_served(port))?;

    let offered: Vec<_> = declared
        .iter()
        .map(|(number, name)| {
            if name.is_empty() {
                number.to_string()
            } else {
                format!("{number} ({name})")
            }
        })
        .collect();
    let offered = if offered.is_empty() {
        "none".to_owned()
    } else {
        format!("only {}", offered.join(", "))
    };
    let sentence = format!(
        "Its port {} leads to the port {}, but its pods declare {offered}",
        lost.port(),
        lost.target_port()
    );

    let workloads = selected
        .iter()
        .filter(|one| Kind::of(one) != Some(Kind::Pod));
    let suspects = workloads
        .map(|workload| Suspect::Touched(name_of(workload), "/spec/template/spec/containers"));
    let trouble = Trouble::new(Cause::Port, sentence)
        .suspecting(suspects.chain([Suspect::Touched(name.clone(), "/spec/ports")]));
    // Probably just an undeclared port, since the Service has another that fits.
    let is_quiet =
        lost.target_port().is_number() && spec.ports().iter().any(|port| is_served(&port));
    Some(Finding {
        is_quiet,
        ..trouble.at(name)
    })
}

fn backends(ingress: &Value) -> impl Iterator<Item = networking_v1::IngressServiceBackend<'_>> {
    let spec = networking_v1::Ingress::of(ingress).spec();
    let paths = spec.rules().iter().flat_map(|rule| rule.http().paths());
    paths
        .map(|path| path.backend())
        .chain([spec.default_backend()])
        .filter_map(|backend| backend.service().present())
}

fn ingress_trouble(snapshot: &Snapshot, json: &Value) -> Option<Trouble> {
    let spec = networking_v1::Ingress::of(json).spec();
    let namespace = typed::metadata(json).namespace();
    let absent = |kind: Kind, namespace: &str, name: &str| {
        (!name.is_empty() && snapshot.lacks(kind, namespace, name))
            .then(|| pods::missing(kind.name(), namespace, name))
    };

    let wrong_port = |backend: networking_v1::IngressServiceBackend<'_>| {
        let service = snapshot.get(Kind::Service, namespace, backend.name())?;
        let spec = core_v1::Service::of(service).spec();
        let wanted = backend.port();
        let is_it = |port: core_v1::ServicePort<'_>| {
            port.port() == wanted.number()
                || (!wanted.name().is_empty() && port.name() == wanted.name())
        };
        if ServiceType::ExternalName.is(spec.type_()) || spec.ports().iter().any(is_it) {
            return None;
        }

        let port = if wanted.name().is_empty() {
            wanted.number().to_string()
        } else {
            wanted.name().to_owned()
        };
        let trouble = Trouble::new(
            Cause::Port,
            format!("The Service {} has no port {port}", backend.name()),
        );
        Some(trouble.suspecting([Suspect::Touched(name_of(service), "/spec/ports")]))
    };

    absent(
        Kind::IngressClass,
        "",
        spec.ingress_class_name().unwrap_or_default(),
    )
    .or_else(|| {
        backends(json).find_map(|backend| {
            absent(Kind::Service, namespace, backend.name()).or_else(|| wrong_port(backend))
        })
    })
    .or_else(|| {
        spec.tls()
            .iter()
            .find_map(|tls| absent(Kind::Secret, namespace, tls.secret_name()))
    })
}

fn webhooks(configuration: &Value) -> impl Iterator<Item = Webhook<'_>> {
    admissionregistration_v1::ValidatingWebhookConfiguration::of(configuration)
        .webhooks()
        .iter()
}

fn all_webhooks(snapshot: &Snapshot) -> impl Iterator<Item = (&Value, Webhook<'_>)> {
    let configurations = CONFIGURATIONS
        .into_iter()
        .flat_map(|kind| snapshot.all(kind));
    configurations.flat_map(|configuration| {
        webhooks(configuration).map(move |webhook| (configuration, webhook))
    })
}

pub(super) fn webhook_namespaces(snapshot: &Snapshot) -> BTreeSet<String> {
    let services = all_webhooks(snapshot)
        .filter_map(|(_, webhook)| webhook.client_config().service().present());
    services
        .map(|service| service.namespace().to_owned())
        .collect()
}

/// Describes the trouble for a workload whose pods were refused with this message.
pub(super) fn dead_webhook(snapshot: &Snapshot, name: &str, message: &str) -> Trouble {
    let found = all_webhooks(snapshot).find(|(_, webhook)| webhook.name() == name);
    let (why, suspects) = found.map_or((None, Vec::new()), |(configuration, webhook)| {
        outage(snapshot, &Labelled::new(snapshot), configuration, webhook)
    });

    let error = message
        .split_once(&format!("{name:?}: "))
        .map_or(message, |(_, error)| error);
    let sentence = format!(
        "Its pods are refused because the webhook {name} does not answer: {}",
        why.as_deref().unwrap_or(error)
    );
    Trouble::new(Cause::DeadWebhook, sentence).suspecting(suspects)
}

/// Why a webhook cannot answer, if its Service tells, and what may have caused that.
fn outage<'a>(
    snapshot: &'a Snapshot,
    labelled: &Labelled<'a>,
    configuration: &Value,
    webhook: Webhook<'_>,
) -> (Option<String>, Vec<Suspect>) {
    let mut suspects = vec![Suspect::Touched(name_of(configuration), "/webhooks")];
    let target = webhook.client_config().service();
    let namespace = target.namespace();
    let name = target.name();
    if !target.is_present() || !snapshot.covers(namespace) {
        return (None, suspects);
    }

    let Some(service) = snapshot.get(Kind::Service, namespace, name) else {
        suspects.push(Suspect::Deleted(Name::new("Service", namespace, name)));
        return (
            snapshot
                .has_read(Kind::Service)
                .then(|| format!("its Service {namespace}/{name} does not exist")),
            suspects,
        );
    };

    let selected = labelled.selected_by(service);
    let selector = core_v1::Service::of(service).spec().selector();
    suspects.push(Suspect::Touched(name_of(service), "/spec"));
    suspects.push(Suspect::Unselected(
        namespace.to_owned(),
        selector.json().clone(),
    ));
    suspects.extend(
        selected
            .iter()
            .map(|one| Suspect::Touched(name_of(one), "/spec")),
    );

    let is_dead = !selector.is_empty()
        && snapshot.has_read(Kind::Pod)
        && !selected.iter().any(|one| pods::is_ready(one));
    (
        is_dead.then(|| format!("its Service {namespace}/{name} has no ready pod")),
        suspects,
    )
}
