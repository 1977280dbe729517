//! Keeps two schedulers, such as those of an old and a new leader, from giving one device away twice.
//!
//! A resourceVersion protects one claim, but an allocation depends on all of them. So a scheduler
//! first begins an epoch: it writes a Lease, and then lists the claims. Its allocations and their
//! bindings commit only while the Lease has that version. A write of an earlier epoch is therefore
//! either in the list, or fails. A new epoch also settles a write whose outcome is unknown.

use http::Method;
use k8s_openapi::api::resource::v1::ResourceClaim;
use kontiki_informers::action::Failure;
use kontiki_informers::codec::Codec;
use kontiki_informers::request::{JSON, request};
use kontiki_informers::resource::{Resource, Target};
use kontiki_schema::typed;
use kube::Client;
use serde_json::{Value, json};

pub const LEASE_NAMESPACE: &str = "kube-system";
pub const LEASE: &str = "kontiki-device-allocator";
/// Query parameter of a create, update or patch, which then conflicts unless the Lease still has
/// this resourceVersion.
pub const PARAMETER: &str = "kontiki.allocatorEpoch";

const APPLY_PATCH: &str = "application/apply-patch+yaml";

/// The resourceVersion of the Lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Epoch(u64);

pub(crate) struct Begun {
    pub epoch: Epoch,
    pub claims: Vec<ResourceClaim>,
    /// The resourceVersion of the list.
    pub listed_at: u64,
}

impl Epoch {
    /// `holder` must be new, or the Lease would keep its version.
    pub(crate) async fn begin(client: &Client, holder: String) -> Result<Begun, Failure> {
        let lease = json!({
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": {"name": LEASE},
            "spec": {"holderIdentity": holder},
        });
        let path = Target::new(Resource::LEASE, LEASE_NAMESPACE, LEASE).path();
        let path = format!("{path}?fieldManager=kube-scheduler&force=true");
        let lease = request(client, Method::PATCH, &path, Some(&lease), APPLY_PATCH).await?;

        let path = Resource::RESOURCE_CLAIM.path("");
        let list = request(client, Method::GET, &path, None, JSON).await?;
        // The watch skips a claim that cannot be decoded, too.
        let claims = list["items"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|claim| Codec::from_value(claim).ok());

        Ok(Begun {
            epoch: Self(version(&lease)?),
            claims: claims.collect(),
            listed_at: version(&list)?,
        })
    }

    pub(crate) fn guard(self, path: &str) -> String {
        format!("{path}?{PARAMETER}={}", self.0)
    }

    /// Whether a scheduler whose write has failed like this needs a new epoch.
    pub(crate) fn is_ended_by(failure: &Failure) -> bool {
        match failure {
            Failure::Conflict(message) | Failure::NotFound(message) => {
                message.contains(&format!("leases.coordination.k8s.io {LEASE:?}"))
            }
            other => other.is_outcome_unknown(),
        }
    }
}

fn version(object: &Value) -> Result<u64, Failure> {
    let text = typed::metadata(object).resource_version();
    text.parse()
        .map_err(|_| Failure::NoResponse(format!("invalid resourceVersion {text:?}")))
}
