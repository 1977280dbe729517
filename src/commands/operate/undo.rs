//! `kontiki undo`: gives an object an earlier version again, brings a deleted one back, or takes
//! back all that one user has changed.

use anyhow::{Result, bail};
use k8s_openapi::jiff::{RoundMode, Timestamp, TimestampRound, Unit};
use kontiki_admin::confirm::Confirm;
use kontiki_admin::kubeconfig::Chosen;
use kontiki_admin::text::print;
use kontiki_admin::undo::Preview;
use kontiki_admin::{api, diff, history, net, undo};
use kontiki_control::history::{Mistake, Point, Recovery, Step, Undo, UndoRequest};
use kontiki_encodings::duration;
use kontiki_rules::text::escaped;
use tokio::runtime::Runtime;

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    /// The object, such as deployment/web. A deleted one comes back with what it took along, such as
    /// the contents of a namespace.
    #[arg(value_name = "KIND/NAME", required_unless_present = "user", conflicts_with_all = ["user", "since", "all_namespaces"])]
    object: Option<String>,
    /// Go back to this version of `kontiki history` [default: take back the deletion, or the last
    /// change of a user].
    #[arg(long, value_name = "VERSION", conflicts_with = "user")]
    to: Option<i64>,
    /// Go back to what the object was before this version.
    #[arg(long, value_name = "VERSION", conflicts_with_all = ["to", "user"])]
    before: Option<i64>,
    /// Take back all changes of this user in the namespace.
    #[arg(long = "by", value_name = "USER", requires = "since")]
    user: Option<String>,
    /// With --by: a duration such as 10m, or a time such as 2026-01-31T12:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = parse_since)]
    since: Option<Timestamp>,
    /// With --by: in the whole cluster.
    #[arg(short = 'A', long, conflicts_with = "namespace")]
    all_namespaces: bool,
    /// Go on despite this loss.
    #[arg(long, value_name = "LOSS")]
    accept: Option<Loss>,
    #[command(flatten)]
    access: api::Access,
    #[command(flatten)]
    confirm: Confirm,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum Loss {
    /// The history lacks some changes of that time, and they stay as they are.
    Gaps,
}

fn parse_since(text: &str) -> Result<Timestamp, String> {
    text.parse().or_else(|_| {
        let ago = duration::parse(text)
            .map_err(|why| format!("{why}, and no time such as 2026-01-31T12:00:00Z"))?;
        let time = Timestamp::now()
            .checked_sub(ago)
            .unwrap_or(Timestamp::UNIX_EPOCH);
        time.round(
            TimestampRound::new()
                .smallest(Unit::Second)
                .mode(RoundMode::Floor),
        )
        .map_err(|why| why.to_string())
    })
}

pub fn run(arguments: &Arguments) -> Result<()> {
    let runtime = net::current_thread()?;
    let cluster = arguments.access.choose()?;
    cluster.announce();

    match arguments.user.as_ref().zip(arguments.since) {
        Some((user, since)) => undo_user(arguments, &runtime, &cluster, user, since),
        None => undo_object(arguments, &runtime, &cluster),
    }
}

fn undo_user(
    arguments: &Arguments,
    runtime: &Runtime,
    cluster: &Chosen,
    user: &str,
    since: Timestamp,
) -> Result<()> {
    let (client, namespace) = runtime.block_on(arguments.access.connect_to(cluster))?;
    let (namespace, place) = if arguments.all_namespaces {
        (String::new(), "the cluster".to_owned())
    } else {
        (namespace.clone(), format!("the namespace {namespace}"))
    };
    let mistake = Mistake::User {
        name: user.to_owned(),
        since,
        namespace,
    };
    let recovery = runtime.block_on(undo::preview(&client, &mistake))?;

    // A duration would mean a later time when the command is repeated.
    print(format!(
        "{}\n\n",
        escaped(&format!(
            "The changes of {user} in {place}, --since {since}:"
        ))
    ));
    recover(arguments, runtime, cluster, &recovery)
}

