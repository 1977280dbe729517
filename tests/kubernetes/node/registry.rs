//! An exported image goes to a real registry with skopeo, and comes back through a mirror once it
//! is signed. Another one needs a pull secret, and is removed when the disk fills up. A third needs
//! all that the registries file offers. A fourth is built by buildah.
//!
//! xtask: guard, needs buildah openssl skopeo

use std::path::Path;

use serde_json::json;

use super::{AGENT, await_log, boot, pod};
use crate::support::await_eq;
use crate::support::images::image_of;
use crate::support::machines::{KUBECONFIG, Machine, Network};

const REGISTRY: &str = "127.0.0.1:5000";
const PRIVATE_REGISTRY: &str = "127.0.0.1:5001";
const TLS_REGISTRY: &str = "127.0.0.1:5002";
/// The password is `sesame`.
const HTPASSWD: &str = "ali:$2y$04$abcdefghijklmnopqrstuuinwY/tkBVrn3xrxQI/TgnMHhkvl85RW";
/// The image's second layer deletes a file of the first.
const CONTAINERFILE: &str = r#"FROM scratch
COPY . /data
RUN ["/data/busybox", "sh", "-c", "cd /data; ./busybox rm Containerfile; echo > added"]
USER 7:8
WORKDIR /data
ENV GREETING=hello
ENTRYPOINT ["./busybox", "sh", "-c"]
CMD ["echo $(./busybox id -u):$(./busybox id -g) $PWD $GREETING *"]"#;
const BUILDAH: &str = "buildah --root ~/buildah --runroot /run/buildah --storage-driver vfs";

#[test]
fn images_are_pulled_with_secrets_and_signatures_and_removed_when_unused() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let node = boot(&mut network, dir.path());
    a_private_image_needs_a_pull_secret(&node, dir.path());
    a_node_with_a_proxy_pulls_from_a_registry_with_its_own_certificate(&node, dir.path());
    only_a_signed_image_is_pulled(&node);
    a_full_disk_loses_the_images_that_no_pod_needs(&node);
    an_image_built_by_buildah_runs(&node);
}

fn a_private_image_needs_a_pull_secret(node: &Machine, dir: &Path) {
    let config = json!({
        "version": 0.1, "storage": {"inmemory": {}}, "http": {"addr": PRIVATE_REGISTRY},
        "auth": {"htpasswd": {"realm": "private", "path": dir.join("htpasswd")}},
    });
    std::fs::write(dir.join("htpasswd"), HTPASSWD).unwrap();
    std::fs::write(dir.join("private.yaml"), config.to_string()).unwrap();
    node.spawn(
        "private",
        &format!("docker-registry serve {}/private.yaml", dir.display()),
    );
    std::fs::write(dir.join("gold"), "gold\n").unwrap();
    let archive = image_of(dir, &["cave:1"], &[("treasure", dir.join("gold"))]);
    await_eq(
        || {
            node.succeed(&format!(
                "busybox wget -qO- http://{PRIVATE_REGISTRY}/v2/ 2>&1 | grep -o 401 || true"
            ))
        },
        "401\n",
    );
    let image = format!("{PRIVATE_REGISTRY}/cave:1");
    let flags = "--quiet --dest-tls-verify=false --dest-creds ali:sesame";
    node.succeed(&format!(
        "skopeo copy {flags} docker-archive:{} docker://{image}",
        archive.display()
    ));

    let run = |name: &str, password: &str| {
        let login = format!(
            "--docker-server {PRIVATE_REGISTRY} --docker-username ali --docker-password {password}"
        );
        node.kubectl(&format!("create secret docker-registry {name} {login}"));
        let mut pod = pod(name, "cat /usr/bin/treasure");
        pod["spec"]["containers"][0]["image"] = image.as_str().into();
        pod["spec"]["imagePullSecrets"] = json!([{"name": "empty"}, {"name": name}]);
        node.apply(&pod.to_string());
    };
    node.kubectl("create secret generic empty");
    run("owner", "sesame");
    await_log(node, "owner", "gold\n");
    await_eq(
        || {
            node.kubectl("get events")
                .contains("pull secret empty has no username")
                .to_string()
        },
        "true",
    );
    // Although the node has the image by now.
    run("thief", "barley");
    await_eq(
        || node.kubectl("get pod thief -o jsonpath={..waiting.reason} | grep -o ImagePull || true"),
        "ImagePull\n",
    );
    node.kubectl("delete pod owner thief");
}

