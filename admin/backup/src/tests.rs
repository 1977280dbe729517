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

async fn saved(data_dir: &Path, passphrase: Option<&str>) -> Vec<u8> {
    let (member, file) = (member(data_dir).await, &data_dir.join("backups/mine"));
    let passphrase = passphrase.map(Vec::from);
    let order = SaveOptions {
        data_dir,
        file,
        member: "a",
        passphrase,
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

#[test]
fn a_first_start_in_the_future_does_not_hide_backups_from_the_schedule() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let name = crate::catalog::Name::unused(crate::catalog::Reason::Scheduled, "a", dir);
    std::fs::write(dir.join(name.to_string()), "").unwrap();
    let record = crate::settings::Record {
        member: Some("a".to_owned()),
        first_start_unix_s: name.unix_s + 1000,
        ..Default::default()
    };

    assert_eq!(record.last_scheduled(dir, dir, name.unix_s + 2000), None);
    assert_eq!(record.last_scheduled(dir, dir, name.unix_s), Some(name));
}
