//! The place of a value during a walk. It becomes text only for errors.

use std::fmt;

#[derive(Clone, Copy, Debug)]
pub enum Path<'a> {
    Root,
    /// `spec.replicas`.
    Field(&'a Path<'a>, &'a str),
    /// `spec.selector[app]`.
    Key(&'a Path<'a>, &'a str),
    /// `spec.ports[0]`.
    Index(&'a Path<'a>, usize),
}

impl<'a> Path<'a> {
    pub fn field(&'a self, name: &'a str) -> Self {
        Self::Field(self, name)
    }

    pub fn key(&'a self, name: &'a str) -> Self {
        Self::Key(self, name)
    }

    pub fn index(&'a self, at: usize) -> Self {
        Self::Index(self, at)
    }

    fn is_root(&self) -> bool {
        matches!(self, Self::Root)
    }
}

impl fmt::Display for Path<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Root => Ok(()),
            Self::Field(parent, name) if parent.is_root() => f.write_str(name),
            Self::Field(parent, name) => write!(f, "{parent}.{name}"),
            Self::Key(parent, name) => write!(f, "{parent}[{name}]"),
            Self::Index(parent, at) => write!(f, "{parent}[{at}]"),
        }
    }
}

impl From<&Path<'_>> for String {
    fn from(path: &Path<'_>) -> Self {
        path.to_string()
    }
}
