//! Where Kubernetes 1.38 has mended the allocator whose answers are recorded.

use serde_json::{Value, json};

use super::generate::{exactly, on_one_slice, typed};
use super::{Question, allocate};
use crate::devices::search::Miss;
use crate::limits::LONG_SEARCH_STEPS;

/// A shareable device with 4Gi of the capacity `name`, and a claim for these amounts.
fn shared(name: &str, amounts: &Value) -> Question {
    let policy = json!({"default": "1Gi", "validRange": {"min": "1Gi"}});
    let capacity = json!({name: {"value": "4Gi", "requestPolicy": policy}});
    let device = json!({"name": "d", "allowMultipleAllocations": true, "capacity": capacity});

    let mut request = exactly("r", 1);
    request["exactly"]["capacity"] = json!({"requests": amounts});
    on_one_slice(&[device], &json!({"requests": [request]}))
}

fn miss(question: &Question) -> Miss {
    allocate(question, LONG_SEARCH_STEPS).unwrap_err()
}

#[test]
fn a_capacity_may_be_named_with_or_without_its_driver() {
    let names = ["memory", "a.example/memory"];
    for (published, requested) in names.into_iter().zip(names.into_iter().rev()) {
        let mut question = shared(published, &json!({requested: "2Gi"}));
        let allocation = allocate(&question, LONG_SEARCH_STEPS).unwrap().remove(0);
        let mut result = allocation.devices.unwrap().results.unwrap().remove(0);
        assert_eq!(json!(result.consumed_capacity), json!({published: "2Gi"}));

        // The driver has changed its spelling since this allocation.
        result.consumed_capacity = typed(json!({requested: "3Gi"}));
        question.held = vec![result];
        assert_eq!(miss(&question), Miss::Shortage(0));
    }

    let foreign = shared("memory", &json!({"b.example/memory": "2Gi"}));
    assert_eq!(miss(&foreign), Miss::Shortage(0));
}

#[test]
fn a_request_for_capacity_is_neither_ambiguous_nor_negative() {
    for amounts in [
        json!({"memory": "1Gi", "a.example/memory": "2Gi"}),
        json!({"memory": "-1Gi"}),
    ] {
        let miss = miss(&shared("memory", &amounts));
        assert!(matches!(miss, Miss::Error(_)), "{amounts}: {miss:?}");
    }
}

#[test]
fn a_negative_counter_makes_its_pool_invalid() {
    for (total, drawn) in [("-1", "1"), ("1", "-1")] {
        let draws = json!([{"counterSet": "chip", "counters": {"cores": {"value": drawn}}}]);
        let device = json!({"name": "d", "consumesCounters": draws});
        let mut question = on_one_slice(&[device], &json!({"requests": [exactly("r", 1)]}));
        question.slices[0].spec.shared_counters =
            typed(json!([{"name": "chip", "counters": {"cores": {"value": total}}}]));

        let miss = miss(&question);
        assert!(matches!(miss, Miss::InvalidPool(..)), "{miss:?}");
    }
}

#[test]
fn an_incomplete_pool_keeps_a_request_for_all_devices_only_from_its_own_nodes() {
    let all = json!({"name": "r", "exactly": {"deviceClassName": "any", "allocationMode": "All"}});
    let mut question = on_one_slice(&[json!({"name": "d"})], &json!({"requests": [all]}));
    question.slices[0].spec.pool.resource_slice_count = 2;

    // An error would keep the pod from every node.
    let miss = miss(&question);
    assert!(matches!(miss, Miss::Uncountable(_)), "{miss:?}");
}
