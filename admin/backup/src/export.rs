//! `kontiki backup export`: the way out, to etcd and kube-apiserver.
//!
//! kube-apiserver reads objects that are stored as JSON, and the same encryption. So the snapshot
//! only loses the entries below `/kontiki/`, among them private keys and the history of Secrets.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use kontiki_auth::authentication::token::ISSUER;
use kontiki_auth::pki::encryption::key::ENCRYPTED;
use kontiki_auth::pki::encryption::keyring::{self, Keyring};
use kontiki_auth::pki::{pem, private_folder, write_private};
use kontiki_control::cluster_settings::{
    CLUSTER_DOMAIN, NODE_PORT_RANGE, POD_NETWORK, SERVICE_NETWORK,
};
use kontiki_rules::text::escaped;
use kontiki_store::bolt::Db;
use kontiki_store::bolt::rewrite::LiveKeys;
use serde::Deserialize;

use super::file::Keys;
use super::settings::Destination;
use super::source::{Choice, Input};

const OWN_PREFIX: &str = "/kontiki/";
const SETTINGS: &str = "/kontiki/settings";
const SNAPSHOT: &str = "snapshot.db";

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub(crate) struct Arguments {
    #[command(flatten)]
    choice: Choice,
    /// A new directory for the snapshot and the keys.
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    #[command(flatten)]
    destination: Destination,
}

#[derive(Deserialize)]
struct Setting {
    value: String,
}

/// What the snapshot says about the flags that kube-apiserver needs.
#[derive(Default)]
struct Found {
    /// The cluster-wide settings, by the names of their flags.
    settings: BTreeMap<String, Setting>,
    /// Whether a value needs an encryption key that is not in the backup.
    has_other_encryption: bool,
    has_front_proxy: bool,
}

impl Found {
    fn setting(&self, flag: &str) -> Option<&str> {
        Some(&self.settings.get(flag)?.value)
    }
}

impl Arguments {
    pub(crate) async fn run(&self, data_dir: &Path) -> Result<()> {
        let out = &self.out;
        ensure!(
            !fs::read_dir(out).is_ok_and(|mut entries| entries.next().is_some()),
            "{} is not empty",
            out.display()
        );

        let opened = self.choice.open(&self.destination, data_dir).await?;
        let input = opened.input()?;
        let keys = input.keys.as_ref();
        let keys = keys.context("a snapshot lacks the keys: name a backup")?;
        eprintln!("Verifying {}", escaped(&input.title));
        let revision = input.verify()?;

        let files = key_files(keys)?;
        let keyring = read_keyring(keys)?;
        write_keys(out, &files, &keyring)?;

        let mut found = write_snapshot(&input, &keyring, &out.join(SNAPSHOT))
            .with_context(|| format!("cannot write to {}", out.display()))?;
        found.has_front_proxy = files.contains_key("front-proxy-ca.crt");
        println!("Exported revision {revision} to {}.", out.display());

        let out = std::path::absolute(out)?;
        print!("{}", instructions(&out, &found, &keyring));
        Ok(())
    }
}

/// Returns the text of each file for the folder `pki`, by the name that kubeadm gives the file.
fn key_files(keys: &Keys) -> Result<BTreeMap<&'static str, String>> {
    let text = |name: &str| {
        keys.get(name)
            .map(|it| String::from_utf8_lossy(it).into_owned())
    };
    let required = |name| text(name).with_context(|| format!("the backup has no {name}"));

    let authority_key = required("ca.key")?;
    ensure!(
        pem::blocks(&authority_key).len() == 1,
        "the backup is from the middle of a rotation of the CA: save another after it"
    );

    let token_keys = required("sa.key")?;
    let mut files = BTreeMap::from([
        ("ca.crt", required("ca.crt")?),
        ("ca.key", authority_key),
        ("sa.pub", pem::public_token_keys(&token_keys)?),
        // Like a server, kube-apiserver signs with the first key of the file.
        ("sa.key", token_keys),
    ]);
    for name in ["front-proxy-ca.crt", "front-proxy-ca.key"] {
        files.extend(text(name).map(|text| (name, text)));
    }
    Ok(files)
}

fn read_keyring(keys: &Keys) -> Result<Keyring> {
    let Some(text) = keys.get(keyring::FILE) else {
        return Ok(Keyring::default());
    };
    Keyring::parse(&String::from_utf8_lossy(text))
        .map_err(|why| anyhow!("{}: {why}", keyring::FILE))
}

fn write_keys(out: &Path, files: &BTreeMap<&str, String>, keyring: &Keyring) -> Result<()> {
    let pki = out.join("pki");
    private_folder(out)?;
    private_folder(&pki)?;

    for (name, text) in files {
        write_private(&pki.join(name), text)?;
    }
    if !keyring.keys.is_empty() {
        write_private(&out.join(keyring::FILE), &keyring.text())?;
    }
    Ok(())
}

