//! The format of a backup.
//!
//! ```text
//! header, 4096 bytes: magic | manifest, JSON padded with spaces | tag 16 | SHA-256 of all before 32
//! chunks:             snapshot | keys, a JSON object of file names and base64
//! ```
//!
//! The manifest is never encrypted, so that `list` needs no passphrase. The checksum tells damage
//! from a wrong passphrase, which only the tag reveals. The header is written last, once the rest
//! has been read back.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek as _, SeekFrom};
use std::num::NonZeroU32;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail, ensure};
use aws_lc_rs::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use kontiki_data_dir::identity::ClusterIdentity;
use kontiki_encodings::bytes as base64;
use kontiki_store::bolt::{Db, Source, status, trailer};
use serde::{Deserialize, Serialize};

use super::chunks::{self, Position, Seal, TAG};
use super::limits::{ITERATIONS, ITERATIONS_MAX, KEYS_BYTES_MAX};

const MAGIC: &[u8] = b"kontiki backup\n";
pub(crate) const HEADER: usize = 4096;
const MANIFEST_END: usize = HEADER - TAG - SHA256_OUTPUT_LEN;
const VERSION: u32 = 1;

/// The files of the `pki` folder, by name.
pub(crate) type Keys = BTreeMap<String, Vec<u8>>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    version: u32,
    pub unix_s: u64,
    pub revision: i64,
    pub release: String,
    pub member: String,
    /// The identity of the cluster, which release 0.2.0 did not record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// The format of the data directory.
    pub data_format: u16,
    snapshot_bytes: u64,
    keys_bytes: u64,
    pub encryption: Option<Encryption>,
}

/// The parameters of PBKDF2.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Encryption {
    /// Used as it is written.
    salt: String,
    iterations: u32,
}

impl Encryption {
    fn seal(&self, passphrase: &[u8]) -> Result<Seal> {
        let iterations =
            NonZeroU32::new(self.iterations).filter(|count| count.get() <= ITERATIONS_MAX);
        Ok(Seal::derive(
            passphrase,
            self.salt.as_bytes(),
            iterations.context("invalid number of iterations")?,
        ))
    }
}

impl Manifest {
    /// Parses the `header` of a file of `size` bytes, and checks that the file is complete.
    pub(crate) fn parse(header: &[u8], size: u64) -> Result<Self> {
        ensure!(has_magic(header), "not a backup of Kontiki");
        ensure!(
            header.len() == HEADER,
            "the backup is truncated: it has only {size} bytes"
        );

        let (summed, sum) = header.split_at(HEADER - SHA256_OUTPUT_LEN);
        ensure!(
            digest(&SHA256, summed).as_ref() == sum,
            "the backup is damaged: wrong checksum of its header"
        );

        // Read untyped first: the manifest of a later version may have other fields.
        let json: serde_json::Value = serde_json::from_slice(&header[MAGIC.len()..MANIFEST_END])
            .context("invalid manifest")?;
        let version = &json["version"];
        let release = &json["release"];
        ensure!(
            *version == VERSION,
            "the backup has version {version}, which this release cannot read: use {release}"
        );

        let manifest: Manifest = serde_json::from_value(json).context("invalid manifest")?;
        let expected = manifest.file_bytes();
        ensure!(
            size >= expected,
            "the backup is truncated: it has {size} of {expected} bytes"
        );
        ensure!(
            size == expected,
            "the backup is damaged: it has {size} bytes instead of {expected}"
        );
        Ok(manifest)
    }

    pub(crate) fn identity(&self) -> Option<ClusterIdentity> {
        self.cluster.as_ref()?.parse().ok()
    }

    /// Whether it is known to be of another cluster than the server in `data_dir`.
    pub(crate) fn is_foreign(&self, data_dir: &Path) -> bool {
        let own = ClusterIdentity::read(data_dir).ok().flatten();
        self.identity()
            .zip(own)
            .is_some_and(|(cluster, own)| cluster.uid != own.uid)
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        chunks::sealed_bytes(self.snapshot_bytes.saturating_add(self.keys_bytes))
            .saturating_add(HEADER as u64)
    }
}

