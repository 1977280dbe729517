//! `kontiki history`: who changed what and when.

mod forget;

use anyhow::{Result, bail};
use kontiki_admin::diff::print;
use kontiki_admin::history::{author, local, path, title};
use kontiki_admin::{api, diff, net};
use kontiki_control::history::{Change, Changes, Subject, Verb};
use kontiki_control::limits::RECORDS_CHANGES_MAX;
use kontiki_encodings::duration;
use kontiki_rules::text::escaped;

use super::status::Format;

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// One object, also a deleted one, such as deployment/web; or all of a kind [default:
    /// everything].
    #[arg(value_name = "KIND[/NAME]")]
    object: Option<String>,
    /// Only the changes of this time, such as 10m or 2h [default: all that the cluster keeps].
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    since: Option<std::time::Duration>,
    #[command(flatten)]
    access: api::Access,
    /// The changes of the whole cluster.
    #[arg(short = 'A', long, conflicts_with = "namespace")]
    all_namespaces: bool,
    /// Output format.
    #[arg(short, long, default_value = "text")]
    output: Format,
}

#[derive(clap::Subcommand, Clone, Debug)]
enum Command {
    /// Erase the recorded changes of one object, such as a leaked password.
    Forget(forget::Arguments),
}

pub fn run(arguments: &Arguments) -> Result<()> {
    match &arguments.command {
        Some(Command::Forget(arguments)) => forget::run(arguments),
        None => show(arguments),
    }
}

fn show(arguments: &Arguments) -> Result<()> {
    let object = arguments.object.as_deref().unwrap_or_default();
    let (resource, name) = object.split_once('/').unwrap_or((object, ""));
    if arguments.all_namespaces && !name.is_empty() {
        bail!("an object has one namespace: use --namespace");
    }

    let (subject, found) = net::current_thread()?.block_on(async {
        let (client, namespace) = arguments.access.connect().await?;
        let namespace = if arguments.all_namespaces {
            String::new()
        } else {
            namespace
        };
        let subject = Subject {
            resource: resource.to_owned(),
            namespace,
            name: name.to_owned(),
        };
        let since = arguments.since.map(duration::format).unwrap_or_default();
        let found: Changes =
            api::get(&client, &path(&subject, &since, RECORDS_CHANGES_MAX)).await?;
        anyhow::Ok((subject, found))
    })?;

    if matches!(arguments.output, Format::Json) {
        print(serde_json::to_string(&found)? + "\n");
        return Ok(());
    }

    if found.is_off {
        eprintln!("The cluster records no changes: its --history-size is 0.");
    } else if found.changes.is_empty() && subject.namespace.is_empty() {
        eprintln!("No changes that you may read.");
    } else if found.changes.is_empty() {
        eprintln!(
            "No changes that you may read in the namespace {}.",
            escaped(&subject.namespace)
        );
    }

    for change in &found.changes {
        print(text(change, !name.is_empty()));
    }
    if found.is_truncated {
        eprintln!(
            "These are the last {} changes. Name a kind or an object to see earlier ones.",
            found.changes.len()
        );
    }
    Ok(())
}

/// Whole objects are shown only in the history of a single one.
fn text(
    Change {
        version,
        time,
        subject,
        write,
    }: &Change,
    is_single: bool,
) -> String {
    let time = local(*time, "%F %T");
    let verb = write.verb.name();
    let title = title(&write.kind, subject);
    let head = format!(
        "{time}  version {version}  {verb} {title}  by {}",
        author(&write.user)
    );
    let body = match &write.omitted {
        Some(why) => format!("  (no diff: {})\n", escaped(why)),
        None if is_single || write.verb == Verb::Updated => diff::text(&write.before, &write.after),
        None => String::new(),
    };
    format!("{}\n{body}", escaped(&head))
}
