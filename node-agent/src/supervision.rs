//! What a panic ends: the process if the agent cannot work without the task, and otherwise only the
//! work on one object.
//!
//! Users write the objects that the agent works on, and those outlive a restart. A bug that one of
//! them triggers must therefore not end the process, or that object would stop every node for good.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use futures::FutureExt as _;

/// The program writes log lines of this target before it continues.
pub(crate) const FATAL: &str = "fatal";

/// A contained panic, with its message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the node agent has hit a bug: {0}")]
pub(crate) struct Panic(String);

impl Panic {
    /// The reason of the Event that reports it.
    pub(crate) const REASON: &str = "InternalError";

    fn new(payload: Box<dyn Any + Send>) -> Self {
        let text = payload.downcast_ref::<String>().map(String::as_str);
        Self(
            text.or(payload.downcast_ref::<&str>().copied())
                .unwrap_or("unknown panic")
                .to_owned(),
        )
    }
}

/// Runs the work on one object. After a panic, the caller must not rely on what the work was
/// changing.
pub(crate) fn contain<T>(work: impl FnOnce() -> T) -> Result<T, Panic> {
    catch_unwind(AssertUnwindSafe(work)).map_err(Panic::new)
}

/// Works like [`contain`].
pub(crate) fn contain_async<T>(
    work: impl Future<Output = T>,
) -> impl Future<Output = Result<T, Panic>> {
    AssertUnwindSafe(work)
        .catch_unwind()
        .map(|result| result.map_err(Panic::new))
}

/// Builds something from all `objects`. If that panics, builds it from those that do not panic on
/// their own, and reports the others.
pub(crate) fn build_without_culprits<O: Clone, T>(
    objects: &[O],
    build: impl Fn(&[O]) -> T,
    mut report: impl FnMut(&O, Panic),
) -> T {
    contain(|| build(objects)).unwrap_or_else(|_| {
        let is_harmless = |object: &&O| {
            let alone = contain(|| build(std::slice::from_ref(*object)));
            alone.map_err(|panic| report(object, panic)).is_ok()
        };
        build(
            &objects
                .iter()
                .filter(is_harmless)
                .cloned()
                .collect::<Vec<_>>(),
        )
    })
}

/// Ends the process if `task` returns or panics, so that the service manager starts a working
/// agent. Pods keep running. Dropping the future only stops the task.
pub fn essential(name: &'static str, task: impl Future<Output = ()>) -> impl Future<Output = ()> {
    contain_async(task).map(move |ended| {
        match ended {
            Ok(()) => tracing::error!(target: FATAL, task = name, "an essential task has ended"),
            Err(panic) => tracing::error!(target: FATAL, task = name, %panic, "an essential task has panicked"),
        }
        // Unwinding would wait for blocking tasks, which may never end.
        std::process::exit(1)
    })
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn an_object_that_causes_a_panic_is_left_out_and_reported() {
        let sum = |numbers: &[u8]| {
            numbers
                .iter()
                .inspect(|n| assert!(**n != 13, "unlucky"))
                .sum::<u8>()
        };
        let mut reports = Vec::new();

        assert_eq!(
            build_without_culprits(&[1, 13, 2], sum, |n, panic| reports
                .push(format!("{n}: {panic}"))),
            3
        );
        assert_eq!(reports, ["13: the node agent has hit a bug: unlucky"]);
    }

    #[tokio::test]
    async fn an_essential_task_ends_the_process() {
        const ENDING: &str = "KONTIKI_TEST_TASK_ENDING";
        if let Ok(ending) = std::env::var(ENDING) {
            tracing_subscriber::fmt().with_ansi(false).init();
            let _ = tokio::spawn(essential(
                "spawned",
                async move { assert_eq!(ending, "ended") },
            ))
            .await;
            return;
        }
        for ending in ["ended", "panicked"] {
            let mut child = Command::new(std::env::current_exe().unwrap());
            child
                .args([
                    "--exact",
                    "supervision::tests::an_essential_task_ends_the_process",
                ])
                .env(ENDING, ending);
            let output = child.output().unwrap();
            let log = String::from_utf8_lossy(&output.stdout);
            assert_eq!(output.status.code(), Some(1), "{log}");
            assert!(
                log.contains(&format!("an essential task has {ending} task=\"spawned\"")),
                "{log}"
            );
        }
    }
}
