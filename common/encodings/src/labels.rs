//! The requirements of label selectors.

use std::collections::BTreeSet;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LabelTerm {
    pub key: String,
    pub test: LabelTest,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LabelTest {
    Exists,
    Absent,
    In(BTreeSet<String>),
    /// This test also matches objects without the label, as in Kubernetes.
    NotIn(BTreeSet<String>),
    Greater(i64),
    Less(i64),
}

impl LabelTerm {
    /// One of `matchExpressions`. An unknown operator matches nothing.
    pub fn new(key: &str, operator: &str, values: impl IntoIterator<Item: Into<String>>) -> Self {
        let values = values.into_iter().map(Into::into);
        let test = match operator {
            "In" => LabelTest::In(values.collect()),
            "NotIn" => LabelTest::NotIn(values.collect()),
            "Exists" => LabelTest::Exists,
            "DoesNotExist" => LabelTest::Absent,
            _ => LabelTest::In(BTreeSet::new()),
        };
        Self {
            key: key.to_owned(),
            test,
        }
    }

    /// `value` is that of the label with this term's key.
    #[inline]
    pub fn matches(&self, value: Option<&str>) -> bool {
        match &self.test {
            LabelTest::Exists => value.is_some(),
            LabelTest::Absent => value.is_none(),
            LabelTest::In(list) => value.is_some_and(|v| list.contains(v)),
            LabelTest::NotIn(list) => value.is_none_or(|v| !list.contains(v)),
            LabelTest::Greater(than) => value
                .and_then(|v| v.parse::<i64>().ok())
                .is_some_and(|v| v > *than),
            LabelTest::Less(than) => value
                .and_then(|v| v.parse::<i64>().ok())
                .is_some_and(|v| v < *than),
        }
    }
}
