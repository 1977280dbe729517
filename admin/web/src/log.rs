//! Follows a container's log across restarts of the container and failures of the API server.

use std::time::Duration;

use futures::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, Stream};
use k8s_openapi::jiff::Timestamp;
use kontiki_admin::api;
use kontiki_admin::api::Failure;
use kube::Client;
use serde::Deserialize;

use super::colours::{self, Run};

const TAIL_LINES: &str = "500";
/// A filter searches further back.
const FILTERED_TAIL_LINES: &str = "20000";
/// A longer line is cut, and says so.
const LINE_SIZE_MAX: u64 = 16 << 10;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Source {
    pub namespace: String,
    pub pod: String,
    pub container: String,
    /// Whether this is the log of the run before the last restart.
    pub is_previous: bool,
    /// The filter is in lower case. Only lines that contain it are shown.
    pub filter: String,
}

/// A [`Source`] as the parameters of a URL.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct LogQuery {
    namespace: String,
    pod: String,
    pub container: String,
    pub previous: String,
    #[serde(rename = "q")]
    pub filter: String,
}

impl From<LogQuery> for Source {
    fn from(query: LogQuery) -> Self {
        Self {
            namespace: query.namespace,
            pod: query.pod,
            container: query.container,
            is_previous: !query.previous.is_empty(),
            filter: query.filter.to_lowercase(),
        }
    }
}

pub(super) enum Entry {
    /// The line has no control characters, except tabs.
    Line(Vec<Run>),
    /// Why no lines come; empty once they can.
    Notice(String),
}

/// Never ends.
pub(super) fn follow(client: Client, source: Source) -> impl Stream<Item = Entry> {
    let query = [
        ("container", &*source.container),
        (
            if source.is_previous {
                "previous"
            } else {
                "follow"
            },
            "true",
        ),
        ("timestamps", "true"),
        (
            "tailLines",
            if source.filter.is_empty() {
                TAIL_LINES
            } else {
                FILTERED_TAIL_LINES
            },
        ),
    ];
    let path = api::with_query(
        &(api::object_path("v1/pods", &source.namespace, &source.pod) + "/log"),
        &query,
    );

    async_stream::stream! {
        let mut last: Option<Timestamp> = None;
        loop {
            let request = http::Request::get(&path).body(Vec::new());
            let Ok(request) = request else { return };
            match client.request_stream(request).await {
                Err(error) => yield Entry::Notice(Failure::from(error).message),
                Ok(stream) => {
                    yield Entry::Notice(String::new());
                    let mut stream = Box::pin(stream);
                    // A new stream starts with the tail again, so lines up to here are skipped.
                    let shown = last;
                    while let Some(line) = next_line(&mut stream).await {
                        if let Some((time, runs)) = parse(&line).filter(|(time, _)| Some(*time) > shown) {
                            last = Some(time);
                            if contains(&runs, &source.filter) {
                                yield Entry::Line(runs);
                            }
                        }
                    }
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// `None` at the end of the stream, or after a failure.
async fn next_line(stream: &mut (impl AsyncBufRead + Unpin)) -> Option<String> {
    let mut line = next_part(stream).await?;
    let mut is_complete = line.ends_with(b"\n");
    let mut left_out = 0;
    while !is_complete && let Some(rest) = next_part(stream).await {
        is_complete = rest.ends_with(b"\n");
        left_out += rest.len() - usize::from(is_complete);
    }

    if left_out > 0 {
        line.extend(format!(" … [{left_out} more bytes: see kubectl logs]").bytes());
    }
    Some(String::from_utf8_lossy(&line).into_owned())
}

async fn next_part(stream: &mut (impl AsyncBufRead + Unpin)) -> Option<Vec<u8>> {
    let mut part = Vec::new();
    let size = stream
        .take(LINE_SIZE_MAX)
        .read_until(b'\n', &mut part)
        .await
        .ok()?;
    (size > 0).then_some(part)
}

fn parse(line: &str) -> Option<(Timestamp, Vec<Run>)> {
    let (time, text) = line.split_once(' ')?;
    Some((
        time.parse().ok()?,
        colours::of_line(text.trim_end_matches(['\n', '\r'])),
    ))
}

fn contains(runs: &[Run], filter: &str) -> bool {
    filter.is_empty()
        || runs
            .iter()
            .map(|(_, text)| text.to_lowercase())
            .collect::<String>()
            .contains(filter)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_line_that_is_cut_says_so_and_its_rest_is_no_line() {
        let full = "a".repeat(LINE_SIZE_MAX as usize);
        let text = format!("{full}{full}bc\n{full}\nlast");
        let mut stream = text.as_bytes();

        let cut = format!("{full} … [16386 more bytes: see kubectl logs]");
        for expected in [Some(cut.as_str()), Some(full.as_str()), Some("last"), None] {
            assert_eq!(next_line(&mut stream).await.as_deref(), expected);
        }
    }
}
