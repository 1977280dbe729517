//! The JSON of the cached kinds, compiled once.
//!
//! serde's code is instantiated per reader type and per crate, and that of a Pod alone is about a
//! megabyte. So the control plane converts whole objects through [`Codec`].

use serde_json::Value;

pub trait Codec: Sized {
    fn from_json(text: &str) -> serde_json::Result<Self>;

    fn to_value(&self) -> Value;

    /// Goes through text, because reading a `Value` would take a second parser.
    fn from_value(value: &Value) -> serde_json::Result<Self> {
        Self::from_json(&value.to_string())
    }
}

// Inlined, these would be instantiated in each caller's crate again.
macro_rules! codecs {
    ($($type:ty),*) => {
        $(impl $crate::codec::Codec for $type {
            #[inline(never)]
            fn from_json(text: &str) -> serde_json::Result<Self> {
                kontiki_rules::objects::parse(text)
            }

            #[inline(never)]
            fn to_value(&self) -> serde_json::Value {
                serde_json::to_value(self).expect("an object can be written as JSON")
            }
        })*
    };
}
pub(crate) use codecs;