fn a_node_with_a_proxy_pulls_from_a_registry_with_its_own_certificate(node: &Machine, dir: &Path) {
    let tls =
        json!({"certificate": "server.cert", "key": "server.key", "clientcas": ["client.cert"]});
    let config = json!({
        "version": 0.1, "storage": {"inmemory": {}}, "http": {"addr": TLS_REGISTRY, "tls": tls},
        "auth": {"htpasswd": {"realm": "private", "path": dir.join("htpasswd")}},
    });
    let openssl = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=$name \
                   -addext subjectAltName=IP:127.0.0.1 -keyout $name.key -out $name.cert";
    node.succeed(&format!(
        "cd && for name in server client; do {openssl}; done && echo '{config}' > tls.yaml"
    ));
    node.spawn("tls", "cd; docker-registry serve tls.yaml");
    await_eq(
        || node.logged("tls").contains("listening on").to_string(),
        "true",
    );
    node.succeed("cd && mkdir certs && cp client.* certs && cp server.cert certs/ca.crt");
    let image = format!("{TLS_REGISTRY}/vault:latest");
    let flags = "--quiet --dest-cert-dir certs --dest-creds ali:sesame --src-tls-verify=false --src-creds ali:sesame";
    node.succeed(&format!(
        "cd && skopeo copy {flags} docker://{PRIVATE_REGISTRY}/cave:1 docker://{image}"
    ));

    let configure = |password: &str| {
        let entry = json!({
            "caFile": "server.cert", "certFile": "client.cert", "keyFile": "client.key",
            "username": "ali", "password": password,
        });
        node.succeed(&format!(
            "echo '{}' > ~/registries.yaml",
            json!({"registries": {TLS_REGISTRY: entry}})
        ));
    };
    configure("barley");
    let error = node.succeed(&format!(
        "! kontiki image pull --registries-config ~/registries.yaml {image} 2>&1"
    ));
    assert!(
        error.contains("401 Unauthorized: authentication required"),
        "{error}"
    );
    configure("sesame");

    // Nothing listens there.
    let proxy = "env HTTPS_PROXY=http://127.0.0.1:1";
    node.succeed(&format!(
        "{proxy} kontiki token list && env HTTPS_PROXY='no URL' kontiki token list"
    ));
    node.succeed(&format!("cp {KUBECONFIG} ~/proxied"));
    let cluster = node.kubectl("config view --minify -o jsonpath={.clusters[0].name}");
    node.kubectl(&format!(
        "--kubeconfig ~/proxied config set-cluster {cluster} --proxy-url http://127.0.0.1:1"
    ));
    let error = node.succeed("! kontiki token list --kubeconfig ~/proxied 2>&1");
    assert!(error.contains("proxy-url is not supported"), "{error}");
    node.stop("agent");
    node.spawn_agent(&format!(
        "{proxy} {AGENT} --registries-config ~/registries.yaml"
    ));
    for name in ["first", "second"] {
        let mut pod = pod(name, "cat /usr/bin/treasure");
        pod["spec"]["containers"][0]["image"] = image.as_str().into();
        node.apply(&pod.to_string());
        await_log(node, name, "gold\n");
    }
    let requests = |method: &str| {
        let (log, request) = (
            node.printed("tls"),
            format!("\"{method} /v2/vault/manifests/latest HTTP/1.1\" 200"),
        );
        log.lines()
            .filter(|line| line.contains(&request) && line.contains("kontiki/"))
            .count()
    };
    await_eq(
        || format!("{} GET, {} HEAD", requests("GET"), requests("HEAD")),
        "1 GET, 1 HEAD",
    );
    node.kubectl("delete pod first second");
}

fn a_full_disk_loses_the_images_that_no_pod_needs(node: &Machine) {
    let images =
        || node.succeed("kontiki image list | grep -Eo '(app|busybox|cave):1' | sort -u | xargs");
    assert_eq!(images(), "app:1 busybox:1 cave:1\n");
    node.stop("agent");
    node.spawn_agent_with_thresholds(
        AGENT,
        "--eviction-hard '' --image-gc-high-threshold 1 --image-gc-low-threshold 0",
    );
    await_eq(
        || node.kubectl("get events | grep -o FreeDiskSpaceFailed || true"),
        "FreeDiskSpaceFailed\n",
    );
    assert_eq!(
        images(),
        "app:1 busybox:1\n",
        "an image in use and an imported one stay"
    );
}

