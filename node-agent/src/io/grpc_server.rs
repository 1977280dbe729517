//! Serves the kubelet's gRPC services on Unix sockets.
//!
//! Most clients dial with Go's library and a bare path, which it then sends as `:authority`. That is
//! no valid authority, so the `h2` crate would reset every such request without [`UrlAuthority`].

#![allow(clippy::disallowed_methods)]

use std::convert::Infallible;
use std::io;
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;

use futures::{FutureExt as _, StreamExt as _};
use hyper::body::Incoming;
use hyper_util::rt::TokioExecutor;
use hyper_util::server::conn::auto;
use kontiki_connections::Connection;
use kontiki_connections::authority::UrlAuthority;
use prost::Message;
use tokio::net::{UnixListener, UnixStream};
use tokio_stream::wrappers::UnixListenerStream;
use tonic::Status;
use tonic_prost::ProstCodec;

use crate::limits::{DEVICE_REGISTRATIONS_MAX, DEVICE_REQUEST_BYTES_MAX, DEVICE_RETRY_DELAY};

pub(crate) type Call = http::Request<Incoming>;
pub(crate) type Reply = http::Response<tonic::body::Body>;

/// Serves `kubelet.sock` in `dir`. Returns only if that is impossible.
pub(crate) async fn serve<F>(
    dir: &Path,
    route: impl Fn(Call) -> F + Clone + Send + 'static,
) -> io::Result<()>
where
    F: Future<Output = Reply> + Send + 'static,
{
    let serve_one = async |accepted: io::Result<UnixStream>| {
        // Accepting fails while descriptors are short: wait instead of spinning.
        let Ok(connection) = accepted else {
            return tokio::time::sleep(DEVICE_RETRY_DELAY).await;
        };
        if let Err(error) = serve_connection(connection, route.clone()).await {
            tracing::debug!(%error, directory = %dir.display(), "a gRPC connection has failed");
        }
    };

    UnixListenerStream::new(listen(dir).await?)
        .for_each_concurrent(DEVICE_REGISTRATIONS_MAX, serve_one)
        .await;
    Ok(())
}

/// Answers a call of a unary method.
pub(crate) async fn unary<Request, Response, F>(call: Call, handle: impl Fn(Request) -> F) -> Reply
where
    Request: Message + Default + 'static,
    Response: Message + 'static,
    F: Future<Output = Result<Response, Status>>,
{
    let service = tower::service_fn(move |request: tonic::Request<Request>| {
        handle(request.into_inner()).map(|result| result.map(tonic::Response::new))
    });

    tonic::server::Grpc::new(ProstCodec::default())
        .max_decoding_message_size(DEVICE_REQUEST_BYTES_MAX)
        .unary(service, call)
        .await
}

pub(crate) fn unimplemented(call: &Call) -> Reply {
    Status::unimplemented(format!("unknown method {}", call.uri().path())).into_http()
}

/// Removes all sockets first. That tells device plugins to register again.
async fn listen(dir: &Path) -> io::Result<UnixListener> {
    let path = dir.join("kubelet.sock");
    if UnixStream::connect(&path).await.is_ok() {
        return Err(io::Error::other(
            "another agent or a kubelet listens there: choose another --kubelet-dir",
        ));
    }

    super::blocking_at(dir, make_without_sockets).await??;
    UnixListener::bind(path)
}

fn make_without_sockets(dir: &Path) -> io::Result<()> {
    kontiki_data_dir::durable::create_dir(dir)?;
    for entry in std::fs::read_dir(dir)?.flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_socket()) {
            // Its plugin may have removed it already.
            let _ = std::fs::remove_file(entry.path());
        }
    }
    Ok(())
}

