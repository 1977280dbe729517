//! Priority: resolves the PriorityClass of a pod.

use kontiki_schema::status::ApiError;
use kontiki_schema::typed::{core_v1, scheduling_v1};
use serde_json::Value;

use super::{Attributes, Operation, Plugin, View};
use crate::catalog::json_fields::{object_mut, set, set_default};
use crate::catalog::scheduling::priority_class::SYSTEM_CLASSES;

const CLASSES: (&str, &str) = ("scheduling.k8s.io", "priorityclasses");
const DEFAULT_POLICY: &str = "PreemptLowerPriority";

#[derive(Debug)]
pub struct Priority;

struct Class {
    name: String,
    value: i64,
    policy: String,
}

impl Plugin for Priority {
    fn name(&self) -> &'static str {
        "Priority"
    }

    fn reads(&self) -> &'static [(&'static str, &'static str)] {
        &[CLASSES]
    }

    fn mutate(
        &self,
        write: &Attributes<'_>,
        object: &mut Value,
        view: &dyn View,
    ) -> Result<(), ApiError> {
        if !write.is("", "pods") {
            return Ok(());
        }

        match (write.operation, write.old) {
            (Operation::Create, _) => set_priority(write, object, view),
            // Clients may send a pod without the fields that were computed for it.
            (Operation::Update, Some(old)) => {
                let Some(spec) = object_mut(object, "spec") else {
                    return Ok(());
                };
                for field in ["priority", "preemptionPolicy"] {
                    if let Some(value) = core_v1::Pod::of(old).spec().json().get(field) {
                        set_default(spec, field, value.clone());
                    }
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn validate(
        &self,
        write: &Attributes<'_>,
        object: &Value,
        view: &dyn View,
    ) -> Result<(), ApiError> {
        let priority_class = scheduling_v1::PriorityClass::of(object);
        if !write.is(CLASSES.0, CLASSES.1)
            || write.operation == Operation::Delete
            || !priority_class.global_default()
        {
            return Ok(());
        }

        match default_class(view) {
            Some(class)
                if write.operation == Operation::Create
                    || class.name != priority_class.metadata().name() =>
            {
                let why = format!(
                    "PriorityClass {} is already marked as default. Only one default can exist",
                    class.name
                );
                Err(write.forbidden(&why))
            }
            _ => Ok(()),
        }
    }
}

fn set_priority(write: &Attributes<'_>, pod: &mut Value, view: &dyn View) -> Result<(), ApiError> {
    let wanted = core_v1::Pod::of(pod).spec().priority_class_name();
    let class = match wanted {
        "" => default_class(view).unwrap_or(Class {
            name: String::new(),
            value: 0,
            policy: DEFAULT_POLICY.to_owned(),
        }),
        name => find(name, view).ok_or_else(|| {
            write.forbidden(&format!("no PriorityClass with name {name} was found"))
        })?,
    };
    let Class {
        name,
        value,
        policy,
    } = class;

    let spec = core_v1::Pod::of(pod).spec();
    if let Some(given) = spec.priority().filter(|given| *given != value) {
        return Err(write.forbidden(&format!(
            "the integer value of priority ({given}) must not be provided in pod spec; priority admission controller \
             computed {value} from the given PriorityClass name"
        )));
    }
    if let Some(given) = spec.preemption_policy().filter(|given| *given != policy) {
        return Err(write.forbidden(&format!(
            "the string value of PreemptionPolicy ({given}) must not be provided in pod spec; priority admission controller \
             computed {policy} from the given PriorityClass name"
        )));
    }

    if !name.is_empty() {
        set(pod, "/spec", "priorityClassName", name);
    }
    set(pod, "/spec", "priority", value);
    set(pod, "/spec", "preemptionPolicy", policy);
    Ok(())
}

/// The system's classes work even before their objects exist.
fn find(name: &str, view: &dyn View) -> Option<Class> {
    if let Some(class) = view.get_shared(CLASSES.0, CLASSES.1, None, name) {
        return Some(read(scheduling_v1::PriorityClass::of(&class)));
    }
    let (name, value) = SYSTEM_CLASSES
        .into_iter()
        .find(|(system, _)| *system == name)?;
    Some(Class {
        name: name.to_owned(),
        value,
        policy: DEFAULT_POLICY.to_owned(),
    })
}

fn default_class(view: &dyn View) -> Option<Class> {
    let classes = view.list_shared(CLASSES.0, CLASSES.1, None);
    classes
        .iter()
        .filter(|class| scheduling_v1::PriorityClass::of(class).global_default())
        .map(|class| read(scheduling_v1::PriorityClass::of(class)))
        .min_by_key(|class| class.value)
}

fn read(class: scheduling_v1::PriorityClass<'_>) -> Class {
    let policy = match class.preemption_policy().unwrap_or_default() {
        "" => DEFAULT_POLICY,
        policy => policy,
    };
    Class {
        name: class.metadata().name().to_owned(),
        value: class.value(),
        policy: policy.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::Priority;
    use crate::admission::test_cluster::{Cluster, admitted};

    fn cluster() -> Cluster {
        Cluster::with(
            "priorityclasses",
            "{metadata: {name: gold}, value: 7, preemptionPolicy: Never, globalDefault: true}",
        )
    }

    #[test]
    fn priorities_come_from_classes() {
        let spec = |spec: &str| {
            admitted(
                &Priority,
                &cluster(),
                "pods",
                &format!("{{metadata: {{name: p}}, spec: {{{spec}}}}}"),
            )
        };

        expect![[r#"
            metadata:
              name: p
            spec:
              priorityClassName: gold
              priority: 7
              preemptionPolicy: Never
        "#]]
        .assert_eq(&spec(""));
        assert!(spec("priorityClassName: system-node-critical").contains("priority: 2000001000"));
        expect![[r#"403 pods "p" is forbidden: no PriorityClass with name tin was found"#]]
            .assert_eq(&spec("priorityClassName: tin"));
        expect![[r#"403 pods "p" is forbidden: the integer value of priority (8) must not be provided in pod spec; priority admission controller computed 7 from the given PriorityClass name"#]]
            .assert_eq(&spec("priority: 8"));
    }

    #[test]
    fn there_is_one_default_class() {
        let class = "{metadata: {name: tin}, value: 1, globalDefault: true}";
        expect![[r#"403 priorityclasses.scheduling.k8s.io "tin" is forbidden: PriorityClass gold is already marked as default. Only one default can exist"#]]
            .assert_eq(&admitted(&Priority, &cluster(), "priorityclasses", class));
    }
}
