//! Limits on what is decoded and patched, each with the effect of reaching it.

/// Size of all annotations together, as in Kubernetes. Server-side apply drops its copy of the last
/// applied configuration rather than exceed it.
pub(crate) const ANNOTATIONS_SIZE_MAX: usize = 256 << 10;
/// Typed objects among them, each of which grows by its defaults. More get 400.
pub(crate) const BODY_OBJECTS_MAX: usize = 50_000;
/// Values (strings, numbers, lists, objects) that a body may expand to, including aliases. More
/// get 400. The largest object that fits into the store has a quarter of this.
pub(crate) const BODY_VALUES_MAX: usize = 400_000;
/// What one expression may cost, in steps, as in Kubernetes. With more, the object is refused.
pub(crate) const CEL_CALL_COST_MAX: u64 = 1_000_000;
/// What all expressions for one object may cost, as in Kubernetes. With more, the object is
/// refused.
pub(crate) const CEL_COST_MAX: u64 = 10_000_000;
/// Nesting depth of an expression, including chains of operators other than `&&` and `||`. Deeper
/// ones do not compile.
pub(crate) const CEL_DEPTH_MAX: usize = 100;
/// Height of an expression's syntax tree, in which nested chains add up. Higher ones do not
/// compile.
pub(crate) const CEL_TREE_HEIGHT_MAX: usize = 250;
/// Estimated cost of a rule for all values that it may apply to, as in Kubernetes. With more, the
/// definition is refused.
pub(crate) const CEL_ESTIMATED_RULE_COST_MAX: u64 = 10_000_000;
/// The same for all rules of a schema.
pub(crate) const CEL_ESTIMATED_SCHEMA_COST_MAX: u64 = 100_000_000;
/// Larger expressions do not compile.
pub(crate) const CEL_EXPRESSION_SIZE_MAX: usize = 100_000;
/// Errors reported about one expression, as in cel-go. The rest are only counted.
pub(crate) const CEL_ISSUES_MAX: usize = 100;
/// Longer lines of an expression are not shown in its errors, as in cel-go.
pub(crate) const CEL_SHOWN_LINE_SIZE_MAX: usize = 16 << 10;
/// Parts of an inferred type, which each `map` can double. A larger type becomes `dyn`.
pub(crate) const CEL_TYPE_PARTS_MAX: usize = 256;
/// Longer results of a `messageExpression` are ignored, as in Kubernetes.
pub(crate) const CEL_MESSAGE_SIZE_MAX: usize = 5 << 10;
/// Counting the size of a value stops here. Handling such a value costs more than an expression
/// may.
pub(crate) const CEL_VALUE_SIZE_MAX: usize = 20_000_000;
/// What the JSONPath of a printer column may cost for one object: values visited, and bytes of
/// names and strings compared. With more, the cell is empty.
pub(crate) const COLUMN_COST_MAX: usize = 1_000_000;
/// Values that the JSONPath of a printer column may find on its way. With more, the cell is empty.
pub(crate) const COLUMN_VALUES_MAX: usize = 10_000;
/// JSON that defaults add to a custom resource. It then gets no more, and is too large to store.
pub(crate) const DEFAULTS_SIZE_MAX: usize = 2 << 20;
/// Field errors that the validation of a custom resource collects. It then still finds out whether
/// there are others, but not which.
pub(crate) const FIELD_ERRORS_FOUND_MAX: usize = 200;
/// Field errors listed in a 422. The rest are only counted.
pub(crate) const FIELD_ERRORS_MAX: usize = 100;
/// Longer field paths are truncated in messages.
pub(crate) const FIELD_PATH_SIZE_MAX: usize = 1024;
/// Bytes that the `copy` and `move` operations of a JSON patch may place. More get 413.
pub(crate) const JSON_PATCH_COPIED_SIZE_MAX: usize = 3 << 20;
/// List items that a JSON patch may shift by inserting or removing in front of them. More get 413.
pub(crate) const JSON_PATCH_MOVED_ITEMS_MAX: usize = 20_000_000;
/// Operations per JSON patch. More get 413, as in Kubernetes.
pub(crate) const JSON_PATCH_OPERATIONS_MAX: usize = 10_000;
/// Nesting depth of YAML bodies (deeper ones get 400) and of patched and stored objects (413). The
/// JSON parser's own limit is 127, of which a list or a Table around the object takes up to three.
pub(crate) const OBJECT_DEPTH_MAX: usize = kontiki_encodings::yaml::DEPTH_MAX;
/// `$setElementOrder` directives per object in a strategic merge patch. More get 400. No kind has
/// as many lists.
pub(crate) const PATCH_ORDERS_MAX: usize = 100;
/// How often a strategic merge patch may name one item of a list, as it does for a port with
/// several protocols. Each time costs as much as the item is large. More get 400.
pub(crate) const PATCH_REPETITIONS_MAX: usize = 16;
/// Memory of a compiled pattern of a custom resource's schema. Patterns that need more are refused.
pub(crate) const PATTERN_COMPILED_SIZE_MAX: usize = 4 << 20;
/// Memory that matching a pattern may use to be faster. Longer inputs then only match more slowly.
pub(crate) const PATTERN_CACHE_SIZE_MAX: usize = 256 << 10;
/// Compiled patterns kept for reuse. When there are more, all are dropped and compiled again on
/// use.
pub(crate) const PATTERNS_COMPILED_MAX: usize = 500;
/// Selectable fields per version of a custom resource, as in Kubernetes. More get 422.
pub(crate) const SELECTABLE_FIELDS_MAX: usize = 8;
/// Nesting depth of served objects. What something else has stored below it is cut off.
pub(crate) const SERVED_DEPTH_MAX: usize = 124;
/// Longer client values are truncated in messages.
pub(crate) const SHOWN_VALUE_SIZE_MAX: usize = 1024;
/// Longer `Status` messages are truncated.
pub(crate) const STATUS_MESSAGE_SIZE_MAX: usize = 32 << 10;
/// Terms per selector. More get 400.
pub const SELECTOR_TERMS_MAX: usize = 1000;
/// Reported strict decoding errors. The rest are dropped, as in Kubernetes.
pub(crate) const STRICT_ERRORS_MAX: usize = 100;
/// Managers of updates (not of applies) whose fields are recorded separately. The oldest are
/// joined, as in Kubernetes.
pub(crate) const UPDATE_MANAGERS_MAX: usize = 10;
