//! The status of a ResourceClaim: its allocation, its consumers, and what drivers report.

use std::collections::HashSet;

use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::resource_v1::{
    AllocatedDeviceStatus, DeviceRequestAllocationResult, ResourceClaim,
};
use serde_json::{Value, json};

use super::fields::{self, DRIVER_CONFIGS_MAX, Errors};
use super::resource_claim::{request_name, request_names};
use crate::catalog::core::pod::validate::node_selector;
use crate::catalog::{checks, field_rules, json_fields};
use crate::limits::{CLAIM_CONSUMERS_MAX, CLAIM_DEVICES_MAX};

const INTERFACE_NAME_SIZE_MAX: usize = 256;
const HARDWARE_ADDRESS_SIZE_MAX: usize = 128;
const INTERFACE_ADDRESSES_MAX: usize = 16;

/// Whoever deallocates a claim need not know what drivers have reported about its devices.
pub(super) fn drop_deallocated(new: &mut Value, old: &Value) {
    let deallocated = &allocated(ResourceClaim::of(old)) - &allocated(ResourceClaim::of(new));
    if let Some(Value::Array(devices)) = ResourceClaim::edit(new).status().devices().json_mut() {
        devices.retain(|device| !deallocated.contains(&id(AllocatedDeviceStatus::of(device))));
    }
}

pub(super) fn validate_change(new: &Value, old: &Value) -> Errors {
    let mut errors = checks::introduced(consumers_and_devices, new, old);
    let claim = ResourceClaim::of(new);
    let status = claim.status();
    let stored = ResourceClaim::of(old).status();

    if claim.metadata().deletion_timestamp().is_some() {
        let known: HashSet<_> = stored.reserved_for().iter().map(|it| it.json()).collect();
        if status
            .reserved_for()
            .iter()
            .any(|it| !known.contains(it.json()))
        {
            let detail = "new entries may not be added while `deallocationRequested` or \
                          `deletionTimestamp` are set";
            errors.push(FieldError::forbidden("status.reservedFor", detail));
        }
    }

    match (stored.allocation().present(), status.allocation().present()) {
        (None, Some(_)) => allocation(claim, &mut errors),
        (Some(old), Some(new)) if !json_fields::same(old.json(), new.json()) => {
            errors.push(FieldError::invalid(
                "status.allocation",
                new.json(),
                "field is immutable",
            ));
        }
        _ => {}
    }
    errors
}

fn consumers_and_devices(claim: &Value) -> Errors {
    let claim = ResourceClaim::of(claim);
    let mut errors = Vec::new();

    let consumers = claim.status().reserved_for();
    let path = "status.reservedFor";
    for (consumer, path) in fields::bounded(consumers, CLAIM_CONSUMERS_MAX, path, &mut errors) {
        field_rules::required(
            consumer.resource(),
            format_args!("{path}.resource"),
            &mut errors,
        );
        field_rules::required(consumer.name(), format_args!("{path}.name"), &mut errors);
        field_rules::required(consumer.uid(), format_args!("{path}.uid"), &mut errors);
    }
    fields::unique(consumers.iter().map(|it| it.uid()), path, &mut errors);
    if !consumers.is_empty() && !claim.status().allocation().is_present() {
        let detail = "may not be specified when `allocated` is not set";
        errors.push(FieldError::forbidden(path, detail));
    }

    let allocated = allocated(claim);
    let devices = claim.status().devices();
    for (index, device) in devices.iter().enumerate() {
        let path = format!("status.devices[{index}]");
        if !allocated.contains(&id(device)) {
            let detail = "must be an allocated device in the claim";
            errors.push(FieldError::invalid(&path, &json!(id(device)), detail));
        }
        device_status(device, &path, &mut errors);
    }
    fields::unique(devices.iter().map(id), "status.devices", &mut errors);
    errors
}

fn device_status(device: AllocatedDeviceStatus<'_>, path: &str, errors: &mut Errors) {
    fields::conditions(device.conditions(), &format!("{path}.conditions"), errors);
    if !device.data().is_null() {
        fields::raw_object(device.data(), &format!("{path}.data"), errors);
    }

    let network = device.network_data();
    let at = |field| format!("{path}.networkData.{field}");
    fields::size(
        network.interface_name(),
        INTERFACE_NAME_SIZE_MAX,
        &at("interfaceName"),
        errors,
    );
    fields::size(
        network.hardware_address(),
        HARDWARE_ADDRESS_SIZE_MAX,
        &at("hardwareAddress"),
        errors,
    );
    for (address, path) in
        fields::bounded(network.ips(), INTERFACE_ADDRESSES_MAX, &at("ips"), errors)
    {
        if !crate::catalog::core::node::is_cidr(address) {
            let detail =
                "must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)";
            errors.push(FieldError::invalid(path, &json!(address), detail));
        }
    }
    fields::unique(network.ips(), &at("ips"), errors);
}

fn allocation(claim: ResourceClaim<'_>, errors: &mut Errors) {
    let requests = claim.spec().devices().requests();
    let allocation = claim.status().allocation();
    let devices = allocation.devices();

    let path = "status.allocation.devices.results";
    for (result, path) in fields::bounded(devices.results(), CLAIM_DEVICES_MAX, path, errors) {
        request_name(
            result.request(),
            requests,
            &format!("{path}.request"),
            errors,
        );
        allocated_device(result, &path, errors);
    }

    // Those of the classes, and those of the claim.
    let path = "status.allocation.devices.config";
    for (config, path) in fields::bounded(devices.config(), 2 * DRIVER_CONFIGS_MAX, path, errors) {
        let sources = ["FromClaim", "FromClass"];
        field_rules::enumerated(config.source(), &sources, format!("{path}.source"), errors);
        request_names(config.requests(), requests, &path, errors);
        fields::driver_config(config.opaque(), &path, errors);
    }

    if let Some(selector) = allocation.node_selector().present() {
        node_selector(selector, "status.allocation.nodeSelector", errors);
    }
}

fn allocated_device(result: DeviceRequestAllocationResult<'_>, path: &str, errors: &mut Errors) {
    let at = |field| format!("{path}.{field}");
    fields::driver_name(result.driver(), &at("driver"), errors);
    fields::pool_name(result.pool(), &at("pool"), errors);
    checks::named(names::dns1123_label, result.device(), at("device"), errors);
    fields::binding_conditions(
        result.binding_conditions(),
        result.binding_failure_conditions(),
        path,
        errors,
    );
    fields::tolerations(result.tolerations(), path, errors);
    fields::capacities(result.consumed_capacity(), &at("consumedCapacity"), errors);

    if let Some(share) = result.share_id().filter(|share| !is_uuid(share)) {
        let detail = "must be a lowercase UUID in 8-4-4-4-12 format";
        errors.push(FieldError::invalid(at("shareID"), &json!(share), detail));
    }
}

fn is_uuid(text: &str) -> bool {
    text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
        && text
            .bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f' | b'-'))
}

fn allocated(claim: ResourceClaim<'_>) -> HashSet<[String; 4]> {
    // A result has all the fields that `id` reads.
    let results = claim.status().allocation().devices().results().iter();
    results
        .map(|result| id(AllocatedDeviceStatus::of(result.json())))
        .collect()
}

fn id(device: AllocatedDeviceStatus<'_>) -> [String; 4] {
    let share = device.share_id().unwrap_or_default();
    [device.driver(), device.pool(), device.device(), share].map(str::to_owned)
}
