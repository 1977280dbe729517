//! Names the claims whose data a backup lacks.

use kontiki_admin::{api, local};
use serde::Deserialize;

use super::limits::{CLAIMS_NAMED_MAX, CLAIMS_TIMEOUT};

#[derive(Deserialize)]
struct Volumes {
    items: Vec<Volume>,
}

#[derive(Deserialize)]
struct Volume {
    spec: Spec,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    claim_ref: Option<Claim>,
}

#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
struct Claim {
    #[serde(default)]
    namespace: String,
    #[serde(default)]
    name: String,
}

/// Returns the sentence that names the claims. There is none without claims, or if the API does not
/// answer: a backup needs no quorum.
pub(crate) async fn uncovered(server: &local::Server) -> Option<String> {
    let client = server.api().await.ok()?;
    let listing = api::get::<Volumes>(&client, "/api/v1/persistentvolumes");
    let volumes = tokio::time::timeout(CLAIMS_TIMEOUT, listing)
        .await
        .ok()?
        .ok()?;

    let claims = volumes.items.into_iter().filter_map(|it| it.spec.claim_ref);
    sentence(claims.collect())
}

fn sentence(mut claims: Vec<Claim>) -> Option<String> {
    if claims.is_empty() {
        return None;
    }

    claims.sort();
    let named = claims.iter().take(CLAIMS_NAMED_MAX);
    let names: Vec<_> = named
        .map(|it| format!("{}/{}", it.namespace, it.name))
        .collect();

    let more = match claims.len() - names.len() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    Some(format!(
        "The backup lacks the data in these claims: {}{more}. Save it with restic or Velero.",
        names.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claims(count: usize) -> Vec<Claim> {
        let claim = |number| Claim {
            namespace: "shop".to_owned(),
            name: format!("data-{number}"),
        };
        (0..count).rev().map(claim).collect()
    }

    #[test]
    fn the_first_claims_are_named_and_the_others_counted() {
        assert_eq!(sentence(claims(0)), None);

        let few = sentence(claims(2)).unwrap();
        assert!(few.contains(": shop/data-0, shop/data-1. "), "{few}");
        let many = sentence(claims(CLAIMS_NAMED_MAX + 3)).unwrap();
        assert!(many.contains(" and 3 more. "), "{many}");
    }
}
