//! Follows a container's log across restarts of the container and failures of the API server.

use std::time::Duration;

use futures::{AsyncBufReadExt as _, AsyncReadExt as _, Stream};
use k8s_openapi::jiff::Timestamp;
use kontiki_admin::api;
use kontiki_admin::api::Failure;
use kontiki_rules::text::escaped;
use kube::Client;

const TAIL_LINES: &str = "500";
/// A longer line is cut.
const LINE_SIZE_MAX: u64 = 16 << 10;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) enum Entry {
    /// Without control characters, except tabs.
    Line(String),
    /// Why no lines come; empty once they can.
    Notice(String),
}

/// Never ends.
pub(super) fn follow(
    client: Client,
    namespace: &str,
    pod: &str,
    container: String,
) -> impl Stream<Item = Entry> + use<> {
    let path = format!(
        "/api/v1/namespaces/{}/pods/{}/log",
        api::encoded(namespace),
        api::encoded(pod)
    );
    async_stream::stream! {
        let mut last: Option<Timestamp> = None;
        loop {
            let query =
                [("container", &*container), ("follow", "true"), ("timestamps", "true"), ("tailLines", TAIL_LINES)];
            let request = http::Request::get(api::with_query(&path, &query)).body(Vec::new());
            let Ok(request) = request else { return };
            match client.request_stream(request).await {
                Err(error) => yield Entry::Notice(Failure::from(error).message),
                Ok(stream) => {
                    yield Entry::Notice(String::new());
                    let (mut stream, mut bytes, shown) = (Box::pin(stream), Vec::new(), last);
                    while let Ok(1..) = (&mut stream).take(LINE_SIZE_MAX).read_until(b'\n', &mut bytes).await {
                        let line = String::from_utf8_lossy(&std::mem::take(&mut bytes)).into_owned();
                        if let Some((time, text)) = parse(&line).filter(|(time, _)| Some(*time) > shown) {
                            last = Some(time);
                            yield Entry::Line(text);
                        }
                    }
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

fn parse(line: &str) -> Option<(Timestamp, String)> {
    let (time, text) = line.split_once(' ')?;
    let text =
        Vec::from_iter(text.trim_end_matches(['\n', '\r']).split('\t').map(escaped)).join("\t");
    Some((time.parse().ok()?, text))
}
