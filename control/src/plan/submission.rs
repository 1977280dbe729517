//! Takes the whole input through the [dry run](super::dry_run), as its tools would: with their own
//! checks, and with the objects that Helm deletes.

use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_rules::keywords::KindName;
use kontiki_schema::typed;
use kube::Client;
use serde_json::Value;

use super::dry_run::{Answer, DryRun, Located, Refusal, is_definition};
use super::helm::{self, Release, ReleaseName};
use super::request::Applier;
use super::tool::{Choice, Tool, choose};
use super::{Options, Plan, title_of};
use crate::history::identity::claims_of;
use crate::known::ManagerOperation;
use crate::object::AnyObject;

/// Kinds that change how other objects are admitted.
const ADMITTING: [&str; 7] = [
    "LimitRange",
    "MutatingWebhookConfiguration",
    "ValidatingWebhookConfiguration",
    "MutatingAdmissionPolicy",
    "MutatingAdmissionPolicyBinding",
    "ValidatingAdmissionPolicy",
    "ValidatingAdmissionPolicyBinding",
];

type Releases = BTreeMap<Option<ReleaseName>, Arc<Release>>;

/// The answers, in the order of the input. Adds to the plan what concerns no single answer.
pub(super) async fn submit_all(
    client: &Client,
    objects: Vec<Value>,
    options: &Options,
    plan: &mut Plan,
) -> kube::Result<Vec<Answer>> {
    let mut dry_run = DryRun::new(client, &objects);
    let mut input = Vec::<Located>::new();
    for object in objects {
        let located = dry_run.locate(object, &options.namespace).await?;
        if let Some(earlier) = input
            .iter()
            .position(|other| is_same(&other.given, &located.given))
        {
            plan.note(format!(
                "{} is in the input more than once; only the last is planned",
                title_of(&located.given)
            ));
            input.remove(earlier);
        }
        input.push(located);
    }

    let pairs: Vec<_> = input
        .iter()
        .map(|one| (&one.given, one.live.as_ref()))
        .collect();
    let choices = choose(&pairs, options);
    let releases = releases(client, &input, &choices.each, options).await?;
    for release in releases.values() {
        check_release(release, plan);
    }

    let mut deleted = Vec::new();
    if choices.is_whole_release {
        for release in releases.values() {
            deleted.extend(deletions(&mut dry_run, release, &input, options, plan).await?);
        }
    }

    let mut work: Vec<_> = input.into_iter().zip(choices.each).enumerate().collect();
    // Definitions go first. The positions restore the input's order afterwards.
    work.sort_by_key(|(_, (located, _))| !is_definition(&located.given));
    let mut answers = BTreeMap::new();
    for (position, (located, choice)) in work {
        let applier = match choice {
            Choice::ClientSide => Applier::ClientSide,
            Choice::ServerSide { manager, forces } => Applier::ServerSide { manager, forces },
            Choice::Helm(name) => helm_applier(&releases[&name], options),
        };
        if let Some(answer) = submit(&mut dry_run, located, &applier, options, plan).await? {
            answers.insert(position, answer);
        }
    }

    let answers: Vec<_> = answers.into_values().chain(deleted).collect();
    dry_run.notes.into_iter().for_each(|note| plan.note(note));
    note_admission(&answers, plan);

    let has_flags = options.force_conflicts || options.field_manager.is_some();
    if has_flags
        && answers
            .iter()
            .all(|answer| matches!(answer.applier, Applier::ClientSide))
    {
        plan.note("--force-conflicts and --field-manager need --tool server-side here".to_owned());
    }

    if answers.iter().any(|answer| {
        matches!(
            (&answer.applier, &answer.result),
            (Applier::Helm { .. }, Err(Refusal::Final(_)))
        )
    }) {
        plan.note(
            "after a refusal Helm deletes nothing, and may leave the other changes half done"
                .to_owned(),
        );
    }

    for answer in &answers {
        note_allocation(answer, plan);
    }
    Ok(answers)
}

fn is_same(one: &Value, other: &Value) -> bool {
    let [first, second] = [one, other].map(|object| {
        let metadata = typed::metadata(object);
        (
            metadata.name(),
            metadata.namespace(),
            &object["kind"],
            &object["apiVersion"],
        )
    });
    first == second && !first.0.is_empty()
}

fn helm_applier(release: &Arc<Release>, options: &Options) -> Applier {
    Applier::Helm {
        release: release.clone(),
        forces: options.force_conflicts && release.is_server_side,
    }
}

async fn releases(
    client: &Client,
    input: &[Located],
    choices: &[Choice],
    options: &Options,
) -> kube::Result<Releases> {
    let mut releases = Releases::new();
    for choice in choices {
        let Choice::Helm(name) = choice else { continue };
        if releases.contains_key(name) {
            continue;
        }

        // What the live objects tell, should the record be closed to this user.
        let members = input
            .iter()
            .zip(choices)
            .filter(|(_, other)| *other == choice);
        let operations: Vec<_> = members
            .filter_map(|(located, _)| located.live.as_ref())
            .flat_map(|live| typed::metadata(live).managed_fields())
            .filter(|entry| entry.manager() == helm::MANAGER)
            .map(|entry| ManagerOperation::parse(entry.operation()))
            .collect();
        let suggested = Release {
            name: name.clone(),
            exists: !operations.is_empty(),
            is_server_side: operations.is_empty()
                || operations.contains(&Some(ManagerOperation::Apply)),
            manifest: None,
            is_pending: false,
        };

        let mut release = suggested.read(client).await?;
        release.is_server_side &= options.tool != Some(Tool::Helm3);
        releases.insert(name.clone(), Arc::new(release));
    }
    Ok(releases)
}