async fn serve_connection<F>(
    connection: UnixStream,
    route: impl Fn(Call) -> F + Clone + Send + 'static,
) -> io::Result<()>
where
    F: Future<Output = Reply> + Send + 'static,
{
    let service = hyper::service::service_fn(move |call| route(call).map(Ok::<_, Infallible>));
    let builder = auto::Builder::new(TokioExecutor::new()).http2_only();

    Connection::new(&builder, UrlAuthority::new(connection), service)
        .await
        .map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kontiki_connections::authority::PREFACE;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::io::grpc;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// `/test/Repeat` returns its text a thousand times, and refuses an empty one.
    async fn route(call: Call) -> Reply {
        let repeat = async |text: String| match text.as_str() {
            "" => Err(Status::unknown("100% empty")),
            text => Ok(text.repeat(1000)),
        };
        match call.uri().path() {
            "/test/Repeat" => unary(call, repeat).await,
            _ => unimplemented(&call),
        }
    }

    #[tokio::test]
    async fn a_client_gets_large_responses_and_errors() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("kubelet.sock");
        let call = |method, length| {
            grpc::call::<String>(&socket, "/test", method, "x".repeat(length), TIMEOUT)
        };

        let calls = async {
            kontiki_eventually::wait_until("the socket", || socket.exists()).await;
            assert_eq!(call("Repeat", 3000).await.unwrap().len(), 3_000_000);
            assert_eq!(
                call("Repeat", 0).await.unwrap_err().message,
                "Repeat: rpc error: code = Unknown desc = 100% empty"
            );
            assert_eq!(
                call("Repeat", 20_000).await.unwrap_err().code,
                tonic::Code::OutOfRange
            );
            assert_eq!(
                call("Other", 1).await.unwrap_err().code,
                tonic::Code::Unimplemented
            );
        };
        tokio::select! {
            served = serve(dir.path(), route) => panic!("{served:?}"),
            () = calls => {}
        }
    }

    #[tokio::test]
    async fn the_authority_may_be_a_path_and_the_request_may_come_padded_and_in_parts() {
        const DATA: u8 = 0;
        const HEADERS: u8 = 1;
        const SETTINGS: u8 = 4;
        const WINDOW_UPDATE: u8 = 8;
        const END_STREAM: u8 = 1;
        const END_HEADERS: u8 = 4;
        const PADDED: u8 = 8;
        let frame = |kind, flags, stream, payload: &[u8]| {
            [
                &[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream],
                payload,
            ]
            .concat()
        };
        let headers = [
            (":method", "POST"),
            (":scheme", "http"),
            (":path", "/test/Repeat"),
            (":authority", "%2Fvar%2Flib%2Fkubelet.sock"),
        ]
        .map(|(name, value)| {
            format!(
                "\0{}{name}{}{value}",
                name.len() as u8 as char,
                value.len() as u8 as char
            )
        });

        let (mut client, server) = UnixStream::pair().unwrap();
        tokio::spawn(serve_connection(server, route));
        let frames = [
            PREFACE.to_vec(),
            frame(SETTINGS, 0, 0, &[]),
            frame(HEADERS, END_HEADERS, 1, headers.concat().as_bytes()),
            frame(DATA, PADDED, 1, &[2, 0, 0, 0, 0, 3, 0, 0]),
            frame(DATA, END_STREAM, 1, &"x".to_owned().encode_to_vec()),
        ];
        client.write_all(&frames.concat()).await.unwrap();

        let data = loop {
            let mut head = [0; 9];
            client.read_exact(&mut head).await.unwrap();
            let [_, high, low, kind, flags, ..] = head;
            let mut payload = vec![0; u16::from_be_bytes([high, low]).into()];
            client.read_exact(&mut payload).await.unwrap();

            match kind {
                DATA => break payload,
                SETTINGS | WINDOW_UPDATE => {}
                HEADERS if flags & END_STREAM == 0 => {}
                _ => panic!("{head:?} {payload:?}"),
            }
        };
        assert_eq!(String::decode(&data[5..]).unwrap(), "x".repeat(1000));
    }

    #[tokio::test]
    async fn only_the_sockets_of_an_agent_that_is_gone_are_taken_over() {
        let dir = tempfile::tempdir().unwrap();
        let first = listen(dir.path()).await.unwrap();
        let _plugin = UnixListener::bind(dir.path().join("plugin.sock")).unwrap();
        let refusal = listen(dir.path()).await.unwrap_err();
        assert!(refusal.to_string().starts_with("another agent"));
        assert!(dir.path().join("plugin.sock").exists());

        // Unlike closing, this also reaches the copies in children that other tests are starting.
        rustix::net::shutdown(&first, rustix::net::Shutdown::Both).unwrap();
        assert!(listen(dir.path()).await.is_ok() && !dir.path().join("plugin.sock").exists());
    }
}
