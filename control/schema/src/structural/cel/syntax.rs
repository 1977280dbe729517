//! The syntax tree of an expression.

/// A node and its place in the text, in characters. For operators, selections and calls, that is
/// the place of the operator, the dot or the parenthesis, because that is what error messages point
/// to.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Node {
    pub(super) at: usize,
    pub(super) expr: Expr,
    /// 1 for a leaf. Checking, estimating and evaluating recurse this deep.
    pub(super) height: usize,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Expr {
    Literal(Literal),
    Name(String),
    /// `a.b`, or `a.?b`.
    Select {
        operand: Box<Node>,
        field: String,
        is_optional: bool,
    },
    /// `has(a.b)`.
    Has {
        operand: Box<Node>,
        field: String,
    },
    /// `a[b]`, or `a[?b]`.
    Index {
        operand: Box<Node>,
        index: Box<Node>,
        is_optional: bool,
    },
    /// A function or an operator such as `_+_`. A method's target is its first argument.
    Call {
        function: String,
        is_method: bool,
        args: Vec<Node>,
    },
    And(Vec<Node>),
    Or(Vec<Node>),
    /// Condition, then and else.
    Conditional(Box<[Node; 3]>),
    List(Vec<Item>),
    Map(Vec<Entry>),
    /// `Object.spec{replicas: 3}`, which only mutations have.
    Object {
        type_: String,
        /// The entries are like those of a map. The keys are the names of fields, as literals.
        entries: Vec<Entry>,
    },
    Macro {
        macro_: Macro,
        target: Box<Node>,
        variables: Vec<String>,
        args: Vec<Node>,
    },
}

/// An item of a list: `a`, or `?a`.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Item {
    pub(super) value: Node,
    pub(super) is_optional: bool,
}

/// An entry of a map: `a: b`, or `?a: b`.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Entry {
    pub(super) key: Node,
    pub(super) value: Node,
    pub(super) is_optional: bool,
}

impl Node {
    pub(super) fn new(at: usize, expr: Expr) -> Self {
        let node = Self {
            at,
            expr,
            height: 0,
        };
        Self {
            height: 1 + node
                .parts()
                .iter()
                .map(|part| part.height)
                .max()
                .unwrap_or(0),
            ..node
        }
    }

    fn parts(&self) -> Vec<&Self> {
        match &self.expr {
            Expr::Literal(_) | Expr::Name(_) => vec![],
            Expr::Select { operand, .. } | Expr::Has { operand, .. } => vec![operand],
            Expr::Index { operand, index, .. } => vec![operand, index],
            Expr::Call { args, .. } | Expr::And(args) | Expr::Or(args) => args.iter().collect(),
            Expr::Conditional(parts) => parts.iter().collect(),
            Expr::List(items) => items.iter().map(|item| &item.value).collect(),
            Expr::Map(entries) | Expr::Object { entries, .. } => entries
                .iter()
                .flat_map(|entry| [&entry.key, &entry.value])
                .collect(),
            Expr::Macro { target, args, .. } => args.iter().chain([target.as_ref()]).collect(),
        }
    }

    /// Whether the expression reads a variable of this name.
    pub(super) fn reads(&self, variable: &str) -> bool {
        matches!(&self.expr, Expr::Name(name) if name == variable)
            || self.parts().iter().any(|part| part.reads(variable))
    }

    /// Collects the fields of a variable that are read. `None` if it is also used as a whole.
    pub(super) fn collect_fields(&self, variable: &str, found: &mut Vec<String>) -> Option<()> {
        let is_it = |node: &Self| matches!(&node.expr, Expr::Name(name) if name == variable);
        match &self.expr {
            Expr::Select { operand, field, .. } | Expr::Has { operand, field }
                if is_it(operand) =>
            {
                found.push(field.clone());
                Some(())
            }
            _ if is_it(self) => None,
            _ => self
                .parts()
                .iter()
                .try_for_each(|part| part.collect_fields(variable, found)),
        }
    }

    pub(super) fn selects(&self, variable: &str, wanted: &str) -> bool {
        let is_it = match &self.expr {
            Expr::Select { operand, field, .. } | Expr::Has { operand, field } => {
                field == wanted && matches!(&operand.expr, Expr::Name(name) if name == variable)
            }
            _ => false,
        };
        is_it
            || self
                .parts()
                .iter()
                .any(|part| part.selects(variable, wanted))
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Literal {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(String),
    Bytes(Vec<u8>),
}

/// Functions that evaluate an argument for each item of their target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Macro {
    All,
    Exists,
    ExistsOne,
    Filter,
    /// With an optional condition as its first argument, as also the transformations.
    Map,
    TransformList,
    TransformMap,
    TransformMapEntry,
    SortBy,
    OptMap,
    OptFlatMap,
    /// `cel.bind(name, target, result)`.
    Bind,
}

impl Macro {
    /// The macro that a call is, if the number of its arguments fits, and how many of them name
    /// variables.
    pub(super) fn named(function: &str, args: usize) -> Option<(Self, usize)> {
        Some(match (function, args) {
            ("all", 2 | 3) => (Self::All, args - 1),
            ("exists", 2 | 3) => (Self::Exists, args - 1),
            ("exists_one", 2) | ("existsOne", 2 | 3) => (Self::ExistsOne, args - 1),
            ("filter", 2) => (Self::Filter, 1),
            ("map", 2 | 3) => (Self::Map, 1),
            ("transformList", 3 | 4) => (Self::TransformList, 2),
            ("transformMap", 3 | 4) => (Self::TransformMap, 2),
            ("transformMapEntry", 3 | 4) => (Self::TransformMapEntry, 2),
            ("sortBy", 2) => (Self::SortBy, 1),
            ("optMap", 2) => (Self::OptMap, 1),
            ("optFlatMap", 2) => (Self::OptFlatMap, 1),
            _ => return None,
        })
    }
}
