//! `kontiki plan`: what applying a manifest would do. It changes nothing.

use std::process::ExitCode;

use anyhow::{Result, bail, ensure};
use kontiki_admin::diff::print;
use kontiki_admin::plan::{pods, summary, verb};
use kontiki_admin::{api, diff, net, sources};
use kontiki_control::plan::{self, Options, Plan, plan_with};
use kontiki_rules::text::escaped;

use super::status::Format;

/// 1 is an error and 2 a wrong flag, as in every command.
const EXIT_PROBLEMS: u8 = 3;
const EXIT_CHANGES: u8 = 4;
const EXIT_FIT_UNKNOWN: u8 = 5;

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    /// A manifest in YAML or JSON, a directory of them, a pattern or a URL; - reads standard input. Repeatable.
    #[arg(short, long, value_name = "FILE", required = true)]
    filename: Vec<std::path::PathBuf>,
    /// Also read the directories below a directory.
    #[arg(short = 'R', long)]
    recursive: bool,
    /// What will apply the objects [default: what has last applied them].
    #[arg(long)]
    tool: Option<Tool>,
    /// The Helm release that the input is [default: that of the live objects].
    #[arg(long, value_name = "NAME")]
    release: Option<String>,
    /// The manager of a server-side apply, as with kubectl.
    #[arg(long, value_name = "NAME")]
    field_manager: Option<String>,
    /// Take over the fields of other managers, as kubectl and Helm do with this flag.
    #[arg(long)]
    force_conflicts: bool,
    #[command(flatten)]
    access: api::Access,
    /// Exit with 4 if anything would change.
    #[arg(long)]
    exit_code: bool,
    /// Output format.
    #[arg(short, long, default_value = "text")]
    output: Format,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug)]
enum Tool {
    /// kubectl apply.
    ClientSide,
    /// kubectl apply --server-side.
    ServerSide,
    /// Helm 4, which keeps to the method of the release.
    Helm,
    /// Helm 3, which always patches.
    Helm3,
}

pub fn run(arguments: &Arguments) -> ExitCode {
    show(arguments).unwrap_or_else(|error| {
        crate::print_error(&error);
        ExitCode::FAILURE
    })
}

fn show(arguments: &Arguments) -> Result<ExitCode> {
    let is_kubectl = matches!(arguments.tool, Some(Tool::ClientSide | Tool::ServerSide));
    ensure!(
        !is_kubectl || arguments.release.is_none(),
        "--release is for Helm, and --tool names kubectl"
    );

    let plan = net::current_thread()?.block_on(make(arguments))?;
    match arguments.output {
        Format::Text => print(text(&plan)),
        Format::Json => print(serde_json::to_string(&plan)? + "\n"),
    }

    if let Some(failure) = &plan.failure {
        bail!(
            "cannot foresee the pods, which needs the right to read their namespace: {}",
            escaped(failure)
        );
    }
    Ok(if !plan.problems.is_empty() {
        EXIT_PROBLEMS.into()
    } else if plan.is_fit_unknown {
        EXIT_FIT_UNKNOWN.into()
    } else if arguments.exit_code && plan.objects.iter().any(|object| object.changes) {
        EXIT_CHANGES.into()
    } else {
        ExitCode::SUCCESS
    })
}

async fn make(arguments: &Arguments) -> Result<Plan> {
    let input = sources::read(&arguments.filename, arguments.recursive).await?;
    // A tool before the pipe has failed, most likely.
    ensure!(!input.objects.is_empty(), "the input has no objects");

    let (client, namespace) = arguments.access.connect().await?;
    let options = Options {
        namespace,
        is_namespace_given: arguments.access.namespace.is_some(),
        tool: arguments.tool.map(|tool| match tool {
            Tool::ClientSide => plan::Tool::ClientSide,
            Tool::ServerSide => plan::Tool::ServerSide,
            Tool::Helm => plan::Tool::Helm,
            Tool::Helm3 => plan::Tool::Helm3,
        }),
        field_manager: arguments.field_manager.clone(),
        force_conflicts: arguments.force_conflicts,
        release: arguments.release.clone(),
        is_rendered_by_helm: input.is_rendered_by_helm,
    };
    Ok(plan_with(&client, input.objects, options)
        .await
        .map_err(api::Failure::from)?)
}

fn text(plan: &Plan) -> String {
    let mut out = String::new();
    if !plan.tools.is_empty() {
        out += &format!(
            "As by {}; --tool names another.\n\n",
            escaped(&plan.tools.join(" and "))
        );
    }

    for object in &plan.objects {
        let Some(verb) = verb(object) else { continue };
        let tool = if plan.tools.len() > 1 {
            format!(", by {}", object.tool)
        } else {
            String::new()
        };
        let head = format!("{verb} {}{tool}", object.title);
        out += &format!(
            "{}\n{}\n",
            escaped(&head),
            diff::text(&object.before, &object.after)
        );
    }

    for workload in &plan.workloads {
        out += &format!("pods of {}\n", escaped(&workload.title));
        out.extend(
            pods(workload)
                .iter()
                .map(|line| format!("  {}\n", escaped(line))),
        );
        out.push('\n');
    }

    out.extend(
        plan.notes
            .iter()
            .map(|note| format!("NOTE: {}\n", escaped(note))),
    );
    out.extend(
        plan.problems
            .iter()
            .map(|problem| format!("PROBLEM: {}\n", escaped(problem))),
    );
    out + &summary(plan) + "\n"
}
