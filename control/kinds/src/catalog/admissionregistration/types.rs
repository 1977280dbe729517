//! What webhooks, policies and bindings say in strings. Validation and admission both read them.

use kontiki_rules::keywords;

keywords! {
    /// Whether a rule also covers writes to other versions of its resources.
    pub(crate) enum MatchPolicy {
        Equivalent,
        Exact,
    }

    /// What a binding does about a violation of its policy.
    pub(crate) enum ValidationAction {
        Audit,
        Deny,
        Warn,
    }

    /// What a binding does if it finds no parameters.
    pub(crate) enum NotFoundAction {
        Deny,
        Allow,
    }

    /// The form in which a mutation describes its change.
    pub(crate) enum PatchType {
        ApplyConfiguration,
        JsonPatch = "JSONPatch",
    }
}
