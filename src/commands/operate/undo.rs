//! `kontiki undo`: gives an object an earlier version again, or brings a deleted one back.

use anyhow::{Context, Result};
use kontiki_admin::confirm::Confirm;
use kontiki_admin::text::print;
use kontiki_admin::{api, diff, history, net};
use kontiki_control::history::{Point, Subject, Undo, UndoRequest};
use kontiki_rules::text::escaped;

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    /// The object, such as deployment/web.
    #[arg(value_name = "KIND/NAME")]
    object: String,
    /// Go back to this version of `kontiki history` [default: take back the deletion, or the last
    /// change of a user].
    #[arg(long, value_name = "VERSION")]
    to: Option<i64>,
    /// Go back to what the object was before this version.
    #[arg(long, value_name = "VERSION", conflicts_with = "to")]
    before: Option<i64>,
    #[command(flatten)]
    access: api::Access,
    #[command(flatten)]
    confirm: Confirm,
}

pub fn run(arguments: &Arguments) -> Result<()> {
    let parts = arguments
        .object
        .split_once('/')
        .filter(|(kind, name)| !kind.is_empty() && !name.is_empty());
    let (resource, name) = parts.context("name the object as KIND/NAME, such as deployment/web")?;
    let point = arguments
        .to
        .map(Point::At)
        .or(arguments.before.map(Point::Before))
        .unwrap_or_default();
    let runtime = net::current_thread()?;
    let (client, namespace) = runtime.block_on(arguments.access.connect())?;
    let subject = Subject {
        resource: resource.to_owned(),
        namespace,
        name: name.to_owned(),
    };
    let mut request = UndoRequest {
        subject,
        point,
        basis: None,
    };
    let preview: Undo = runtime.block_on(api::post(&client, history::UNDO_PATH, &request))?;
    let title = escaped(&history::title(&preview.kind, &preview.subject)).into_owned();
    if !preview.changes {
        print(format!("{title} already is as it was then.\n"));
        return Ok(());
    }
    let verb = if preview.present.is_null() {
        "created again"
    } else {
        "changed"
    };
    let caveats = String::from_iter(
        preview
            .caveats
            .iter()
            .map(|caveat| format!("{}\n", escaped(caveat))),
    );
    let diff = diff::text(&preview.present, &preview.restored);
    arguments
        .confirm
        .ask(&format!("{title} will be {verb}:\n{diff}{caveats}"))?;
    request.basis = Some(preview.basis);
    // The server may have closed the first connection while the user was thinking.
    let (client, _) = runtime.block_on(arguments.access.connect())?;
    let _: Undo = runtime.block_on(api::post(&client, history::UNDO_PATH, &request))?;
    print(format!("{title} is restored.\n"));
    Ok(())
}
