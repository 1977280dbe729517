//! How a definition converts objects between versions.

use std::collections::HashSet;

use kontiki_encodings::names::{dns1035_label, dns1123_subdomain};

use super::names::check_choice;
use super::{errors, invalid};
use crate::status::FieldError;
use crate::typed::{Items, apiextensions_v1 as v1};

const CLIENT: &str = "spec.conversion.webhookClientConfig";

pub(super) fn check(conversion: v1::CustomResourceConversion<'_>, errors: &mut Vec<FieldError>) {
    if !conversion.is_present() {
        return;
    }

    check_choice(
        "spec.conversion.strategy",
        conversion.strategy(),
        &["None", "Webhook"],
        errors,
    );

    let client = conversion.webhook().client_config();
    let reviews = conversion.webhook().conversion_review_versions();
    if conversion.strategy() == "Webhook" {
        check_client(client, errors);
        check_review_versions(reviews, errors);
        return;
    }

    let why = "should not be set when strategy is not set to Webhook";
    if client.is_present() {
        errors.push(FieldError::forbidden(CLIENT, why));
    }
    if !reviews.is_empty() {
        errors.push(FieldError::forbidden(
            "spec.conversion.conversionReviewVersions",
            why,
        ));
    }
}

fn check_client(client: v1::WebhookClientConfig<'_>, errors: &mut Vec<FieldError>) {
    if !client.is_present() {
        errors.push(FieldError::required(
            CLIENT,
            "required when strategy is set to Webhook",
        ));
        return;
    }

    match (client.url(), client.service().is_present()) {
        (Some(url), false) => check_url(url, &format!("{CLIENT}.url"), errors),
        (None, true) => check_service(client.service(), &format!("{CLIENT}.service"), errors),
        _ => errors.push(FieldError::required(
            CLIENT,
            "exactly one of url or service is required",
        )),
    }
}

/// A webhook's URL: `https://host[/path]`.
fn check_url(url: &str, field: &str, errors: &mut Vec<FieldError>) {
    let form = "; desired format: https://host[/path]";
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    let mut refuse = |value: &str, why: String| errors.push(invalid(field, value, &why));
    if scheme != "https" {
        refuse(
            scheme,
            format!("'https' is the only allowed URL scheme{form}"),
        );
    }

    let (rest, fragment) = rest.split_once('#').unwrap_or((rest, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let authority = if scheme.is_empty() {
        ""
    } else {
        rest.split('/').next().unwrap_or_default()
    };
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    if host.is_empty() {
        refuse(host, format!("host must be specified{form}"));
    }
    for (part, called) in [
        (user, "user information is"),
        (fragment, "fragments are"),
        (query, "query parameters are"),
    ] {
        if !part.is_empty() {
            refuse(part, format!("{called} not permitted in the URL"));
        }
    }
}

fn check_service(service: v1::ServiceReference<'_>, field: &str, errors: &mut Vec<FieldError>) {
    for (name, value) in [("name", service.name()), ("namespace", service.namespace())] {
        if value.is_empty() {
            errors.push(FieldError::required(format!("{field}.{name}"), ""));
        }
    }

    if let Some(port) = service.port()
        && !(1..=65535).contains(&port)
    {
        let why = "port is not valid: must be between 1 and 65535, inclusive";
        errors.push(invalid(format!("{field}.port"), port, why));
    }

    let path = service.path().unwrap_or_default();
    let mut refuse = |why: String| errors.push(invalid(format!("{field}.path"), path, &why));
    if path.is_empty() || path == "/" {
        return;
    }
    if !path.starts_with('/') {
        refuse("must start with a '/'".to_owned());
    }

    // Like upstream, takes the first character for a slash.
    let mut segments = path.chars();
    segments.next();
    let segments = segments.as_str();
    for (at, segment) in segments
        .strip_suffix('/')
        .unwrap_or(segments)
        .split('/')
        .enumerate()
    {
        if segment.is_empty() {
            refuse(format!("segment[{at}] may not be empty"));
        } else if let Some(why) = dns1123_subdomain(segment) {
            refuse(format!("segment[{at}]: {why}"));
        }
    }
}

fn check_review_versions(names: Items<'_, &str>, errors: &mut Vec<FieldError>) {
    let field = "spec.conversion.conversionReviewVersions";
    if names.is_empty() {
        errors.push(FieldError::required(field, ""));
        return;
    }

    let mut seen = HashSet::new();
    for (at, name) in names.iter().enumerate() {
        if !seen.insert(name) {
            errors.push(invalid(format!("{field}[{at}]"), name, "duplicate version"));
        } else if let Some(why) = dns1035_label(name) {
            errors.push(invalid(format!("{field}[{at}]"), name, &why));
        }
    }

    if !names.iter().any(|name| matches!(name, "v1" | "v1beta1")) {
        errors.push(errors::invalid(
            field,
            names.json(),
            "must include at least one of v1, v1beta1",
        ));
    }
}