/// Writes the snapshot without Kontiki's own entries, and returns what it has seen on the way.
fn write_snapshot(input: &Input<'_>, keyring: &Keyring, path: &Path) -> Result<Found> {
    let db = Db::open(&*input.snapshot)?;
    let file = File::options()
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;

    let mut found = Found::default();
    LiveKeys::of(&db)?.rewrite::<anyhow::Error>(&file, &mut |kv| {
        if kv.key == SETTINGS {
            found.settings = serde_json::from_slice(&kv.value).context(SETTINGS)?;
        }
        if kv.key.starts_with(OWN_PREFIX.as_bytes()) {
            return Ok(None);
        }

        found.has_other_encryption |= kv.value.starts_with(ENCRYPTED.as_bytes())
            && !keyring.keys.iter().any(|key| key.is_named_by(&kv.value));
        Ok(Some(kv))
    })?;

    file.sync_all()?;
    Ok(found)
}

fn api_server_flags(out: &Path, found: &Found, keyring: &Keyring) -> Vec<String> {
    let out = out.display();
    let mut flags = vec![
        "--allow-privileged=true".to_owned(),
        "--authorization-mode=Node,RBAC".to_owned(),
        format!("--client-ca-file={out}/pki/ca.crt"),
        "--enable-admission-plugins=NodeRestriction".to_owned(),
        "--enable-bootstrap-token-auth=true".to_owned(),
        "--kubelet-preferred-address-types=InternalIP,ExternalIP,Hostname".to_owned(),
        format!("--service-account-key-file={out}/pki/sa.pub"),
        format!("--service-account-signing-key-file={out}/pki/sa.key"),
    ];

    let issuers = found.setting("service-account-issuer").unwrap_or(ISSUER);
    for url in issuers.split(',') {
        flags.push(format!("--service-account-issuer={url}"));
    }
    if let Some(audiences) = found.setting("api-audiences") {
        flags.push(format!("--api-audiences={audiences}"));
    }
    if let Some(range) = found.setting(SERVICE_NETWORK) {
        flags.push(format!("--service-cluster-ip-range={range}"));
    }
    if let Some(range) = found.setting(NODE_PORT_RANGE) {
        flags.push(format!("--service-node-port-range={range}"));
    }
    if found.has_front_proxy {
        flags.extend([
            format!("--proxy-client-cert-file={out}/pki/front-proxy-client.crt"),
            format!("--proxy-client-key-file={out}/pki/front-proxy-client.key"),
            "--requestheader-allowed-names=front-proxy-client".to_owned(),
            format!("--requestheader-client-ca-file={out}/pki/front-proxy-ca.crt"),
            "--requestheader-extra-headers-prefix=X-Remote-Extra-".to_owned(),
            "--requestheader-group-headers=X-Remote-Group".to_owned(),
            "--requestheader-username-headers=X-Remote-User".to_owned(),
        ]);
    }

    if found.has_other_encryption {
        flags.push("--encryption-provider-config=THE FILE THAT THE SERVERS HAVE".to_owned());
    } else if !keyring.keys.is_empty() {
        let file = keyring::FILE;
        flags.push(format!("--encryption-provider-config={out}/{file}"));
    }
    flags
}

fn instructions(out: &Path, found: &Found, keyring: &Keyring) -> String {
    let flags = api_server_flags(out, found, keyring);
    let out = out.display();

    let mut text = format!(
        "Restore it for etcd, so that no client's revision is reused:\n  \
         etcdutl snapshot restore {out}/{SNAPSHOT} --bump-revision 1000000000 --mark-compacted\n\
         Replace the agents with kubelets: kube-apiserver refuses what their built-in parts read.\n\
         Give kube-apiserver certificates from the CA, also for kubelets, and these flags:\n"
    );
    for flag in flags {
        text += &format!("  {}\n", escaped(&flag));
    }

    if let Some(pods) = found.setting(POD_NETWORK) {
        let pods = escaped(pods);
        text += &format!(
            "Give kube-controller-manager:\n  --allocate-node-cidrs=true\n  --cluster-cidr={pods}\n"
        );
    }
    if let Some(domain) = found.setting(CLUSTER_DOMAIN) {
        text += &format!(
            "Give kubelets and CoreDNS the domain {}.\n",
            escaped(domain)
        );
    }

    text + "The backup lacks the servers' files for auditing, admission, authentication and authorization. \
            Give kube-apiserver those flags too.\n\
            Kubernetes may replace the pods that release 0.5.0 or earlier has made for a DaemonSet.\n"
}
