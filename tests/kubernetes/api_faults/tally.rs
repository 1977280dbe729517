//! Counts what a history has exercised. A history in which nothing happened passes every check.

use std::collections::BTreeMap;
use std::fmt;

use kontiki_history::kubernetes::{Delivery, History, ListForm, Operation, Outcome, Request};

/// Requests count as their kind only if they succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Count {
    Gets,
    WholeLists,
    PagedLists,
    ListsAtVersions,
    Creates,
    GeneratedNames,
    Updates,
    MergePatches,
    Appends,
    Deletions,
    Conflicts,
    NotFound,
    OtherRefusals,
    UnknownWrites,
    FailedReads,
    InitialStates,
    Events,
    Bookmarks,
}

/// The least that a history under faults must have.
const REQUIRED: &[(Count, usize)] = &[
    (Count::Gets, 50),
    (Count::WholeLists, 10),
    (Count::PagedLists, 3),
    (Count::ListsAtVersions, 5),
    (Count::Creates, 10),
    (Count::GeneratedNames, 5),
    (Count::Updates, 20),
    (Count::MergePatches, 10),
    (Count::Appends, 20),
    (Count::Deletions, 10),
    (Count::Conflicts, 20),
    (Count::NotFound, 5),
    (Count::UnknownWrites, 3),
    (Count::InitialStates, 2),
    (Count::Events, 200),
    (Count::Bookmarks, 3),
];

#[derive(Debug)]
pub(super) struct Tally(BTreeMap<Count, usize>);

impl Tally {
    pub(super) fn of(history: &History) -> Self {
        let deliveries = history.watches.iter().flat_map(|watch| &watch.deliveries);
        let delivered = deliveries.filter_map(|(_, delivery)| match delivery {
            Delivery::Initial(_) => Some(Count::InitialStates),
            Delivery::Event(_) => Some(Count::Events),
            Delivery::Bookmark(_) => Some(Count::Bookmarks),
            Delivery::Malformed(_) => None,
        });

        let mut counts = BTreeMap::new();
        for count in history.operations.iter().map(classify).chain(delivered) {
            *counts.entry(count).or_default() += 1;
        }
        Self(counts)
    }

    /// Names the first thing of which there is too little.
    pub(super) fn shortfall(&self) -> Option<String> {
        REQUIRED.iter().find_map(|(count, required)| {
            let found = self.0.get(count).copied().unwrap_or(0);
            (found < *required).then(|| format!("{found} {count:?} instead of {required}"))
        })
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

fn classify(operation: &Operation) -> Count {
    match (&operation.outcome, &operation.request) {
        (Outcome::Done(_), request) => match request {
            Request::Get { .. } => Count::Gets,
            Request::List(ListForm::Latest) => Count::WholeLists,
            Request::List(ListForm::Paged { .. }) => Count::PagedLists,
            Request::List(ListForm::Exact(_) | ListForm::NotOlderThan(_)) => Count::ListsAtVersions,
            Request::Create { .. } => Count::Creates,
            Request::Generate { .. } => Count::GeneratedNames,
            Request::Update { .. } => Count::Updates,
            Request::SetCount { .. } => Count::MergePatches,
            Request::Append { .. } => Count::Appends,
            Request::Delete { .. } => Count::Deletions,
        },
        (Outcome::Failed(status), _) if status.code == 409 => Count::Conflicts,
        (Outcome::Failed(status), _) if status.code == 404 => Count::NotFound,
        (_, request) if !request.is_write() => Count::FailedReads,
        (outcome, _) if outcome.is_unknown() => Count::UnknownWrites,
        _ => Count::OtherRefusals,
    }
}
