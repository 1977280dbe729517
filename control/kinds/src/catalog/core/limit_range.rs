//! LimitRange: what each pod, container or claim of a namespace can use, and defaults for
//! containers.

use std::collections::BTreeSet;

use kontiki_rules::keywords;
use kontiki_rules::keywords::Keyword;
use kontiki_rules::names;
use kontiki_rules::quantity::{self, Quantity};
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::core_v1;
use serde_json::Value;

use crate::catalog::core::resource_names;
use crate::catalog::json_fields::{entries, is_set, items_mut, object_mut, set_default};
use crate::catalog::{CREATED_AT_COLUMNS, Column, Context, Strategy, checks, created_at_cells};

const LISTS: [&str; 5] = [
    "max",
    "min",
    "default",
    "defaultRequest",
    "maxLimitRequestRatio",
];

keywords! {
    /// What a limit applies to. A qualified name is valid too, and applies to nothing.
    pub(crate) enum LimitType {
        Pod,
        Container,
        PersistentVolumeClaim,
    }
}

/// One of the lists of a limit, and how messages name an amount of it.
struct Bound {
    list: &'static str,
    words: &'static str,
}

/// Two lists whose amounts must be in order.
struct Order {
    blamed: &'static str,
    smaller: Bound,
    larger: Bound,
}

const MIN: Bound = Bound {
    list: "min",
    words: "min value",
};
const MAX: Bound = Bound {
    list: "max",
    words: "max value",
};
const REQUEST: Bound = Bound {
    list: "defaultRequest",
    words: "default request value",
};
const DEFAULT: Bound = Bound {
    list: "default",
    words: "default value",
};

const ORDERS: [Order; 6] = [
    Order {
        blamed: MIN.list,
        smaller: MIN,
        larger: MAX,
    },
    Order {
        blamed: REQUEST.list,
        smaller: MIN,
        larger: REQUEST,
    },
    Order {
        blamed: REQUEST.list,
        smaller: REQUEST,
        larger: MAX,
    },
    Order {
        blamed: REQUEST.list,
        smaller: REQUEST,
        larger: Bound {
            words: "default limit value",
            ..DEFAULT
        },
    },
    Order {
        blamed: DEFAULT.list,
        smaller: MIN,
        larger: DEFAULT,
    },
    Order {
        blamed: DEFAULT.list,
        smaller: DEFAULT,
        larger: MAX,
    },
];

#[derive(Debug)]
pub(crate) struct LimitRange;

impl Strategy for LimitRange {
    fn default(&self, object: &mut Value) {
        let Some(spec) = object_mut(object, "spec") else {
            return;
        };
        for limit in items_mut(spec, "limits") {
            for list in LISTS {
                quantity::canonicalise_list(limit.get_mut(list));
            }
            if LimitType::Container.is(core_v1::LimitRangeItem::of(limit).type_()) {
                // Each list completes the next one.
                fill(limit, "default", "max");
                fill(limit, "defaultRequest", "default");
                fill(limit, "defaultRequest", "min");
            }
        }
    }

    fn prepare_for_create(&self, _object: &mut Value, _ctx: &Context) {}

    fn is_named_by_uid(&self) -> bool {
        true
    }

    fn has_generation(&self) -> bool {
        false
    }

    fn allows_create_on_update(&self) -> bool {
        true
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        let mut seen = BTreeSet::new();
        for (index, limit) in core_v1::LimitRange::of(object)
            .spec()
            .limits()
            .iter()
            .enumerate()
        {
            let path = format!("spec.limits[{index}]");
            let kind = limit.type_();
            if names::qualified_name(kind).is_some() {
                checks::named(
                    names::qualified_name_errors,
                    kind,
                    format!("{path}.type"),
                    &mut errors,
                );
            } else if !kind.contains('/') && LimitType::parse(kind).is_none() {
                let detail = "must be a standard limit type or fully qualified";
                errors.push(FieldError::invalid(
                    format!("{path}.type"),
                    &kind.into(),
                    detail,
                ));
            }

            if !seen.insert(kind) {
                errors.push(FieldError::duplicate(format!("{path}.type"), &kind.into()));
            }
            item(limit, &path, &mut errors);
        }
        errors
    }

    fn columns(&self) -> &'static [Column] {
        &CREATED_AT_COLUMNS
    }

    fn cells(&self, object: &Value, _now: &str) -> Vec<Value> {
        created_at_cells(object)
    }
}

/// Copies the amounts of `from` that are missing in `list`.
fn fill(limit: &mut Value, list: &str, from: &str) {
    let source: Vec<(String, Value)> = entries(limit, &format!("/{from}"))
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect();
    if source.is_empty() {
        return;
    }
    let Some(list) = object_mut(limit, list) else {
        return;
    };
    for (name, value) in source {
        set_default(list, &name, value);
    }
}

fn item(limit: core_v1::LimitRangeItem<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let kind = LimitType::parse(limit.type_());
    let mut names = BTreeSet::new();
    for list in LISTS {
        if kind == Some(LimitType::Pod) && list.starts_with("default") {
            if is_set(limit.json(), &format!("/{list}")) {
                let detail = "may not be specified when `type` is 'Pod'";
                errors.push(FieldError::forbidden(format!("{path}.{list}"), detail));
            }
            continue;
        }
        for (name, _) in entries(limit.json(), &format!("/{list}")) {
            let path = format!("{path}.{list}[{name}]");
            if matches!(kind, Some(LimitType::Pod | LimitType::Container)) {
                resource_names::container(name, &path, errors);
            } else {
                resource_names::any(name, &path, errors);
            }
            names.insert(name);
        }
    }

    if kind == Some(LimitType::PersistentVolumeClaim)
        && limit.min().get("storage").is_none()
        && limit.max().get("storage").is_none()
    {
        let detail =
            "either minimum or maximum storage value is required, but neither was provided";
        errors.push(FieldError::required(format!("{path}.limits"), detail));
    }

    for name in names {
        amounts(limit, name, path, errors);
    }
}

