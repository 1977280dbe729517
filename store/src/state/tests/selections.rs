//! Compares ranges with random options, over an index of several levels, with etcd's way of
//! answering them: take all keys, filter, sort, and cut.

use std::collections::BTreeMap;

use kontiki_api::etcdserverpb as pb;
use kontiki_api::mvccpb::KeyValue;
use pb::range_request::{SortOrder, SortTarget};
use proptest::prelude::*;

use crate::command::Command;
use crate::state::testing::{Harness, delete, put_op, range, txn};

const KEYS: u16 = 4000;

#[derive(Clone, Debug)]
enum Change {
    /// Keys at equal distances, in one revision.
    Put {
        first: u16,
        step: u16,
        count: u16,
    },
    Delete {
        first: u16,
        count: u16,
    },
}

type Keyspace = BTreeMap<u16, KeyValue>;

fn key(number: u16) -> String {
    format!("k{number:05}")
}

fn change() -> impl Strategy<Value = Change> {
    let put = |(first, step, count)| Change::Put { first, step, count };
    let delete = |(first, count)| Change::Delete { first, count };
    prop_oneof![
        2 => (0..KEYS, 1..9_u16, 1..900_u16).prop_map(put),
        2 => (0..KEYS, 1..500_u16, 1..9_u16).prop_map(put),
        1 => (0..KEYS, 1..400_u16).prop_map(delete),
    ]
}

/// Its revisions are reduced to those of the history later.
fn request() -> impl Strategy<Value = pb::RangeRequest> {
    let bound = || prop_oneof![4 => Just(0), 1 => 1..100_i64];
    let first = prop_oneof![Just(0), 0..KEYS];
    let end = prop_oneof![Just(KEYS), 0..KEYS];
    let revision = prop_oneof![Just(0), 1..4_i64, 1..100_i64];
    let limit = prop_oneof![0..4_i64, 0..1500_i64];
    let bounds = (bound(), bound(), bound(), bound());

    (first, end, revision, limit, 0..3, 0..5, bounds).prop_map(
        |(first, end, revision, limit, sort_order, sort_target, bounds)| pb::RangeRequest {
            revision,
            limit,
            sort_order,
            sort_target,
            min_create_revision: bounds.0,
            max_create_revision: bounds.1,
            min_mod_revision: bounds.2,
            max_mod_revision: bounds.3,
            ..range(&key(first), &key(end))
        },
    )
}

/// Applies `change` to the store without committing it, and to the model.
fn apply(store: &mut Harness, keys: &mut Keyspace, revision: i64, change: &Change) {
    let command = match *change {
        Change::Put { first, step, count } => {
            let mut puts = Vec::new();
            for number in (first..KEYS).step_by(step.into()).take(count.into()) {
                let value = (number % 7).to_string();
                puts.push(put_op(&key(number), &value));

                let kv = keys.entry(number).or_insert_with(|| KeyValue {
                    key: key(number).into(),
                    value: value.into(),
                    create_revision: revision,
                    ..KeyValue::default()
                });
                kv.mod_revision = revision;
                kv.version += 1;
            }
            Command::Txn(txn(puts))
        }
        Change::Delete { first, count } => {
            keys.retain(|number, _| !(first..first + count).contains(number));
            Command::DeleteRange(delete(&key(first), &key(first + count)))
        }
    };
    store.state.apply(&command).unwrap();
}

/// The keys, `more` and the count.
fn expected(keys: &Keyspace, request: &pb::RangeRequest) -> (Vec<KeyValue>, bool, i64) {
    let is_inside = |kv: &&KeyValue| request.key <= kv.key && kv.key < request.range_end;
    let mut kvs: Vec<&KeyValue> = keys.values().filter(is_inside).collect();
    let count = kvs.len() as i64;

    let created = [request.min_create_revision, request.max_create_revision];
    let modified = [request.min_mod_revision, request.max_mod_revision];
    let limit = request.limit as usize;
    if limit > 0 && request.sort_order() == SortOrder::None && [created, modified] == [[0; 2]; 2] {
        kvs.truncate(limit + 1);
    }
    let within = |value, [min, max]: [i64; 2]| value >= min && (max == 0 || value <= max);
    kvs.retain(|kv| within(kv.create_revision, created) && within(kv.mod_revision, modified));

    kvs.sort_by(|a, b| {
        let order = match request.sort_target() {
            SortTarget::Key => a.key.cmp(&b.key),
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Create => a.create_revision.cmp(&b.create_revision),
            SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
            SortTarget::Value => a.value.cmp(&b.value),
        };
        match request.sort_order() {
            SortOrder::Descend => order.reverse(),
            SortOrder::None | SortOrder::Ascend => order,
        }
    });

    let more = limit > 0 && kvs.len() > limit;
    if more {
        kvs.truncate(limit);
    }
    (kvs.into_iter().cloned().collect(), more, count)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 8, max_shrink_iters: 0, ..ProptestConfig::default() })]

    #[test]
    fn a_range_with_any_options_is_answered_as_by_etcd(
        changes in prop::collection::vec(change(), 60),
        requests in prop::collection::vec(request(), 200),
        is_reloaded in any::<bool>(),
    ) {
        let mut store = Harness::new();
        let mut history = vec![Keyspace::new(); 2];
        for change in &changes {
            let mut keys = history.last().unwrap().clone();
            apply(&mut store, &mut keys, history.len() as i64, change);
            store.commit();
            if store.revision() == history.len() as i64 {
                history.push(keys);
            }
        }

        let newest = store.revision();
        let floor = newest / 3;
        store.compact(floor).unwrap();
        store.compact_physically();
        if is_reloaded {
            store = store.reopen();
        }
        // Readers must not see these.
        for change in &changes[..3] {
            apply(&mut store, &mut Keyspace::new(), 0, change);
        }

        for mut request in requests {
            request.revision = newest - request.revision % (newest - floor + 1);
            let answer = store.reader().range(&request).unwrap();
            let expected = expected(&history[request.revision as usize], &request);
            prop_assert!((answer.kvs, answer.more, answer.count) == expected, "{:?}", request);
        }
    }
}
