//! `kontiki plan`: what applying some objects would do, without doing it.
//!
//! It infers the [`tool`] that will apply each object, and the API server judges that tool's
//! [`request`] in a [`dry_run`]. The results go into a copy of the cluster ([`sandbox`]), on which
//! the real controllers and the real scheduler run until they have nothing left to do
//! ([`simulation`]). Pods become ready at once there, and never end.

mod copy;
mod dry_run;
mod edit;
pub(crate) mod helm;
pub mod rehearsal;
mod request;
mod sandbox;
mod simulation;
mod submission;
#[cfg(test)]
mod tests;
mod tool;

use futures::future::BoxFuture;
use kontiki_informers::resource::Resource;
use kontiki_kinds::catalog::json_fields::text;
use kontiki_rules::keywords::KindName;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed;
use kube::Client;
use serde::Serialize;
use serde_json::{Value, json};

use self::copy::Scope;
use self::dry_run::{Answer, Refusal};
pub use self::edit::Edit;
use self::sandbox::{Sandbox, built_in};
use self::simulation::Simulation;
pub use self::tool::Tool;
use crate::history::delta::{essence, mask};
use crate::object::AnyObject;
use crate::secrets;

/// How the objects will be applied.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The namespace for objects that name none.
    pub namespace: String,
    /// Whether a flag has given the namespace. kubectl then refuses other namespaces.
    pub is_namespace_given: bool,
    /// `None` infers it.
    pub tool: Option<Tool>,
    /// The manager for server-side apply.
    pub field_manager: Option<String>,
    pub force_conflicts: bool,
    /// The Helm release in `namespace`.
    pub release: Option<String>,
    /// Whether the input has the comments of `helm template`.
    pub is_rendered_by_helm: bool,
}

#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Plan {
    /// The commands whose effect this is.
    pub tools: Vec<String>,
    pub objects: Vec<Planned>,
    pub workloads: Vec<Workload>,
    /// What would be refused, or stay pending.
    pub problems: Vec<String>,
    /// What could not be checked.
    pub notes: Vec<String>,
    /// Whether there may be new pods, and the user may not read the nodes that they have to fit.
    pub is_fit_unknown: bool,
    /// Why the pods could not be foreseen.
    pub failure: Option<String>,
}

impl Plan {
    fn note(&mut self, note: String) {
        add_once(&mut self.notes, note);
    }
}

fn add_once(lines: &mut Vec<String>, line: String) {
    if !lines.contains(&line) {
        lines.push(line);
    }
}

/// An object of the input. Both versions are masked.
#[derive(Clone, Debug, Serialize)]
pub struct Planned {
    /// `Deployment shop/web`.
    pub title: String,
    /// `null` for a new object.
    pub before: Value,
    /// `null` for one that Helm deletes.
    pub after: Value,
    /// One of [`Plan::tools`].
    pub tool: String,
    pub changes: bool,
}

/// What happens to the pods of one controller, or to a pod without one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Workload {
    pub title: String,
    pub created: Vec<Placement>,
    pub deleted: Vec<Placement>,
    /// The preempted pods, with the workloads that they make room for.
    pub preempted: Vec<(Placement, String)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Placement {
    pub pod: String,
    pub node: Option<String>,
}

/// Who would refuse an object of the input, and why.
#[derive(Debug, thiserror::Error)]
enum Refused {
    /// The API server has refused the dry run, or the tool would not send it.
    #[error("{0}")]
    DryRun(String),
    /// It fails only after the objects before it, as for a quota.
    #[error(transparent)]
    Sandbox(#[from] ApiError),
}

/// `namespace` is for objects that name none.
///
/// # Errors
/// If the API server cannot be asked.
pub fn plan<'a>(
    client: &'a Client,
    objects: Vec<Value>,
    namespace: &'a str,
) -> BoxFuture<'a, kube::Result<Plan>> {
    let options = Options {
        namespace: namespace.to_owned(),
        ..Options::default()
    };
    plan_with(client, objects, options)
}

/// # Errors
/// If the API server cannot be asked.
#[inline(never)]
pub fn plan_with(
    client: &Client,
    objects: Vec<Value>,
    options: Options,
) -> BoxFuture<'_, kube::Result<Plan>> {
    // An `async fn` is compiled in the crate that awaits it: this one would be optimised for speed
    // with the program.
    Box::pin(async move {
        let mut plan = Plan::default();
        let given: Vec<Value> = objects
            .iter()
            .filter(|object| is_secret(object))
            .cloned()
            .collect();

        let answers = submission::submit_all(client, objects, &options, &mut plan).await;
        let answers = answers.map_err(|error| without_values(error, &given))?;
        forecast(client, answers, plan).await
    })
}

async fn forecast(client: &Client, answers: Vec<Answer>, mut plan: Plan) -> kube::Result<Plan> {
    let mut sandbox = copy::of_readable(client, &answers, &mut plan).await?;
    // The copy is the starting point: only the input may set controllers to work.
    sandbox.changes.clear();

    let mut deleted = Vec::new();
    for answer in &answers {
        add_once(&mut plan.tools, answer.applier.description());
        match carry_out(&mut sandbox, answer, &mut plan) {
            Ok(result) => {
                if result.is_null() {
                    deleted.extend(answer.resource.as_ref().zip(answer.live.as_ref()));
                }
                plan.objects.push(planned(answer, &result));
            }
            Err(why) => plan.problems.push(problem(answer, &why.to_string())),
        }
    }

    if plan.failure.is_none() {
        let mut simulation = Simulation::new(&mut sandbox);
        for (resource, live) in deleted {
            simulation.delete(resource, live);
        }
        simulation.run(&mut plan);
    }
    plan.is_fit_unknown = sandbox.scope == Scope::Namespaces && may_add_pods(&plan, &answers);

    hide_values(&mut plan, &answers);
    Ok(plan)
}

