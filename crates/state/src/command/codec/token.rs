//! The encoding of tokens.
//!
//! ```text
//! create token: u64 id | u8 length, name | 32 bytes hash | u64 expires_unix_ms
//!               | u8 may read metrics | u8 may do everything
//!               | two lists of prefixes, to read and to write: u8 count, each: u16 length, bytes
//! remove token: u64 id | u8 reason = 1 revoked, 2 expired
//! ```

use bitacora_types::{Prefix, Rights, TokenId};
use bytes::{BufMut, BytesMut};

use super::{DecodeError, Decoder, put_text};
use crate::command::{NewToken, TokenChange, TokenRemovalReason};

/// Encodes a token, as the command that creates it.
pub fn encode_token(token: &NewToken) -> Vec<u8> {
    let mut out = BytesMut::new();
    put_token(&mut out, token);
    out.to_vec()
}

/// Decodes a token.
pub fn decode_token(bytes: &[u8]) -> Result<NewToken, DecodeError> {
    let mut input = Decoder(bytes);
    let token = input.read_new_token()?;
    match input.0.len() {
        0 => Ok(token),
        trailing => Err(DecodeError::TrailingBytes(trailing)),
    }
}

pub(super) fn put_token_change(out: &mut BytesMut, change: &TokenChange) {
    match change {
        TokenChange::Create(token) => put_token(out, token),
        TokenChange::Remove { id, reason } => {
            out.put_u64_le(id.get());
            out.put_u8(match reason {
                TokenRemovalReason::Revoked => 1,
                TokenRemovalReason::Expired => 2,
            });
        }
    }
}

fn put_token(out: &mut BytesMut, token: &NewToken) {
    let NewToken { id, name, hash, rights, expires_unix_ms } = token;
    let Rights { read, write, metrics, admin } = rights;
    out.put_u64_le(id.get());
    put_text(out, name.as_str());
    out.put_slice(hash);
    out.put_u64_le(*expires_unix_ms);
    out.put_u8(u8::from(*metrics));
    out.put_u8(u8::from(*admin));
    for prefixes in [read, write] {
        out.put_u8(u8::try_from(prefixes.len()).unwrap_or(u8::MAX));
        for prefix in prefixes {
            out.put_u16_le(u16::try_from(prefix.len()).unwrap_or(u16::MAX));
            out.put_slice(prefix);
        }
    }
}

impl Decoder<'_> {
    pub(super) fn read_new_token(&mut self) -> Result<NewToken, DecodeError> {
        let id = TokenId::new(self.u64("token id")?);
        let name = self.text("token name")?;
        let hash = self.array("token hash")?;
        let expires_unix_ms = self.u64("token expiry")?;
        let (metrics, admin) = (self.flag("right metrics")?, self.flag("right admin")?);
        let (read, write) = (self.prefixes()?, self.prefixes()?);
        let rights = Rights { read, write, metrics, admin };
        let invalid = |source| DecodeError::Invalid { what: "token", source };
        let rights = rights.validated().map_err(invalid)?;
        Ok(NewToken { id, name, hash, rights, expires_unix_ms })
    }

    fn prefixes(&mut self) -> Result<Vec<Prefix>, DecodeError> {
        let count = self.u8("number of prefixes")?;
        (0..count).map(|_| Ok(Prefix::from(self.range_bound()?))).collect()
    }

    pub(super) fn read_token_removal(&mut self) -> Result<TokenChange, DecodeError> {
        let id = TokenId::new(self.u64("token id")?);
        let reason = match self.u8("reason")? {
            1 => TokenRemovalReason::Revoked,
            2 => TokenRemovalReason::Expired,
            found => return Err(DecodeError::Unknown { what: "reason", found }),
        };
        Ok(TokenChange::Remove { id, reason })
    }
}
