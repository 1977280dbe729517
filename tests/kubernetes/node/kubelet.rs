//! What administrators and monitoring expect of a kubelet: its flags, its admission, its Events and
//! its port.

use std::io::{ErrorKind, Read as _};
use std::net::{TcpStream, UdpSocket};

use serde_json::json;

use super::{await_log, boot_with, pod};
use crate::support::await_eq;
use crate::support::dev::TIMEOUT;
use crate::support::machines::{Machine, Network};

/// The address of the test itself.
const RESOLVER: &str = "10.0.0.1";

#[test]
fn a_node_is_configured_and_monitored_like_a_kubelet() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let flags = "--node-labels disk=ssd --register-with-taints old:PreferNoSchedule --max-pods 7 \
        --system-reserved cpu=100m --kube-reserved cpu=23m,pid=1000 --allowed-unsafe-sysctls 'net.core.so*' \
        --pod-max-pids 5000 --container-log-max-size 1Ki --container-log-max-files 2";
    let resolv_conf = dir.path().join("resolv.conf");
    std::fs::write(&resolv_conf, format!("nameserver {RESOLVER}\n")).unwrap();
    let node = boot_with(
        &mut network,
        dir.path(),
        &format!("{flags} --resolv-conf {}", resolv_conf.display()),
    );
    let found = node.kubectl(
        "get node node -o jsonpath={..labels.disk},{..taints[0].key},{..allocatable.pods},{..allocatable.cpu}",
    );
    assert!(
        found.starts_with("ssd,old,7,") && found.ends_with("877m"),
        "{found}"
    );

    unsuitable_pods_are_rejected(&node);
    a_pod_runs_with_warnings(&node);
    rbac_decides_who_reads_metrics(&node);
    a_stranger_cannot_fill_the_port(&node);
    flags_set_the_resolver_logs_and_pids_of_pods(&node);
    a_deleted_pod_serves_until_its_probe_fails(&node);
    a_reboot_is_reported(&node);
}

fn unsuitable_pods_are_rejected(node: &Machine) {
    for (reason, field, value) in [
        ("NodeAffinity", "nodeSelector", json!({"disk": "tape"})),
        (
            "SysctlForbidden",
            "securityContext",
            json!({"sysctls": [{"name": "kernel.msgmax", "value": "1"}]}),
        ),
    ] {
        let name = reason.to_lowercase();
        let mut pod = pod(&name, "true");
        pod["spec"]["nodeName"] = "node".into();
        pod["spec"][field] = value;
        node.apply(&pod.to_string());
        await_eq(
            || node.kubectl(&format!("get pod {name} -o jsonpath={{.status.reason}}")),
            reason,
        );
    }
}

fn a_pod_runs_with_warnings(node: &Machine) {
    let script = "cat /proc/sys/net/core/somaxconn; stat -Lc %u,%a /var/run/secrets/*/*/token; \
        exec nc -ll -p 80 -e sh -c 'read line; printf \"HTTP/1.0 302 Found\\r\\nContent-Length: 0\\r\\n\\r\\n\"; cat >/dev/null'";
    let mut web = pod("web", script);
    web["metadata"]["labels"] = json!({"app": "web"});
    let spec = &mut web["spec"];
    spec["nodeSelector"] = json!({"disk": "ssd"});
    spec["securityContext"] =
        json!({"runAsUser": 7, "sysctls": [{"name": "net.core.somaxconn", "value": "99"}]});
    spec["dnsConfig"] = json!({"nameservers": ["192.0.2.7", "192.0.2.8", "192.0.2.9"]});
    let container = &mut spec["containers"][0];
    container["startupProbe"] =
        json!({"httpGet": {"port": 80}, "periodSeconds": 1, "failureThreshold": 60});
    let is_open = json!({"command": ["test", "!", "-e", "/dev/shm/closed"]});
    container["readinessProbe"] =
        json!({"exec": is_open, "periodSeconds": 1, "timeoutSeconds": 30, "failureThreshold": 1});
    container["lifecycle"] =
        json!({"preStop": {"exec": {"command": ["sh", "-c", "sleep 1; touch /dev/shm/stopping"]}}});
    node.apply(&web.to_string());
    await_log(node, "web", "99\n7,600\n");
    let warnings =
        || node.kubectl("get events | grep -Eo 'DNSConfigForming|ProbeWarning' | sort -u | xargs");
    await_eq(warnings, "DNSConfigForming ProbeWarning\n");
}

fn rbac_decides_who_reads_metrics(node: &Machine) {
    let address = node.kubectl("get node node -o jsonpath={..addresses[0].address}");
    node.kubectl("get configmap kube-root-ca.crt -o 'jsonpath={.data.ca\\.crt}' > ~/ca.crt");
    let get = |token: &str, path: &str| {
        let server = format!(
            "--kubeconfig /dev/null --certificate-authority ~/ca.crt --server https://{address}:10250"
        );
        node.kubectl(&format!(
            "{server} --token {} get --raw '{path}' 2>&1 || true",
            token.trim()
        ))
    };
    let expect =
        |answer: String, part: &str| assert!(answer.contains(part), "no {part} in {answer}");
    let token = node.kubectl("create token default");
    expect(get("forged", "/metrics"), "must be logged in");
    expect(
        get(&token, "/metrics"),
        "user=system:serviceaccount:default:default, verb=get",
    );
    node.kubectl("create clusterrole scrape --verb get --resource nodes/metrics,nodes/proxy");
    node.kubectl(
        "create clusterrolebinding scrape --clusterrole scrape --serviceaccount default:default",
    );
    expect(get(&token, "/metrics"), "kubelet_running_pods 1\n");
    expect(
        get(&token, "/metrics/probes"),
        "probe_type=\"Startup\",result=\"successful\"} 1\n",
    );
    let containers = get(&token, "/metrics/cadvisor");
    for name in [
        "container_memory_rss{container=\"c\"",
        "container_network_transmit_bytes_total{",
    ] {
        assert!(
            containers
                .lines()
                .any(|line| line.starts_with(name) && !line.ends_with(" 0")),
            "{containers}"
        );
    }
    expect(get(&token, "/containerLogs/default/web/c"), "99\n");
    expect(get(&token, "/stats/summary"), "subresource=stats");
    expect(
        get(&token, "/exec/default/web/c?command=true&output=1"),
        "verb=create",
    );
}

