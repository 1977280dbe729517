//! The version that this program reports, and how `kontiki status` compares those of others.

/// Such as `1.2.0-dev+0123abcd`. The commit is missing where `build.rs` does not know it.
pub const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), env!("KONTIKI_VERSION_SUFFIX"));

#[derive(Debug)]
pub struct Version<'a> {
    pub release: Release<'a>,
    pub commit: Option<&'a str>,
}

/// Ordered from old to new.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release<'a> {
    numbers: Vec<u64>,
    stage: Stage<'a>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage<'a> {
    PreRelease(&'a str),
    Final,
}

impl<'a> Version<'a> {
    /// A text without numbers is older than any release.
    pub fn parse(text: &'a str) -> Self {
        let (release, commit) = match text.split_once('+') {
            Some((release, commit)) => (release, Some(commit)),
            None => (text, None),
        };
        let (numbers, stage) = match release.split_once('-') {
            Some((numbers, name)) => (numbers, Stage::PreRelease(name)),
            None => (release, Stage::Final),
        };

        let numbers = numbers.split('.').map_while(|it| it.parse().ok()).collect();
        Self {
            release: Release { numbers, stage },
            commit,
        }
    }

    /// An unknown commit matches any: a build from a release's tarball is that release.
    pub fn matches(&self, other: &Self) -> bool {
        let commits = self.commit.zip(other.commit);
        self.release == other.release && commits.is_none_or(|(one, other)| one == other)
    }
}
