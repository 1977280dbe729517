//! A shell in a container. It starts only with a click, because any site may link to this page.

use http::StatusCode;
use kontiki_admin::api;
use maud::html;

use super::{Page, Section};
use crate::shell::Container;
use crate::target::{PODS, Target};

pub(crate) fn page(container: &Container) -> Page {
    let Container {
        namespace,
        pod,
        uid,
        name,
    } = container;
    let socket = api::with_query(
        "/terminal",
        &[
            ("namespace", namespace),
            ("pod", pod),
            ("uid", uid),
            ("container", name),
        ],
    );

    let content = html! {
        div.row {
            button #start .primary data-socket=(socket) { "Start a shell in " (name) }
            a.button href=(Target::new(PODS, namespace, pod).link()) { "Back to the pod" }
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
        &format!("Shell in {namespace}/{pod}"),
        &content,
    )
}
