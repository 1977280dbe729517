//! exec, attach, cp, port-forward, proxies and `run -it` of every installed kubectl against a whole
//! cluster.
//!
//! xtask: slow

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Command, Output, Stdio};

use crate::support::dev::{Dev, TIMEOUT};
use crate::support::{Kubectl, Process, text, wait_for};
use http::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use kube::client::Body;
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

#[test]
fn every_kubectl_reaches_running_containers() {
    let mut dev = Dev::start(1, 1);
    for (n, kubectl) in dev.kubectl().versions().into_iter().enumerate() {
        println!("{}", kubectl.program.display());
        let pod = format!("server-{n}");
        kubectl.file("apply", &server(&pod));
        kubectl.await_field(&format!("pod/{pod}"), ".status.phase", "Running");
        exit_codes_and_output(&kubectl, &pod);
        standard_input(&kubectl, &pod);
        a_terminal(&kubectl, &pod);
        errors(&kubectl, &pod);
        copies(&kubectl, &pod);
        attach(&kubectl, &pod);
        port_forward(&kubectl, &pod);
        proxies(&kubectl, &pod);
        if n == 0 {
            without_kubectl(&dev, &kubectl, &pod);
            a_deleted_account_loses_its_streams(&dev, &pod);
        }
        run_interactively(&kubectl, n);
        // Older ones use an API that Kubernetes has removed.
        if kubectl.minor() >= 25 {
            debug(&kubectl, &pod);
        }
        kubectl.run(&["delete", "pod", &pod, "--now"]);
    }
    dev.stop();
}

fn a_deleted_account_loses_its_streams(dev: &Dev, pod: &str) {
    let kubectl = dev.kubectl();
    kubectl.run(&["create", "serviceaccount", "guest"]);
    kubectl.run(&[
        "create",
        "rolebinding",
        "guest",
        "--clusterrole=admin",
        "--serviceaccount=default:guest",
    ]);
    let mut file = kube::config::Kubeconfig::read_from(dev.kubeconfig()).unwrap();
    let token = kubectl.run(&["create", "token", "guest"]);
    for user in &mut file.auth_infos {
        user.auth_info = Some(kube::config::AuthInfo {
            token: Some(token.trim().into()),
            ..Default::default()
        });
    }
    let file = kubectl.manifest(&serde_json::to_string(&file).unwrap());

    let start = |name: &str, arguments: &[&str]| {
        let log = dev.dir.path().join(name);
        let mut command = kubectl.command(&["--kubeconfig", file.path().to_str().unwrap()]);
        let process = Process::spawn(name, command.args(arguments), &log);
        wait_for(name, TIMEOUT, || {
            std::fs::read_to_string(&log)
                .unwrap()
                .contains("tick")
                .then_some(())
        });
        process
    };
    let script = "while echo tick | tee /proc/1/fd/1; do sleep 0.1; done";
    let mut streams = [
        start(
            "exec",
            &["exec", pod, "-c", "web", "--", "sh", "-c", script],
        ),
        start("logs", &["logs", "-f", pod, "-c", "web"]),
    ];

    kubectl.run(&["delete", "serviceaccount", "guest"]);
    kubectl.run(&[
        "exec",
        pod,
        "-c",
        "web",
        "--",
        "sh",
        "-c",
        "echo more > /proc/1/fd/1",
    ]);
    for stream in &mut streams {
        stream.exited(TIMEOUT);
    }
}

/// A pod with a web server, and a container that answers its standard input.
fn server(name: &str) -> String {
    format!(
        r#"apiVersion: v1
kind: Pod
metadata: {{name: {name}, labels: {{app: {name}}}}}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: web
    image: busybox
    command: [sh, -c, "mkdir /www; echo '<a href=\"/x\">hello</a>' > /www/index.html; head -c 3000000 /dev/urandom > /www/large; exec httpd -f -p 8080 -h /www"]
    ports: [{{containerPort: 8080}}]
  - name: echo
    image: busybox
    stdin: true
    command: [sh, -c, "while read -r line; do echo \"got $line\"; done; sleep 1000"]
"#
    )
}

/// Runs a command with this standard input.
fn with_input(command: &mut Command, input: &[u8]) -> Output {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdin = child.stdin.take().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(move || stdin.write_all(input).unwrap());
        child.wait_with_output().unwrap()
    })
}

fn exit_codes_and_output(kubectl: &Kubectl, pod: &str) {
    let command = [
        "exec",
        pod,
        "-c",
        "web",
        "--",
        "sh",
        "-c",
        "echo out; echo err >&2; exit 3",
    ];
    let output = kubectl.command(&command).output().unwrap();
    assert_eq!(output.status.code(), Some(3), "{}", text(&output.stderr));
    assert_eq!(text(&output.stdout), "out\n");
    assert_eq!(
        text(&output.stderr),
        "err\ncommand terminated with exit code 3\n"
    );
    assert_eq!(
        kubectl.run(&["exec", pod, "-c", "web", "--", "hostname"]),
        format!("{pod}\n")
    );
}

