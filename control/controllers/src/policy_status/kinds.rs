//! Chooses the kinds against which a policy is checked.

use k8s_openapi::api::admissionregistration::v1::{
    NamedRuleWithOperations, ValidatingAdmissionPolicySpec,
};
use kontiki_informers::resource::Resource;
use kontiki_schema::Gvk;

use crate::limits;

fn gvk(resource: &Resource) -> Gvk {
    Gvk::new(&resource.group, &resource.version, &resource.kind)
}

/// The served kinds that the rules name, sorted. Wildcards and subresources name none.
pub(crate) fn matched(spec: &ValidatingAdmissionPolicySpec, served: &[Resource]) -> Vec<Gvk> {
    let rules = spec
        .match_constraints
        .iter()
        .flat_map(|constraints| constraints.resource_rules.iter().flatten());
    // The product of a rule's three lists can be far larger than the list of served kinds.
    let is_named = |resource: &&Resource| rules.clone().any(|rule| names(rule, resource));
    let mut kinds: Vec<Gvk> = served.iter().filter(is_named).map(gvk).collect();
    kinds.sort();
    kinds.truncate(limits::TYPE_CHECKED_KINDS_MAX);
    kinds
}

fn names(rule: &NamedRuleWithOperations, resource: &Resource) -> bool {
    let has =
        |list: &Option<Vec<String>>, name: &str| list.iter().flatten().any(|listed| listed == name);
    has(&rule.api_groups, &resource.group)
        && has(&rule.api_versions, &resource.version)
        && has(&rule.resources, &resource.plural)
}

/// The kind of `params`, if it is served.
pub(crate) fn of_params(spec: &ValidatingAdmissionPolicySpec, served: &[Resource]) -> Option<Gvk> {
    let kind = spec.param_kind.as_ref()?;
    let wanted = Gvk::from_api_version(kind.api_version.as_deref()?, kind.kind.as_deref()?);
    served.iter().map(gvk).find(|kind| *kind == wanted)
}
