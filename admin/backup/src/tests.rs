//! Backups of a real member.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;

use kontiki_store::ids::{ClusterId, MemberId};
use kontiki_store::member::{MemberConfig, Peer};

use super::file::{Backup, Keys, verify_snapshot};
use super::*;

pub(super) const KEY: &[u8] = b"a key that is only on this disk";

/// A member named `a`, with a key in its data directory.
pub(super) async fn member(data_dir: &Path) -> Member {
    let peers = [(
        MemberId(1),
        Peer {
            name: "a".into(),
            peer_urls: vec!["http://127.0.0.1:1".into()],
        },
    )]
    .into();
    let member = Member::start(MemberConfig::new(
        MemberId(1),
        ClusterId(1),
        data_dir.into(),
        peers,
    ))
    .await
    .unwrap();
    member.ready().await;
    fs::create_dir(data_dir.join("pki")).unwrap();
    fs::write(data_dir.join("pki/key"), KEY).unwrap();
    member
}

pub(super) fn encrypting(dir: &Path, passphrase: &str) -> Destination {
    let file = dir.join("passphrase");
    fs::write(&file, passphrase).unwrap();
    Destination {
        backup_passphrase_file: Some(file),
        ..Destination::default()
    }
}

async fn saved(data_dir: &Path, passphrase: Option<&str>) -> Vec<u8> {
    let (member, file) = (member(data_dir).await, &data_dir.join("backups/mine"));
    let destination = passphrase.map_or_else(Destination::default, |it| encrypting(data_dir, it));
    let order = SaveOptions {
        data_dir,
        file,
        member: "a",
        destination: &destination,
        progress: Progress::default(),
    };
    save::save(edge::embedded(member.clone(), EdgeConfig::default()), order)
        .await
        .unwrap();
    member.shutdown().await;
    assert_eq!(catalog::files(&data_dir.join("backups")).unwrap(), ["mine"]);
    assert_eq!(
        fs::metadata(file).unwrap().permissions().mode() & 0o777,
        0o600
    );
    fs::read(file).unwrap()
}

fn read(bytes: &[u8], passphrase: Option<&str>) -> Result<Keys, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, bytes).unwrap();
    let keys = Backup::open(File::open(&file).unwrap(), || Ok(passphrase.map(Vec::from))).and_then(
        |backup| {
            verify_snapshot(&backup.contents())?;
            backup.contents().keys()
        },
    );
    keys.map_err(|error| format!("{error:#}"))
}

#[tokio::test]
async fn every_kind_of_damage_is_named() {
    for passphrase in [None, Some("secret")] {
        let dir = tempfile::tempdir().unwrap();
        let bytes = saved(dir.path(), passphrase).await;
        assert_eq!(
            read(&bytes, passphrase).unwrap(),
            [("key".to_owned(), KEY.to_vec())].into()
        );
        for at in [20, 4060, 4095, 4096, bytes.len() / 2, bytes.len() - 1] {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            let error = read(&flipped, passphrase).unwrap_err();
            assert!(error.contains("is damaged"), "byte {at}: {error}");
            let error = read(&bytes[..at], passphrase).unwrap_err();
            assert!(error.contains("is truncated"), "{at} bytes: {error}");
        }
        assert!(
            read(&[&bytes[..], b"\n"].concat(), passphrase)
                .unwrap_err()
                .contains("is damaged")
        );
    }
}

#[tokio::test]
async fn an_encrypted_backup_needs_its_passphrase() {
    let dir = tempfile::tempdir().unwrap();
    let bytes = saved(dir.path(), Some("secret")).await;
    assert_eq!(
        read(&bytes, Some("Secret")).unwrap_err(),
        "wrong passphrase"
    );
    assert!(
        read(&bytes, None)
            .unwrap_err()
            .contains("--backup-passphrase-file")
    );
    assert!(!String::from_utf8_lossy(&bytes).contains(&kontiki_encodings::bytes::encode(KEY)));
}

#[tokio::test]
async fn a_passphrase_refuses_a_plain_backup_until_that_is_allowed() {
    let dir = tempfile::tempdir().unwrap();
    saved(dir.path(), None).await;
    let mut given = encrypting(dir.path(), "secret");
    let newest = source::Choice::default();

    let refusal = newest.open(&given, dir.path()).await.err().unwrap();
    assert!(
        refusal.to_string().contains("is not encrypted"),
        "{refusal}"
    );

    given.backup_allow_plaintext = true;
    newest.open(&given, dir.path()).await.unwrap();
}
