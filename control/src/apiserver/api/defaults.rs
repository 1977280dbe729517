//! The default roles and bindings, in addition to the stored ones, while a server starts.

use kontiki_kinds::admission::View;
use serde_json::Value;

use super::Api;
use crate::auth::authorization::defaults;

pub(super) struct WithDefaults<'a>(pub(super) &'a Api);

impl View for WithDefaults<'_> {
    fn get(&self, group: &str, resource: &str, namespace: Option<&str>, name: &str) -> Option<Value> {
        View::get(self.0, group, resource, namespace, name)
    }

    fn list(&self, group: &str, resource: &str, namespace: Option<&str>) -> Vec<Value> {
        let defaults = defaults::objects().into_iter().filter(|each| each.resource == resource).map(|each| each.object);
        defaults.chain(View::list(self.0, group, resource, namespace)).collect()
    }
}
