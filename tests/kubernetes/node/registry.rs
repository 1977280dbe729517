//! An exported image goes to a real registry with skopeo, and comes back through a mirror once it is signed.

use serde_json::json;

use super::{AGENT, await_log, boot};
use crate::support::await_eq;
use crate::support::machines::{Machine, Network};

const REGISTRY: &str = "127.0.0.1:5000";

#[test]
fn only_a_signed_image_is_pulled() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let node = boot(&mut network, dir.path());
    let config = json!({"version": 0.1, "storage": {"filesystem": {"rootdirectory": "/var/lib/registry"}}, "http": {"addr": REGISTRY}});
    node.succeed(&format!("cd && echo '{config}' > registry.yaml && kontiki image export busybox:1 app.tar"));
    node.spawn("registry", "docker-registry serve ~/registry.yaml");
    await_eq(|| node.succeed(&format!("busybox wget -qO- http://{REGISTRY}/v2/ || true")), "{}");
    push(&node, "docker-archive:app.tar", "other");
    let digest = push(&node, "oci-archive:app.tar", "1");
    node.succeed("cd && for key in ours theirs; do openssl ecparam -name prime256v1 -genkey -out $key; done && openssl ec -in ours -pubout -out ours.pub");

    // Nothing listens at the image's own registry.
    let (image, mirror) = ("127.0.0.1:1/app:1", format!("--registry-mirror 127.0.0.1:1={REGISTRY}"));
    node.succeed(&format!("kontiki image pull {REGISTRY}/app:1"));
    node.stop("agent");
    node.spawn_agent(&format!("{AGENT} {mirror} --cosign-key \"*=$HOME/ours.pub\""));
    let refused = |name: &str| {
        node.kubectl(&format!("run {name} --image={REGISTRY}/app:1 -- true"));
        await_eq(
            || node.kubectl(&format!("get pod {name} -o jsonpath={{..waiting.reason}}")),
            "SignatureValidationFailed",
        );
    };
    refused("unsigned");
    sign(&node, &digest, "theirs", &digest);
    refused("other-key");
    sign(&node, &digest, "ours", &format!("sha256:{}", "0".repeat(64)));
    refused("other-image");
    sign(&node, &digest, "ours", &digest);
    node.kubectl(&format!("run signed --image={image} --restart=Never -- echo hello"));
    await_log(&node, "signed", "hello\n");
}

/// Returns the digest.
fn push(node: &Machine, source: &str, tag: &str) -> String {
    let flags = "--quiet --preserve-digests --dest-tls-verify=false --digestfile digest";
    node.succeed(&format!("cd && skopeo copy {flags} {source} docker://{REGISTRY}/app:{tag} && cat digest"))
}

/// Attaches a signature in cosign's format to `image`.
fn sign(node: &Machine, image: &str, key: &str, claimed: &str) {
    let blob = |media_type: &str, text: &str| {
        let hex =
            node.succeed(&format!("cd && mkdir -p sig && printf %s '{text}' > blob && sha256sum blob | head -c 64"));
        node.succeed(&format!("cd && cp blob sig/{hex}"));
        json!({"mediaType": media_type, "digest": format!("sha256:{hex}"), "size": text.len()})
    };
    let config = blob("application/vnd.oci.image.config.v1+json", "{}");
    let claims =
        json!({"critical": {"type": "cosign container image signature", "image": {"docker-manifest-digest": claimed}}});
    let mut layer = blob("application/vnd.dev.cosign.simplesigning.v1+json", &claims.to_string());
    let signature = node.succeed(&format!("cd && openssl dgst -sha256 -sign {key} blob | base64 -w0"));
    layer["annotations"] = json!({"dev.cosignproject.cosign/signature": signature});
    node.succeed(&format!(
        "echo '{}' > ~/sig/manifest.json",
        json!({"schemaVersion": 2, "config": config, "layers": [layer]})
    ));
    push(node, "dir:sig", &format!("{}.sig", image.replace(':', "-")));
}
