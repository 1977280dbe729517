//! The real sessions, from the container runtime.

use std::io;

use async_trait::async_trait;
use futures::FutureExt as _;
use tokio::net::TcpStream;

use super::session::{Process, Sessions};
use super::streaming::options::StreamOptions;
use crate::runtime::session::{ExecRequest, Session};
use crate::runtime::{Runtime, RuntimeError};

#[async_trait]
impl Sessions for Runtime {
    async fn exec(
        &self,
        pod_uid: &str,
        container: &str,
        argv: Vec<String>,
        options: StreamOptions,
    ) -> Result<Process, RuntimeError> {
        let request = ExecRequest {
            argv,
            stdin: options.stdin,
            tty: options.tty,
        };
        let session = Self::exec(self, pod_uid, container, request).await?;
        Ok(process(session, options))
    }

    async fn attach(
        &self,
        pod_uid: &str,
        container: &str,
        options: StreamOptions,
    ) -> Result<Process, RuntimeError> {
        let session = Self::attach(self, pod_uid, container, options.stdin).await?;
        let mut process = process(session, options);
        // The exit code is in the pod's status. Here, it would be the attachment that failed.
        process.exit = Box::pin(process.exit.map(|_| 0));
        Ok(process)
    }

    async fn connect(&self, pod_uid: &str, port: u16) -> io::Result<TcpStream> {
        Self::connect(self, pod_uid, port).await
    }
}

/// Output that the client did not ask for is read all the same, so that the process does not have
/// to wait.
fn process(session: Session, options: StreamOptions) -> Process {
    let Session {
        stdin,
        stdout,
        stderr,
        control,
    } = session;
    let resizing = control.clone();
    Process {
        stdin: match stdin {
            Some(stdin) if options.stdin => Some(Box::pin(stdin)),
            _ => None,
        },
        stdout: Some(Box::pin(stdout)),
        stderr: stderr.map(|stderr| Box::pin(stderr) as _),
        resize: Box::new(move |columns, rows| resizing.resize(columns, rows)),
        exit: Box::pin(async move { control.ended().await.code }),
    }
}
