//! Validation of how a pod resolves names: `dnsConfig` and `hostAliases`.

use kontiki_rules::keywords::Keyword;
use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::core_v1;
use serde_json::json;

use crate::catalog::core::pod::types::DnsPolicy;
use crate::catalog::field_rules::IP_RULE;
use crate::catalog::{addresses, checks};

const NAMESERVERS_MAX: usize = 3;
const SEARCHES_MAX: usize = 32;
const SEARCHES_SIZE_MAX: usize = 2048;

/// Validates the fields of the pod spec at `path`.
pub(super) fn resolution(spec: core_v1::PodSpec<'_>, path: &str, errors: &mut Vec<FieldError>) {
    config(spec, &format!("{path}.dnsConfig"), errors);
    for (index, alias) in spec.host_aliases().iter().enumerate() {
        let path = format!("{path}.hostAliases[{index}]");
        address(alias.ip(), format!("{path}.ip"), errors);
        for (index, name) in alias.hostnames().iter().enumerate() {
            checks::named(
                names::dns1123_subdomain,
                name,
                format!("{path}.hostnames[{index}]"),
                errors,
            );
        }
    }
}

fn config(spec: core_v1::PodSpec<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let servers = spec.dns_config().nameservers().to_vec();
    let searches = spec.dns_config().searches().to_vec();
    let is_required = DnsPolicy::None.is(spec.dns_policy());
    if is_required && !spec.dns_config().is_present() {
        errors.push(FieldError::required(
            path,
            "must provide `dnsConfig` when `dnsPolicy` is None",
        ));
    } else if is_required && servers.is_empty() {
        let detail = "must provide at least one DNS nameserver when `dnsPolicy` is None";
        errors.push(FieldError::required(format!("{path}.nameservers"), detail));
    }

    if servers.len() > NAMESERVERS_MAX {
        let detail = format!("must not have more than {NAMESERVERS_MAX} nameservers");
        errors.push(FieldError::invalid(
            format!("{path}.nameservers"),
            &json!(servers),
            &detail,
        ));
    }
    for (index, server) in servers.into_iter().enumerate() {
        address(server, format!("{path}.nameservers[{index}]"), errors);
    }

    let size = searches.join(" ").len();
    if searches.len() > SEARCHES_MAX {
        let detail = format!("must not have more than {SEARCHES_MAX} search paths");
        errors.push(FieldError::invalid(
            format!("{path}.searches"),
            &json!(searches),
            &detail,
        ));
    } else if size > SEARCHES_SIZE_MAX {
        let detail = format!(
            "must not have more than {SEARCHES_SIZE_MAX} characters (including spaces) in the search list"
        );
        errors.push(FieldError::invalid(
            format!("{path}.searches"),
            &json!(searches),
            &detail,
        ));
    }

    for (index, search) in searches
        .into_iter()
        .enumerate()
        .filter(|(_, search)| *search != ".")
    {
        let domain = search.strip_suffix('.').unwrap_or(search);
        checks::named(
            names::search_domain,
            domain,
            format!("{path}.searches[{index}]"),
            errors,
        );
    }

    for (index, option) in spec.dns_config().options().iter().enumerate() {
        if option.name().is_empty() {
            errors.push(FieldError::required(
                format!("{path}.options[{index}]"),
                "must not be empty",
            ));
        }
    }
}

fn address(address: &str, path: String, errors: &mut Vec<FieldError>) {
    if addresses::address_error(address) == Some(IP_RULE) {
        errors.push(FieldError::invalid(path, &json!(address), IP_RULE));
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::invalid;

    #[test]
    fn addresses_and_domains_are_validated() {
        expect![[r#"
            spec.dnsConfig.nameservers[1]: Invalid value: "x": must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)
            spec.dnsConfig.searches[3]: Invalid value: "-d": a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '_', '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '_?[a-z0-9]([-_a-z0-9]*[a-z0-9])?(\._?[a-z0-9]([-_a-z0-9]*[a-z0-9])?)*')
            spec.dnsConfig.options[1]: Required value: must not be empty
            spec.hostAliases[0].ip: Invalid value: "x": must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)
            spec.hostAliases[0].hostnames[1]: Invalid value: "A": a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')"#]].assert_eq(&invalid(
            kind("", "pods"),
            "{spec: {containers: [{name: a, image: b}], dnsPolicy: None, hostAliases: [{ip: x, hostnames: [a, A]}],
              dnsConfig: {nameservers: [1.1.1.1, x], searches: [a., _b.c, ., -d], options: [{name: ndots}, {value: a}]}}}",
        ));
    }
}