fn standard_input(kubectl: &Kubectl, pod: &str) {
    let input: Vec<u8> = (0..2_000_000_u32).map(|n| (n * 7 / 3) as u8).collect();
    let output = with_input(
        &mut kubectl.command(&["exec", "-i", pod, "-c", "web", "--", "cat"]),
        &input,
    );
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert!(
        output.stdout == input,
        "{} of {} bytes came back",
        output.stdout.len(),
        input.len()
    );
}

/// A kubectl whose terminal has 45 rows and 123 columns.
fn in_terminal(command: &mut Command) -> (Child, File) {
    let master = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
    grantpt(&master).unwrap();
    unlockpt(&master).unwrap();
    tcsetwinsize(
        &master,
        Winsize {
            ws_row: 45,
            ws_col: 123,
            ws_xpixel: 0,
            ws_ypixel: 0,
        },
    )
    .unwrap();
    let name = ptsname(&master, Vec::new()).unwrap().into_string().unwrap();
    let slave = || File::options().read(true).write(true).open(&name).unwrap();
    let child = command
        .stdin(slave())
        .stdout(slave())
        .stderr(slave())
        .spawn()
        .unwrap();
    (child, File::from(master))
}

fn a_terminal(kubectl: &Kubectl, pod: &str) {
    // Kubectl sends the size while the command starts.
    let script = "while ! size=$(stty size 2>&1) || test \"${size#stty}\" != \"$size\"; do usleep 10000; done; echo $size; \
                  read -r line; test -t 0 && test -t 2 && echo $line; exit 4";
    let mut command = kubectl.command(&["exec", "-it", pod, "-c", "web", "--", "sh", "-c", script]);
    let (mut child, mut terminal) = in_terminal(&mut command);
    drop(command);
    let (mut seen, mut has_typed) = (String::new(), false);
    let mut buffer = [0; 1024];
    // The read fails once kubectl has closed the terminal.
    while let Ok(length @ 1..) = terminal.read(&mut buffer) {
        seen.push_str(&text(&buffer[..length]));
        if !has_typed && seen.contains("45 123\r\n") {
            terminal.write_all(b"typed\r").unwrap();
            has_typed = true;
        }
    }
    assert_eq!(child.wait().unwrap().code(), Some(4), "{seen:?}");
    // The terminal's echo, and that of the command.
    assert!(seen.contains("45 123\r\ntyped\r\ntyped\r\n"), "{seen:?}");
}

fn errors(kubectl: &Kubectl, pod: &str) {
    let missing = kubectl.refused(&["exec", pod, "-c", "web", "--", "no-such-command"]);
    assert!(
        missing.contains("\"no-such-command\": executable file not found in $PATH"),
        "{missing}"
    );
    let container = kubectl.refused(&["exec", pod, "-c", "none", "--", "true"]);
    assert!(
        container.contains(&format!("container none is not valid for pod {pod}")),
        "{container}"
    );
}

fn copies(kubectl: &Kubectl, pod: &str) {
    let dir = tempfile::tempdir().unwrap();
    let (source, target) = (dir.path().join("source"), dir.path().join("target"));
    std::fs::write(&source, vec![b'x'; 300_000]).unwrap();
    let there = format!("{pod}:/tmp/copy");
    for (from, to) in [
        (source.to_str().unwrap(), &*there),
        (&there, target.to_str().unwrap()),
    ] {
        let copied = kubectl
            .command(&["cp", "-c", "web", from, to])
            .output()
            .unwrap();
        let notes = text(&copied.stderr);
        // `tar` removes the leading slash, and kubectl up to 1.32 starts to read before it knows
        // its own streams.
        let is_expected =
            |line: &str| line.starts_with("tar: Removing") || line.contains("Unknown stream id");
        assert!(
            copied.status.success() && notes.lines().all(is_expected),
            "{notes}"
        );
    }
    assert!(std::fs::read(&source).unwrap() == std::fs::read(&target).unwrap());
}

fn attach(kubectl: &Kubectl, pod: &str) {
    let mut command = kubectl.command(&["attach", "-i", pod, "-c", "echo"]);
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(b"word\n").unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "got word");
    child.kill().unwrap();
    child.wait().unwrap();
    kubectl.await_field(
        &format!("pod/{pod}"),
        ".status.containerStatuses[?(@.name==\"echo\")].ready",
        "true",
    );
}

