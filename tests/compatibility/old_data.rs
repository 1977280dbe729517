//! Opens the data that earlier releases wrote, compares its content, and uses it.
//!
//! xtask: root

use std::fs;
use std::process::Command;

use kontiki_data_dir::format::INITIAL;

use super::fixture::{Fixture, Recording, assert_has_format, await_output, kubectl, output};
use crate::support::{Etcdctl, KONTIKI, succeed, text};

/// The formats that these features need.
const ENCRYPTION: u16 = 3;
const CHECKPOINTS: u16 = 4;

fn etcdctl(endpoint: &str, words: &str) -> Command {
    Etcdctl::new(endpoint).command(&words.split_whitespace().collect::<Vec<_>>())
}

#[test]
fn a_store_keeps_its_history_leases_users_and_unflushed_writes() {
    for recording in Recording::all() {
        let mut fixture = Fixture::unpack(&recording, "store");
        let has_checkpoints = recording.format >= CHECKPOINTS;
        let cluster = format!(
            "m1={},m2={},m3={}",
            fixture.url(11),
            fixture.url(12),
            fixture.url(13)
        );
        for i in 1..=3 {
            let (client, peer) = (fixture.url(i), fixture.url(10 + i));
            fixture.start(&format!(
                "store --name m{i} --data-dir /srv/m{i} --initial-cluster {cluster} --listen-client-urls {client} \
                 --advertise-client-urls {client} --listen-peer-urls {peer} --initial-advertise-peer-urls {peer}"
            ));
        }
        for i in 1..=3 {
            await_output(
                &mut etcdctl(&fixture.url(i), "--user root:root get history"),
                "history\n5\n",
            );
            fixture.compare(|query| output(etcdctl(&fixture.url(i), query)));
            let format = if has_checkpoints {
                CHECKPOINTS
            } else {
                INITIAL
            };
            assert_has_format(&format!("/srv/m{i}"), format);
        }
        if has_checkpoints {
            let ask = |words: &str| {
                output(etcdctl(
                    &fixture.url(1),
                    &format!("--user root:root {words}"),
                ))
            };
            let listed = ask("lease list");
            let times = ask(&format!(
                "-w json lease timetolive {}",
                listed.lines().last().unwrap()
            ));
            let times: serde_json::Value = serde_json::from_str(&times).unwrap();
            // One checkpoint in the state and one in the log, each after half a minute.
            assert!(times["ttl"].as_i64().unwrap() < 1_000_000 - 50, "{times}");
        }

        let refusal = |words| text(&etcdctl(&fixture.url(1), words).output().unwrap().stderr);
        assert!(refusal("--user alice:secret get history").contains("permission denied"));
        assert!(refusal("--user root:root get history --rev 2").contains("has been compacted"));
        output(etcdctl(&fixture.url(1), "--user root:root put history 6"));
        assert_eq!(
            output(etcdctl(&fixture.url(3), "--user root:root get history")),
            "history\n6\n"
        );
    }
}

