//! Sends the cases of one file to a server.

use std::collections::HashMap;
use std::time::Duration;

use http_body_util::BodyExt;
use kube::client::Body;
use serde_json::Value;

use super::answer::{self, Response};
use super::transcript::{Case, Transcript};

const TIMEOUT: Duration = Duration::from_secs(20);
/// The user of `upstream.sh`.
const RECORDED_USER: [(&str, &str); 3] = [
    ("Impersonate-User", "admin"),
    ("Impersonate-Uid", "admin"),
    ("Impersonate-Group", "system:masters"),
];
/// Upstream keeps the text of some of their fields, and takes other spaces in a later patch for a
/// change.
const RAW_JSON: [&str; 4] = [
    "_controllerrevisions",
    "_deviceclasses",
    "_resourceclaims",
    "_resourceclaimtemplates",
];
/// Upstream's admission reads from caches, and no request shows when they have a write.
const RECORDING_PAUSE: Duration = Duration::from_millis(200);

pub struct Session<'a> {
    client: &'a kube::Client,
    /// Names the namespace, and everything outside of namespaces.
    id: String,
    /// What the client knows about each object, by path.
    known: HashMap<String, Value>,
    /// `{continue}`, `{version}` and `{uid}`, from the last answers that had them.
    last: [(&'static str, String); 3],
    /// `{listed}`: the version of the last list.
    listed: String,
}

impl<'a> Session<'a> {
    pub fn new(client: &'a kube::Client) -> Self {
        let id = format!("t{:06x}", rand::random::<u32>() >> 8);
        let last = [
            ("{continue}", String::new()),
            ("{version}", String::new()),
            ("{uid}", String::new()),
        ];
        Self {
            client,
            id,
            known: HashMap::new(),
            last,
            listed: String::new(),
        }
    }

    /// The server's answers to all cases, rendered.
    pub async fn run(mut self, transcript: &Transcript) -> Vec<String> {
        let namespace = format!(r#"{{"metadata": {{"name": "{}"}}}}"#, self.id);
        self.send("POST", "/api/v1/namespaces", &[], Some(namespace))
            .await;
        // A page that ends with the very last namespace has no continuation, which must not depend
        // on the random id.
        self.send(
            "POST",
            "/api/v1/namespaces",
            &[],
            Some(r#"{"metadata": {"name": "z"}}"#.to_owned()),
        )
        .await;
        // Pods need it, and no controller creates it.
        let accounts = format!("/api/v1/namespaces/{}/serviceaccounts", self.id);
        self.send(
            "POST",
            &accounts,
            &[],
            Some(r#"{"metadata": {"name": "default"}}"#.to_owned()),
        )
        .await;
        let mut answers = Vec::new();
        for case in &transcript.cases {
            answers.push(self.answer(transcript, case).await);
            if transcript.name == "admission" && std::env::var_os("KONTIKI_RECORD_FROM").is_some() {
                tokio::time::sleep(RECORDING_PAUSE).await;
            }
        }
        answers
    }

    async fn answer(&mut self, transcript: &Transcript, case: &Case) -> String {
        let path = self.filled(&case.path);
        let mut body = transcript.body(case).map(|body| self.filled(&body));
        if RAW_JSON
            .iter()
            .any(|resource| transcript.name.ends_with(resource))
        {
            body = body.map(as_go_writes);
        }
        let mut headers = case.headers.clone();
        // These objects record who has created them.
        if transcript.name.ends_with("_certificatesigningrequests") {
            headers.extend(RECORDED_USER.map(|(name, value)| (name.to_owned(), value.to_owned())));
        }
        let mut response = match case.method.as_str() {
            "AWAIT" => self.await_success(&path).await,
            method => self.send(method, &path, &headers, body.clone()).await,
        };
        response.body = response.body.replace(&self.id, "{id}");
        response
            .warnings
            .iter_mut()
            .for_each(|warning| *warning = warning.replace(&self.id, "{id}"));
        let received: Value = serde_json::from_str(&response.body).unwrap_or_default();
        self.remember(&received);

        let (place, query) = path.split_once('?').unwrap_or((&path, ""));
        let place = place.strip_suffix("/status").unwrap_or(place);
        let is_partial = case
            .headers
            .iter()
            .any(|(name, value)| name == "Accept" && value.contains("as="));
        let sent = body.and_then(|body| serde_json::from_str(&body.replace(&self.id, "{id}")).ok());
        let name = received["metadata"]["name"]
            .as_str()
            .unwrap_or_default()
            .replace("{id}", &self.id);
        let (place, known) = if case.method == "POST" {
            (format!("{place}/{name}"), sent.as_ref())
        } else {
            (place.to_owned(), self.known.get(place))
        };
        let text = answer::render(
            &response,
            known.filter(|_| !is_partial),
            query.contains("fieldManager"),
        );
        let is_object =
            response.code < 300 && received["kind"] != "Status" && received.get("items").is_none();
        if is_object && !is_partial && !query.contains("dryRun") {
            self.known.insert(place, received);
        }
        text
    }

    fn filled(&self, text: &str) -> String {
        let text = text
            .replace("{id}", &self.id)
            .replace("{listed}", &self.listed);
        self.last
            .iter()
            .fold(text, |text, (name, value)| text.replace(name, value))
    }

    fn remember(&mut self, received: &Value) {
        if let (Some(_), Some(version)) = (
            received.get("items"),
            received["metadata"]["resourceVersion"].as_str(),
        ) {
            version.clone_into(&mut self.listed);
        }
        for ((_, value), field) in self
            .last
            .iter_mut()
            .zip(["continue", "resourceVersion", "uid"])
        {
            if let Some(new) = received["metadata"][field]
                .as_str()
                .filter(|new| !new.is_empty())
            {
                new.clone_into(value);
            }
        }
    }

    /// Repeats a GET, because custom resources are served only some time after they are defined.
    async fn await_success(&self, path: &str) -> Response {
        let deadline = tokio::time::Instant::now() + TIMEOUT;
        loop {
            let response = self.send("GET", path, &[], None).await;
            if response.code == 200 || tokio::time::Instant::now() > deadline {
                return response;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(String, String)],
        body: Option<String>,
    ) -> Response {
        let mut request = http::Request::builder().method(method).uri(path);
        if body.is_some() && !headers.iter().any(|(name, _)| name == "Content-Type") {
            request = request.header("Content-Type", "application/json");
        }
        for (name, value) in headers {
            request = request.header(name, value);
        }
        let request = request
            .body(Body::from(body.unwrap_or_default().into_bytes()))
            .unwrap();
        let exchange = async {
            let response = self
                .client
                .send(request)
                .await
                .map_err(|error| error.to_string())?;
            let (head, body) = response.into_parts();
            let body = body
                .collect()
                .await
                .map_err(|error| error.to_string())?
                .to_bytes();
            let warnings = head.headers.get_all("warning").iter();
            let warnings = warnings
                .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
                .collect();
            Ok(Response {
                code: head.status.as_u16(),
                warnings,
                body: String::from_utf8_lossy(&body).into_owned(),
            })
        };
        match tokio::time::timeout(TIMEOUT, exchange).await {
            Ok(Ok(response)) => response,
            Ok(Err::<_, String>(error)) => Response {
                code: 0,
                warnings: Vec::new(),
                body: error,
            },
            Err(_) => Response {
                code: 0,
                warnings: Vec::new(),
                body: "no answer in time".to_owned(),
            },
        }
    }
}

/// JSON with sorted keys and without spaces. Other text stays.
fn as_go_writes(body: String) -> String {
    let Ok(mut value) = serde_json::from_str::<Value>(&body) else {
        return body;
    };
    value.sort_all_objects();
    value.to_string()
}
