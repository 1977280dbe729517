//! `kontiki volume list`: every directory of a local volume, and the command that applies to it.

use std::time::Duration;

use anyhow::Result;
use futures::StreamExt as _;
use k8s_openapi::jiff::Timestamp;
use kontiki_admin::text::{age, print, size, titled_table};
use kontiki_rules::local_volumes::{Contents, Verdict};
use kontiki_rules::text::escaped;
use kube::Client;
use tokio::time::{Instant, timeout_at};

use crate::commands::inspect::status::volumes::holdings::{Found, Holdings};
use crate::commands::inspect::status::volumes::{cause, problems};

/// Copies that take longer to measure are listed without their size.
const MEASURING_TIMEOUT: Duration = Duration::from_secs(20);
const MEASURED_AT_ONCE: usize = 8;
const HEADINGS: [&str; 7] = [
    "CLAIM",
    "NODE",
    "DIRECTORY",
    "SIZE",
    "MODIFIED",
    "STATE",
    "COMMAND",
];

/// Lists the copies of one namespace, or of all.
pub async fn run(client: &Client, namespace: Option<&str>) -> Result<()> {
    let holdings = Holdings::read(client).await?;
    let is_wanted = |found: &Found<'_>| {
        let own = found.claim().and_then(|claim| claim.split_once('/'));
        namespace.is_none() || own.map(|(namespace, _)| namespace) == namespace
    };
    let mut copies: Vec<Found<'_>> = holdings.copies().filter(is_wanted).collect();
    copies.sort_by(|one, other| one.claim().cmp(&other.claim()));

    let deadline = Instant::now() + MEASURING_TIMEOUT;
    let row = async |found: &Found<'_>| {
        let contents = timeout_at(deadline, found.contents(client)).await;
        row(&holdings, found, contents.ok().and_then(Result::ok))
    };
    let rows = futures::stream::iter(copies.iter().map(row)).buffered(MEASURED_AT_ONCE);
    let rows: Vec<[String; 7]> = rows.collect().await;

    if rows.is_empty() {
        print("Found no local volumes.\n");
    } else {
        print(titled_table(HEADINGS, rows));
    }
    for problem in problems::of(&holdings) {
        let [message, remedy] = [&problem.message, &problem.remedy].map(|it| escaped(it));
        print(format!("\nWARNING: {message}\n  Fix: {remedy}\n"));
    }
    for line in problems::unchecked(&holdings) {
        print(format!("\n{}\n", escaped(&line)));
    }
    Ok(())
}

fn row(holdings: &Holdings, found: &Found<'_>, contents: Option<Contents>) -> [String; 7] {
    let now_s = Timestamp::now().as_second();
    let file_name = found.copy.file_name();
    let kept_bytes = found.answer.inventory.kept_bytes.get(&file_name).copied();
    let bytes = contents.map(|it| it.size.bytes).or(kept_bytes);
    let modified = contents.and_then(|it| it.modified);

    let state = match (found.verdict, found.copy.kept_until()) {
        (Verdict::InUse, _) => "in use".to_owned(),
        (Verdict::Arriving, _) => "arriving".to_owned(),
        (Verdict::Kept, None) => "kept".to_owned(),
        (Verdict::Kept, Some(until)) => {
            let left = age(until.as_second() - now_s);
            format!("kept for {left} after {}", cause(found))
        }
        (Verdict::Unclaimed, _) => "unclaimed".to_owned(),
        (Verdict::Conflict(_), _) => "in conflict".to_owned(),
    };

    let unknown = || "-".to_owned();
    [
        found.claim().map_or_else(unknown, str::to_owned),
        found.node.to_owned(),
        file_name,
        bytes.map_or_else(unknown, size),
        modified.map_or_else(unknown, |time| time.to_string()),
        state,
        command(holdings, found).unwrap_or_else(unknown),
    ]
}

fn command(holdings: &Holdings, found: &Found<'_>) -> Option<String> {
    match found.verdict {
        Verdict::Arriving => None,
        Verdict::InUse => {
            let mut copies = holdings.copies_of(&found.volume?.volume);
            if copies.any(|other| other.is_in_conflict()) {
                return Some(found.restore_command());
            }
            let (namespace, claim) = found.claim()?.split_once('/')?;
            Some(format!(
                "kontiki volume move -n {namespace} {claim} --to NODE"
            ))
        }
        Verdict::Kept | Verdict::Unclaimed | Verdict::Conflict(_) => Some(found.restore_command()),
    }
}
