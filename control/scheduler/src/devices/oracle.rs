//! Compares allocations with those of upstream's allocator, whose answers are recorded. This asks it
//! about many more clusters, and records the first ones again:
//!
//! ```text
//! KONTIKI_ASK_UPSTREAM=1 cargo test -p kontiki-scheduler oracle
//! ```

mod fixes;
mod generate;

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceClass, DeviceRequestAllocationResult, ResourceClaim, ResourceSlice,
};
use kontiki_informers::cache::WatchEvent;
use kontiki_informers::resource::Key;
use kontiki_schema::device_selector::{DeviceSelector, SelectorError};
use serde::Serialize;
use serde_json::{Value, json};

use self::generate::{Dice, exactly, on_one_slice};
use super::inventory::Inventory;
use super::search::{Miss, search};
use super::{allocation, requests};
use crate::limits;

const RECORDED_CLUSTERS: u64 = 200;
const ASKED_CLUSTERS: u64 = 1_000;
/// One after the other, so that later pods find devices in use.
const PODS_PER_CLUSTER: usize = 4;

/// What both allocators are asked. `oracle/main.go` reads it.
#[derive(Serialize)]
struct Question {
    node: Node,
    classes: Vec<DeviceClass>,
    slices: Vec<ResourceSlice>,
    claims: Vec<ResourceClaim>,
    /// The devices that earlier claims have got.
    held: Vec<DeviceRequestAllocationResult>,
    /// An expression that is validated before anything is allocated.
    selector: Option<String>,
}

fn allocate(question: &Question, mut steps: u64) -> Result<Vec<AllocationResult>, Miss> {
    let mut inventory = Inventory::default();
    for class in question.classes.iter().cloned() {
        inventory.classes.feed(WatchEvent::Apply(Arc::new(class)));
    }
    for slice in question.slices.iter().cloned() {
        inventory.feed_slice(WatchEvent::Apply(Arc::new(slice)));
    }
    let held = json!({"devices": {"results": question.held}});
    inventory.assume(&Key::new("", "held"), serde_json::from_value(held).unwrap());

    let claims: Vec<Arc<ResourceClaim>> = question.claims.iter().cloned().map(Arc::new).collect();
    let requests: Vec<_> = claims
        .iter()
        .flat_map(|claim| requests::of_claim(claim, &inventory).unwrap())
        .collect();
    let requests: Vec<_> = requests.iter().collect();

    let picks = search(&requests, &question.node, &inventory, &mut steps)?;
    Ok(claims
        .iter()
        .map(|claim| allocation::of(claim, &requests, &picks, "node", || "share".into()))
        .collect())
}

fn answer(question: &Question) -> Value {
    match question.selector.as_deref().map(DeviceSelector::validate) {
        Some(Err(SelectorError::Invalid(_))) => return "invalid".into(),
        Some(Err(SelectorError::TooCostly)) => return "costly".into(),
        _ => {}
    }

    match allocate(question, u32::MAX.into()) {
        Ok(allocations) => json!(allocations),
        Err(Miss::Shortage(_) | Miss::Conflict) => "none".into(),
        Err(Miss::InvalidPool(..)) => "invalid-pool".into(),
        // In the recorded release, an uncountable request still fails on all nodes.
        Err(Miss::Error(_) | Miss::Uncountable(_)) => "error".into(),
        Err(Miss::Exhausted) => "exhausted".into(),
    }
}

/// A word, or a hash of the allocations.
fn digest(answer: &Value) -> String {
    if let Some(word) = answer.as_str() {
        return word.to_owned();
    }

    let mut answer = answer.clone();
    answer.sort_all_objects();
    let hash = answer.to_string().bytes().fold(0_u32, |hash, byte| {
        hash.wrapping_mul(16_777_619) ^ u32::from(byte)
    });
    format!("{hash:08x}")
}

/// Returns upstream's digests, in a line for each selector and each cluster.
fn compare(clusters: u64, mut upstream: impl FnMut(&Question) -> Value) -> Vec<String> {
    let mut lines = Vec::new();
    let mut differences = Vec::new();
    for selector in include_str!("../../oracle/selectors.txt").lines() {
        let question = generate::selection(selector);
        let [ours, theirs] = [answer(&question), upstream(&question)].map(|one| digest(&one));
        if ours != theirs {
            differences.push(format!("{selector}: {ours}, upstream {theirs}"));
        }
        lines.push(theirs);
    }

    for seed in 0..clusters {
        let mut dice = Dice(seed);
        let mut question = dice.cluster();
        let mut digests = Vec::new();

        for _ in 0..PODS_PER_CLUSTER {
            question.claims = dice.claims();
            let ours = answer(&question);
            let theirs = upstream(&question);

            // Forward checking ends a hopeless search before it comes to upstream's error.
            let is_cut_short = theirs == "error" && (ours == "none" || ours == "invalid-pool");
            if digest(&ours) != digest(&theirs) && !is_cut_short {
                differences.push(format!(
                    "seed {seed}: {ours}\nupstream: {theirs}\n{}",
                    json!(question)
                ));
            }
            digests.push(digest(&theirs));

            let allocations: Vec<AllocationResult> =
                serde_json::from_value(ours).unwrap_or_default();
            let results = allocations.into_iter().filter_map(|it| it.devices?.results);
            question.held.extend(results.flatten());
        }
        lines.push(digests.join(" "));
    }

    assert!(differences.is_empty(), "{}", differences.join("\n"));
    lines
}

#[test]
fn allocations_are_those_that_upstream_has_made() {
    if std::env::var_os("KONTIKI_ASK_UPSTREAM").is_some() {
        return compare_live_and_record();
    }

    let mut recorded = include_str!("../../oracle/answers.txt").split_whitespace();
    compare(RECORDED_CLUSTERS, |_| recorded.next().unwrap().into());
    assert_eq!(recorded.next(), None);
}

fn compare_live_and_record() {
    let mut go = Command::new("go")
        .args(["run", "-C", "oracle", "."])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = go.stdin.take().unwrap();
    let mut output = BufReader::new(go.stdout.take().unwrap()).lines();

    let mut lines = compare(ASKED_CLUSTERS, move |question| {
        let line = format!("{}\n", json!(question));
        input.write_all(line.as_bytes()).unwrap();
        serde_json::from_str(&output.next().unwrap().unwrap()).unwrap()
    });
    go.wait().unwrap();

    lines.truncate(lines.len() - (ASKED_CLUSTERS - RECORDED_CLUSTERS) as usize);
    std::fs::write("oracle/answers.txt", lines.join("\n") + "\n").unwrap();
}

#[test]
fn a_hopeless_search_ends_early_or_within_its_steps() {
    let devices: Vec<Value> = (0..124).map(|index| json!({"name": format!("d{index}"), "attributes": {"numa": {"int": index % 4}}})).collect();
    let miss = |devices, wanted| {
        allocate(&on_one_slice(devices, &wanted), limits::LONG_SEARCH_STEPS).unwrap_err()
    };

    let too_many = json!({"requests": [exactly("r", 32)]});
    assert_eq!(miss(&devices[..31], too_many.clone()), Miss::Shortage(0));

    let mut aligned = too_many;
    aligned["constraints"] = json!([{"matchAttribute": "a.example/numa"}]);
    assert_eq!(miss(&devices, aligned), Miss::Conflict);

    let pigeons: Vec<Value> = (0..32)
        .map(|index| exactly(&format!("r{index}"), 1))
        .collect();
    assert_eq!(
        miss(&devices[..31], json!({"requests": pigeons})),
        Miss::Exhausted
    );
}
