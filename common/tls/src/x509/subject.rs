//! Distinguished names: read as Go's `pkix.Name`, and written from those values alone.

use super::der::{self, OID, Reader, SEQUENCE, SET};

const UTF8_STRING: u8 = 0x0c;
const NUMERIC_STRING: u8 = 0x12;
const PRINTABLE_STRING: u8 = 0x13;
const TELETEX_STRING: u8 = 0x14;
const IA5_STRING: u8 = 0x16;
const BMP_STRING: u8 = 0x1e;

/// The start of the identifier 2.5.4.x of an attribute. Its type is the last arc.
const ATTRIBUTE_TYPES: [u8; 2] = [0x55, 0x04];
const COMMON_NAME: u8 = 3;
const SERIAL_NUMBER: u8 = 5;
const ORGANIZATION: u8 = 10;
/// The types that may repeat, in the order in which Go writes them: country, province, locality,
/// street, postal code, organization and organizational unit.
const REPEATED: [u8; 7] = [6, 8, 7, 9, 17, ORGANIZATION, 11];

/// The name of a certificate's subject or issuer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subject {
    attributes: Vec<Attribute>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Attribute {
    kind: u8,
    pub value: String,
    /// Whether it was a Teletex or BMP string.
    pub is_transcoded: bool,
}

impl Subject {
    pub fn new(common_name: &str, organizations: &[&str]) -> Self {
        let attribute = |kind, value: &str| Attribute {
            kind,
            value: value.to_owned(),
            is_transcoded: false,
        };

        let organizations = organizations
            .iter()
            .map(|name| attribute(ORGANIZATION, name));
        Self {
            attributes: organizations
                .chain([attribute(COMMON_NAME, common_name)])
                .collect(),
        }
    }

    /// Reads the content of an `RDNSequence`.
    pub(super) fn parse(content: &[u8]) -> Option<Self> {
        let sets = Reader(content).each(|name| name.enter(SET)?.each(attribute))?;
        Some(Self {
            attributes: sets.into_iter().flatten().flatten().collect(),
        })
    }

    /// The last of several, and empty without any.
    pub fn common_name(&self) -> &str {
        let last = self.common_name_attributes().next_back();
        last.map_or("", |name| &name.value)
    }

    pub fn organizations(&self) -> impl Iterator<Item = &str> {
        self.organization_attributes()
            .map(|name| name.value.as_str())
    }

    pub(crate) fn common_name_attributes(&self) -> impl DoubleEndedIterator<Item = &Attribute> {
        self.all(COMMON_NAME)
    }

    pub(crate) fn organization_attributes(&self) -> impl Iterator<Item = &Attribute> {
        self.all(ORGANIZATION)
    }

    fn all(&self, kind: u8) -> impl DoubleEndedIterator<Item = &Attribute> {
        let attributes = self.attributes.iter();
        attributes.filter(move |attribute| attribute.kind == kind)
    }

    /// The name for a new certificate, with the attributes that Kubernetes' signer keeps. It has
    /// one common name and only plain strings, so no reader can take it for another.
    pub fn to_der(&self) -> Vec<u8> {
        let repeated = REPEATED.into_iter().flat_map(|kind| self.all(kind));
        let single = [COMMON_NAME, SERIAL_NUMBER]
            .into_iter()
            .filter_map(|kind| self.all(kind).next_back())
            .filter(|attribute| !attribute.value.is_empty());

        let sets: Vec<u8> = repeated.chain(single).flat_map(Attribute::to_der).collect();
        der::write(SEQUENCE, &[&sets])
    }
}

impl Attribute {
    fn to_der(&self) -> Vec<u8> {
        // RFC 5280 requires a PrintableString for countries and serial numbers.
        let tag = if self.value.bytes().all(is_printable) {
            PRINTABLE_STRING
        } else {
            UTF8_STRING
        };

        let kind = der::write(OID, &[&ATTRIBUTE_TYPES, &[self.kind]]);
        let value = der::write(tag, &[self.value.as_bytes()]);
        der::write(SET, &[&der::write(SEQUENCE, &[&kind, &value])])
    }
}