/// Whether the file starts like a backup.
pub fn is_backup(file: &File) -> bool {
    let mut magic = [0; MAGIC.len()];
    file.read_exact_at(&mut magic, 0).is_ok() && magic == MAGIC
}

pub(crate) fn has_magic(start: &[u8]) -> bool {
    start.starts_with(MAGIC)
}

/// Returns the header too, without its checksum.
fn read_header(file: &File) -> Result<(Manifest, Vec<u8>)> {
    let size = file.metadata()?.len();
    let mut header = vec![0; size.min(HEADER as u64) as usize];
    file.read_exact_at(&mut header, 0)?;

    let manifest = Manifest::parse(&header, size)?;
    header.truncate(HEADER - SHA256_OUTPUT_LEN);
    Ok((manifest, header))
}

/// A backup with the means to read it.
pub(crate) struct Backup {
    pub manifest: Manifest,
    file: File,
    seal: Seal,
}

impl Backup {
    /// Checks the header and the passphrase. Calls `passphrase` only for an encrypted backup.
    pub(crate) fn open(
        file: File,
        passphrase: impl FnOnce() -> Result<Option<Vec<u8>>>,
    ) -> Result<Self> {
        let (manifest, mut header) = read_header(&file)?;
        let missing = "the backup is encrypted: pass --backup-passphrase-file";
        let seal = match &manifest.encryption {
            Some(encryption) => encryption.seal(&passphrase()?.context(missing)?)?,
            None => Seal::Checksum,
        };

        let mut tag = header.split_off(MANIFEST_END);
        match (seal.open(Position::Header, &header, &mut tag), &seal) {
            (true, _) => Ok(Self {
                manifest,
                file,
                seal,
            }),
            (false, Seal::Key(_)) => bail!("wrong passphrase"),
            (false, Seal::Checksum) => bail!("the backup is damaged: wrong tag of its header"),
        }
    }

    /// Starts a backup in an empty file: fill [`Backup::writer`] with a snapshot, then call
    /// [`Backup::finish`].
    pub(crate) fn create(
        mut file: File,
        member: &str,
        data_format: u16,
        passphrase: Option<&[u8]>,
    ) -> Result<Self> {
        let encryption = Encryption {
            salt: base64::encode(&rand::random::<[u8; 24]>()),
            iterations: ITERATIONS,
        };
        let seal =
            passphrase.map_or(Ok(Seal::Checksum), |passphrase| encryption.seal(passphrase))?;

        let manifest = Manifest {
            version: VERSION,
            unix_s: super::name::now_s(),
            release: env!("CARGO_PKG_VERSION").to_owned(),
            member: member.to_owned(),
            data_format,
            encryption: passphrase.map(|_| encryption),
            ..Manifest::default()
        };

        // Leave room for the header, which `finish` writes.
        file.seek(SeekFrom::Start(HEADER as u64))?;
        Ok(Self {
            manifest,
            file,
            seal,
        })
    }

