//! `apiVersion` and `kind`, which every object has. The schema table leaves them out, as protobuf
//! does.

view!(TypeMeta, TypeMetaSetter, "meta.v1.TypeMeta",
    api_version "apiVersion": &'a str => String,
    kind "kind": &'a str => String,
);
