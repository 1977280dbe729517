//! Views for documents that the schema table does not know.

/// Declares views like those of [`typed`](crate::typed). Each accessor names a JSON pointer.
///
/// Other programs write these documents. A view copies nothing, and reads a field that is absent,
/// null or of another type as its zero value, where a struct would fail as a whole.
#[macro_export]
macro_rules! views {
    ($($(#[$doc:meta])* $name:ident { $($method:ident $pointer:literal: $type:ty,)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy)]
        pub(crate) struct $name<'a>(pub &'a serde_json::Value);

        impl<'a> $crate::typed::FromJson<'a> for $name<'a> {
            fn from_json(json: &'a serde_json::Value) -> Self {
                Self(json)
            }
        }

        impl<'a> $name<'a> {
            $(pub(crate) fn $method(self) -> $type {
                let field = $crate::json::pointer(self.0, $pointer);
                let field = field.unwrap_or(&serde_json::Value::Null);
                $crate::typed::FromJson::from_json(field)
            })*
        }
    )*};
}
