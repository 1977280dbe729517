//! The rules that the allocator, the controllers and drivers rely on.

use expect_test::expect;
use serde_json::{Value, json};

use crate::catalog::testing::{NOW, context, invalid, lines, object};
use crate::catalog::{Target, kind};

const GROUP: &str = "resource.k8s.io";
const ALLOCATION: &str =
    "allocation: {devices: {results: [{request: r, driver: d, pool: p, device: a}]}}";
const CONSUMER: &str = "reservedFor: [{resource: pods, name: p, uid: u}]";

fn slice(devices: &str) -> String {
    format!(
        "{{spec: {{driver: D, nodeName: n1, pool: {{name: a/b, resourceSliceCount: 1}}, devices: {devices}}}}}"
    )
}

fn claim(status: &str) -> Value {
    let spec = "{devices: {requests: [{name: r, exactly: {deviceClassName: c}}]}}";
    object(&format!(
        "{{metadata: {{}}, spec: {spec}, status: {{{status}}}}}"
    ))
}

/// The object as it would be stored, and the errors.
fn update(resource: &str, target: Target, old: &Value, mut new: Value) -> (Value, String) {
    let strategy = &kind(GROUP, resource).strategy;
    strategy.default(&mut new);
    match target {
        Target::Status => strategy.prepare_for_status_update(&mut new, old, &context()),
        _ => strategy.prepare_for_update(&mut new, old, &context()),
    }

    let errors = lines(&strategy.validate_change(&new, old, target));
    (new, errors)
}

fn status_errors(old: &Value, status: &str) -> String {
    update("resourceclaims", Target::Status, old, claim(status)).1
}

#[test]
fn an_allocation_can_be_set_and_removed_but_not_changed() {
    assert_eq!(status_errors(&claim(""), ALLOCATION), "");
    assert_eq!(status_errors(&claim(ALLOCATION), ""), "");

    let other = ALLOCATION.replace("device: a", "device: b");
    assert!(status_errors(&claim(ALLOCATION), &other).ends_with("field is immutable"));
    let unrequested = ALLOCATION.replace("request: r", "request: s");
    assert!(status_errors(&claim(""), &unrequested).contains("must be the name of a request"));
}

#[test]
fn a_claim_in_use_cannot_be_deallocated() {
    let in_use = claim(&format!("{ALLOCATION}, {CONSUMER}"));
    assert!(status_errors(&in_use, CONSUMER).ends_with("when `allocated` is not set"));
}

#[test]
fn a_deleted_claim_gets_no_new_consumer() {
    let reserved = format!("{ALLOCATION}, {CONSUMER}");
    let mut deleted = claim(&reserved);
    deleted["metadata"]["deletionTimestamp"] = NOW.into();

    assert_eq!(status_errors(&deleted, &reserved), "");
    let other = reserved.replace("uid: u", "uid: v");
    assert!(status_errors(&deleted, &other).contains("new entries may not be added"));
}

#[test]
fn a_device_has_a_status_only_while_it_is_allocated() {
    let devices = "devices: [{driver: d, pool: p, device: a, networkData: {ips: [10.9.8.7/24, '2001:db8::1/64']}}]";
    let reported = format!("{ALLOCATION}, {devices}");
    assert!(
        status_errors(&claim(""), devices).ends_with("must be an allocated device in the claim")
    );
    assert_eq!(status_errors(&claim(ALLOCATION), &reported), "");

    let (new, errors) = update(
        "resourceclaims",
        Target::Status,
        &claim(&reported),
        claim(devices),
    );
    assert_eq!((&new["status"], &*errors), (&json!({}), ""));
}

