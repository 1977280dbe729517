//! Runs the `postStart` and `preStop` hooks of a container.
//!
//! Events do not contain a hook's output, as with the kubelet: it may contain secrets.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, LifecycleHandler, Pod};
use kube::ResourceExt as _;

use super::context::Context;
use super::http_probe::{self, RequestError};
use crate::client::recorder::Note;
use crate::pod::machine::Machine;
use crate::runtime::RuntimeError;

#[derive(Debug, thiserror::Error)]
enum HookError {
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    #[error("exited with {code}: {output}")]
    Exited { code: i32, output: String },
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("invalid handler: only exec, httpGet and sleep can run")]
    Unsupported,
}

pub(crate) struct Hooks {
    context: Arc<Context>,
    pod: Arc<Pod>,
    container: Container,
    pod_ip: String,
    field_path: String,
}

impl Hooks {
    pub(crate) fn new(context: Arc<Context>, machine: &Machine, container: usize) -> Self {
        Self {
            context,
            pod: machine.pod.clone(),
            container: machine.container_spec(container).clone(),
            pod_ip: machine.ips.first().cloned().unwrap_or_default(),
            field_path: machine.field_path(container),
        }
    }

    /// Runs the `postStart` hook without a time limit, and returns whether it succeeded.
    pub(crate) async fn post_start(self) -> bool {
        let hook = self
            .container
            .lifecycle
            .as_ref()
            .and_then(|lifecycle| lifecycle.post_start.as_ref());
        let Some(hook) = hook else { return true };

        let result = self.run(hook).await;
        if let Err(error) = &result {
            tracing::warn!(
                pod = self.pod.name_any(),
                container = self.container.name,
                error = error.to_string(),
                "postStart hook failed"
            );
        }
        result.is_ok()
    }

    /// Runs the `preStop` hook within the grace period.
    pub(crate) async fn pre_stop(self, grace: Duration) {
        let hook = self
            .container
            .lifecycle
            .as_ref()
            .and_then(|lifecycle| lifecycle.pre_stop.as_ref());
        let Some(hook) = hook else { return };

        // A hook that runs out of time is not reported as failed.
        if let Ok(Err(error)) = tokio::time::timeout(grace, self.run(hook)).await {
            tracing::warn!(
                pod = self.pod.name_any(),
                container = self.container.name,
                error = error.to_string(),
                "preStop hook failed"
            );
            let note = Note {
                is_warning: true,
                reason: "FailedPreStopHook",
                message: "PreStopHook failed".to_owned(),
                field_path: Some(self.field_path.clone()),
            };
            self.context.api.record(&self.pod, note);
        }
    }

    async fn run(&self, hook: &LifecycleHandler) -> Result<(), HookError> {
        if let Some(exec) = &hook.exec {
            let uid = self.pod.uid().unwrap_or_default();
            let argv = exec.command.clone().unwrap_or_default();
            let result = self
                .context
                .containers
                .run(&uid, &self.container.name, argv)
                .await?;
            return match result.code {
                0 => Ok(()),
                code => Err(HookError::Exited {
                    code,
                    output: String::from_utf8_lossy(&result.output).into_owned(),
                }),
            };
        }

        if let Some(action) = &hook.http_get {
            return Ok(http_probe::call_hook(action, &self.pod_ip, &self.container).await?);
        }

        if let Some(sleep) = &hook.sleep {
            tokio::time::sleep(Duration::from_secs(
                u64::try_from(sleep.seconds).unwrap_or(0),
            ))
            .await;
            return Ok(());
        }

        // The API accepts `tcpSocket` for compatibility only, and specifies that such a hook fails.
        Err(HookError::Unsupported)
    }
}