fn undo_object(arguments: &Arguments, runtime: &Runtime, cluster: &Chosen) -> Result<()> {
    let point = arguments
        .to
        .map(Point::At)
        .or(arguments.before.map(Point::Before))
        .unwrap_or_default();

    let (client, namespace) = runtime.block_on(arguments.access.connect_to(cluster))?;
    let object = arguments.object.as_deref().unwrap_or_default();
    let mut request = UndoRequest {
        subject: history::subject(object, namespace)?,
        point,
        basis: None,
    };
    let preview = match runtime.block_on(undo::preview_object(&client, &request))? {
        Preview::Cascade(recovery) => return recover(arguments, runtime, cluster, &recovery),
        Preview::Single(undo) => undo,
    };
    if !preview.changes {
        print(format!("{} already is as it was then.\n", title(&preview)));
        return Ok(());
    }
    arguments.confirm.ask(&text(&preview))?;

    // With a basis, the server writes, but only if the object is still as previewed.
    request.basis = Some(preview.basis);
    // The server may have closed the first connection while the user was thinking.
    let client = runtime.block_on(cluster.client())?;
    let title = title(&preview);
    match runtime.block_on(api::post::<Undo>(&client, history::UNDO_PATH, &request)) {
        Ok(_) => print(format!("{title} is restored.\n")),
        Err(why) if why.is_outcome_unknown() => bail!(
            "{title} {}: {why}\nSee `kontiki history` before you repeat the command: a second undo \
             reapplies the change.",
            undo::verdict(&why)
        ),
        Err(why) => return Err(why.into()),
    }
    Ok(())
}

fn recover(
    arguments: &Arguments,
    runtime: &Runtime,
    cluster: &Chosen,
    recovery: &Recovery,
) -> Result<()> {
    let plan = plan(recovery);
    if !recovery.gaps.is_empty() && arguments.accept != Some(Loss::Gaps) {
        print(plan);
        bail!(
            "nothing was changed, because the history has gaps, and the undo may miss objects. To \
             restore the rest, pass --accept gaps"
        );
    }

    let count = recovery.steps.len();
    let left_out = recovery.left_out.len();
    if count == 0 {
        print(plan + "Nothing to take back.\n");
        return Ok(());
    }
    let doubt = if recovery.gaps.is_empty() {
        ""
    } else {
        ", and an unknown number in the gaps"
    };
    arguments.confirm.ask(&format!(
        "{plan}{count} to restore, {left_out} left out{doubt}."
    ))?;

    // The server may have closed the first connection during the prompt.
    let client = runtime.block_on(cluster.client())?;
    let (steps, undos): (Vec<Step>, Vec<Undo>) = recovery.steps.iter().cloned().unzip();
    let mut titles = undos.iter().map(title);
    let mut is_in_doubt = false;
    let remaining = runtime.block_on(undo::carry_out(&client, &steps, |_, result| {
        let title = titles.next().unwrap_or_default();
        is_in_doubt |= result.is_err_and(api::Failure::is_outcome_unknown);
        match result {
            Ok(()) => print(format!("{title} is restored.\n")),
            Err(why) => eprintln!("{title} {}: {why}", undo::verdict(why)),
        }
    }));

    if is_in_doubt {
        bail!(
            "up to {remaining} of {count} are not restored; see `kontiki history`, and repeat the \
             command if any is missing"
        );
    }
    if remaining > 0 {
        bail!("{remaining} of {count} are not restored; repeat the command to go on");
    }
    Ok(())
}

fn plan(recovery: &Recovery) -> String {
    let steps = recovery.steps.iter().map(|(_, undo)| text(undo) + "\n");

    let left_out = recovery.left_out.iter().map(|left| {
        let title = history::title(&left.kind, &left.subject);
        format!("LEFT OUT: {title}: {}", left.why)
    });
    let notes = left_out
        .chain(recovery.has_hidden.then(|| undo::HIDDEN_NOTE.to_owned()))
        .chain(recovery.caveats.iter().cloned())
        .chain(recovery.gaps.iter().map(|gap| format!("GAP: {gap}")));

    steps
        .chain(notes.map(|note| format!("{}\n", escaped(&note))))
        .collect()
}

fn title(undo: &Undo) -> String {
    escaped(&history::title(&undo.kind, &undo.subject)).into_owned()
}

fn text(undo: &Undo) -> String {
    let caveats: String = undo
        .caveats
        .iter()
        .map(|caveat| format!("{}\n", escaped(caveat)))
        .collect();
    let diff = diff::text(&undo.present, &undo.restored);
    format!(
        "{} will be {}:\n{diff}{caveats}",
        title(undo),
        undo::verb(undo)
    )
}
