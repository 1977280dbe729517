//! `kontiki dev` at a user's desk: clusters with a name, images, faults, and all that without root.
//!
//! xtask: slow, needs procps

mod bench;
mod faults;
mod life;
mod rootless;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use serde_json::Value;

use crate::support::images::busybox_image;
use crate::support::{KONTIKI, await_eq, client, succeed, text};

/// A home directory. Its clusters are deleted with it.
struct Desk {
    home: tempfile::TempDir,
    /// The words that run `kontiki`.
    program: Vec<PathBuf>,
    image: PathBuf,
}

impl Desk {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        fs::set_permissions(&home, fs::Permissions::from_mode(0o755)).unwrap();
        let image = busybox_image(home.path());
        Self {
            home,
            program: vec![KONTIKI.into()],
            image,
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn at_home(&self, program: impl AsRef<Path>, line: &str) -> Command {
        let mut command = Command::new(program.as_ref());
        command
            .current_dir(&self.home)
            .env("HOME", self.home.path())
            .env("TMPDIR", self.home.path());
        for variable in ["KUBECONFIG", "XDG_STATE_HOME", "SUDO_UID"] {
            command.env_remove(variable);
        }
        command.args(line.split_whitespace()).stdin(Stdio::null());
        command
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self.at_home(&self.program[0], "");
        command
            .args(&self.program[1..])
            .args(line.split_whitespace());
        command
    }

    #[track_caller]
    fn kontiki(&self, line: &str) -> String {
        text(&succeed(&mut self.command(line)).stdout)
    }

    #[track_caller]
    fn refused(&self, line: &str) -> String {
        let Output { status, stderr, .. } = self.command(line).output().unwrap();
        assert!(!status.success(), "{line} has succeeded");
        text(&stderr)
    }

    /// Starts a cluster with the image `busybox`.
    #[track_caller]
    fn start(&self, flags: &str) -> Value {
        let line = format!(
            "dev start --output=json --image=busybox={} {flags}",
            self.image.display()
        );
        serde_json::from_str(&self.kontiki(&line)).unwrap()
    }

    fn list(&self) -> Value {
        serde_json::from_str(&self.kontiki("dev list --output=json")).unwrap()
    }

    #[track_caller]
    fn kubectl(&self, line: &str) -> String {
        text(&succeed(&mut self.at_home(client("kubectl"), line)).stdout)
    }

    /// Polls, also through failures.
    #[track_caller]
    fn await_kubectl(&self, line: &str, expected: &str) {
        let output = || {
            text(
                &self
                    .at_home(client("kubectl"), line)
                    .output()
                    .unwrap()
                    .stdout,
            )
        };
        await_eq(output, expected);
    }

    /// Runs a pod that serves its root on port 8000, and a Service of the same name.
    fn serve(&self, name: &str, node: &str) {
        let spec =
            format!(r#"{{"spec":{{"nodeName":"{node}","terminationGracePeriodSeconds":0}}}}"#);
        self.kubectl(&format!("run {name} --image=busybox --image-pull-policy=Never --overrides={spec} --port=8000 --expose -- httpd -f -p 8000 -h /"));
        self.await_kubectl(
            &format!("get pod {name} -ojsonpath={{.status.containerStatuses[0].ready}}"),
            "true",
        );
    }

    /// Whether one pod gets an answer from a URL within two seconds.
    fn reaches(&self, pod: &str, url: &str) -> bool {
        let line = format!("exec {pod} -- timeout 2 wget -qO- {url}");
        self.at_home(client("kubectl"), &line)
            .output()
            .unwrap()
            .status
            .success()
    }

    /// Polls the cluster's Ingress URL for a file of the image.
    fn await_ingress(&self, ready: &Value) {
        let url = format!("{}/etc/group", ready["ingress"]["http"].as_str().unwrap());
        let get = || {
            self.at_home("/bin/busybox", "wget -Y off -qO-")
                .arg(&url)
                .output()
                .unwrap()
        };
        await_eq(|| text(&get().stdout), "root:x:0:\nnogroup:x:65534:\n");
    }
}

impl Drop for Desk {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Ok(logs) = self.command("dev logs").output()
        {
            eprintln!("{}", text(&logs.stdout));
        }
        for entry in fs::read_dir(self.path(".local/state/kontiki/dev"))
            .into_iter()
            .flatten()
            .flatten()
        {
            let _ = self.command("dev delete").arg(entry.file_name()).output();
        }
    }
}
