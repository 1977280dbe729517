//! The editor of an object's YAML, and the plan that comes before saving.

use http::StatusCode;
use kontiki_admin::api::Failure;
use kontiki_admin::plan::{pods, summary};
use kontiki_control::plan::Plan;
use maud::{Html, html};

use super::parts::{diff, empty};
use super::{Page, Section};
use crate::actions::Draft;
use crate::target::Target;

pub(crate) fn editor(target: &Target, draft: &Draft, failure: Option<&Failure>) -> Page {
    let fields = html! {
        @if let Some(why) = failure { p.notice.bad role="alert" { (why.message) } }
        // HTML drops a first line break.
        textarea #editor name="text" aria-label="YAML"
            spellcheck="false" autocapitalize="off" wrap="off" { "\n" (draft.text) }
        div.row {
            button.primary name="step" value="plan" { "Show the plan" }
            a.button href=(target.link()) { "Cancel" }
        }
    };
    Page::fixed(
        StatusCode::OK,
        Some(Section::Kinds),
        &format!("Edit {}", target.name),
        &form(target, draft, &fields),
    )
}

/// `planned` identifies the version for which the plan holds.
pub(crate) fn plan(target: &Target, draft: &Draft, plan: &Plan, planned: &str) -> Page {
    let changed = plan.objects.iter().find(|object| object.changes);
    let fields = html! {
        @for problem in &plan.problems { p.notice.bad { (problem) } }
        @for note in &plan.notes { p.notice.busy { (note) } }
        @if let Some(why) = &plan.failure { p.notice.busy { "Its pods cannot be foreseen: " (why) } }
        @match changed {
            Some(object) => (diff(&object.before, &object.after)),
            None if plan.problems.is_empty() => (empty("Nothing would change.")),
            None => {}
        }
        @for workload in &plan.workloads {
            h2 { "Pods of " (workload.title) }
            ul { @for line in pods(workload) { li { (line) } } }
        }
        p.quiet { (summary(plan)) }

        input type="hidden" name="text" value=(draft.text);
        input type="hidden" name="planned" value=(planned);
        div.row {
            @if changed.is_some() { button.primary name="step" value="save" { "Save" } }
            button name="step" value="back" { "Back to the editor" }
        }
    };
    Page::fixed(
        StatusCode::OK,
        Some(Section::Kinds),
        &format!("Plan for {}", target.name),
        &form(target, draft, &fields),
    )
}

fn form(target: &Target, draft: &Draft, fields: &Html) -> Html {
    html! { form method="post" action=(target.link_to("/edit", &[])) {
        input type="hidden" name="shown" value=(draft.shown);
        input type="hidden" name="uid" value=(draft.uid);
        (fields)
    } }
}