fn get(port: &str, path: &str) -> Vec<u8> {
    let mut stream = TcpStream::connect(format!("127.0.0.1:{port}")).unwrap();
    write!(stream, "GET {path} HTTP/1.0\r\n\r\n").unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).unwrap();
    answer
}

fn port_forward(kubectl: &Kubectl, pod: &str) {
    let mut command = kubectl.command(&[
        "port-forward",
        &format!("pod/{pod}"),
        ":8080",
        "--address=127.0.0.1",
    ]);
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::inherit())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let line = lines.next().unwrap().unwrap();
    let port = line
        .strip_prefix("Forwarding from 127.0.0.1:")
        .and_then(|rest| rest.split(' ').next());
    let port = port.unwrap_or_else(|| panic!("{line}"));
    std::thread::scope(|scope| {
        for _ in 0..5 {
            scope.spawn(|| {
                assert!(text(&get(port, "/")).ends_with("hello</a>\n"));
                assert!(get(port, "/large").len() > 3_000_000);
            });
        }
    });
    child.kill().unwrap();
    child.wait().unwrap();
}

fn proxies(kubectl: &Kubectl, pod: &str) {
    let pods = "/api/v1/namespaces/default/pods";
    let page = kubectl.run(&[
        "get",
        "--raw",
        &format!("{pods}/{pod}:8080/proxy/index.html"),
    ]);
    assert_eq!(
        page,
        format!("<a href=\"{pods}/{pod}:8080/proxy/x\">hello</a>\n")
    );
    let nodes = kubectl.run(&["get", "nodes", "-o", "name"]);
    let node = nodes.lines().next().unwrap().strip_prefix("node/").unwrap();
    assert_eq!(
        kubectl.run(&[
            "get",
            "--raw",
            &format!("/api/v1/nodes/{node}/proxy/healthz")
        ]),
        "ok"
    );
}

/// Requests that kubectl does not send.
fn without_kubectl(dev: &Dev, kubectl: &Kubectl, pod: &str) {
    kubectl.run(&["expose", "pod", pod, "--port=80", "--target-port=8080"]);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let client = dev.client(None).await;
        service_proxy(&client, pod).await;
        port_forward_over_channels(&client, pod).await;
        logs_over_websocket(&client, pod).await;
        upload_over_websocket(&client, pod).await;
    });
}

async fn service_proxy(client: &kube::Client, service: &str) {
    let proxy = format!("/api/v1/namespaces/default/services/{service}:80/proxy");
    let request = |method: &str| {
        Request::builder()
            .method(method)
            .uri(format!("{proxy}/index.html"))
    };
    // The client retries while the Service has no endpoints.
    let page = client
        .request_text(request("GET").body(Vec::new()).unwrap())
        .await
        .unwrap();
    assert_eq!(page, format!("<a href=\"{proxy}/x\">hello</a>\n"));
    let answer = client
        .send(request("OPTIONS").body(Body::empty()).unwrap())
        .await
        .unwrap();
    assert_eq!(
        answer.status(),
        StatusCode::NOT_IMPLEMENTED,
        "what the pod's web server says"
    );
}

async fn open_websocket(
    client: &kube::Client,
    path: &str,
    protocol: &str,
) -> TokioIo<hyper::upgrade::Upgraded> {
    let request = Request::get(format!("/api/v1/namespaces/default/pods/{path}"))
        .header("connection", "Upgrade")
        .header("upgrade", "websocket")
        .header("sec-websocket-version", "13")
        .header("sec-websocket-key", "AAAAAAAAAAAAAAAAAAAAAA==")
        .header("sec-websocket-protocol", protocol);
    let response = client
        .send(request.body(Body::empty()).unwrap())
        .await
        .unwrap();
    assert_eq!(response.status(), StatusCode::SWITCHING_PROTOCOLS);
    TokioIo::new(hyper::upgrade::on(response).await.unwrap())
}

/// As dashboards in a browser do it.
async fn logs_over_websocket(client: &kube::Client, pod: &str) {
    let mut socket = open_websocket(
        client,
        &format!("{pod}/log?container=echo&limitBytes=3"),
        "binary.k8s.io",
    )
    .await;
    let mut frames = [0; 8];
    socket.read_exact(&mut frames).await.unwrap();
    assert_eq!(
        &frames, b"\x82\0\x82\x03got\x88",
        "an empty frame, a binary one, and then a close frame"
    );
}

