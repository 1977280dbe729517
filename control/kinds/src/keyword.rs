//! Enums for the strings of the API that have a fixed set of values: policies, phases, operators.
//!
//! Objects stay JSON, and may hold any text before validation. So code parses a field where it
//! branches on it, and validation takes its list of supported values from the same enum.

/// One of a fixed set of strings. [`keywords!`] implements it.
pub(crate) trait Keyword: Copy + 'static {
    const ALL: &[Self];
    /// The names of [`Self::ALL`], in the order in which upstream's errors list them.
    const NAMES: &[&str];

    fn name(self) -> &'static str;

    /// Returns `None` for an absent field, and for a text that is no keyword.
    fn parse<'a>(text: impl Into<Option<&'a str>>) -> Option<Self> {
        let text = text.into()?;
        Self::ALL.iter().copied().find(|known| known.name() == text)
    }

    /// Whether a field has this value.
    fn is<'a>(self, text: impl Into<Option<&'a str>>) -> bool {
        text.into() == Some(self.name())
    }
}

/// Declares enums of keywords. A variant is spelt as in the API, unless it says `= "otherwise"`.
macro_rules! keywords {
    ($(
        $(#[$attribute:meta])*
        $visibility:vis enum $name:ident {
            $($(#[$comment:meta])* $variant:ident $(= $text:literal)?,)*
        }
    )*) => {$(
        $(#[$attribute])*
        #[derive(Clone, Copy, PartialEq, Eq)]
        $visibility enum $name {
            $($(#[$comment])* $variant,)*
        }

        impl $crate::keyword::Keyword for $name {
            const ALL: &[Self] = &[$(Self::$variant),*];
            const NAMES: &[&str] = &[$(keywords!(@name $variant $($text)?)),*];

            fn name(self) -> &'static str {
                Self::NAMES[self as usize]
            }
        }

        /// Setters take a keyword for a string.
        impl From<$name> for String {
            fn from(keyword: $name) -> Self {
                $crate::keyword::Keyword::name(keyword).to_owned()
            }
        }
    )*};
    (@name $variant:ident) => { stringify!($variant) };
    (@name $variant:ident $text:literal) => { $text };
}

pub(crate) use keywords;

#[cfg(test)]
mod tests {
    use super::*;

    keywords! {
        #[derive(Debug)]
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
        assert!(Affinity::None.is("None") && !Affinity::None.is(None));
    }
}