/// Validates that the amounts of a resource are in order.
fn amounts(
    limit: core_v1::LimitRangeItem<'_>,
    name: &str,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let amount = |list: &str| {
        // `item` has refused these already.
        if LimitType::Pod.is(limit.type_()) && list.starts_with("default") {
            return None;
        }
        Quantity::from_json(limit.json()[list].get(name)?).ok()
    };

    for Order {
        blamed,
        smaller,
        larger,
    } in ORDERS
    {
        let (Some(small), Some(large)) = (amount(smaller.list), amount(larger.list)) else {
            continue;
        };
        if small.nanos > large.nanos {
            let detail = format!(
                "{} {small} is greater than {} {large}",
                smaller.words, larger.words
            );
            // Upstream shows the bound that a default breaks.
            let shown = [smaller.list, larger.list]
                .into_iter()
                .find(|list| blamed == DEFAULT.list && *list != blamed)
                .unwrap_or(blamed);
            errors.push(FieldError::invalid(
                format!("{path}.{blamed}[{name}]"),
                &limit.json()[shown][name],
                &detail,
            ));
        }
    }

    let mut invalid = |list: &str, detail: String| {
        errors.push(FieldError::invalid(
            format!("{path}.{list}[{name}]"),
            &limit.json()[list][name],
            &detail,
        ));
    };
    if let Some(ratio) = amount("maxLimitRequestRatio") {
        if ratio.nanos < 1_000_000_000 {
            invalid(
                "maxLimitRequestRatio",
                format!("ratio {ratio} is less than 1"),
            );
        }
        if let (Some(min), Some(max)) = (amount("min"), amount("max")) {
            let widest = max.nanos as f64 / min.nanos as f64;
            if ratio.nanos as f64 / 1e9 > widest {
                invalid(
                    "maxLimitRequestRatio",
                    format!("ratio {ratio} is greater than max/min = {widest:.6}"),
                );
            }
        }
    }

    let is_native = !name.contains('/') || name.contains("kubernetes.io/");
    let may_overcommit = is_native && !name.starts_with("hugepages-");
    if let (Some(default), Some(request)) = (amount("default"), amount("defaultRequest"))
        && !may_overcommit
        && default.nanos != request.nanos
    {
        invalid(
            "defaultRequest",
            format!(
                "default value {default} must equal to defaultRequest value {request} in {name}"
            ),
        );
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{created_value, invalid, row, yaml};

    #[test]
    fn defaults_of_containers_follow_from_the_limits() {
        let made = created_value(
            kind("", "limitranges"),
            "{spec: {limits: [{type: Container, max: {cpu: 2}, min: {memory: 1Mi}}, {type: Pod, max: {cpu: 4}}]}}",
        );
        expect![[r#"
            limits:
            - type: Container
              max:
                cpu: "2"
              min:
                memory: 1Mi
              default:
                cpu: "2"
              defaultRequest:
                cpu: "2"
                memory: 1Mi
            - type: Pod
              max:
                cpu: "4"
        "#]]
        .assert_eq(&yaml(&made["spec"]));
    }

    #[test]
    fn the_limits_are_validated() {
        expect![[r#"
            spec.limits[0].default: Forbidden: may not be specified when `type` is 'Pod'
            spec.limits[0].min[cpu]: Invalid value: "2": min value 2 is greater than max value 1
            spec.limits[1].type: Duplicate value: "Pod"
            spec.limits[2].limits: Required value: either minimum or maximum storage value is required, but neither was provided
            spec.limits[3].type: Invalid value: "Node": must be a standard limit type or fully qualified
            spec.limits[4].max[disk]: Invalid value: "disk": must be a standard resource type or fully qualified
            spec.limits[4].max[disk]: Invalid value: "disk": must be a standard resource for containers
            spec.limits[4].default[disk]: Invalid value: "disk": must be a standard resource type or fully qualified
            spec.limits[4].default[disk]: Invalid value: "disk": must be a standard resource for containers
            spec.limits[4].defaultRequest[disk]: Invalid value: "disk": must be a standard resource type or fully qualified
            spec.limits[4].defaultRequest[disk]: Invalid value: "disk": must be a standard resource for containers"#]]
        .assert_eq(&invalid(
            kind("", "limitranges"),
            "{spec: {limits: [{type: Pod, min: {cpu: 2}, max: {cpu: 1}, default: {cpu: 1}}, {type: Pod},
              {type: PersistentVolumeClaim}, {type: Node}, {type: Container, max: {disk: 1}}]}}",
        ));
    }

    #[test]
    fn the_row_shows_the_creation_time() {
        let range = "{metadata: {name: r, creationTimestamp: '2026-01-01T00:00:00Z'}}";
        assert_eq!(
            row(kind("", "limitranges"), range),
            "r | 2026-01-01T00:00:00Z"
        );
    }

    #[test]
    fn the_defaults_of_a_device_must_be_equal() {
        let limit = "{type: Container, default: {example.com/gpu: 2, cpu: 2}, defaultRequest: {example.com/gpu: 1, cpu: 1}}";
        expect![[r#"spec.limits[0].defaultRequest[example.com/gpu]: Invalid value: "1": default value 2 must equal to defaultRequest value 1 in example.com/gpu"#]]
            .assert_eq(&invalid(kind("", "limitranges"), &format!("{{spec: {{limits: [{limit}]}}}}")));
    }
}