fn check_release(release: &Release, plan: &mut Plan) {
    match &release.name {
        Some(ReleaseName { name, .. }) if release.is_pending => {
            plan.problems.push(format!(
                "Helm would refuse: another operation on {name} is in progress"
            ));
        }
        Some(ReleaseName { name, .. }) if release.exists && release.manifest.is_none() => plan
            .note(format!(
                "Helm's record of {name} cannot be read, so objects and fields that \
             have left the chart may be missing here"
            )),
        None => plan.note(
            "no live object names the Helm release; if it exists, pass \
         --release to see what leaves it"
                .to_owned(),
        ),
        Some(_) => {}
    }
}

/// The objects of the deployed revision that the input lacks.
async fn deletions(
    dry_run: &mut DryRun<'_>,
    release: &Arc<Release>,
    input: &[Located],
    options: &Options,
    plan: &mut Plan,
) -> kube::Result<Vec<Answer>> {
    let (Some(name), Some(manifest)) = (&release.name, &release.manifest) else {
        return Ok(Vec::new());
    };

    let mut answers = Vec::new();
    for last in manifest {
        if input.iter().any(|one| release.is_same(last, &one.given)) {
            continue;
        }
        let located = dry_run.locate(last.clone(), &name.namespace).await?;
        match &located.live {
            Some(live) if helm::is_kept(live) => {
                plan.note(format!(
                    "{} leaves the release, and stays for its resource policy",
                    title_of(live)
                ));
            }
            Some(_) => answers.push(
                dry_run
                    .delete(located, &helm_applier(release, options))
                    .await?,
            ),
            None => {}
        }
    }
    Ok(answers)
}

/// `None` for an object that is no part of the result, such as a hook.
async fn submit(
    dry_run: &mut DryRun<'_>,
    located: Located,
    applier: &Applier,
    options: &Options,
    plan: &mut Plan,
) -> kube::Result<Option<Answer>> {
    let metadata = typed::metadata(&located.given);
    let title = title_of(&located.given);
    let is_elsewhere = !["", &options.namespace].contains(&metadata.namespace());

    let refusal = match (applier, &located.live) {
        (Applier::Helm { release, .. }, _) if helm::is_hook(&located.given) => {
            if !release.runs(&located.given) {
                return Ok(None);
            }

            plan.note(format!(
                "Helm runs the hook {title}; what it does is not foreseen"
            ));
            let answer = dry_run.submit(located, applier).await?;
            return Ok(matches!(answer.result, Err(Refusal::Final(_))).then_some(answer));
        }
        (Applier::Helm { release, .. }, Some(live))
            if !release.owns(live) && release.last_version(live).is_none() =>
        {
            if is_definition(live) && ReleaseName::of(live).is_none() {
                plan.note(format!(
                    "{title} is in no release: Helm never upgrades it from \
                 crds/, and refuses it as a template"
                ));
                return Ok(None);
            }
            Some(
                "it exists outside the release, and Helm takes it only with --take-ownership"
                    .to_owned(),
            )
        }
        (Applier::Helm { .. }, _) => None,
        _ if metadata.name().is_empty() => {
            Some("kubectl apply needs a name, not generateName".to_owned())
        }
        _ if is_elsewhere && options.is_namespace_given => Some(format!(
            "kubectl takes no object of another namespace beside --namespace={}",
            options.namespace
        )),
        _ => None,
    };

    Ok(Some(match refusal {
        Some(why) => located.answered(applier, Err(Refusal::Final(why))),
        None => dry_run.submit(located, applier).await?,
    }))
}

fn note_admission(answers: &[Answer], plan: &mut Plan) {
    if answers.len() <= 1 {
        return;
    }

    let admitting = answers.iter().filter(|answer| {
        let kind = AnyObject(&answer.given).kind();
        kind.is_some_and(|kind| ADMITTING.contains(&kind)) && answer.changes()
    });
    for answer in admitting {
        plan.note(format!(
            "the server has judged the other objects without the change of {}",
            title_of(&answer.given)
        ));
    }
}

fn note_allocation(answer: &Answer, plan: &mut Plan) {
    if AnyObject(&answer.given).kind_name() != Some(KindName::Service) {
        return;
    }
    let (Some(live), Ok(result)) = (&answer.live, &answer.result) else {
        return;
    };

    let known = [claims_of(live), claims_of(&answer.given)].concat();
    if claims_of(result).iter().any(|claim| !known.contains(claim)) {
        plan.note(format!(
            "{} may get other node ports or addresses than those shown",
            title_of(live)
        ));
    }
}