#[test]
fn a_server_keeps_its_objects_and_an_agent_its_images_and_volumes() {
    for recording in Recording::with("server") {
        let (mut fixture, format) = (Fixture::unpack(&recording, "server"), recording.format);
        let authority = || fs::read_to_string("/srv/server/pki/ca.crt");
        let before = authority()
            .or_else(|_| fs::read_to_string("/srv/server/control/pki/ca.crt"))
            .unwrap();
        let (client, peer, api) = (fixture.url(21), fixture.url(22), fixture.port(23));

        // Under its plain name, the server would take /srv for its disk, and leave /srv.mounted on
        // the host.
        let data_dir = "/srv/tools/../server";
        fixture.start(&format!(
            "server --name first --data-dir {data_dir} --kubeconfig /srv/new.kubeconfig --api-listen 127.0.0.1:{api} \
             --listen-client-urls {client} --advertise-client-urls {client} --listen-peer-urls {peer} \
             --initial-advertise-peer-urls {peer}"
        ));
        await_output(
            &mut kubectl("/srv/new.kubeconfig", "get --raw /readyz"),
            "ok",
        );
        assert_eq!(authority().unwrap(), before);

        // The recorded certificates expire after a year. These commands use the flags of format 1.
        let issue = format!(
            "kubeconfig --etcd-servers {client} --servers https://127.0.0.1:{api} --node node-1 \
             --node-addresses 127.0.0.1 --out /srv/agent.kubeconfig"
        );
        succeed(Command::new(KONTIKI).args(issue.split_whitespace()));
        let id = std::process::id();
        fixture.start(&format!(
            "node-agent --node-name node-1 --kubeconfig /srv/agent.kubeconfig --data-dir /srv/agent \
             --address 127.0.0.1 --listen 127.0.0.1:0 --run-dir /run/kontiki-old-{id} --cgroup-parent kontiki-old-{id} \
             --bridge kt{id:013} --pod-cidr 10.77.{format}.0/24 --lease-renew 3 --remove-pods-at-exit \
             --eviction-hard memory.available<100Mi"
        ));
        use_cluster(&fixture, "/srv/new.kubeconfig");
        let address = output(kubectl(
            "/srv/new.kubeconfig",
            "get pod new --output jsonpath={.status.podIP}",
        ));
        assert!(
            address.starts_with(&format!("10.77.{format}.")),
            "{address}"
        );
        assert!(fixture.log().contains("is not the Node's spec.podCIDR"));
        // Only encryption, which needs a request, keeps a server from going back to an older
        // release.
        assert_has_format("/srv/server", format.clamp(INITIAL, ENCRYPTION));
        assert_has_format("/srv/agent", INITIAL);
        fixture.stop();
        let _ = fs::remove_dir_all(format!("/run/kontiki-old-{id}"));
    }
}

// xtask: slow
#[test]
fn a_development_cluster_starts_again() {
    for recording in Recording::with("dev") {
        let (mut fixture, format) = (Fixture::unpack(&recording, "dev"), recording.format);
        fs::remove_file("/srv/dev/admin.kubeconfig").unwrap();
        // The flags name the first server's ports, and those of the other two follow.
        let [client, ..] = [30, 31, 32, 33, 34, 35].map(|number| fixture.port(number));
        let [api, ..] = [40, 41, 42].map(|number| fixture.port(number));
        fixture.start(&format!(
            "dev --data-dir /srv/dev --agents 1 --client-port {client} --api-port {api}"
        ));
        await_output(
            &mut kubectl("/srv/dev/admin.kubeconfig", "get --raw /readyz"),
            "ok",
        );
        use_cluster(&fixture, "/srv/dev/admin.kubeconfig");
        assert_has_format("/srv/dev/server-3", format.clamp(INITIAL, ENCRYPTION));
        ["/srv/dev", "/srv/dev/node-1"]
            .into_iter()
            .for_each(|dir| assert_has_format(dir, INITIAL));
    }
}

/// The objects are as recorded and can be changed, pods find their volumes, and a new pod runs the
/// stored image.
pub fn use_cluster(fixture: &Fixture, kubeconfig: &str) {
    let kubectl = |words: &str| kubectl(kubeconfig, words);
    await_output(&mut kubectl("get --filename /srv/objects.yaml"), "settings");
    fixture.compare(|query| output(kubectl(query)));
    output(kubectl("label --filename /srv/objects.yaml upgraded=yes"));

    let greeting = format!("hello from format {}", fixture.format);
    let keepers = output(kubectl("get pods --selector keeps=data --output name"));
    assert_eq!(
        keepers.lines().count(),
        if fixture.format == 1 { 1 } else { 2 }
    );
    for pod in keepers.lines() {
        await_output(
            &mut kubectl(&format!("logs {pod}")),
            &format!("found {greeting}"),
        );
    }

    let pod = serde_json::json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "new"}, "spec": {
        "restartPolicy": "Never",
        "containers": [{
            "name": "main", "image": "greeter", "imagePullPolicy": "Never",
            "command": ["/tools/busybox", "cat", "/greeting"],
            "volumeMounts": [{"name": "tools", "mountPath": "/tools"}],
        }],
        "volumes": [{"name": "tools", "hostPath": {"path": "/srv/tools"}}],
    }});
    fs::write("/srv/new.json", pod.to_string()).unwrap();
    output(kubectl("create --filename /srv/new.json"));
    await_output(&mut kubectl("logs new"), &greeting);
    await_output(&mut kubectl("get pod new"), "Completed");
}