/// A copy without nodes shows no pods of a DaemonSet.
fn may_add_pods(plan: &Plan, answers: &[Answer]) -> bool {
    let is_daemon_set = |answer: &Answer| answer.resource.as_ref() == Some(&Resource::DAEMON_SET);
    plan.workloads.iter().any(|one| !one.created.is_empty())
        || answers
            .iter()
            .any(|one| is_daemon_set(one) && one.changes())
}

/// The last step of every plan, so that it does not matter who has written a message.
fn hide_values(plan: &mut Plan, answers: &[Answer]) {
    let (hidden, public): (Vec<&Answer>, Vec<&Answer>) =
        answers.iter().partition(|answer| answer.is_of_secret());
    let public: String = public
        .iter()
        .map(|answer| answer.given.to_string())
        .chain(hidden.iter().map(|answer| title_of(&answer.given)))
        .collect();
    let versions = hidden
        .iter()
        .flat_map(|answer| answer.live.iter().chain([&answer.given]));
    let values = secrets::Values::distinct(versions, public);

    for message in plan
        .problems
        .iter_mut()
        .chain(&mut plan.notes)
        .chain(&mut plan.failure)
    {
        *message = values.hidden_in(message);
    }
}

/// A webhook chooses the code of its refusal, which may be one that ends the plan.
fn without_values(error: kube::Error, given: &[Value]) -> kube::Error {
    match error {
        kube::Error::Api(mut status) if !given.is_empty() => {
            let given: Vec<&Value> = given.iter().collect();
            status.message = secrets::redacted(&status.message, &given);
            status.details = None;
            kube::Error::Api(status)
        }
        other => other,
    }
}

fn is_secret(object: &Value) -> bool {
    AnyObject(object).kind_name() == Some(KindName::Secret)
}

impl Answer {
    fn changes(&self) -> bool {
        match (&self.live, &self.result) {
            (Some(live), Ok(result)) => essence(live) != essence(result),
            _ => true,
        }
    }

    fn is_of_secret(&self) -> bool {
        is_secret(&self.given)
    }
}

fn planned(answer: &Answer, result: &Value) -> Planned {
    let mut before = answer.live.as_ref().map(essence).unwrap_or_default();
    // Defaults would bury what the file says.
    let mut after = essence(if answer.live.is_some() {
        result
    } else {
        &answer.given
    });

    // kubectl's copy is no change, but a Secret's values are compared before they are hidden.
    mask(false, &mut before, &mut after);
    let changes = before != after;
    mask(answer.is_of_secret(), &mut before, &mut after);

    Planned {
        title: title_of(&answer.given),
        before,
        after,
        tool: answer.applier.description(),
        changes,
    }
}

fn problem(answer: &Answer, why: &str) -> String {
    let versions = [&answer.given, answer.live.as_ref().unwrap_or(&Value::Null)];
    let why = if answer.is_of_secret() {
        &secrets::redacted(why, &versions)
    } else {
        why
    };
    format!("{} would be refused: {why}", title_of(&answer.given))
}

/// Puts an object into the sandbox. Returns it as it would be stored.
fn carry_out(sandbox: &mut Sandbox, answer: &Answer, plan: &mut Plan) -> Result<Value, Refused> {
    let namespace = typed::metadata(&answer.given).namespace();
    let known = answer
        .resource
        .as_ref()
        .and_then(|resource| Some((resource, built_in(resource)?)));

    let result = match &answer.result {
        Ok(result) => result,
        Err(Refusal::Final(why)) => return Err(Refused::DryRun(why.clone())),
        Err(Refusal::Premature {
            needs,
            is_planned,
            estimate,
        }) => {
            if *is_planned {
                plan.note(format!(
                    "the server could not judge the objects that need {needs}"
                ));
            } else {
                add_once(&mut plan.problems, format!("{needs} does not exist"));
                // Go on as if the namespace existed, to find the other problems too.
                if !sandbox.has_namespace(namespace) {
                    let object = json!({"metadata": {"name": namespace}});
                    sandbox.create(&Resource::NAMESPACE, "", object)?;
                }
            }

            if let (Some((resource, _)), None) = (known, &answer.live) {
                return sandbox
                    .create(resource, namespace, estimate.clone())
                    .map_err(Refused::Sandbox);
            }
            estimate
        }
    };

    if let Some((resource, kind)) = known
        && answer.changes()
        && !result.is_null()
    {
        sandbox.check_quota(kind, answer.live.as_ref(), result)?;
        sandbox.put(resource, result.clone());
    }
    Ok(result.clone())
}

fn title_of(object: &Value) -> String {
    let metadata = typed::metadata(object);
    let name = if metadata.name().is_empty() {
        metadata.generate_name()
    } else {
        metadata.name()
    };
    title(text(object, "/kind"), metadata.namespace(), name)
}

fn title(kind: &str, namespace: &str, name: &str) -> String {
    if namespace.is_empty() {
        format!("{kind} {name}")
    } else {
        format!("{kind} {namespace}/{name}")
    }
}
