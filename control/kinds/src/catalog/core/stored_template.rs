//! PodTemplate: a pod template on its own, for controllers outside of this program.

use kontiki_schema::status::FieldError;
use kontiki_schema::typed::core_v1;
use serde_json::Value;

use crate::catalog::core::pod_template;
use crate::catalog::json_fields::{labels_text, same};
use crate::catalog::{Column, Context, NAME_COLUMN, Strategy, name_cell};

static COLUMNS: [Column; 4] = [
    NAME_COLUMN,
    Column::text("Containers", "Names of each container in the template."),
    Column::text(
        "Images",
        "Images referenced by each container in the template.",
    ),
    Column::text("Pod Labels", "The labels for the pod template."),
];

#[derive(Debug)]
pub(crate) struct PodTemplate;

impl Strategy for PodTemplate {
    fn default(&self, object: &mut Value) {
        pod_template::default(core_v1::PodTemplate::edit(object).template());
    }

    fn prepare_for_create(&self, _object: &mut Value, _ctx: &Context) {}

    fn bumps_generation(&self, new: &Value, old: &Value) -> bool {
        !same(
            core_v1::PodTemplate::of(new).template().json(),
            core_v1::PodTemplate::of(old).template().json(),
        )
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        pod_template::validate(
            core_v1::PodTemplate::of(object).template(),
            "template",
            &mut errors,
        );
        errors
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        pod_template::warnings(core_v1::PodTemplate::of(object).template(), "template")
    }

    fn columns(&self) -> &'static [Column] {
        &COLUMNS
    }

    fn cells(&self, object: &Value, _now: &str) -> Vec<Value> {
        let template = core_v1::PodTemplate::of(object).template();
        vec![
            name_cell(object),
            pod_template::containers_cell(template),
            pod_template::images_cell(template),
            labels_text(Some(template.metadata().labels().json())).into(),
        ]
    }
}

#[cfg(test)]
mod tests {
    use crate::catalog::kind;
    use crate::catalog::testing::{created_value, invalid, row, yaml};

    #[test]
    fn the_template_is_defaulted_and_validated() {
        let web = "{metadata: {name: web}, template: {metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: i}]}}}";
        let made = created_value(kind("", "podtemplates"), web);
        assert_eq!(made["template"]["spec"]["restartPolicy"], "Always");
        assert_eq!(invalid(kind("", "podtemplates"), web), "");
        assert_eq!(
            invalid(kind("", "podtemplates"), "{}"),
            "template.spec.containers: Required value"
        );
        assert_eq!(
            row(kind("", "podtemplates"), &yaml(&made)),
            "web | c | i | a=b"
        );
    }
}