#[test]
fn devices_are_validated() {
    let devices =
        "[{name: a, attributes: {none: {}}, capacity: {m: {value: 1, requestPolicy: {}}}},
        {name: b, taints: [{key: k}], consumesCounters: [{counterSet: s}], allNodes: true},
        {name: c, bindingConditions: [Ready]},
        {name: d, allowMultipleAllocations: true, capacity: {
            a: {value: 8, requestPolicy: {default: 2, validRange: {min: 2, max: 8, step: 500m}}},
            b: {value: 8, requestPolicy: {default: 1, validRange: {min: 2, step: 0}}},
            c: {value: 8, requestPolicy: {default: 3, validRange: {min: 2, step: 2}}},
            d: {value: 8, requestPolicy: {default: 3, validValues: [9, 2]}}}}]";
    expect![[r#"
        spec.devices[0].attributes[none]: Invalid value: {}: exactly one value must be specified
        spec.devices[0].capacity[m].requestPolicy: Forbidden: allowMultipleAllocations must be true
        spec.devices[1].taints[0].effect: Required value
        spec.devices[1].consumesCounters[0].counters: Required value
        spec.devices[1]: Invalid value: null: `nodeName`, `nodeSelector` and `allNodes` can only be set if `perDeviceNodeSelection` is set to true in the ResourceSlice spec
        spec.devices[2].bindingFailureConditions: Invalid value: null: bindingFailureConditions are required to use bindingConditions
        spec.devices[3].capacity[b].requestPolicy.validRange.default: Invalid value: "1": default is less than min: 2
        spec.devices[3].capacity[b].requestPolicy.validRange.step: Invalid value: "0": must be greater than zero
        spec.devices[3].capacity[c].requestPolicy.validRange.step: Invalid value: "3": value is not a multiple of a given step (2) from (2)
        spec.devices[3].capacity[d].requestPolicy.validValues[0]: Invalid value: "9": option is larger than capacity value: 8
        spec.devices[3].capacity[d].requestPolicy.validValues[1]: Invalid value: "2": values must be sorted in ascending order
        spec.devices[3].capacity[d].requestPolicy.validValues: Invalid value: "3": default value is not valid according to the requestPolicy"#]].assert_eq(&invalid(kind(GROUP, "resourceslices"), &slice(devices)));
}

#[test]
fn a_slice_with_taints_has_fewer_devices() {
    let mut devices: Value = (0..65).map(|n| json!({"name": format!("d{n}")})).collect();
    let errors =
        |devices: &Value| invalid(kind(GROUP, "resourceslices"), &slice(&devices.to_string()));
    assert_eq!(errors(&devices), "");

    devices[0]["taints"] = json!([{"key": "k", "effect": "None"}]);
    assert_eq!(
        errors(&devices),
        "spec.devices: Too many: 65: must have at most 64 items"
    );
}

#[test]
fn an_update_dates_new_taints_and_drops_gated_fields() {
    let old = object(&slice("[{name: a}]"));
    let new = slice(
        "[{name: a, taints: [{key: k, effect: NoExecute}], nodeAllocatableResources: {cpu: {}}}]",
    );

    let (new, _) = update("resourceslices", Target::Main, &old, object(&new));

    let taint = json!({"key": "k", "effect": "NoExecute", "timeAdded": NOW});
    assert_eq!(
        new["spec"]["devices"],
        json!([{"name": "a", "taints": [taint]}])
    );
}

#[test]
fn objects_of_earlier_releases_stay_writable() {
    let selectors = "selectors: [{cel: {expression: device.typo}}]";
    let request = format!(
        "deviceClassName: c, tolerations: [{{key: k}}], derivedAttributes: [{{name: a}}], {selectors}"
    );
    let spec = format!("spec: {{devices: {{requests: [{{name: r, exactly: {{{request}}}}}]}}}}");
    let long = json!([{"name": "a", "attributes": {"a": {"string": "a".repeat(65)}}}]);

    for (resource, target, stored) in [
        (
            "deviceclasses",
            Target::Main,
            format!("{{spec: {{{selectors}}}}}"),
        ),
        ("resourceclaims", Target::Main, format!("{{{spec}}}")),
        (
            "resourceclaims",
            Target::Status,
            format!("{{{spec}, status: {{{CONSUMER}}}}}"),
        ),
        (
            "resourceclaimtemplates",
            Target::Main,
            format!("{{spec: {{{spec}}}}}"),
        ),
        ("resourceslices", Target::Main, slice(&long.to_string())),
    ] {
        assert_ne!(invalid(kind(GROUP, resource), &stored), "", "{stored}");
        let (_, errors) = update(resource, target, &object(&stored), object(&stored));
        assert_eq!(errors, "", "{stored}");
    }
}

#[test]
fn requested_and_consumed_capacities_have_names_and_are_not_negative() {
    let many: Vec<String> = (0..33).map(|n| format!("c{n}: 1")).collect();
    for (amounts, expected) in [
        ("memory: 0, example.com/cores: 1", ""),
        ("memory: -1Gi", "must be greater than or equal to 0"),
        ("a/b/c: 1", "C identifier"),
        (&many.join(", "), "at most 32"),
    ] {
        let request = format!("{{deviceClassName: c, capacity: {{requests: {{{amounts}}}}}}}");
        let new = format!("spec: {{devices: {{requests: [{{name: r, exactly: {request}}}]}}}}");
        let consumed = format!("device: a, consumedCapacity: {{{amounts}}}");

        for errors in [
            invalid(kind(GROUP, "resourceclaims"), &new),
            status_errors(&claim(""), &ALLOCATION.replace("device: a", &consumed)),
        ] {
            assert_eq!(errors.is_empty(), expected.is_empty(), "{errors}");
            assert!(errors.contains(expected), "{errors}");
        }
    }
}

#[test]
fn a_slice_gets_no_device_that_the_allocator_cannot_use_but_may_keep_one() {
    let term = "{matchExpressions: [{key: a, operator: Exists}]}";
    let version = |text| format!("allNodes: true, attributes: {{v: {{version: {text}}}}}");
    let counter = "consumesCounters: [{counterSet: s, counters: {c: {value: -1}}}]";

    for (device, expected) in [
        (format!("nodeSelector: {{nodeSelectorTerms: [{term}]}}"), ""),
        (
            format!("nodeSelector: {{nodeSelectorTerms: [{term}, {term}]}}"),
            "exactly one node selector term",
        ),
        (
            version("123456789012345678.0.0-a-1234567890123456789+1234567890123456789"),
            "",
        ),
        (version("1234567890123456789.0.0"), "18 digits"),
        (version("1.0.0-1234567890123456789"), "18 digits"),
        (
            format!("allNodes: true, {counter}"),
            "greater than or equal to 0",
        ),
    ] {
        let stored = slice(&format!("[{{name: a, {device}}}]"))
            .replace("nodeName: n1", "perDeviceNodeSelection: true");
        let errors = invalid(kind(GROUP, "resourceslices"), &stored);
        assert_eq!(errors.is_empty(), expected.is_empty(), "{device}: {errors}");
        assert!(errors.contains(expected), "{errors}");

        let stored = object(&stored);
        assert_eq!(
            update("resourceslices", Target::Main, &stored, stored.clone()).1,
            ""
        );
    }
}
