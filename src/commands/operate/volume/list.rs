//! `kontiki volume list`: every directory of a local volume, and the command that applies to it.

use std::time::Duration;

use anyhow::Result;
use futures::StreamExt as _;
use k8s_openapi::jiff::Timestamp;
use kontiki_admin::text::{age, print, size, titled_table};
use kontiki_rules::local_volumes::{Conflict, Contents, FormerAge, Verdict};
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
    let is_wanted = |claim: Option<&str>| {
        let own = claim.and_then(|claim| claim.split_once('/'));
        namespace.is_none() || own.map(|(namespace, _)| namespace) == namespace
    };
    let mut copies: Vec<Found<'_>> = holdings
        .copies()
        .filter(|it| is_wanted(it.claim()))
        .collect();
    copies.sort_by(|one, other| one.claim().cmp(&other.claim()));

    let deadline = Instant::now() + MEASURING_TIMEOUT;
    let row = async |found: &Found<'_>| {
        let contents = timeout_at(deadline, found.contents(client)).await;
        row(&holdings, found, contents.ok().and_then(Result::ok))
    };
    let rows = futures::stream::iter(copies.iter().map(row)).buffered(MEASURED_AT_ONCE);
    let mut rows: Vec<[String; 7]> = rows.collect().await;
    rows.extend(former_rows(&holdings).filter(|[claim, ..]| is_wanted(Some(claim))));

    let (problems, unchecked) = (problems::of(&holdings), problems::unchecked(&holdings));
    if !rows.is_empty() {
        print(titled_table(HEADINGS, rows));
    } else if problems.is_empty() && unchecked.is_empty() {
        print("Found no local volumes.\n");
    }

    for problem in problems {
        let [message, remedy] = [&problem.message, &problem.remedy].map(|it| escaped(it));
        print(format!("\nWARNING: {message}\n  Fix: {remedy}\n"));
    }
    for line in unchecked {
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
        (Verdict::Kept, _) if found.answer.inventory.survey.is_last_resort(found.copy) => {
            "kept, and may be the last copy".to_owned()
        }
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

/// The copies that count, although they lie in a former data directory.
fn former_rows(holdings: &Holdings) -> impl Iterator<Item = [String; 7]> {
    holdings.answered().flat_map(|(node, answer)| {
        let survey = &answer.inventory.survey;
        survey.former.iter().filter_map(move |(name, former)| {
            let volume = survey.references.iter().find(|it| it.names(name));
            let state = match former.age {
                FormerAge::Stale => return None,
                FormerAge::Newer => "in conflict",
                FormerAge::Current if volume.is_none() => "unclaimed",
                FormerAge::Current => "in use",
            };
            let claim = volume.and_then(|it| it.claim.as_deref()).unwrap_or("-");
            Some([claim, node, &former.path, "-", "-", state, "-"].map(str::to_owned))
        })
    })
}

fn command(holdings: &Holdings, found: &Found<'_>) -> Option<String> {
    match found.verdict {
        // The warning below the table has the remedy, which keeps the newer copy.
        Verdict::Arriving | Verdict::Conflict(Conflict::Former) => None,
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
