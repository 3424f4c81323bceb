//! X.509 certificates (RFC 5280) that a node issues with a key of the cluster.
//!
//! Those between nodes are valid from 2020 to 2099: a node that knows the key can always issue
//! another one, so a shorter validity would protect nothing, and a wrong clock would stop the
//! cluster. Those for clients are valid for 90 days, because libraries and browsers refuse
//! long-lived ones.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use aws_lc_rs::rand::{SecureRandom, SystemRandom};
use aws_lc_rs::{digest, hkdf};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, Error,
    ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose, PublicKeyData, SanType, SerialNumber,
    date_time_ymd,
};
use rustls::pki_types::CertificateDer;

use super::token::TokenText;

/// The name in all certificates between nodes. Nodes have many addresses, and some change, so a
/// node does not verify the address that it has dialled.
pub(super) const NODE_NAME: &str = "node.bitacora.internal";
const DAY: Duration = Duration::from_hours(24);
/// How long a certificate for clients is valid, from the day before it is issued.
const VALIDITY_DAYS: u32 = 90;

/// The certificate authority of a key.
pub struct CertificateAuthority {
    id: KeyId,
    issuer: CertifiedIssuer<'static, KeyPair>,
    admin_token: TokenText,
}

impl CertificateAuthority {
    pub(super) fn new(key: KeyPair) -> Result<Self, Error> {
        let id = KeyId::from_key(&key);
        let admin_token = admin_token(&key);
        let mut params = params("bitacora cluster");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Ok(Self {
            id,
            issuer: CertifiedIssuer::self_signed(params, key)?,
            admin_token,
        })
    }

    /// The fingerprint of the key.
    pub fn id(&self) -> KeyId {
        self.id
    }

    /// The initial admin token, derived from the key.
    pub fn admin_token(&self) -> &TokenText {
        &self.admin_token
    }

    /// The CA certificate as PEM, for clients.
    pub fn pem(&self) -> String {
        self.issuer.pem()
    }

    pub(super) fn der(&self) -> &CertificateDer<'static> {
        self.issuer.der()
    }

    /// Issues the certificate with which a node proves to its peers that it has the key.
    pub(super) fn issue_for_peers(&self, key: &KeyPair) -> Result<CertificateDer<'static>, Error> {
        let mut params = params("bitacora node");
        params.subject_alt_names = vec![SanType::DnsName(NODE_NAME.try_into()?)];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        self.issue(params, key)
    }

    /// A certificate for clients that reach the node under one of these names. `now` is the time
    /// since 1970.
    pub(super) fn issue_for_clients(
        &self,
        key: &KeyPair,
        names: impl Iterator<Item = String>,
        now: Duration,
    ) -> Result<CertificateDer<'static>, Error> {
        let mut params = params("bitacora");
        let name = |name: String| match name.parse::<IpAddr>() {
            Ok(ip) => Some(SanType::IpAddress(ip)),
            // Skip names that are invalid in a certificate.
            Err(_) => name.try_into().ok().map(SanType::DnsName),
        };
        params.subject_alt_names = names.filter_map(name).collect();
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.not_before = date_time_ymd(1970, 1, 1) + now.saturating_sub(DAY);
        params.not_after = params.not_before + DAY * VALIDITY_DAYS;
        self.issue(params, key)
    }

    fn issue(
        &self,
        mut params: CertificateParams,
        key: &KeyPair,
    ) -> Result<CertificateDer<'static>, Error> {
        // Browsers refuse a second certificate with the same serial number.
        let mut serial = [0; 16];
        SystemRandom::new()
            .fill(&mut serial)
            .map_err(|_| Error::RingUnspecified)?;
        params.serial_number = Some(SerialNumber::from_slice(&serial));
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(key, &self.issuer)?.into())
    }
}

fn params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = date_time_ymd(2020, 1, 1);
    params.not_after = date_time_ymd(2099, 12, 31);
    params
}

/// The fingerprint of a key: the first bytes of the SHA-256 of its public key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId([u8; 4]);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", u32::from_be_bytes(self.0))
    }
}

impl KeyId {
    fn from_key(key: &KeyPair) -> Self {
        let hash = digest::digest(&digest::SHA256, key.der_bytes());
        Self(hash.as_ref().first_chunk().copied().unwrap_or_default())
    }
}

/// Derives the admin token from a key. It has all rights, and the id 0.
fn admin_token(key: &KeyPair) -> TokenText {
    let salt = hkdf::Salt::new(hkdf::HKDF_SHA256, b"bitacora admin token");
    let mut secret = [0; 32];
    // Fails only if the output were longer than 8,160 bytes.
    let filled = salt
        .extract(key.serialized_der())
        .expand(&[], hkdf::HKDF_SHA256)
        .and_then(|okm| okm.fill(&mut secret));
    debug_assert!(filled.is_ok(), "HKDF gives 32 bytes");
    TokenText::new(0, &secret)
}
