//! The address of one object, in the API and in the web view.

use kontiki_admin::api::{self, Failure};
use kontiki_admin::diagnosis::{Name, kind_named};
use kontiki_control::history::Subject;
use kontiki_schema::typed;
use kube::Client;
use serde_json::Value;

#[derive(Clone, Debug)]
pub(super) struct Target {
    /// `v1/services` or `apps/v1/deployments`.
    pub collection: String,
    pub namespace: String,
    pub name: String,
}

pub(super) const PODS: &str = "v1/pods";

impl Target {
    pub(super) fn new(collection: &str, namespace: &str, name: &str) -> Self {
        Self {
            collection: collection.to_owned(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }

    /// Makes the target for an object of a kind that a diagnosis reads.
    pub(super) fn of(
        Name {
            kind,
            namespace,
            name,
        }: &Name,
    ) -> Self {
        Self::new(
            kind_named(kind).map_or("", |(_, collection, _)| collection),
            namespace,
            name,
        )
    }

    /// Fails if a part is missing. That could be the path of a collection, such as all Secrets.
    pub(super) fn path(&self) -> Result<String, Failure> {
        let has_kind =
            self.collection.contains('/') && !self.collection.split('/').any(str::is_empty);
        if !has_kind || self.name.is_empty() {
            return Err(Failure {
                code: Some(http::StatusCode::BAD_REQUEST.as_u16()),
                message: "the address needs the kind and the name of one object".to_owned(),
            });
        }
        Ok(api::object_path(
            &self.collection,
            &self.namespace,
            &self.name,
        ))
    }

    /// Fails if the object is not the one with the `uid` that a page has shown. An empty one is any.
    pub(super) async fn get(&self, client: &Client, uid: &str) -> Result<Value, Failure> {
        let object = api::get(client, &self.path()?).await?;
        if !["", typed::metadata(&object).uid()].contains(&uid) {
            return Err(Failure {
                code: Some(http::StatusCode::CONFLICT.as_u16()),
                message: format!(
                    "{} has been deleted, and another object has its name now",
                    self.name
                ),
            });
        }
        Ok(object)
    }

    /// Returns the link to the target's page.
    pub(super) fn link(&self) -> String {
        match self.collection.as_str() {
            PODS => format!(
                "/pods/{}/{}",
                api::encoded(&self.namespace),
                api::encoded(&self.name)
            ),
            _ => self.link_to("/object", &[]),
        }
    }

    pub(super) fn link_to(&self, page: &str, more: &[(&str, &str)]) -> String {
        let own = [
            ("kind", &*self.collection),
            ("namespace", &self.namespace),
            ("name", &self.name),
        ];
        api::with_query(page, &[&own, more].concat())
    }

    pub(super) fn subject(&self) -> Subject {
        let resource = match self.collection.split('/').collect::<Vec<_>>()[..] {
            [group, _, plural] => format!("{plural}.{group}"),
            [_, plural] => plural.to_owned(),
            _ => String::new(),
        };
        Subject {
            resource,
            namespace: self.namespace.clone(),
            name: self.name.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_target_is_a_collection() {
        for (collection, name) in [
            ("v1/secrets", ""),
            ("v1", "secrets"),
            ("v1/", "secrets"),
            ("", "v1"),
        ] {
            assert!(
                Target::new(collection, "", name).path().is_err(),
                "{collection} {name}"
            );
        }
        assert_eq!(
            Target::new("v1/nodes", "", "a").path().unwrap(),
            "/api/v1/nodes/a"
        );
    }
}
