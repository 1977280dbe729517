//! Reads the program out of a Debian package, a release's tarball or a plain file, and computes
//! checksums.

use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, anyhow, ensure};
use data_encoding::HEXLOWER;
use flate2::read::GzDecoder;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::limits::{CHUNK_BYTES, PACKAGE_BYTES_MAX};

const PROGRAM: &str = "bin/kontiki";
const INSTALLER: &str = "install.sh";

/// A SHA-256 checksum, in lower case.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest(String);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Deb,
    Tarball,
    Program,
}

impl Digest {
    /// Also takes `sha256:HEX`, as release pages show it.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let text = text.strip_prefix("sha256:").unwrap_or(text);
        let is_valid = text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_valid
            .then(|| Self(text.to_ascii_lowercase()))
            .ok_or("a SHA-256 checksum has 64 hexadecimal digits")
    }

    pub fn of_file(path: &Path) -> Result<Self> {
        let unreadable = || format!("cannot read {}", path.display());

        let file = File::open(path).with_context(unreadable)?;
        copy(file, &mut io::sink()).with_context(unreadable)
    }
}

impl std::fmt::Display for Digest {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl Kind {
    /// Tells the kind by the first bytes, because a download has no name.
    pub fn of(package: &Path) -> io::Result<Self> {
        let mut start = Vec::new();
        File::open(package)?.take(8).read_to_end(&mut start)?;

        Ok(match start.as_slice() {
            b"!<arch>\n" => Self::Deb,
            [0x1f, 0x8b, ..] => Self::Tarball,
            _ => Self::Program,
        })
    }
}

/// Writes the package's program to `output`, and returns the program's checksum.
pub fn extract_program(package: &Path, output: &mut dyn Write) -> Result<Digest> {
    match Kind::of(package)? {
        Kind::Program => copy(File::open(package)?, output),
        Kind::Tarball => from_tarball(package, PROGRAM, output),
        Kind::Deb => from_deb(package, output).context("cannot unpack the Debian package"),
    }
}

/// Returns the text of a tarball's `install.sh`.
pub fn read_installer(tarball: &Path) -> Result<String> {
    let mut script = Vec::new();
    from_tarball(tarball, INSTALLER, &mut script)?;
    String::from_utf8(script).context("install.sh is no text")
}

fn from_tarball(tarball: &Path, name: &str, output: &mut dyn Write) -> Result<Digest> {
    let archive = GzDecoder::new(BufReader::new(File::open(tarball)?));
    from_archive(archive, name, output).context("cannot unpack the tarball")
}

/// Unpacks with `dpkg-deb`, which knows each compression that a package may have.
fn from_deb(package: &Path, output: &mut dyn Write) -> Result<Digest> {
    let mut child = Command::new("dpkg-deb")
        .arg("--fsys-tarfile")
        .arg(std::path::absolute(package)?)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context("cannot run dpkg-deb")?;
    let program = from_archive(child.stdout.take().expect("it is piped"), PROGRAM, output);

    let ended = child.wait_with_output()?;
    let complaint = String::from_utf8_lossy(&ended.stderr);
    match program {
        Ok(_) if !ended.status.success() => Err(anyhow!("{}", complaint.trim())),
        program => program,
    }
}

/// Copies the one file whose path ends with `name`.
fn from_archive(archive: impl Read, name: &str, output: &mut dyn Write) -> Result<Digest> {
    let mut archive = tar::Archive::new(archive);
    let mut digest = None;
    for entry in archive.entries()? {
        let entry = entry?;
        if entry.header().entry_type().is_file() && entry.path()?.ends_with(name) {
            ensure!(digest.is_none(), "it has more than one {name}");
            digest = Some(copy(entry, output)?);
        }
    }

    // The compression's own checksum comes last.
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    digest.with_context(|| format!("it has no {name}"))
}

/// Copies at most [`PACKAGE_BYTES_MAX`], and returns the checksum of the bytes.
fn copy(mut input: impl Read, output: &mut dyn Write) -> Result<Digest> {
    let mut hash = Sha256::new();
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut total_bytes = 0;
    loop {
        let size = input.read(&mut buffer)?;
        if size == 0 {
            return Ok(Digest(HEXLOWER.encode(&hash.finalize())));
        }

        total_bytes += size as u64;
        ensure!(total_bytes <= PACKAGE_BYTES_MAX, "it is too large");
        hash.update(&buffer[..size]);
        output.write_all(&buffer[..size])?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tarball(names: &[&str]) -> Vec<u8> {
        let compressor = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::none());
        let mut builder = tar::Builder::new(compressor);
        for name in names {
            let mut header = tar::Header::new_gnu();
            header.set_size(name.len() as u64);
            builder
                .append_data(&mut header, name, name.as_bytes())
                .unwrap();
        }
        builder.into_inner().unwrap().finish().unwrap()
    }

    fn extract(package: &[u8]) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, package).unwrap();

        let mut program = Vec::new();
        extract_program(file.path(), &mut program).map_err(|error| format!("{error:#}"))?;
        Ok(String::from_utf8(program).unwrap())
    }

    #[test]
    fn a_tarball_needs_exactly_one_program() {
        let release = tarball(&["k/share/completions/kontiki", "k/bin/kontiki"]);
        assert_eq!(extract(&release).unwrap(), "k/bin/kontiki");

        let none = extract(&tarball(&["k/README.md"])).unwrap_err();
        assert!(none.contains("has no bin/kontiki"), "{none}");
        let two = extract(&tarball(&["a/bin/kontiki", "b/bin/kontiki"])).unwrap_err();
        assert!(two.contains("more than one"), "{two}");
    }

    #[test]
    fn a_tarball_with_a_damaged_program_is_refused() {
        let mut release = tarball(&["k/bin/kontiki"]);
        let contents = release.windows(5).rposition(|it| it == b"k/bin").unwrap();
        release[contents] = b'x';

        assert!(extract(&release).unwrap_err().contains("checksum"));
    }
}
