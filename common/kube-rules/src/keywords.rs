//! Enums for the strings of the API that have a fixed set of values: policies, phases, operators.
//!
//! Objects keep these as text, and may hold any text before validation. So code parses a field
//! where it branches on it, and validation takes its list of supported values from the same enum.
//! The enums that several crates need are here; a crate declares its own with
//! [`keywords!`](crate::keywords!).

mod shared;

pub use self::shared::*;

/// One of a fixed set of strings.
pub trait Keyword: Copy + 'static {
    const ALL: &[Self];
    /// The names of [`Self::ALL`], in the order in which upstream's errors list them.
    const NAMES: &[&str];

    fn name(self) -> &'static str;

    /// Returns `None` for an absent field, and for a text that is no keyword.
    fn parse(field: impl TextField) -> Option<Self> {
        let text = field.text()?;
        Self::ALL.iter().copied().find(|known| known.name() == text)
    }

    /// Whether a field has this value.
    fn is(self, field: impl TextField) -> bool {
        field.text() == Some(self.name())
    }
}

/// A string field, as a view or a struct of `k8s-openapi` has it.
pub trait TextField {
    fn text(&self) -> Option<&str>;
}

impl TextField for &str {
    fn text(&self) -> Option<&str> {
        Some(self)
    }
}

impl TextField for &String {
    fn text(&self) -> Option<&str> {
        Some(self)
    }
}

impl TextField for Option<&str> {
    fn text(&self) -> Option<&str> {
        *self
    }
}

impl TextField for &Option<String> {
    fn text(&self) -> Option<&str> {
        self.as_deref()
    }
}

/// Declares enums of keywords. A variant is spelt as in the API, unless it says `= "otherwise"`.
#[macro_export]
macro_rules! keywords {
    ($(
        $(#[$attribute:meta])*
        $visibility:vis enum $name:ident {
            $($(#[$comment:meta])* $variant:ident $(= $text:literal)?,)*
        }
    )*) => {$(
        $(#[$attribute])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        $visibility enum $name {
            $($(#[$comment])* $variant,)*
        }

        impl $crate::keywords::Keyword for $name {
            const ALL: &[Self] = &[$(Self::$variant),*];
            const NAMES: &[&str] = &[$($crate::keywords!(@name $variant $($text)?)),*];

            fn name(self) -> &'static str {
                Self::NAMES[self as usize]
            }
        }

        /// Setters take a keyword for a string.
        impl From<$name> for String {
            fn from(keyword: $name) -> Self {
                $crate::keywords::Keyword::name(keyword).to_owned()
            }
        }
    )*};
    (@name $variant:ident) => { stringify!($variant) };
    (@name $variant:ident $text:literal) => { $text };
}

#[cfg(test)]
mod tests {
    use super::*;

    keywords! {
        enum Affinity {
            ClientIp = "ClientIP",
            None,
        }
    }

    #[test]
    fn only_the_exact_spelling_is_a_keyword() {
        assert_eq!(Affinity::NAMES, ["ClientIP", "None"]);
        assert_eq!(Affinity::parse("ClientIP"), Some(Affinity::ClientIp));
        assert_eq!(Affinity::parse("ClientIp"), None);
        assert_eq!(Affinity::parse(""), None);
        assert!(Affinity::None.is("None") && !Affinity::None.is(&None));
    }
}
