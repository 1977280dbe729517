//! Extracts keys from SubjectPublicKeyInfo and certificates, in the forms that AWS-LC takes.

use kontiki_tls::x509::Certificate;
use yasna::{ASN1Error, ASN1ErrorKind, ASN1Result, BERReader};

/// The key in a SubjectPublicKeyInfo, in its algorithm's own format.
pub(super) fn public_key(spki: &[u8]) -> Option<Vec<u8>> {
    let key = yasna::parse_der(spki, |reader| {
        reader.read_sequence(|fields| {
            let _algorithm = fields.next().collect_sequence_of(|part| part.read_der())?;
            whole_bytes(fields.next())
        })
    });
    key.ok()
}

/// The key in a certificate.
pub(super) fn certificate_key(certificate: &[u8]) -> Option<Vec<u8>> {
    public_key(Certificate::parse(certificate).ok()?.key_info())
}

/// Reads a bit string without unused bits, because a key is whole bytes.
fn whole_bytes(reader: BERReader<'_, '_>) -> ASN1Result<Vec<u8>> {
    let (bytes, bits) = reader.read_bitvec_bytes()?;
    if bits == bytes.len() * 8 {
        Ok(bytes)
    } else {
        Err(ASN1Error::new(ASN1ErrorKind::Invalid))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_encodings_are_refused() {
        let spki = [0x30, 0x08, 0x30, 0x02, 0x05, 0x00, 0x03, 0x02, 0x00, 0x2a];
        assert_eq!(public_key(&spki), Some(vec![0x2a]));
        for length in 0..spki.len() {
            assert_eq!(public_key(&spki[..length]), None, "{length} bytes");
        }
        assert_eq!(public_key(&[0x30, 0x89, 1, 1, 1, 1, 1, 1, 1, 1, 1]), None);
        assert_eq!(certificate_key(&spki), None);
    }
}
