//! Ends the process when a task or thread panics that the member cannot do without.
//!
//! Otherwise the member would go on answering heartbeats, and perhaps leading, while its writes or
//! leases stand still.

use std::panic::{AssertUnwindSafe, catch_unwind};

use futures::FutureExt;

pub(crate) fn task<F: Future>(name: &'static str, future: F) -> impl Future<Output = F::Output> {
    AssertUnwindSafe(future)
        .catch_unwind()
        .map(move |ended| ended.unwrap_or_else(|_| panicked(name)))
}

pub(crate) fn thread<T>(name: &'static str, work: impl FnOnce() -> T) -> impl FnOnce() -> T {
    move || catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| panicked(name))
}

fn panicked(name: &str) -> ! {
    super::abort(&format!(
        "the store's task `{name}` panicked; stopping the process"
    ))
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    const CHILD: &str = "KONTIKI_TEST_PANICS_IN";

    #[test]
    fn a_panic_ends_the_process_and_names_the_task() {
        match std::env::var(CHILD).as_deref() {
            Ok("task") => {
                futures::executor::block_on(super::task("task", async { panic!("a bug") }))
            }
            Ok(_) => super::thread("thread", || panic!("a bug"))(),
            Err(_) => {}
        }
        // Takes the core dumps, if the machine writes any.
        let dir = tempfile::tempdir().unwrap();
        for place in ["task", "thread"] {
            let mut again = Command::new(std::env::current_exe().unwrap());
            again
                .arg("a_panic_ends_the_process_and_names_the_task")
                .env(CHILD, place);
            let ended = again.current_dir(dir.path()).output().unwrap();
            assert_eq!(ended.status.signal(), Some(libc::SIGABRT));
            assert!(
                String::from_utf8_lossy(&ended.stderr).contains(&format!("`{place}` panicked"))
            );
        }
    }
}
