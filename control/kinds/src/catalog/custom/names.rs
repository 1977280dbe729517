//! Which names a definition gets: each only once per group, first come, first served.

use std::collections::BTreeSet;

use kontiki_schema::typed::apiextensions_v1::{
    CustomResourceDefinition, CustomResourceDefinitionNames,
};
use serde_json::{Map, Value};

use super::conditions::{self, is_true};
use super::invalid_ca_bundle;

/// The names in use in a group.
#[derive(Debug, Default)]
pub struct UsedNames {
    resources: BTreeSet<String>,
    kinds: BTreeSet<String>,
}

impl UsedNames {
    /// `accepted` are the `acceptedNames` of the group's definitions.
    pub fn of<'a>(accepted: impl Iterator<Item = &'a Value>) -> Self {
        let mut used = Self::default();
        for names in accepted.map(CustomResourceDefinitionNames::of) {
            let resources = [names.plural(), names.singular()]
                .into_iter()
                .chain(names.short_names());
            used.resources.extend(resources.map(str::to_owned));
            used.kinds
                .extend([names.kind(), names.list_kind()].map(str::to_owned));
        }
        used
    }
}

/// Whether a definition has all the names that it requests, and is served.
pub fn is_settled(definition: &Value) -> bool {
    let view = CustomResourceDefinition::of(definition);
    view.spec().names() == view.status().accepted_names()
        && is_true(definition, "NamesAccepted")
        && is_true(definition, "Established")
        && conditions::shows_approval(definition)
}

/// Accepts the requested names that are free, and sets the conditions: `NamesAccepted`,
/// `Established`, and that of the approval.
pub fn accept(definition: &mut Value, used: &UsedNames, now: &str) {
    conditions::set_approval(definition, now);

    let view = CustomResourceDefinition::of(definition);
    let requested = view.spec().names().json().clone();
    let accepted = view.status().accepted_names().json().clone();
    let mut names: Map<String, Value> = accepted.as_object().cloned().unwrap_or_default();
    let mut conflict = None;
    let checks = [
        ("plural", "PluralConflict", &used.resources),
        ("singular", "SingularConflict", &used.resources),
        ("shortNames", "ShortNamesConflict", &used.resources),
        ("kind", "KindConflict", &used.kinds),
        ("listKind", "ListKindConflict", &used.kinds),
    ];

    for (field, reason, used) in checks {
        match in_use(&requested[field], &accepted[field], used) {
            Some(message) => conflict = Some((reason, message)),
            None => copy(&requested, field, &mut names),
        }
    }
    // Categories are shared, so they cannot conflict.
    copy(&requested, "categories", &mut names);
    CustomResourceDefinition::edit(definition)
        .status()
        .create()
        .accepted_names()
        .set_json(Value::Object(names));

    let Some((reason, message)) = conflict else {
        conditions::set(
            definition,
            "NamesAccepted",
            "True",
            "NoConflicts",
            "no conflicts found",
            now,
        );
        if !is_true(definition, "Established") {
            establish(definition, now);
        }
        return;
    };

    conditions::set(definition, "NamesAccepted", "False", reason, &message, now);
    // A kind that is established stays so, under the names that it has.
    if conditions::find(definition, "Established").is_none() {
        conditions::set(
            definition,
            "Established",
            "False",
            "NotAccepted",
            "not all names are accepted",
            now,
        );
    }
}

fn establish(definition: &mut Value, now: &str) {
    let (status, reason, message) = match invalid_ca_bundle(definition) {
        Some(_) => (
            "False",
            "InvalidCABundle",
            "The conversion webhook CABundle is invalid",
        ),
        None => (
            "True",
            "InitialNamesAccepted",
            "the initial names have been accepted",
        ),
    };
    conditions::set(definition, "Established", status, reason, message, now);
}

fn copy(from: &Value, field: &str, to: &mut Map<String, Value>) {
    match from.get(field) {
        Some(value) => to.insert(field.to_owned(), value.clone()),
        None => to.shift_remove(field),
    };
}

/// Says which of the requested names others have. One's own names are free.
fn in_use(requested: &Value, accepted: &Value, used: &BTreeSet<String>) -> Option<String> {
    if requested == accepted {
        return None;
    }

    let is_own = |name: &str| {
        accepted
            .as_array()
            .is_some_and(|own| own.iter().any(|own| own == name))
    };
    let names = requested
        .as_array()
        .map_or(std::slice::from_ref(requested), Vec::as_slice);
    let taken = names
        .iter()
        .filter_map(Value::as_str)
        .filter(|name| !is_own(name) && used.contains(*name));
    let messages: Vec<String> = taken
        .map(|name| format!("{name:?} is already in use"))
        .collect();

    match messages.as_slice() {
        [] => None,
        [one] => Some(one.clone()),
        several => Some(format!("[{}]", several.join(", "))),
    }
}
