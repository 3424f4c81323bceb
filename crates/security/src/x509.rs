//! What a node reads itself from certificates of others: names and validity (RFC 5280).

use std::time::Duration;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::asn1_rs::Tag;
use x509_parser::prelude::{ASN1Time, X509Certificate, X509Version, parse_x509_certificate};

/// What rustls accepts, for messages about a certificate that it does not accept.
pub(super) const SUPPORTED: &str = "certificates must be X.509 version 3, with keys for RSA (2048 \
                                    to 8192 bits), P-256, P-384, P-521 or Ed25519, and not signed \
                                    with SHA-1";

/// When a certificate is valid, as times since 1970. Both ends are included.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Validity {
    pub(super) not_before: Duration,
    pub(super) not_after: Duration,
}

impl Validity {
    /// `None` if the certificate cannot be parsed.
    pub(super) fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let validity = parse(certificate)?.tbs_certificate.validity;
        let time = |at: ASN1Time| Duration::from_secs(at.timestamp().try_into().unwrap_or(0));
        Some(Self {
            not_before: time(validity.not_before),
            not_after: time(validity.not_after),
        })
    }

    /// When both certificates are valid.
    pub(super) fn intersect(self, other: Self) -> Self {
        Self {
            not_before: self.not_before.max(other.not_before),
            not_after: self.not_after.min(other.not_after),
        }
    }

    pub(super) fn contains(self, now: Duration) -> bool {
        (self.not_before.as_secs()..=self.not_after.as_secs()).contains(&now.as_secs())
    }
}

/// A certificate, and when it is valid.
#[derive(Debug)]
pub(super) struct Certificate {
    pub(super) der: CertificateDer<'static>,
    pub(super) validity: Validity,
}

/// The certificates of a PEM file. `None` if one cannot be parsed.
pub(super) fn parse_pem(pem: &[u8]) -> Option<Vec<Certificate>> {
    let mut certificates = Vec::new();
    for der in CertificateDer::pem_slice_iter(pem) {
        let der = der.ok()?;
        let validity = Validity::of(&der)?;
        certificates.push(Certificate { der, validity });
    }
    Some(certificates)
}

/// The common name of the subject as UTF-8; the last one if it has several, as in etcd.
pub(super) fn common_name(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    let parsed = parse(certificate)?;
    let name = parsed.subject().iter_common_name().last()?;
    let char_bytes = match name.attr_value().tag() {
        // Latin-1, as OpenSSL writes it. Other tools put UTF-8 there.
        Tag::T61String if str::from_utf8(name.as_slice()).is_err() => 1,
        Tag::BmpString => 2,
        Tag::UniversalString => 4,
        _ => return Some(name.as_slice().to_vec()),
    };
    let decode = |bytes: &[u8]| {
        let number = bytes
            .iter()
            .fold(0, |number, byte| number << 8 | u32::from(*byte));
        char::from_u32(number).unwrap_or(char::REPLACEMENT_CHARACTER)
    };
    let text: String = name.as_slice().chunks(char_bytes).map(decode).collect();
    Some(text.into_bytes())
}

/// Whether it may issue certificates (RFC 5280, section 4.2.1.9). Version 1 has no constraints.
pub(super) fn is_authority(certificate: &CertificateDer<'_>) -> bool {
    parse(certificate).is_some_and(|parsed| {
        let may_sign = parsed
            .key_usage()
            .is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()));
        parsed.version() == X509Version::V1 || (parsed.is_ca() && may_sign)
    })
}

/// False if the certificate is limited to other purposes (RFC 5280, section 4.2.1.12).
pub(super) fn allows_client_auth(certificate: &CertificateDer<'_>) -> bool {
    parse(certificate).is_some_and(|parsed| {
        let usage = parsed.extended_key_usage();
        usage
            .is_ok_and(|usage| usage.is_none_or(|usage| usage.value.any || usage.value.client_auth))
    })
}

fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    parse_x509_certificate(certificate)
        .ok()
        .map(|(_, parsed)| parsed)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, DnValue, KeyPair};

    #[test]
    fn a_common_name_does_not_depend_on_its_encoding() {
        for name in [
            DnValue::Utf8String("josé".into()),
            DnValue::BmpString("josé".try_into().unwrap()),
            DnValue::UniversalString("josé".try_into().unwrap()),
        ] {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            assert_eq!(
                super::common_name(certificate.der()).unwrap(),
                "josé".as_bytes()
            );
        }
    }
}
