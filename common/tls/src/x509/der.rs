//! Reads and writes DER (X.690), one element at a time and without copying.
//!
//! Every value has exactly one encoding that is accepted, so values can be compared by their bytes.

pub(crate) const BOOLEAN: u8 = 0x01;
pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const BIT_STRING: u8 = 0x03;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const OID: u8 = 0x06;
pub(crate) const UTC_TIME: u8 = 0x17;
pub(crate) const GENERALIZED_TIME: u8 = 0x18;
pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const SET: u8 = 0x31;

/// The tag `[number]` of a primitive value.
pub(crate) const fn primitive(number: u8) -> u8 {
    0x80 | number
}

/// The tag `[number]` of a value that contains others.
pub(crate) const fn constructed(number: u8) -> u8 {
    0xa0 | number
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Element<'a> {
    pub tag: u8,
    pub content: &'a [u8],
    /// The whole element, with tag and length.
    pub der: &'a [u8],
}

/// The bytes that are still to be read. Each method returns `None` for malformed input.
#[derive(Debug)]
pub(crate) struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    /// Reads inside `der`, which must be a single element.
    pub(crate) fn inside(der: &'a [u8], tag: u8) -> Option<Self> {
        let mut outer = Self(der);
        let inner = outer.enter(tag)?;
        outer.end()?;
        Some(inner)
    }

    pub(crate) fn any(&mut self) -> Option<Element<'a>> {
        const LONG_TAG: u8 = 0x1f;

        let [tag, first, rest @ ..] = self.0 else {
            return None;
        };
        if tag & LONG_TAG == LONG_TAG {
            return None;
        }

        let (length, rest) = match *first {
            0..=0x7f => (usize::from(*first), rest),
            // The long form, with up to three length bytes. `0x80`, the indefinite length, is not
            // DER.
            0x81..=0x83 => {
                let (digits, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
                let length = digits
                    .iter()
                    .fold(0, |length, digit| length << 8 | usize::from(*digit));
                let is_shortest = length >= 0x80 && digits[0] != 0;
                is_shortest.then_some((length, rest))?
            }
            _ => return None,
        };

        let (content, rest) = rest.split_at_checked(length)?;
        let der = &self.0[..self.0.len() - rest.len()];
        self.0 = rest;
        Some(Element {
            tag: *tag,
            content,
            der,
        })
    }

    pub(crate) fn element(&mut self, tag: u8) -> Option<Element<'a>> {
        self.any().filter(|element| element.tag == tag)
    }

    pub(crate) fn content(&mut self, tag: u8) -> Option<&'a [u8]> {
        Some(self.element(tag)?.content)
    }

    pub(crate) fn enter(&mut self, tag: u8) -> Option<Self> {
        self.content(tag).map(Self)
    }

    /// Reads an `OPTIONAL` field with `read`, if the next element has its tag.
    pub(crate) fn optional<T>(
        &mut self,
        tag: u8,
        read: impl FnOnce(&mut Self, u8) -> Option<T>,
    ) -> Option<Option<T>> {
        if self.0.first() == Some(&tag) {
            read(self, tag).map(Some)
        } else {
            Some(None)
        }
    }

    /// Reads all that is left, as the items of a `SEQUENCE OF`.
    pub(crate) fn each<T>(
        mut self,
        mut read: impl FnMut(&mut Self) -> Option<T>,
    ) -> Option<Vec<T>> {
        let mut items = Vec::new();
        while !self.0.is_empty() {
            items.push(read(&mut self)?);
        }
        Some(items)
    }

    pub(crate) fn end(self) -> Option<()> {
        self.0.is_empty().then_some(())
    }

    pub(crate) fn boolean(&mut self, tag: u8) -> Option<bool> {
        match self.content(tag)? {
            [0x00] => Some(false),
            [0xff] => Some(true),
            _ => None,
        }
    }

    /// Reads an integer in two's complement, with the most significant byte first.
    pub(crate) fn integer(&mut self, tag: u8) -> Option<&'a [u8]> {
        match self.content(tag)? {
            [] | [0x00, 0..0x80, ..] | [0xff, 0x80..=0xff, ..] => None,
            shortest => Some(shortest),
        }
    }

    /// An integer from 0 to 2³¹ − 1.
    pub(crate) fn count(&mut self, tag: u8) -> Option<usize> {
        let digits = self.integer(tag)?;
        let fits = digits.len() <= 4 && digits[0] < 0x80;

        fits.then(|| {
            digits
                .iter()
                .fold(0, |count, digit| count << 8 | usize::from(*digit))
        })
    }

    /// A bit string without unused bits, as keys and signatures are.
    pub(crate) fn whole_bytes(&mut self) -> Option<&'a [u8]> {
        self.content(BIT_STRING)?.strip_prefix(&[0])
    }

    /// An object identifier whose arcs may have any size.
    pub(crate) fn long_oid(&mut self) -> Option<&'a [u8]> {
        let oid = self.content(OID)?;
        let is_complete = *oid.last()? < 0x80;
        (is_complete && arcs(oid).all(|arc| arc[0] != 0x80)).then_some(oid)
    }

    /// Outside of policies, Go takes arcs of at most 31 bits.
    pub(crate) fn oid(&mut self) -> Option<&'a [u8]> {
        let fits = |arc: &[u8]| arc.len() < 5 || (arc.len() == 5 && arc[0] < 0x88);
        self.long_oid().filter(|oid| arcs(oid).all(fits))
    }
}

fn arcs(oid: &[u8]) -> impl Iterator<Item = &[u8]> {
    oid.split_inclusive(|digit| *digit < 0x80)
}

/// The element whose content is all `parts`.
pub(crate) fn write(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let digits = content.len().to_be_bytes();
    let digits = &digits[content.len().leading_zeros() as usize / 8..];

    let length = match u8::try_from(content.len()) {
        Ok(short @ 0..0x80) => vec![short],
        _ => [&[0x80 | digits.len() as u8], digits].concat(),
    };
    [&[tag], &length[..], &content].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read() {
        for length in [0, 1, 127, 128, 255, 256, 65_535, 65_536] {
            let content = vec![7; length];
            let der = write(OCTET_STRING, &[&content]);
            assert_eq!(Reader::inside(&der, OCTET_STRING).unwrap().0, content);
            assert!(Reader(&der[..der.len() - 1]).any().is_none(), "{length}");
        }
    }

    #[test]
    fn a_value_has_no_second_encoding() {
        assert!(Reader(&[4, 0x81, 1, 7]).any().is_none());
        assert!(Reader(&[0x24, 0x80, 0, 0]).any().is_none());
        assert!(Reader(&[0x1f, 1, 7]).any().is_none());
        assert!(Reader(&[1, 1, 1]).boolean(BOOLEAN).is_none());
        assert!(Reader(&[2, 2, 0, 1]).integer(INTEGER).is_none());

        // The common name, with a padded last arc.
        assert!(Reader(&[6, 4, 0x55, 4, 0x80, 3]).oid().is_none());
    }
}
