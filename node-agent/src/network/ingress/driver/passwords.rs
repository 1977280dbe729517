//! Keeps the users of basic authentication current, and tells an Ingress what is wrong with its
//! Secret.

use std::sync::Arc;

use kontiki_rules::ingress::{Access, BasicAuth};
use kube::Client;
use tokio::sync::watch;

use super::Served;
use super::secrets::{SecretPoller, Secrets};
use crate::network::ingress::passwords::{Passwords, UserLists};
use crate::network::problems::{Problem, Problems};

/// Never returns.
pub(super) async fn keep(
    client: Client,
    served: watch::Receiver<Arc<Served>>,
    published: watch::Sender<Passwords>,
    mut problems: Problems,
) {
    let names = |served: &Served| {
        served
            .ingresses
            .iter()
            .filter_map(|ingress| Access::of(ingress).basic)
            .map(|auth| auth.secret)
            .collect()
    };
    let publish = |served: &Served, secrets: &Secrets<UserLists>| {
        published.send_replace(secrets.known.clone());
        served.report(&mut problems, |ingress| {
            let basic = Access::of(ingress).basic;
            Vec::from_iter(basic.and_then(|auth| problem(&auth, secrets)))
        });
    };

    SecretPoller::new(client, |secret| Ok(UserLists::new(secret)))
        .keep(served, names, publish)
        .await;
}

fn problem(auth: &BasicAuth, secrets: &Secrets<UserLists>) -> Option<Problem> {
    let why = match secrets
        .known
        .get(&auth.secret)
        .map(|lists| lists.users(auth))
    {
        None => secrets.problems.get(&auth.secret)?.why(),
        Some(None) => "it has no key auth",
        Some(Some(users)) => users.problem.as_deref()?,
    };
    Some(Problem {
        reason: "InvalidAuthSecret",
        message: format!("auth-secret {}: {why}", auth.secret.1),
    })
}
