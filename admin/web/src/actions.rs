//! What the forms of an object's page do: scale, restart, delete, and edit with a plan.
//!
//! Each is a POST, which the gate lets in only from this site, and names the uid that the page
//! showed, so that it cannot hit a later object of the same name.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use http::header::CONTENT_TYPE;
use k8s_openapi::jiff::Timestamp;
use kontiki_admin::api::{self, Failure};
use kontiki_admin::manifest;
use kontiki_control::history::delta::{essence, mask};
use kontiki_control::plan::{Edit, Plan};
use kontiki_schema::typed;
use kube::Client;
use serde_json::{Value, json};

use super::target::Target;

/// The status of a busy object changes between the read and the write.
const SAVE_ATTEMPTS: usize = 4;

#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    Scale(u32),
    Restart,
    Delete,
}

pub(super) async fn act(
    client: &Client,
    target: &Target,
    uid: &str,
    action: Action,
) -> Result<(), Failure> {
    let path = target.path()?;
    let uid = Some(uid).filter(|uid| !uid.is_empty());
    let patch = |subresource: &str| {
        let request = http::Request::patch(format!("{path}{subresource}?fieldManager=kontiki-ui"));
        request.header(CONTENT_TYPE, "application/merge-patch+json")
    };

    let (request, body) = match action {
        Action::Scale(replicas) => (
            patch("/scale"),
            json!({"metadata": {"uid": uid}, "spec": {"replicas": replicas}}),
        ),
        Action::Restart => {
            // As `kubectl rollout restart`, but with fractions, so that each restart counts.
            let annotations =
                json!({"kubectl.kubernetes.io/restartedAt": Timestamp::now().to_string()});
            let template = json!({"metadata": {"annotations": annotations}});
            (
                patch(""),
                json!({"metadata": {"uid": uid}, "spec": {"template": template}}),
            )
        }
        Action::Delete => (
            http::Request::delete(&path).header(CONTENT_TYPE, "application/json"),
            json!({"preconditions": {"uid": uid}, "propagationPolicy": "Background"}),
        ),
    };
    api::send::<Value>(client, request, body.to_string().into_bytes())
        .await
        .map(drop)
}

/// What an editor shows of an object.
pub(super) fn editable(live: &Value) -> Value {
    let mut shown = essence(live);
    mask(false, &mut shown, &mut Value::Null);
    shown
}

/// The content of an editor.
pub(super) struct Draft {
    /// The JSON with which it was opened.
    pub shown: String,
    pub text: String,
    /// The uid of the object that was opened.
    pub uid: String,
}

impl Draft {
    pub(super) fn of(live: &Value) -> Self {
        let shown = editable(live);
        Self {
            text: kontiki_schema::yaml::to_string(&shown),
            shown: shown.to_string(),
            uid: typed::metadata(live).uid().to_owned(),
        }
    }

    fn edit(&self) -> Result<Edit, Failure> {
        let shown: Value = serde_json::from_str(&self.shown).map_err(invalid)?;
        let [edited] =
            <[Value; 1]>::try_from(manifest::values(self.text.as_bytes()).map_err(invalid)?)
                .map_err(|objects| {
                    invalid(format!(
                        "the text has {} objects instead of one",
                        objects.len()
                    ))
                })?;

        for field in [
            "/apiVersion",
            "/kind",
            "/metadata/name",
            "/metadata/namespace",
        ] {
            if edited.pointer(field) != shown.pointer(field) {
                return Err(invalid(format!(
                    "{} cannot be changed",
                    field[1..].replace('/', ".")
                )));
            }
        }
        Ok(Edit { shown, edited })
    }

    /// Plans the draft, and returns the plan with the fingerprint of the object for which it holds.
    pub(super) async fn plan(
        &self,
        client: &Client,
        target: &Target,
    ) -> Result<(Plan, String), Failure> {
        let live = target.get(client, &self.uid).await?;
        Ok((self.edit()?.plan(client).await?, fingerprint(&live)))
    }

    pub(super) async fn save(
        &self,
        client: &Client,
        target: &Target,
        planned: &str,
    ) -> Result<(), Failure> {
        let edit = self.edit()?;
        let mut attempt = 1;
        loop {
            let live = target.get(client, &self.uid).await?;
            if fingerprint(&live) != planned {
                return Err(invalid(
                    "it has changed since the plan was made, so nothing was saved; plan again",
                ));
            }

            match edit
                .save(client, typed::metadata(&live).resource_version())
                .await
            {
                // The fingerprint decides on the next attempt whether the conflicting write
                // matters.
                Err(kube::Error::Api(status)) if status.code == 409 && attempt < SAVE_ATTEMPTS => {
                    attempt += 1
                }
                saved => return Ok(saved?),
            }
        }
    }
}

/// Unlike the resource version, it stays while only the status changes.
fn fingerprint(live: &Value) -> String {
    let mut hasher = DefaultHasher::new();
    (typed::metadata(live).uid(), essence(live).to_string()).hash(&mut hasher);
    format!("{:x}", hasher.finish())
}

pub(super) fn invalid(message: impl ToString) -> Failure {
    Failure {
        code: Some(http::StatusCode::UNPROCESSABLE_ENTITY.as_u16()),
        message: message.to_string(),
    }
}
