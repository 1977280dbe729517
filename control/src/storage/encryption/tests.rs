use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use kontiki_auth::pki::encryption::key::Cipher;
use kontiki_kinds::catalog::kind;

use super::*;

const PATH: &str = "/registry/secrets/default/a";
/// 32 bytes.
const SECRET: &str = "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";

fn parse(resources: &str) -> Result<Configuration, String> {
    let head =
        "\u{feff}apiVersion: apiserver.config.k8s.io/v1\r\nkind: EncryptionConfiguration\r\n";
    Configuration::parse(
        "keys.yaml",
        &format!(
            "{head}resources: [{}]\r\n---\r\n",
            resources.replace("SECRET", SECRET)
        ),
    )
}

fn keys(resources: &str) -> Keys {
    Keys::new(
        Some(parse(resources).unwrap()),
        &Keyring::default(),
        Path::new("pki"),
    )
}

fn for_secrets(cipher: &str) -> Keys {
    keys(&format!(
        "{{resources: [secrets], providers: [{cipher}: {{keys: [{{name: one, secret: SECRET}}]}}]}}"
    ))
}

fn open(keys: &Keys, path: &'static str, value: &[u8]) -> Result<Bytes, String> {
    keys.open(
        kind("", "secrets"),
        &Stored {
            key: path.into(),
            value: Bytes::copy_from_slice(value),
            mod_revision: 1,
        },
    )
    .map_err(|why| why.to_string())
}

fn seal(keys: &Keys, plain: &[u8]) -> Bytes {
    keys.seal(
        kind("", "secrets"),
        PATH.as_bytes(),
        Bytes::copy_from_slice(plain),
    )
    .0
}

#[test]
fn values_of_any_size_come_back_and_cut_ones_do_not() {
    for cipher in ["aesgcm", "aescbc", "secretbox"] {
        let keys = for_secrets(cipher);
        for size in [0, 1, 16, 31, 32, 33, 200] {
            let (plain, prefix) = (vec![0xff; size], format!("k8s:enc:{cipher}:v1:one:"));
            let value = seal(&keys, &plain);
            assert!(value.starts_with(prefix.as_bytes()) && value != seal(&keys, &plain));
            assert_eq!(open(&keys, PATH, &value).unwrap(), plain);
            for end in prefix.len()..value.len() {
                let error = open(&keys, PATH, &value[..end]).unwrap_err();
                assert!(error.ends_with("is damaged"), "{cipher}: {error}");
            }
        }
    }
}

#[test]
fn values_of_kube_apiserver_and_of_earlier_releases_are_decrypted() {
    let lines = Vec::from_iter(
        include_str!("recorded.txt")
            .lines()
            .filter(|line| !line.starts_with('#')),
    );
    assert_eq!(lines.len(), 12);

    for line in lines {
        let [writer, provider, size, path, value] = Vec::from_iter(line.split(' '))[..] else {
            panic!("{line}")
        };
        let cipher = [Cipher::AesGcm, Cipher::AesCbc, Cipher::Secretbox]
            .into_iter()
            .find(|it| it.name() == provider);
        let secret = Vec::from_iter(0..size.parse().unwrap());
        let key = Key::new(cipher.unwrap(), &format!("bytes{size}"), secret).unwrap();

        let plain = key.decrypt(path.as_bytes(), &BASE64_STANDARD.decode(value).unwrap());
        let plain = plain.unwrap_or_else(|| panic!("{writer}'s {provider} with {size} bytes"));
        let object: serde_json::Value = serde_json::from_slice(&plain).unwrap();
        assert_eq!(object["metadata"]["annotations"]["word"], "horse");
    }
}

#[test]
fn errors_name_the_key_and_the_file() {
    let (keys, value) = (for_secrets("aesgcm"), seal(&for_secrets("aesgcm"), b"{}"));
    let without = Keys::new(None, &Keyring::default(), Path::new("pki"));
    let errors = [
        open(&keys, "/registry/secrets/other/a", &value),
        open(&without, PATH, &value),
        open(&keys, PATH, b"{}"),
    ];
    expect_test::expect![[r#"
        the key "one" in keys.yaml is wrong, or the value is damaged
        the encryption key "one" is missing from pki/encryption.yaml: put it back from a backup or another server
        it is not encrypted, and keys.yaml has no provider identity for secrets"#]]
    .assert_eq(&errors.map(Result::unwrap_err).join("\n"));
}

#[test]
fn the_first_rule_that_covers_a_resource_applies() {
    let rule = |resources: &str, name: &str| {
        format!(
            "{{resources: [{resources}], providers: [aesgcm: {{keys: [{{name: {name}, secret: SECRET}}]}}]}}"
        )
    };
    let plain = "{resources: [events], providers: [identity: {}]}".to_owned();
    let keys = keys(
        &[
            plain,
            rule("'*.apps'", "apps"),
            rule("'*.'", "core"),
            rule("'*.*'", "all"),
        ]
        .join(","),
    );
    let resources = [
        ("", "events"),
        ("events.k8s.io", "events"),
        ("apps", "deployments"),
        ("", "pods"),
        ("batch", "jobs"),
    ];
    let writers = resources.map(|(group, resource)| {
        keys.writer(kind(group, resource))
            .map(|key| key.name.as_str())
    });
    assert_eq!(
        writers,
        [None, None, Some("apps"), Some("core"), Some("all")]
    );
}

#[test]
fn what_cannot_work_is_refused_by_name() {
    for (resources, providers, error) in [
        (
            "secrets",
            "kms: {name: vault, endpoint: 'unix:///k'}",
            "kms is not supported",
        ),
        (
            "secrets",
            "aesgcm: {keys: [{name: a, secret: c2hvcnQ=}]}",
            "has 5 bytes",
        ),
        (
            "secrets",
            "aescbc: {keys: [{name: a, secret: '!'}]}",
            "is not base64",
        ),
        ("secrets", "secretbox: {keys: []}", "has no keys"),
        (
            "secrets",
            "{identity: {}, aesgcm: {keys: []}}",
            "exactly one",
        ),
        ("secrets", "rot13: {}", "rot13"),
        ("secrets", "", "at least one"),
        ("Secrets", "identity: {}", "lower-case"),
        ("'*'", "identity: {}", "core group"),
        ("'secrets.*'", "identity: {}", "span groups"),
        ("'*.', secrets", "identity: {}", "is masked"),
    ] {
        let said = parse(&format!(
            "{{resources: [{resources}], providers: [{providers}]}}"
        ))
        .unwrap_err();
        assert!(said.contains(error), "{said}");
    }
}

#[test]
fn putting_an_old_file_back_loses_no_key() {
    let [old, new] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let values = [&old, &new].map(|folder| {
        create_key(folder.path()).unwrap();
        seal(
            &Keys::new(None, &Keyring::read(folder.path()).unwrap(), folder.path()),
            b"{}",
        )
    });
    std::fs::copy(old.path().join(FILE), new.path().join(FILE)).unwrap();
    let both = Keys::new(None, &Keyring::read(new.path()).unwrap(), new.path());
    for value in values {
        assert!(key_name(&value).is_some());
        assert_eq!(open(&both, PATH, &value).unwrap(), "{}");
    }
}