/// As fabric8 uploads a file: it ends the input by closing the WebSocket, and waits for the answer.
async fn upload_over_websocket(client: &kube::Client, pod: &str) {
    let path = format!(
        "{pod}/exec?container=web&command=sh&command=-c&command=cat+%3E/tmp/up&stdin=true&stderr=true"
    );
    let mut socket = open_websocket(client, &path, "v4.channel.k8s.io").await;
    let mut greeting = [0; 3];
    socket.read_exact(&mut greeting).await.unwrap();

    socket
        .write_all(b"\x82\x83\0\0\0\0\0up\x88\x82\0\0\0\0\x03\xe8")
        .await
        .unwrap();
    socket.flush().await.unwrap();
    let mut answer = [0; 4];
    socket.read_exact(&mut answer).await.unwrap();
    assert_eq!(&answer, b"\x88\x02\x03\xe8");
}

/// As the Python and JavaScript clients do it: a WebSocket with a channel for data and one for
/// errors.
async fn port_forward_over_channels(client: &kube::Client, pod: &str) {
    let mut socket = open_websocket(
        client,
        &format!("{pod}/portforward?ports=8080"),
        "v4.channel.k8s.io",
    )
    .await;
    // A binary frame with a mask of zeros, for channel 0.
    let message = b"\0GET / HTTP/1.0\r\n\r\n";
    let head = [0x82, 0x80 | message.len() as u8, 0, 0, 0, 0];
    socket
        .write_all(&[&head[..], &message[..]].concat())
        .await
        .unwrap();
    socket.flush().await.unwrap();
    let mut channels = [Vec::new(), Vec::new()];
    while socket.read_u8().await.unwrap() == 0x82 {
        let length = match socket.read_u8().await.unwrap() {
            126 => socket.read_u16().await.unwrap(),
            length => length.into(),
        };
        let mut message = vec![0; length.into()];
        socket.read_exact(&mut message).await.unwrap();
        channels[usize::from(message[0])].extend_from_slice(&message[1..]);
    }
    let [data, errors] = channels;
    assert!(
        data.starts_with(&8080_u16.to_le_bytes()) && data.ends_with(b"hello</a>\n"),
        "{}",
        text(&data)
    );
    assert_eq!(errors, 8080_u16.to_le_bytes());
}

fn run_interactively(kubectl: &Kubectl, n: usize) {
    let name = format!("once-{n}");
    let arguments = [
        "run",
        &name,
        "--image=busybox",
        "--restart=Never",
        "-i",
        "--rm",
        "--quiet",
        "--",
    ];
    let mut command = kubectl.command(&arguments);
    let output = with_input(
        command.args(["sh", "-c", "read -r line; echo \"got $line\"; exit 5"]),
        b"word\n",
    );
    assert_eq!(output.status.code(), Some(5), "{}", text(&output.stderr));
    assert!(
        text(&output.stdout).contains("got word"),
        "{}",
        text(&output.stdout)
    );
    assert!(
        kubectl
            .refused(&["get", "pod", &name])
            .contains("not found")
    );
}

fn debug(kubectl: &Kubectl, pod: &str) {
    let debug = |arguments: &[&str], script: &str| {
        let mut command = kubectl.command(&["debug", "-i", "--image=busybox"]);
        command
            .args(arguments)
            .args(["--", "sh", "-c", &format!("read -r line; {script}")]);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        // The end of standard input would end the attachment.
        let mut stdin = child.stdin.take().unwrap();
        stdin.write_all(b"word\n").unwrap();
        let output = child.wait_with_output().unwrap();
        assert!(output.status.success(), "{}", text(&output.stderr));
        drop(stdin);
        text(&output.stdout)
    };
    let processes = debug(
        &[pod, "--target=web", "--container=debugger"],
        "ps; wget -q -O - 127.0.0.1:8080",
    );
    assert!(
        processes.contains("httpd -f -p 8080") && processes.contains("hello"),
        "{processes}"
    );
    let path = ".status.ephemeralContainerStatuses[0].state.terminated.exitCode";
    kubectl.await_field(&format!("pod/{pod}"), path, "0");
    let copy = format!("{pod}-copy");
    let script = "until ps | grep -v grep | grep 'httpd -f'; do sleep 0.1; done";
    let processes = debug(
        &[pod, "--share-processes", &format!("--copy-to={copy}")],
        script,
    );
    assert!(processes.contains("httpd -f -p 8080"), "{processes}");
    let nodes = kubectl.run(&["get", "nodes", "-o", "name"]);
    let node = nodes.lines().next().unwrap();
    let release = debug(&[node], "cat /host/proc/sys/kernel/osrelease");
    assert!(
        release.contains(
            std::fs::read_to_string("/proc/sys/kernel/osrelease")
                .unwrap()
                .trim()
        ),
        "{release}"
    );
    kubectl.run(&["delete", "pod", &copy, "--now"]);
    let debuggers = kubectl.run(&["get", "pods", "-o", "name"]);
    for debugger in debuggers
        .lines()
        .filter(|name| name.starts_with("pod/node-debugger-"))
    {
        kubectl.run(&["delete", debugger, "--now"]);
    }
}
