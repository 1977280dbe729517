//! Keeps the users of basic authentication current, and tells an Ingress what is wrong with its
//! Secret.

use std::sync::Arc;

use kontiki_rules::ingress::{Access, BasicAuth};
use tokio::sync::watch;

use super::Served;
use super::secrets::{SecretPoller, Secrets};
use crate::network::ingress::passwords::UserLists;
use crate::network::problems::{Problem, Problems};

/// Never returns.
pub(super) async fn keep(
    poller: SecretPoller<'_>,
    served: watch::Receiver<Arc<Served>>,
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
    let report = |served: &Served, secrets: &Secrets<UserLists>| {
        served.report(&mut problems, |ingress| {
            let basic = Access::of(ingress).basic;
            Vec::from_iter(basic.and_then(|auth| problem(&auth, secrets)))
        });
    };

    let parse = |secret: &_| Ok(UserLists::new(secret));
    poller.keep(served, names, parse, report).await;
}

fn problem(auth: &BasicAuth, secrets: &Secrets<UserLists>) -> Option<Problem> {
    let why = match secrets
        .known
        .get(&auth.secret)
        .map(|known| known.content.users(auth))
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
