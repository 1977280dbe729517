//! Connects a page's WebSocket to a shell in a container, through a [`Terminal`].

use std::time::Duration;

use axum::extract::ws::{Message as PageMessage, WebSocket};
use futures::{SinkExt as _, StreamExt as _};
use http::{StatusCode, header};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use kontiki_admin::api::{self, Failure};
use kube::Client;
use serde_json::{Value, json};
use tokio::time::{MissedTickBehavior, interval};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::client::generate_key;
use tokio_tungstenite::tungstenite::protocol::Role;

use super::target::{PODS, Target};
use super::terminal::{Input, Terminal};

const PROTOCOL: &str = "v4.channel.k8s.io";
/// The first byte of each of its messages.
const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STATUS: u8 = 3;
const RESIZE: u8 = 4;

const SCRIPT: &str = "export TERM=xterm-256color; command -v bash >/dev/null && exec bash; exec sh";
/// Output within this time shares a picture of the screen.
const FRAME: Duration = Duration::from_millis(25);

type Exec = WebSocketStream<TokioIo<Upgraded>>;

/// The container in which a shell runs.
#[derive(Default, serde::Deserialize)]
#[serde(default)]
pub(super) struct Container {
    pub namespace: String,
    pub pod: String,
    /// The uid of the pod. If it is empty, any pod of that name will do.
    pub uid: String,
    #[serde(rename = "container")]
    pub name: String,
}

/// Runs a shell for the page, and finally tells the page why the shell has ended.
pub(super) async fn serve(client: Client, mut page: WebSocket, container: Container) {
    let Container {
        namespace,
        pod,
        uid,
        name,
    } = container;
    let path = api::object_path("v1/pods", &namespace, &pod) + "/exec";
    let command = [("command", "sh"), ("command", "-c"), ("command", SCRIPT)];
    let options = [
        ("container", &*name),
        ("stdin", "true"),
        ("stdout", "true"),
        ("tty", "true"),
    ];

    let start = async {
        // `exec` takes no precondition, so this is as close as it gets.
        if !uid.is_empty() {
            Target::new(PODS, &namespace, &pod)
                .get(&client, &uid)
                .await?;
        }
        let query = [&command[..], &options].concat();
        connect(&client, &api::with_query(&path, &query)).await
    };
    let end = match start.await {
        Ok(exec) => relay(&mut page, exec)
            .await
            .unwrap_or_else(|| "The connection has ended.".to_owned()),
        Err(why) => why.message,
    };

    // The page may be gone already.
    let _ = page
        .send(PageMessage::text(
            json!({"end": kontiki_output::guarded(end)}).to_string(),
        ))
        .await;
}

/// kube's own would compile a second version of tungstenite.
async fn connect(client: &Client, path: &str) -> Result<Exec, Failure> {
    let request = http::Request::get(path)
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, "websocket")
        .header(header::SEC_WEBSOCKET_VERSION, "13")
        .header(header::SEC_WEBSOCKET_KEY, generate_key())
        .header(header::SEC_WEBSOCKET_PROTOCOL, PROTOCOL);
    let response = client
        .send(
            request
                .body(Vec::new().into())
                .map_err(Failure::unanswered)?,
        )
        .await?;

    let code = response.status();
    if code != StatusCode::SWITCHING_PROTOCOLS {
        let body = response.into_body().collect_bytes().await?;
        let status: Value = serde_json::from_slice(&body).unwrap_or_default();
        let message = status["message"]
            .as_str()
            .map_or_else(|| code.to_string(), str::to_owned);
        return Err(Failure {
            code: Some(code.as_u16()),
            message,
        });
    }

    let upgraded = hyper::upgrade::on(response)
        .await
        .map_err(Failure::unanswered)?;
    Ok(WebSocketStream::from_raw_socket(TokioIo::new(upgraded), Role::Client, None).await)
}

/// Returns how the shell has ended; `None` if a connection has.
async fn relay(page: &mut WebSocket, mut exec: Exec) -> Option<String> {
    let mut terminal = Terminal::new();
    let mut is_stale = true;
    let mut frames = interval(FRAME);
    frames.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let picture =
        |terminal: &Terminal| PageMessage::text(json!({"screen": terminal.runs()}).to_string());

    loop {
        let (channel, text) = tokio::select! {
            _ = frames.tick(), if is_stale => {
                page.send(picture(&terminal)).await.ok()?;
                is_stale = false;
                continue;
            }
            message = page.recv() => {
                let PageMessage::Text(text) = message?.ok()? else { continue };
                take(&mut terminal, serde_json::from_str(&text).ok()?)
            }
            message = exec.next() => {
                let Message::Binary(data) = message?.ok()? else { continue };
                match data.split_first() {
                    Some((&STDOUT, output)) => (STDIN, terminal.print(output)),
                    Some((&STATUS, status @ [_, ..])) => {
                        page.send(picture(&terminal)).await.ok()?;
                        let status: Value = serde_json::from_slice(status).unwrap_or_default();
                        return Some(status["message"].as_str().unwrap_or("The shell has ended.").to_owned());
                    }
                    _ => continue,
                }
            }
        };

        is_stale = true;
        if !text.is_empty() {
            exec.send(Message::binary([&[channel], text.as_bytes()].concat()))
                .await
                .ok()?;
        }
    }
}

/// Returns what to send, and on which channel.
fn take(terminal: &mut Terminal, input: Input) -> (u8, String) {
    let is_resize = matches!(input, Input::Size { .. });
    let typed = terminal.take(input);

    let (rows, columns) = terminal.size();
    if is_resize {
        (
            RESIZE,
            json!({"Width": columns, "Height": rows}).to_string(),
        )
    } else {
        (STDIN, typed)
    }
}
