//! `kontiki why`: what is wrong with an application, and where the scheduler can place a pod.

use anyhow::{Result, anyhow, bail};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kontiki_admin::api::{self, Access};
use kontiki_admin::diagnosis::{Cause, Diagnosis, Finding, Name, diagnose, kind_named};
use kontiki_admin::diff::print;
use kontiki_admin::net;
use kontiki_rules::keywords::{Keyword, KindName};
use kontiki_rules::text::escaped;
use kontiki_scheduler::explain::explain;
use kontiki_scheduler::io::{read_cluster, read_pod};
use kube::Client;

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Arguments {
    /// A workload, Service, Ingress or claim, such as deployment/web. A name alone is a pod, for
    /// which each node is judged too [default: all in the namespace].
    #[arg(value_name = "[KIND/]NAME")]
    object: Option<String>,
    #[command(flatten)]
    access: Access,
    /// All that is broken in the cluster.
    #[arg(short = 'A', long, conflicts_with_all = ["namespace", "object"])]
    all_namespaces: bool,
}

pub fn run(arguments: &Arguments) -> Result<()> {
    net::current_thread()?.block_on(async {
        let (client, namespace) = arguments.access.connect().await?;
        match arguments
            .object
            .as_deref()
            .map(|object| object.split_once('/').ok_or(object))
        {
            None if arguments.all_namespaces => everything(&client, "").await,
            None => everything(&client, &namespace).await,
            Some(Ok((kind, name))) => object(&client, kind, &namespace, name).await,
            Some(Err(name)) => pod(&client, &namespace, name).await,
        }
    })
}

async fn everything(client: &Client, namespace: &str) -> Result<()> {
    let diagnosis = diagnose(client, namespace).await?;
    let is_here = |finding: &&Finding| {
        let Name {
            kind,
            namespace: own,
            name,
        } = &finding.object;
        namespace.is_empty()
            || own == namespace
            || (KindName::Namespace.is(kind) && name == namespace)
            || finding.cause == Cause::DeadWebhook
    };

    let place = if namespace.is_empty() {
        "the cluster".to_owned()
    } else {
        format!("the namespace {namespace}")
    };
    show(
        &diagnosis,
        diagnosis.findings().filter(is_here).collect(),
        &format!("in {place}"),
    );
    Ok(())
}

async fn object(client: &Client, kind: &str, namespace: &str, name: &str) -> Result<()> {
    let Some((kind, collection, is_namespaced)) = kind_named(kind) else {
        bail!(
            "{:?} is no pod, workload, Service, Ingress or claim; `kontiki why` alone \
             also shows stuck finalizers of other kinds",
            kind
        );
    };
    let own = if is_namespaced { namespace } else { "" };
    // Fails for a mistyped name, with which nothing would be found wrong.
    let _: serde_json::Value = api::get(client, &api::object_path(collection, own, name)).await?;

    let diagnosis = diagnose(
        client,
        if KindName::Namespace.is(kind) {
            name
        } else {
            own
        },
    )
    .await?;
    let object = Name::new(kind, own, name);
    show(
        &diagnosis,
        diagnosis.about(&object).collect(),
        &format!("with {object}"),
    );
    Ok(())
}

fn show(diagnosis: &Diagnosis, findings: Vec<&Finding>, place: &str) {
    let texts: Vec<_> = findings
        .iter()
        .map(|finding| finding.text(Timestamp::now()))
        .collect();
    if texts.is_empty() {
        print(format!("Found nothing wrong {}.\n", escaped(place)))
    } else {
        print(texts.join("\n"))
    }
    if !diagnosis.unread.is_empty() {
        eprintln!(
            "Not checked, because you may not list them: {}.",
            diagnosis.unread.join(", ")
        );
    }
}

async fn pod(client: &Client, namespace: &str, name: &str) -> Result<()> {
    let pod: Pod = read_pod(client, namespace, name).await.map_err(plain)?;
    let diagnosis = diagnose(client, namespace).await?;
    let object = Name::new("Pod", namespace, name);
    let finding = diagnosis.about(&object).next();

    let placement = match (read_cluster(client).await, finding) {
        (Ok(mut cluster), _) => format!("{}\n", explain(&mut cluster, &pod)),
        // The finding is of use even to someone who may not read the whole cluster.
        (Err(_), Some(_)) => String::new(),
        (Err(kube::Error::Api(status)), None) if status.code == 403 => {
            show(&diagnosis, Vec::new(), &format!("with {object}"));
            return Ok(());
        }
        (Err(error), None) => return Err(plain(error)),
    };

    let now = Timestamp::now();
    print(match finding {
        // The nodes say it better.
        Some(finding) if finding.cause == Cause::NoRoom && !placement.is_empty() => {
            placement
                + &finding
                    .undoable()
                    .map(|_| finding.change_text(now))
                    .unwrap_or_default()
        }
        Some(finding) => format!("{}\n{placement}", finding.text(now)),
        None => placement,
    });
    Ok(())
}

/// Keeps only the API server's message, without the whole Status.
pub fn plain(error: kube::Error) -> anyhow::Error {
    match error {
        kube::Error::Api(status) => anyhow!(escaped(&status.message).into_owned()),
        other => other.into(),
    }
}
