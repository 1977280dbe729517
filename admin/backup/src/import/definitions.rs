//! Converts CustomResourceDefinitions, which kube-apiserver still stores as `v1beta1`.

use kontiki_kinds::catalog::json_fields::{items_mut, object_mut, remove};
use serde_json::{Map, Value, json};

pub(super) const STORED_VERSION: &str = "apiextensions.k8s.io/v1beta1";

/// Fields that `v1beta1` has once for all versions if they are the same, and their names in `v1`.
const SHARED: [(&str, &str); 4] = [
    ("validation", "schema"),
    ("subresources", "subresources"),
    ("additionalPrinterColumns", "additionalPrinterColumns"),
    ("selectableFields", "selectableFields"),
];

pub(super) fn to_v1(definition: &mut Value) {
    let Some(spec) = object_mut(definition, "spec") else {
        return;
    };

    if let Some(name) = remove(spec, "version")
        && spec["versions"].is_null()
    {
        spec["versions"] = json!([{"name": name, "served": true, "storage": true}]);
    }

    for (old, new) in SHARED {
        if let Some(shared) = remove(spec, old) {
            for version in items_mut(spec, "versions") {
                version[new] = shared.clone();
            }
        }
    }
    for version in items_mut(spec, "versions") {
        for column in items_mut(version, "additionalPrinterColumns") {
            if let Some(path) = remove(column, "JSONPath") {
                column["jsonPath"] = path;
            }
        }
    }

    if let Some(conversion) = object_mut(spec, "conversion") {
        nest_webhook(conversion);
    }

    // The two versions have opposite defaults, and `v1` omits its own.
    if remove(spec, "preserveUnknownFields") != Some(false.into()) {
        spec["preserveUnknownFields"] = true.into();
    }
}

fn nest_webhook(conversion: &mut Value) {
    let mut webhook = Map::new();
    for (old, new) in [
        ("webhookClientConfig", "clientConfig"),
        ("conversionReviewVersions", "conversionReviewVersions"),
    ] {
        webhook.extend(remove(conversion, old).map(|value| (new.to_owned(), value)));
    }

    if !webhook.is_empty() {
        conversion["webhook"] = webhook.into();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_versions_share_goes_to_each() {
        let mut definition = json!({"spec": {
            "version": "v1", "preserveUnknownFields": false,
            "validation": {"openAPIV3Schema": {"type": "object"}},
            "versions": [
                {"name": "v1", "additionalPrinterColumns": [{"name": "A", "JSONPath": ".a"}]},
                {"name": "v2", "subresources": {"status": {}}},
            ],
            "conversion": {
                "strategy": "Webhook", "conversionReviewVersions": ["v1"],
                "webhookClientConfig": {"url": "https://a"},
            },
        }});
        to_v1(&mut definition);

        let schema = json!({"openAPIV3Schema": {"type": "object"}});
        let columns = json!([{"name": "A", "jsonPath": ".a"}]);
        let webhook =
            json!({"clientConfig": {"url": "https://a"}, "conversionReviewVersions": ["v1"]});
        let expected = json!({
            "versions": [
                {"name": "v1", "schema": schema, "additionalPrinterColumns": columns},
                {"name": "v2", "schema": schema, "subresources": {"status": {}}},
            ],
            "conversion": {"strategy": "Webhook", "webhook": webhook},
        });
        assert_eq!(definition["spec"], expected);
    }
}
