//! The links of `kontiki dev envtest`, with flags that suites add. `clients.rs` runs envtest itself.

use std::fs;
use std::process::Command;

use rcgen::{CertificateParams, DnType, KeyPair};
use serde_json::{Value, json};

use crate::support::pki::self_signed;
use crate::support::{KONTIKI, Kubectl, Process, await_eq, free_ports, succeed, text};

/// An API server and its store.
struct Environment {
    _processes: [Process; 2],
    url: String,
    dir: tempfile::TempDir,
}

impl Environment {
    fn start(flags: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        succeed(
            Command::new(KONTIKI)
                .args(["dev", "envtest"])
                .arg(dir.path()),
        );
        self_signed(dir.path(), "apiserver");

        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut admin = CertificateParams::default();
        admin
            .distinguished_name
            .push(DnType::OrganizationName, "system:masters");
        let certificate = admin.self_signed(&key).unwrap();
        fs::write(dir.path().join("admin.crt"), certificate.pem()).unwrap();
        fs::write(dir.path().join("admin.key"), key.serialize_pem()).unwrap();

        let ports = free_ports(3);
        let store = format!("http://127.0.0.1:{}", ports[0]);
        let of_etcd = format!(
            "--listen-client-urls={store} --advertise-client-urls={store} --listen-peer-urls=http://127.0.0.1:{}",
            ports[1]
        );
        let of_server = format!(
            "--etcd-servers={store} --secure-port={} --cert-dir=. --client-ca-file=admin.crt {flags}",
            ports[2]
        );
        let spawn = |(name, flags): (&str, String)| {
            let mut command = Command::new(dir.path().join(name));
            command.current_dir(&dir).args(flags.split_whitespace());
            Process::spawn(name, &mut command, &dir.path().join("log"))
        };

        let environment = Self {
            _processes: [("etcd", of_etcd), ("kube-apiserver", of_server)].map(spawn),
            url: format!("https://127.0.0.1:{}", ports[2]),
            dir,
        };
        await_eq(
            || environment.kubectl("get namespace default -oname"),
            "namespace/default\n",
        );
        environment
    }

    /// Returns both outputs.
    fn kubectl(&self, line: &str) -> String {
        let output = Kubectl::new("/dev/null", &self.dir)
            .with(format!("--server={}", self.url))
            .with("--insecure-skip-tls-verify")
            .with("--client-certificate=admin.crt")
            .with("--client-key=admin.key")
            .line(line)
            .current_dir(&self.dir)
            .output()
            .unwrap();
        text(&output.stdout) + &text(&output.stderr)
    }

    fn grant(&self, user: &str, name: &str, rule: &str) {
        self.kubectl(&format!("create role {name} {rule}"));
        self.kubectl(&format!(
            "create rolebinding {name} --role={name} --user={user}"
        ));
    }

    /// Lets ann `create` or `replace` a ConfigMap with these owners.
    fn write(&self, verb: &str, owners: &[&Value]) -> String {
        let metadata = json!({"name": "owned", "ownerReferences": owners});
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata});
        fs::write(self.dir.path().join("object.json"), object.to_string()).unwrap();
        self.kubectl(&format!("{verb} --as=ann --validate=false -f object.json"))
    }
}

fn owner(api_version: &str, name: &str, blocks: bool) -> Value {
    json!({"apiVersion": api_version, "kind": "Deployment", "name": name, "uid": name, "blockOwnerDeletion": blocks})
}

#[test]
fn owner_references_need_rights_only_where_the_plugin_is_enabled() {
    let plain = owner("apps/v1", "web", false);
    let blocking = owner("apps/v1", "web", true);
    let start = |flags| {
        let environment = Environment::start(flags);
        environment.grant(
            "ann",
            "write",
            "--verb=get,create,update --resource=configmaps",
        );
        let allowed = || environment.kubectl("auth can-i create configmaps --as=ann");
        await_eq(allowed, "yes\n");
        environment
    };
    assert_eq!(
        start("").write("create", &[&blocking]),
        "configmap/owned created\n"
    );

    let environment = start("--enable-admission-plugins=OwnerReferencesPermissionEnforcement");
    let check = |verb, owners: &[&Value], expected: &str| {
        let said = environment.write(verb, owners);
        assert!(said.contains(expected), "{verb} {owners:?}: {said}");
    };
    check("create", &[&blocking], "you can't set finalizers on");
    check("create", &[&plain], "owned created");
    check("replace", &[&plain], "owned replaced");
    check("replace", &[], "you can't delete");

    environment.grant("ann", "delete", "--verb=delete --resource=configmaps");
    check("replace", &[], "owned replaced");
    check("replace", &[&blocking], "you can't set finalizers on");

    let finalize = "--verb=update --resource=deployments.apps/finalizers --resource-name=web";
    environment.grant("ann", "finalize", finalize);
    check(
        "replace",
        &[&owner("apps/v1", "other", true)],
        "you can't set finalizers on",
    );
    check(
        "replace",
        &[&owner("apps/v2", "web", true)],
        "cannot find RESTMapping",
    );
    check("replace", &[&blocking], "owned replaced");

    // An owner that was blocked before is not asked about again.
    environment.kubectl("delete rolebinding finalize");
    check(
        "replace",
        &[&blocking, &owner("apps/v1", "other", false)],
        "owned replaced",
    );
}
