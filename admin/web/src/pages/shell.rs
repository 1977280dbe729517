//! A shell in a container. It starts only with a click, because any site may link to this page.

use http::StatusCode;
use kontiki_admin::api;
use maud::html;

use super::{Page, Parameters, Section};
use crate::target::{PODS, Target};

pub(crate) fn page(given: &Parameters) -> Page {
    let [namespace, pod, uid, container] =
        ["namespace", "pod", "uid", "container"].map(|name| (name, given.get(name)));
    let socket = api::with_query("/terminal", &[namespace, pod, uid, container]);

    let content = html! {
        div.row {
            button #start .primary data-socket=(socket) { "Start a shell in " (container.1) }
            a.button href=(Target::new(PODS, namespace.1, pod.1).link()) { "Back to the pod" }
            span #state .quiet role="status" {}
        }
        div #terminal {
            pre #screen {}
            textarea #keys aria-label="Terminal" autocapitalize="off" autocomplete="off" spellcheck="false" {}
        }
        p.quiet { "The wheel scrolls back, and Shift-Tab leaves the terminal." }
        script type="module" src="/terminal.js" {}
    };
    Page::fixed(
        StatusCode::OK,
        Some(Section::Workloads),
        &format!("Shell in {}/{}", namespace.1, pod.1),
        &content,
    )
}
