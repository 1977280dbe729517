//! The address of one object, in the API and in the web view.

use kontiki_admin::api;
use kontiki_admin::diagnosis::{Name, kind_named};
use kontiki_control::history::Subject;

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

    /// Of a kind that a diagnosis reads.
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

    pub(super) fn path(&self) -> String {
        api::object_path(&self.collection, &self.namespace, &self.name)
    }

    /// Of its page.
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
        let resource = match Vec::from_iter(self.collection.split('/'))[..] {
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
