//! Starting, stopping and deleting clusters, their contexts, and their images.

use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::MetadataExt as _;

use rustix::process::Signal;

use super::*;
use crate::support::signal;

const SMALL: &str = "--servers=1 --agents=0";

#[test]
fn clusters_come_and_go_with_their_own_contexts() {
    let desk = Desk::new();
    desk.kubectl("config set-context work --namespace=mine");

    let first = desk.start("one --agents=0");
    desk.kubectl("create configmap kept");
    desk.start(&format!("two {SMALL}"));
    assert_eq!(desk.kubectl("get configmap kept --ignore-not-found"), "");
    assert!(
        desk.kontiki("history --context=kontiki-dev-one")
            .contains("kept")
    );

    // Repeated, also at the same time.
    let starts = [(); 2].map(|()| {
        desk.command("dev start one --output=json")
            .stdout(Stdio::piped())
            .spawn()
            .unwrap()
    });
    for start in starts {
        let again: Value =
            serde_json::from_slice(&start.wait_with_output().unwrap().stdout).unwrap();
        assert_eq!(again["servers"], first["servers"]);
    }
    assert!(
        desk.refused("dev start one --agents=1")
            .contains("kontiki dev stop one")
    );

    fs::copy(desk.path(".kube/config"), desk.path("copy")).unwrap();
    for _ in 0..2 {
        desk.kontiki("dev stop one");
    }
    assert_eq!(
        [&desk.list()[0]["state"], &desk.list()[1]["state"]],
        ["stopped", "running"]
    );
    assert!(
        desk.kontiki("dev logs one --of=server-3")
            .contains("serving the Kubernetes API")
    );
    assert!(
        desk.refused("dev start one --servers=1")
            .contains("was made with --servers 3")
    );
    desk.kontiki("dev start one");
    desk.kubectl("--kubeconfig=copy get configmap kept");

    for _ in 0..2 {
        desk.kontiki("dev delete one");
    }
    assert_eq!(
        desk.kubectl("config get-contexts -oname"),
        "kontiki-dev-two\nwork\n"
    );
    assert_eq!(desk.list().as_array().unwrap().len(), 1);
}

