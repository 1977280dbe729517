//! ServiceCIDR: address blocks for cluster IPs.

use std::net::IpAddr;

use kontiki_schema::status::FieldError;
use kontiki_schema::typed::networking_v1;
use serde_json::Value;

use crate::catalog::{Column, Strategy, addresses, age_cell, name_cell, published};

const PATH: &str = "spec.cidrs";

#[derive(Debug)]
pub(crate) struct ServiceCidr;

impl Strategy for ServiceCidr {
    fn status_writes_metadata(&self) -> bool {
        false
    }

    fn has_generation(&self) -> bool {
        false
    }

    fn validate_create(&self, object: &Value) -> Vec<FieldError> {
        let service_cidr = networking_v1::ServiceCIDR::of(object);
        let mut errors = Vec::new();
        let blocks = service_cidr.spec().cidrs().to_vec();
        match blocks.len() {
            0 => errors.push(FieldError::required(PATH, "at least one CIDR required")),
            1 | 2 => {
                for (index, block) in blocks.iter().enumerate() {
                    addresses::canonical_block(block, &format!("{PATH}[{index}]"), &mut errors);
                }
            }
            _ => errors.push(FieldError::invalid(
                PATH,
                service_cidr.spec().json(),
                "may only hold up to 2 values",
            )),
        }

        let is_v4 = |text: &str| {
            text.split_once('/')
                .and_then(|(ip, _)| ip.parse().ok())
                .map(|ip: IpAddr| ip.is_ipv4())
        };
        if let [first, second] = blocks.as_slice()
            && is_v4(first).is_some()
            && is_v4(first) == is_v4(second)
        {
            let detail = "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64";
            errors.push(FieldError::invalid(
                PATH,
                service_cidr.spec().cidrs().json(),
                detail,
            ));
        }
        errors
    }

    /// A second block may be added, but none can change.
    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        let new = networking_v1::ServiceCIDR::of(new);
        let old = networking_v1::ServiceCIDR::of(old);
        let new_blocks = new.spec().cidrs().to_vec();
        let old_blocks = old.spec().cidrs().to_vec();
        if new_blocks.len() < old_blocks.len() || (old_blocks.is_empty() && !new_blocks.is_empty())
        {
            return vec![FieldError::invalid(
                PATH,
                new.spec().cidrs().json(),
                "field is immutable",
            )];
        }

        let pairs = new_blocks
            .into_iter()
            .zip(old_blocks)
            .enumerate()
            .filter(|(_, (new, old))| new != old);
        let changes: Vec<FieldError> = pairs
            .map(|(index, (new, _))| {
                FieldError::invalid(
                    format!("{PATH}[{index}]"),
                    &new.into(),
                    "field is immutable",
                )
            })
            .collect();
        if changes.is_empty() {
            self.validate_create(new.json())
        } else {
            changes
        }
    }

    fn columns(&self) -> &[Column] {
        published("ServiceCIDR")
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        vec![
            name_cell(object),
            networking_v1::ServiceCIDR::of(object)
                .spec()
                .cidrs()
                .to_vec()
                .join(",")
                .into(),
            age_cell(object, now),
        ]
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{invalid, invalid_update, row};

    fn cidrs(list: &str) -> String {
        format!("{{metadata: {{name: a}}, spec: {{cidrs: [{list}]}}}}")
    }

    #[test]
    fn there_is_one_block_for_each_family() {
        let kind = kind("networking.k8s.io", "servicecidrs");
        assert_eq!(invalid(kind, &cidrs("10.0.0.0/16, 'fd00::/64'")), "");
        assert_eq!(
            invalid(kind, &cidrs("")),
            "spec.cidrs: Required value: at least one CIDR required"
        );
        expect![[r#"
            spec.cidrs[1]: Invalid value: "10.1.0.1/16": must not have bits set beyond the prefix length
            spec.cidrs: Invalid value: ["10.0.0.0/16","10.1.0.1/16"]: may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64"#]]
        .assert_eq(&invalid(kind, &cidrs("10.0.0.0/16, 10.1.0.1/16")));
    }

    #[test]
    fn blocks_can_only_be_added() {
        let kind = kind("networking.k8s.io", "servicecidrs");
        let old = cidrs("10.0.0.0/16");
        assert_eq!(
            invalid_update(kind, &cidrs("10.0.0.0/16, 'fd00::/64'"), &old),
            ""
        );
        assert_eq!(
            invalid_update(kind, &cidrs("10.1.0.0/16"), &old),
            "spec.cidrs[0]: Invalid value: \"10.1.0.0/16\": field is immutable"
        );
        assert_eq!(row(kind, &old), "a | 10.0.0.0/16 | <unknown>");
    }
}
