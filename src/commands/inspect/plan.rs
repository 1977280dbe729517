//! `kontiki plan`: what applying a manifest would do. It changes nothing.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, bail, ensure};
use kontiki_admin::text::print;
use kontiki_admin::{api, diff, manifest, net};
use kontiki_control::plan::{Placement, Plan, Workload, plan};
use kontiki_rules::text::escaped;
use serde_json::Value;

/// 1 is an error and 2 a wrong flag, as in every command.
const EXIT_PROBLEMS: u8 = 3;
const EXIT_CHANGES: u8 = 4;
/// More pods of a workload are only counted by node.
const PODS_NAMED_MAX: usize = 10;

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    /// A manifest in YAML or JSON, or a directory of them; - reads standard input. Repeatable.
    #[arg(short, long, value_name = "FILE", required = true)]
    filename: Vec<PathBuf>,
    #[command(flatten)]
    access: api::Access,
    /// Exit with 4 if anything would change.
    #[arg(long)]
    exit_code: bool,
}

pub fn run(arguments: &Arguments) -> ExitCode {
    show(arguments).unwrap_or_else(|error| {
        crate::print_error(&error);
        ExitCode::FAILURE
    })
}

fn show(arguments: &Arguments) -> Result<ExitCode> {
    let mut objects = Vec::new();
    for path in &arguments.filename {
        objects.extend(read(path).with_context(|| path.display().to_string())?);
    }
    // A tool before the pipe has failed, most likely.
    ensure!(!objects.is_empty(), "the input has no objects");
    objects.retain(|object| !is_helm_test(object));
    let plan = net::current_thread()?.block_on(async {
        let (client, namespace) = arguments.access.connect().await?;
        anyhow::Ok(
            plan(&client, objects, &namespace)
                .await
                .map_err(api::Failure::from)?,
        )
    })?;
    print(text(&plan));
    if let Some(failure) = &plan.failure {
        bail!(
            "cannot foresee the pods, which needs the right to read the whole cluster: {}",
            escaped(failure)
        );
    }
    Ok(if !plan.problems.is_empty() {
        EXIT_PROBLEMS.into()
    } else if arguments.exit_code && plan.objects.iter().any(|object| object.changes) {
        EXIT_CHANGES.into()
    } else {
        ExitCode::SUCCESS
    })
}

fn read(path: &Path) -> Result<Vec<Value>> {
    let mut text = Vec::new();
    if path == "-" {
        std::io::stdin().read_to_end(&mut text)?;
    } else if path.is_dir() {
        let mut files =
            Vec::from_iter(std::fs::read_dir(path)?.flatten().map(|entry| entry.path()));
        files.retain(|file| file.is_file() && manifest::has_extension(file));
        files.sort();
        let read = |file: &PathBuf| {
            read(file).with_context(|| file.file_name().unwrap_or_default().display().to_string())
        };
        return Ok(files.iter().map(read).collect::<Result<Vec<_>>>()?.concat());
    } else {
        text = std::fs::read(path)?;
    }
    let objects = manifest::parse(&text).map_err(|why| anyhow::anyhow!("{}", escaped(&why)))?;
    Ok(objects.into_iter().map(|object| object.value).collect())
}

/// `helm template` prints these, but only `helm test` creates them.
fn is_helm_test(object: &Value) -> bool {
    let hooks = object["metadata"]["annotations"]["helm.sh/hook"].as_str();
    hooks.is_some_and(|hooks| hooks.split(',').all(|hook| hook.trim().starts_with("test")))
}

fn text(plan: &Plan) -> String {
    let (mut out, mut counts) = (String::new(), [0; 3]);
    for object in &plan.objects {
        let (index, verb) = if object.before.is_null() {
            (0, "create")
        } else {
            (1, "change")
        };
        counts[if object.changes { index } else { 2 }] += 1;
        if object.changes {
            out += &format!(
                "{verb} {}\n{}\n",
                escaped(&object.title),
                diff::text(&object.before, &object.after)
            );
        }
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
    let ([created, changed, unchanged], problems) = (counts, plan.problems.len());
    let noun = if problems == 1 { "problem" } else { "problems" };
    out + &format!(
        "{created} to create, {changed} to change, {unchanged} unchanged; {problems} {noun}.\n"
    )
}

fn pods(
    Workload {
        created,
        deleted,
        preempted,
        ..
    }: &Workload,
) -> Vec<String> {
    let node = |pod: &Placement| pod.node.clone().unwrap_or_else(|| "no node yet".to_owned());
    let replaced = created.len().min(deleted.len());
    // A pod that keeps its name is its own replacement.
    let [created, deleted] = [(created, deleted), (deleted, created)].map(|(own, others)| {
        let mut sorted = Vec::from_iter(own);
        sorted.sort_by_cached_key(|pod| {
            (
                others.iter().all(|other| other.pod != pod.pod),
                pod.pod.clone(),
            )
        });
        sorted
    });
    let moves = deleted.iter().zip(&created).map(|(old, new)| {
        (
            "replace",
            *old,
            format!("on {}, by one on {}", node(old), node(new)),
        )
    });
    let more = created[replaced..]
        .iter()
        .map(|pod| ("create", *pod, format!("on {}", node(pod))));
    let fewer = deleted[replaced..]
        .iter()
        .map(|pod| ("delete", *pod, format!("on {}", node(pod))));
    let victims = preempted
        .iter()
        .map(|(pod, other)| ("preempt", pod, format!("on {}, for {other}", node(pod))));
    let all = Vec::from_iter(moves.chain(more).chain(fewer).chain(victims));
    if all.len() <= PODS_NAMED_MAX {
        return all
            .iter()
            .map(|(verb, pod, place)| format!("{verb} {} {place}", pod.pod))
            .collect();
    }
    let mut counts: BTreeMap<(&str, &str), usize> = BTreeMap::new();
    all.iter()
        .for_each(|(verb, _, place)| *counts.entry((verb, place)).or_default() += 1);
    counts
        .iter()
        .map(|((verb, place), count)| format!("{verb} {count} {place}"))
        .collect()
}