    pub(crate) fn writer(&self) -> chunks::Writer<'_, &File> {
        chunks::Writer::new(&self.file, &self.seal)
    }

    /// Appends the keys, reads everything back from the disk, and writes the header.
    pub(crate) fn finish(
        &self,
        mut writer: chunks::Writer<'_, &File>,
        snapshot_bytes: u64,
        keys: &Keys,
    ) -> Result<Manifest> {
        let encoded: BTreeMap<&String, String> = keys
            .iter()
            .map(|(name, key)| (name, base64::encode(key)))
            .collect();
        let encoded = serde_json::to_vec(&encoded)?;
        writer.write(&encoded)?;
        writer.finish()?;
        self.sync_and_uncache()?;

        let mut manifest = Manifest {
            snapshot_bytes,
            keys_bytes: encoded.len() as u64,
            ..self.manifest.clone()
        };
        let contents = self.contents_as(&manifest);
        manifest.revision = verify_snapshot(&contents).context("cannot read the backup back")?;
        ensure!(
            contents.keys().context("cannot read the backup back")? == *keys,
            "the keys were read back wrong"
        );

        let mut header = [MAGIC, &serde_json::to_vec(&manifest)?].concat();
        ensure!(
            header.len() <= MANIFEST_END,
            "the member's name is too long"
        );
        header.resize(MANIFEST_END, b' ');

        let mut tag = Vec::new();
        self.seal.close(Position::Header, &header, &mut tag);
        header.extend(tag);
        let sum = digest(&SHA256, &header);

        self.file
            .write_all_at(&[&header, sum.as_ref()].concat(), 0)?;
        self.sync_and_uncache()?;
        let (manifest, _) = read_header(&self.file).context("cannot read the backup back")?;
        Ok(manifest)
    }

    fn sync_and_uncache(&self) -> io::Result<()> {
        self.file.sync_all()?;
        // If this fails, the next read only checks the cache.
        let _ = rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::DontNeed);
        Ok(())
    }

    pub(crate) fn contents(&self) -> Contents<'_> {
        self.contents_as(&self.manifest)
    }

    fn contents_as(&self, manifest: &Manifest) -> Contents<'_> {
        let Manifest {
            snapshot_bytes,
            keys_bytes,
            ..
        } = *manifest;
        let reader = chunks::Reader::new(
            &self.file,
            &self.seal,
            HEADER as u64,
            snapshot_bytes + keys_bytes,
        );
        Contents {
            reader,
            snapshot_bytes,
            keys_bytes,
        }
    }
}

/// As a [`Source`], it is the snapshot.
pub(crate) struct Contents<'a> {
    reader: chunks::Reader<'a>,
    snapshot_bytes: u64,
    keys_bytes: u64,
}

impl Contents<'_> {
    pub(crate) fn keys(&self) -> Result<Keys> {
        ensure!(
            self.keys_bytes <= KEYS_BYTES_MAX,
            "the keys take {} bytes, which is too much",
            self.keys_bytes
        );

        let mut bytes = vec![0; self.keys_bytes as usize];
        self.reader.read_at(&mut bytes, self.snapshot_bytes)?;
        // The parser's error may quote a key.
        let encoded: BTreeMap<String, String> = serde_json::from_slice(&bytes)
            .ok()
            .context("invalid list of keys")?;

        let decode = |(name, key): (String, String)| {
            ensure!(
                Path::new(&name).file_name() == Some(name.as_ref()),
                "{name:?} is not the name of a file"
            );
            let key = base64::decode(&key).map_err(|_| anyhow!("{name:?} is not base64"))?;
            Ok((name, key))
        };
        encoded.into_iter().map(decode).collect()
    }
}

impl Source for Contents<'_> {
    fn size(&self) -> io::Result<u64> {
        Ok(self.snapshot_bytes)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        if offset.saturating_add(buffer.len() as u64) > self.snapshot_bytes {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.reader.read_at(buffer, offset)
    }
}

/// Fails for the snapshot of a cluster whose objects kube-apiserver has stored as Protocol Buffers.
/// A server would start with it, and find none of them.
pub(crate) fn ensure_own_objects(snapshot: &dyn Source) -> Result<()> {
    // One stray object must not prevent a restore, so only one that every cluster has decides.
    const DEFAULT_NAMESPACE: &[u8] = b"/registry/namespaces/default";
    const PROTOBUF_MAGIC: &[u8] = b"k8s\0";

    let namespace = status::value(&Db::open(snapshot)?, DEFAULT_NAMESPACE)?;
    ensure!(
        !namespace.is_some_and(|value| value.starts_with(PROTOBUF_MAGIC)),
        "kube-apiserver has written its objects, and a Kontiki server cannot read them. `kontiki \
         import` converts them. To keep that control plane instead, restore it for `kontiki store` \
         with `kontiki snapshot restore`"
    );
    Ok(())
}

/// Checks the checksum and every page of a snapshot. Returns its revision.
pub(crate) fn verify_snapshot(snapshot: &dyn Source) -> Result<i64> {
    trailer::verify(snapshot)?;
    Ok(status::status(&Db::open(snapshot)?)?.revision)
}