/// Attributes of other types, such as domain components, must be readable too, but are not kept.
fn attribute(set: &mut Reader<'_>) -> Option<Option<Attribute>> {
    let mut fields = set.enter(SEQUENCE)?;
    let oid = fields.oid()?;
    let string = fields.any()?;
    fields.end()?;

    let value = decode(string.tag, string.content)?;
    let Some(&[kind]) = oid.strip_prefix(&ATTRIBUTE_TYPES) else {
        return Some(None);
    };
    Some(Some(Attribute {
        kind,
        value,
        is_transcoded: matches!(string.tag, TELETEX_STRING | BMP_STRING),
    }))
}

fn decode(tag: u8, bytes: &[u8]) -> Option<String> {
    let is_allowed: fn(u8) -> bool = match tag {
        UTF8_STRING => |_| true,
        IA5_STRING => |byte| byte.is_ascii(),
        NUMERIC_STRING => |byte| byte.is_ascii_digit() || byte == b' ',
        // Authorities have issued these two, although the type lacks them.
        PRINTABLE_STRING => |byte| is_printable(byte) || matches!(byte, b'*' | b'&'),
        // In practice, it is Latin-1.
        TELETEX_STRING => return Some(bytes.iter().copied().map(char::from).collect()),
        BMP_STRING => return decode_ucs2(bytes),
        _ => return None,
    };

    let text = str::from_utf8(bytes).ok()?;
    text.bytes().all(is_allowed).then(|| text.to_owned())
}

fn decode_ucs2(bytes: &[u8]) -> Option<String> {
    let (units, []) = bytes.as_chunks::<2>() else {
        return None;
    };
    let units = units.strip_suffix(&[[0, 0]]).unwrap_or(units);

    let decode = |unit: &[u8; 2]| match u16::from_be_bytes(*unit) {
        // Noncharacters.
        0xfdd0..=0xfdef | 0xfffe | 0xffff => None,
        point => char::from_u32(point.into()),
    };
    units.iter().map(decode).collect()
}

fn is_printable(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b" '()+,-./:=?".contains(&byte)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Reads attributes such as `CN=ann`. `O:teletex=…`, `:bmp` and `:universal` choose the type.
    pub(crate) fn subject(attributes: &[&str]) -> Option<Subject> {
        let encode = |text: &&str| {
            let (key, value) = text.split_once('=').unwrap();
            let (kind, string) = key.split_once(':').unwrap_or((key, ""));
            let kind = if kind == "CN" { 3 } else { 10 };
            let wide: Vec<u8> = value.encode_utf16().flat_map(u16::to_be_bytes).collect();
            let value = match string {
                "teletex" => der::write(TELETEX_STRING, &[value.as_bytes()]),
                "bmp" => der::write(BMP_STRING, &[&wide]),
                "universal" => der::write(0x1c, &[&wide]),
                _ => der::write(UTF8_STRING, &[value.as_bytes()]),
            };
            let kind = der::write(OID, &[&[0x55, 4, kind]]);
            der::write(SET, &[&der::write(SEQUENCE, &[&kind, &value])])
        };
        Subject::parse(&attributes.iter().flat_map(encode).collect::<Vec<_>>())
    }

    #[test]
    fn the_last_common_name_and_all_string_types_count() {
        let read = subject(&["CN=Users", "O:teletex=a", "O:bmp=b\0", "CN:bmp=ann"]).unwrap();
        assert_eq!(read.common_name(), "ann");
        assert_eq!(read.organizations().collect::<Vec<_>>(), ["a", "b"]);
    }

    #[test]
    fn an_unreadable_attribute_refuses_the_whole_name() {
        assert_eq!(subject(&["CN=ann", "O:universal=ab"]), None);
        assert_eq!(subject(&["CN=ann", "O:bmp=\u{1f600}"]), None);
    }

    #[test]
    fn a_name_is_written_from_its_values() {
        let read = subject(&["CN=root", "O:bmp=a", "CN:teletex=ann", "O=b"]).unwrap();
        assert_eq!(read.to_der(), Subject::new("ann", &["a", "b"]).to_der());
    }
}