fn only_a_signed_image_is_pulled(node: &Machine) {
    let config = json!({"version": 0.1, "storage": {"filesystem": {"rootdirectory": "/var/lib/registry"}}, "http": {"addr": REGISTRY}});
    node.succeed(&format!(
        "cd && echo '{config}' > registry.yaml && kontiki image export busybox:1 app.tar"
    ));
    node.spawn("registry", "docker-registry serve ~/registry.yaml");
    await_eq(
        || node.succeed(&format!("busybox wget -qO- http://{REGISTRY}/v2/ || true")),
        "{}",
    );
    push(node, "docker-archive:app.tar", "other");
    let digest = push(node, "oci-archive:app.tar", "1");
    node.succeed("cd && for key in ours theirs; do openssl ecparam -name prime256v1 -genkey -out $key; done && openssl ec -in ours -pubout -out ours.pub");

    // Nothing listens at the image's own registry.
    let (image, mirror) = (
        "127.0.0.1:1/app:1",
        format!("--registry-mirror 127.0.0.1:1={REGISTRY}"),
    );
    node.succeed(&format!("kontiki image pull {REGISTRY}/app:1"));
    node.stop("agent");
    node.spawn_agent(&format!(
        "{AGENT} {mirror} --cosign-key \"*=$HOME/ours.pub\""
    ));
    let refused = |name: &str| {
        node.kubectl(&format!("run {name} --image={REGISTRY}/app:1 -- true"));
        await_eq(
            || node.kubectl(&format!("get pod {name} -o jsonpath={{..waiting.reason}}")),
            "SignatureValidationFailed",
        );
    };
    refused("unsigned");
    sign(node, &digest, "theirs", &digest);
    refused("other-key");
    sign(node, &digest, "ours", &format!("sha256:{}", "0".repeat(64)));
    refused("other-image");
    sign(node, &digest, "ours", &digest);
    node.kubectl(&format!(
        "run signed --image={image} --restart=Never -- sh -c 'echo hello; sleep 1000'"
    ));
    await_log(node, "signed", "hello\n");
}

fn an_image_built_by_buildah_runs(node: &Machine) {
    node.succeed(&format!(
        "mkdir ~/context && cd ~/context && cat > Containerfile <<'END'\n{CONTAINERFILE}\nEND"
    ));
    node.succeed(&format!(
        "cd ~/context && cp /bin/busybox . && {BUILDAH} build --isolation chroot --layers --tag built"
    ));
    node.succeed(&format!("cd && {BUILDAH} push built oci:built"));
    push(node, "oci:built", "built");
    let image = format!("{REGISTRY}/app:built");
    let layers = format!(
        "skopeo inspect --tls-verify=false --format '{{{{len .Layers}}}}' docker://{image}"
    );
    assert_eq!(node.succeed(&layers), "2\n");
    node.stop("agent");
    node.spawn_agent(AGENT);
    node.kubectl(&format!("run built --image={image} --restart=Never"));
    await_log(node, "built", "7:8 /data hello added busybox\n");
}

/// Returns the digest.
fn push(node: &Machine, source: &str, tag: &str) -> String {
    let flags = "--quiet --preserve-digests --dest-tls-verify=false --digestfile digest";
    node.succeed(&format!(
        "cd && skopeo copy {flags} {source} docker://{REGISTRY}/app:{tag} && cat digest"
    ))
}

/// Attaches a signature in cosign's format to `image`.
fn sign(node: &Machine, image: &str, key: &str, claimed: &str) {
    let blob = |media_type: &str, text: &str| {
        let hex = node.succeed(&format!(
            "cd && mkdir -p sig && printf %s '{text}' > blob && sha256sum blob | head -c 64"
        ));
        node.succeed(&format!("cd && cp blob sig/{hex}"));
        json!({"mediaType": media_type, "digest": format!("sha256:{hex}"), "size": text.len()})
    };
    let config = blob("application/vnd.oci.image.config.v1+json", "{}");
    let claims = json!({"critical": {"type": "cosign container image signature", "image": {"docker-manifest-digest": claimed}}});
    let mut layer = blob(
        "application/vnd.dev.cosign.simplesigning.v1+json",
        &claims.to_string(),
    );
    let signature = node.succeed(&format!(
        "cd && openssl dgst -sha256 -sign {key} blob | base64 -w0"
    ));
    layer["annotations"] = json!({"dev.cosignproject.cosign/signature": signature});
    node.succeed(&format!(
        "echo '{}' > ~/sig/manifest.json",
        json!({"schemaVersion": 2, "config": config, "layers": [layer]})
    ));
    push(node, "dir:sig", &format!("{}.sig", image.replace(':', "-")));
}
