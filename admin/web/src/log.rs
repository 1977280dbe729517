//! Follows a container's log across restarts of the container and failures of the API server.

use std::time::Duration;

use futures::{AsyncBufReadExt as _, AsyncReadExt as _, Stream};
use k8s_openapi::jiff::Timestamp;
use kontiki_admin::api;
use kontiki_admin::api::Failure;
use kube::Client;

use super::colours::{self, Run};

const TAIL_LINES: &str = "500";
/// A filter searches further back.
const FILTERED_TAIL_LINES: &str = "20000";
/// A longer line is cut.
const LINE_SIZE_MAX: u64 = 16 << 10;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Source {
    pub namespace: String,
    pub pod: String,
    pub container: String,
    /// That of the run before the last restart.
    pub is_previous: bool,
    /// In lower case. Only lines that contain it are shown.
    pub filter: String,
}

pub(super) enum Entry {
    /// Without control characters, except tabs.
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
                    let (mut stream, mut bytes, shown) = (Box::pin(stream), Vec::new(), last);
                    while let Ok(1..) = (&mut stream).take(LINE_SIZE_MAX).read_until(b'\n', &mut bytes).await {
                        let line = String::from_utf8_lossy(&std::mem::take(&mut bytes)).into_owned();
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

fn parse(line: &str) -> Option<(Timestamp, Vec<Run>)> {
    let (time, text) = line.split_once(' ')?;
    Some((
        time.parse().ok()?,
        colours::of_line(text.trim_end_matches(['\n', '\r'])),
    ))
}

fn contains(runs: &[Run], filter: &str) -> bool {
    filter.is_empty()
        || String::from_iter(runs.iter().map(|(_, text)| text.to_lowercase())).contains(filter)
}
