//! Tests of `install.sh`, with a tarball whose program is a shell script.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{install, pack};
use crate::process::{on_path, workspace};
use crate::vm::Scratch;

struct Fixture {
    scratch: Scratch,
    tarball: PathBuf,
    checksum: String,
}

/// What a run of the script has done.
#[derive(Debug)]
struct Outcome {
    is_installed: bool,
    complaints: String,
}

impl Fixture {
    fn new(test: &str) -> Self {
        let parent = std::env::current_exe()
            .unwrap()
            .with_file_name(format!("installer-{test}"));
        let scratch = Scratch::new(&parent).ok().unwrap();
        let tree = scratch.0.join("kontiki");
        for (file, text) in [
            ("bin/kontiki", "#!/bin/sh\necho kontiki 1.0.0\n"),
            ("lib/systemd/system/kontiki.service", ""),
            ("share/kontiki/apparmor-profile", ""),
        ] {
            install(&tree.join(file), text, 0o755).ok().unwrap();
        }

        let tarball = pack(&tree).ok().unwrap();
        let checksum = fs::read_to_string(tarball.with_added_extension("sha256")).unwrap();
        Self {
            scratch,
            tarball,
            checksum: checksum[..64].to_owned(),
        }
    }

    /// Runs the script with an empty prefix.
    fn install(&self, source: impl AsRef<Path>) -> Outcome {
        self.install_with(&[], source)
    }

    fn install_with(&self, flags: &[&str], source: impl AsRef<Path>) -> Outcome {
        let prefix = self.scratch.0.join("prefix");
        let _ = fs::remove_dir_all(&prefix);

        let mut script = Command::new(workspace().join("install.sh"));
        script
            .env("no_proxy", "*")
            .args(flags)
            .arg("--prefix")
            .arg(&prefix);
        let output = script.arg(source.as_ref()).output().unwrap();

        let is_installed = prefix.join("bin/kontiki").exists();
        assert_eq!(output.status.success(), is_installed, "{output:?}");
        Outcome {
            is_installed,
            complaints: String::from_utf8(output.stderr).unwrap(),
        }
    }

    fn checksum_file(&self) -> PathBuf {
        self.tarball.with_added_extension("sha256")
    }

    /// Returns the tarball's URL on a server that answers `status` and `body` for its checksum.
    /// The body of a redirect is also its location.
    fn serve(&self, status: u16, body: &str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/kontiki.tar.gz", listener.local_addr().unwrap());
        let tarball = fs::read(&self.tarball).unwrap();
        let body = body.as_bytes().to_owned();

        std::thread::spawn(move || {
            for mut client in listener.incoming().flatten() {
                let lines = BufReader::new(&client).lines().map_while(Result::ok);
                let head: String = lines.take_while(|line| !line.is_empty()).collect();
                let (status, body) = if head.contains(".sha256 ") {
                    (status, &body)
                } else {
                    (200, &tarball)
                };

                let length = body.len();
                let location = match status {
                    302 => format!("Location: {}\r\n", String::from_utf8_lossy(body)),
                    _ => String::new(),
                };
                let head = format!(
                    "HTTP/1.1 {status} X\r\n{location}Content-Length: {length}\r\nConnection: close\r\n\r\n"
                );
                let _ = client.write_all(&[head.as_bytes(), body].concat());
            }
        });
        url
    }
}

#[test]
fn a_checksum_is_read_as_people_save_it() {
    let fixture = Fixture::new("forms");
    let sum = &fixture.checksum;

    for text in [
        sum.clone(),
        format!("\u{feff}{}  kontiki.tar.gz\r\n", sum.to_uppercase()),
        format!("SHA256 (kontiki.tar.gz) = {sum}\n"),
        format!("{}  kontiki.deb\n{sum}  kontiki.tar.gz\n", "0".repeat(64)),
    ] {
        fs::write(fixture.checksum_file(), &text).unwrap();

        let outcome = fixture.install(&fixture.tarball);

        assert!(outcome.is_installed, "{text}: {outcome:?}");
        assert_eq!(outcome.complaints, "", "{text}");
    }
}

#[test]
fn the_prefix_may_follow_an_equals_sign() {
    let fixture = Fixture::new("equals");
    let prefix = fixture.scratch.0.join("joined");

    let mut script = Command::new(workspace().join("install.sh"));
    script.arg(format!("--prefix={}", prefix.display()));
    let output = script.arg(&fixture.tarball).output().unwrap();

    assert!(prefix.join("bin/kontiki").exists(), "{output:?}");
}

#[test]
fn a_wrong_or_empty_checksum_stops_the_installation() {
    let fixture = Fixture::new("wrong");

    for (text, expected) in [
        ("0".repeat(64), "checksum mismatch"),
        (String::new(), "holds no SHA-256"),
    ] {
        fs::write(fixture.checksum_file(), text).unwrap();

        let outcome = fixture.install(&fixture.tarball);

        assert!(!outcome.is_installed, "{outcome:?}");
        assert!(outcome.complaints.contains(expected), "{outcome:?}");
    }
}

#[test]
fn a_file_without_a_checksum_is_installed_with_a_warning() {
    let fixture = Fixture::new("missing");
    fs::remove_file(fixture.checksum_file()).unwrap();

    let outcome = fixture.install(&fixture.tarball);

    assert!(outcome.is_installed, "{outcome:?}");
    assert!(outcome.complaints.contains("not verified"), "{outcome:?}");
}

#[test]
fn a_download_is_installed_only_with_an_authentic_checksum() {
    if on_path("curl").or(on_path("wget")).is_none() {
        return eprintln!("skipped: neither curl nor wget is installed");
    }
    let fixture = Fixture::new("download");
    let verified = fixture.serve(200, &fixture.checksum);
    // It leads to the same server, but the script takes only the usual spellings for this machine.
    let remote = verified.replace("127.0.0.1", "127.1");
    let redirect = |url: &str| fixture.serve(302, &format!("{url}.sha256"));
    let (right, wrong) = (&*fixture.checksum, &*"0".repeat(64));

    for (flags, url, refusal) in [
        (&[][..], verified.clone(), ""),
        (&[], redirect(&verified), ""),
        (&[], fixture.serve(200, "<html>"), "holds no SHA-256"),
        (&[], fixture.serve(200, ""), "holds no SHA-256"),
        (&[], fixture.serve(403, ""), "without --sha256"),
        (&[], fixture.serve(404, ""), "without --sha256"),
        (&[], remote.clone(), "over HTTPS"),
        (&[], remote.replace("//", "//localhost:1@"), "over HTTPS"),
        (&[], redirect(&remote), "over HTTPS"),
        (&["--sha256", right], remote.clone(), ""),
        (&["--sha256", wrong], verified.clone(), "checksum mismatch"),
        (&["--sha256="], verified.clone(), "holds no SHA-256"),
    ] {
        let outcome = fixture.install_with(flags, &url);

        assert_eq!(
            outcome.is_installed,
            refusal.is_empty(),
            "{url}: {outcome:?}"
        );
        assert!(outcome.complaints.contains(refusal), "{url}: {outcome:?}");
    }
}