#[test]
fn a_loaded_image_replaces_the_earlier_one_on_all_nodes() {
    let desk = Desk::new();
    desk.start("--servers=1 --agent-flag=--max-pods=7");
    assert_eq!(
        desk.kubectl("get nodes -ojsonpath={.items[*].status.capacity.pods}"),
        "7 7"
    );

    let build = |version: &str| {
        fs::write(desk.path("busybox/version"), version).unwrap();
        succeed(&mut desk.at_home("tar", "-C busybox -cf app.tar ."));
    };
    let runs = |version: &str| {
        for node in ["node-1", "node-2"] {
            let (name, spec) = (
                format!("{version}-{node}"),
                format!(r#"{{"spec":{{"nodeName":"{node}"}}}}"#),
            );
            desk.kubectl(&format!(
                "run {name} --image=app:1 --restart=Never --overrides={spec} -- cat /version"
            ));
            desk.await_kubectl(&format!("logs {name}"), version);
        }
    };

    build("file");
    desk.kontiki("dev load app.tar --name=app:1");
    runs("file");

    build("pipe");
    succeed(
        desk.at_home("sh", "-c")
            .arg(format!("cat app.tar | {KONTIKI} dev load - --name=app:1")),
    );
    runs("pipe");

    // The first engine lacks the image.
    build("podman");
    fs::create_dir(desk.path("bin")).unwrap();
    for (engine, script) in [
        ("docker", "echo No such image >&2; exit 1"),
        (
            "podman",
            r#"case $* in "save app:1" | "save "*:latest) /bin/cat app.tar ;; *) exit 1 ;; esac"#,
        ),
    ] {
        fs::write(
            desk.path("bin").join(engine),
            format!("#!/bin/sh\n{script}\n"),
        )
        .unwrap();
        fs::set_permissions(
            desk.path("bin").join(engine),
            fs::Permissions::from_mode(0o755),
        )
        .unwrap();
    }
    succeed(desk.command("dev load app:1").env("PATH", desk.path("bin")));
    runs("podman");

    // These are named like a directory that is no layout, and like a file that is no archive.
    fs::write(desk.path("program"), "#!/bin/sh\n").unwrap();
    let loaded = succeed(
        desk.command("dev load bin program")
            .env("PATH", desk.path("bin")),
    );
    for name in ["/bin:latest", "/program:latest"] {
        assert!(text(&loaded.stdout).contains(name), "{loaded:?}");
    }
    assert!(
        desk.refused("dev load --input=bin")
            .contains("no OCI layout")
    );

    let missing = desk
        .command("dev load other:1")
        .env("PATH", desk.path("bin"))
        .output()
        .unwrap();
    assert!(
        text(&missing.stderr).contains("docker: No such image"),
        "{missing:?}"
    );
}

#[test]
fn a_command_gets_a_cluster_and_keeps_its_exit_code() {
    let desk = Desk::new();
    let script = format!(
        "{} get namespace default -oname && {KONTIKI} dev pause server-1 && exit 7",
        client("kubectl").display()
    );

    let output = desk
        .command(&format!("dev run {SMALL} -- sh -c"))
        .arg(script)
        .output()
        .unwrap();
    assert_eq!(
        (output.status.code(), &*text(&output.stdout)),
        (Some(7), "namespace/default\n"),
        "{output:?}"
    );
    assert_eq!(
        desk.command(&format!("dev run {SMALL} -- ./missing"))
            .status()
            .unwrap()
            .code(),
        Some(127)
    );
    assert_eq!(temporary_clusters(&desk), 0);
    assert!(!desk.path(".kube/config").exists());
}

#[test]
fn a_failed_start_names_its_cause() {
    let desk = Desk::new();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();

    for (flags, cause) in [
        (format!("--agents=0 --api-port={port}"), "in use"),
        (
            "--agents=1 --image=app=mistyped.tar".to_owned(),
            "mistyped.tar",
        ),
        (
            "--agents=1 --agent-flag=--mistyped".to_owned(),
            "--mistyped",
        ),
    ] {
        for line in [
            format!("dev --servers=1 --client-port=0 {flags}"),
            format!("dev run --servers=1 {flags} -- true"),
        ] {
            let refusal = desk.refused(&line);
            assert!(refusal.contains(cause), "{line}: {refusal}");
        }
    }
    assert_eq!(temporary_clusters(&desk), 0);
}

// xtask: guard
#[test]
fn under_sudo_the_files_are_the_callers_and_a_hangup_removes_them() {
    let desk = Desk::new();
    let mut dev = desk.at_home("env", "--default-signal=HUP SUDO_UID=4242 SUDO_GID=4242");
    dev.arg(KONTIKI)
        .args("dev --servers=1 --agents=1 --client-port=0 --api-port=0 --output=json".split(' '));
    let mut dev = dev.stdout(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(dev.stdout.take().unwrap())
        .read_line(&mut line)
        .unwrap();

    let ready: Value = serde_json::from_str(&line).unwrap();
    let files = [
        &ready["kubeconfig"],
        &ready["etcdctl"]["key"],
        &ready["logs"],
    ]
    .map(|file| Path::new(file.as_str().unwrap()));
    let owners = files.map(|file| {
        [file, file.parent().unwrap()].map(|path| path.metadata().map(|found| found.uid()).ok())
    });
    signal(dev.id().cast_signed(), Signal::HUP);

    assert!(dev.wait().unwrap().success());
    assert_eq!(owners, [[Some(4242); 2]; 3]);
    assert_eq!(temporary_clusters(&desk), 0);
    assert!(!Path::new(&format!("/run/kontiki-dev-{}", dev.id())).exists());
}

fn temporary_clusters(desk: &Desk) -> usize {
    let names = fs::read_dir(&desk.home)
        .unwrap()
        .map(|entry| entry.unwrap().file_name());
    names
        .filter(|name| name.to_string_lossy().starts_with("kontiki-dev-"))
        .count()
}
