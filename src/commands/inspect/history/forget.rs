//! `kontiki history forget`: erases the recorded past of one object.

use anyhow::{Result, ensure};
use kontiki_admin::confirm::Confirm;
use kontiki_admin::text::print;
use kontiki_admin::{api, history, net};
use kontiki_control::history::Forgotten;
use kontiki_rules::text::escaped;

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    /// The object, also a deleted one, such as secret/database.
    #[arg(value_name = "KIND/NAME")]
    object: String,
    #[command(flatten)]
    access: api::Access,
    #[command(flatten)]
    confirm: Confirm,
}

pub fn run(arguments: &Arguments) -> Result<()> {
    let runtime = net::current_thread()?;
    let cluster = arguments.access.choose()?;
    cluster.announce();

    let (client, namespace) = runtime.block_on(arguments.access.connect_to(&cluster))?;
    let subject = history::subject(&arguments.object, namespace)?;
    let path = |is_dry_run| history::forget_path(&subject, is_dry_run);
    let preview: Forgotten = runtime.block_on(api::post(&client, &path(true), &()))?;

    let title = history::title(&preview.subject.resource, &preview.subject);
    let title = escaped(&title);
    // The name may be mistyped, and the past that was meant still there.
    ensure!(preview.count > 0, "the history has no changes of {title}");
    arguments.confirm.ask(&format!(
        "The recorded changes of {title} will be erased, {} in all. Nobody can undo them then.",
        preview.count
    ))?;

    // The server may have closed the first connection during the prompt.
    let client = runtime.block_on(cluster.client())?;
    runtime.block_on(api::post::<Forgotten>(&client, &path(false), &()))?;
    print(format!(
        "The past of {title} is forgotten. Earlier backups still have it.\n"
    ));
    Ok(())
}