fn a_stranger_cannot_fill_the_port(node: &Machine) {
    let silent = Vec::from_iter(
        (0..200).map(|_| TcpStream::connect((node.address.as_str(), 10250)).unwrap()),
    );
    // This needs a new connection, which is accepted after all others.
    assert_eq!(node.kubectl("exec web -- echo served"), "served\n");
    let is_open = |mut stream: &TcpStream| {
        stream.set_nonblocking(true).unwrap();
        stream
            .read(&mut [0])
            .is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    };
    let open = silent.iter().filter(|stream| is_open(stream)).count();
    assert!(open < 100, "{open} connections are open");
}

fn flags_set_the_resolver_logs_and_pids_of_pods(node: &Machine) {
    let resolver = UdpSocket::bind((RESOLVER, 53)).unwrap();
    resolver.set_read_timeout(Some(TIMEOUT)).unwrap();
    let script =
        "seq 50000; cat /etc/resolv.conf; nslookup example.org. $DNS >/dev/null 2>&1; sleep 1000";
    let mut noisy = pod("noisy", script);
    let cluster_dns =
        node.kubectl("get service -n kube-system kube-dns -o jsonpath={.spec.clusterIP}");
    noisy["spec"]["containers"][0]["env"] = json!([{"name": "DNS", "value": cluster_dns}]);
    noisy["spec"]["dnsPolicy"] = "Default".into();
    node.apply(&noisy.to_string());
    let mut query = [0; 512];
    let (_, from) = resolver.recv_from(&mut query).unwrap();
    assert_eq!(
        (from.ip().to_string(), &query[12..24]),
        (node.address.clone(), &b"\x07example\x03org"[..])
    );
    await_log(node, "noisy --tail 1", &format!("nameserver {RESOLVER}\n"));
    assert_eq!(
        node.succeed("ls /var/log/pods/default_noisy_*/c | wc -l"),
        "2\n"
    );
    an_external_name_resolves_without_tcp(node, &resolver, &cluster_dns);

    let kubepods = format!("{}/kubepods", node.cgroup);
    let limits = node.succeed(&format!(
        "cd /sys/fs/cgroup/pids/{kubepods} 2>&- || cd /sys/fs/cgroup/{kubepods}; cat pids.max; cat besteffort/pod*/pids.max | uniq"
    ));
    let all: u64 = node
        .succeed("cd /proc/sys/kernel && sort -n pid_max threads-max | head -1")
        .trim()
        .parse()
        .unwrap();
    assert_eq!(limits, format!("{}\n5000\n", all - 1000));
}

fn an_external_name_resolves_without_tcp(node: &Machine, resolver: &UdpSocket, cluster_dns: &str) {
    node.kubectl("create service externalname out --external-name db.test");
    let answer_once = || loop {
        let mut query = [0; 512];
        let (size, from) = resolver.recv_from(&mut query).unwrap();
        if query[12..].starts_with(b"\x02db\x04test") {
            // An answer, with one record: the name of the question, `A`, for 60 seconds.
            (query[2], query[7]) = (0x81, 1);
            let record = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 198, 51, 100, 7];
            break resolver
                .send_to(&[&query[..size], &record].concat(), from)
                .unwrap();
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(answer_once);
        let lookup =
            format!("exec noisy -- nslookup -type=a out.default.svc.cluster.local {cluster_dns}");
        await_eq(
            || node.kubectl(&format!("{lookup} | grep -o 198.51.100.7 || true")),
            "198.51.100.7\n",
        );
    });
}

fn a_deleted_pod_serves_until_its_probe_fails(node: &Machine) {
    node.kubectl("expose pod web --port 80");
    let state = || node.kubectl("get endpointslices -l app=web -o jsonpath={..ready},{..serving}");
    await_eq(state, "true,true");
    node.kubectl("delete pod web --grace-period 600 --wait=false");
    await_eq(|| node.kubectl("exec web -- ls /dev/shm"), "stopping\n");
    await_eq(state, "false,true");
    node.kubectl("exec web -- touch /dev/shm/closed");
    await_eq(state, "false,false");
}

fn a_reboot_is_reported(node: &Machine) {
    let before = json!({"status": {"nodeInfo": {"bootID": "old"}, "conditions": [{"type": "Ready", "status": "Unknown"}]}});
    node.kubectl(&format!(
        "patch node node --subresource status --patch '{before}'"
    ));
    await_eq(
        || node.kubectl("get events | grep -Eo 'NodeReady|Rebooted' | sort -u | xargs"),
        "NodeReady Rebooted\n",
    );
}
