//! The encoding of tokens. `docs/internals/formats.md` specifies the bytes.

use bitacora_types::{Prefix, PrincipalName, Rights, TokenId, narrow};
use bytes::{BufMut, BytesMut};

use super::fields::{DecodeError, Decoder, put_text};
use crate::command::{Maker, NewToken, TokenChange, TokenExpiry};
use crate::record::{MAKERS_MAX, Makers};

const MAKER_ADMIN: u8 = 1;
const MAKER_ANONYMOUS: u8 = 2;
const MAKER_KEPT: u8 = 3;

/// Encodes a token as the command that creates it, followed by its makers.
pub(crate) fn encode_token(token: &NewToken, makers: &[PrincipalName]) -> Vec<u8> {
    debug_assert!(
        token.maker.is_some() || makers.is_empty(),
        "the makers follow the maker"
    );
    let mut out = BytesMut::new();
    put_token(&mut out, token);
    for name in makers {
        put_text(&mut out, name.as_str());
    }
    out.to_vec()
}

/// Decodes a token and its makers. Fails if the bytes are truncated, have an invalid field, or
/// continue after the token.
pub(crate) fn decode_token(bytes: &[u8]) -> Result<(NewToken, Makers), DecodeError> {
    let mut input = Decoder::new(bytes);
    let token = input.read_new_token()?;
    let mut makers = Vec::new();
    while !input.rest.is_empty() && makers.len() < MAKERS_MAX {
        makers.push(input.text("maker of a token")?);
    }
    input.finish()?;
    Ok((token, makers.into()))
}

pub(super) fn put_token_change(out: &mut BytesMut, change: &TokenChange) {
    match change {
        TokenChange::Create(token) => put_token(out, token),
        TokenChange::Renew { id, expiry } => {
            out.put_u64_le(id.get());
            put_expiry(out, *expiry);
        }
        TokenChange::Rotate {
            old,
            old_expiry,
            new,
        } => {
            out.put_u64_le(old.get());
            put_expiry(out, *old_expiry);
            put_token(out, new);
        }
        TokenChange::Declare { old_expiry, new } => {
            put_expiry(out, *old_expiry);
            put_token(out, new);
        }
        TokenChange::Revoke { name } => put_text(out, name.as_str()),
        TokenChange::Expire {
            id,
            expires_unix_ms,
        } => {
            out.put_u64_le(id.get());
            out.put_u64_le(*expires_unix_ms);
        }
        TokenChange::Suspend { id } | TokenChange::Resume { id } => out.put_u64_le(id.get()),
        TokenChange::Keep { id, by } => {
            out.put_u64_le(id.get());
            put_text(out, by.as_str());
        }
    }
}

fn put_expiry(out: &mut BytesMut, expiry: TokenExpiry) {
    out.put_u64_le(expiry.ttl_ms);
    out.put_u64_le(expiry.unix_ms);
}

fn put_token(out: &mut BytesMut, token: &NewToken) {
    let NewToken {
        id,
        name,
        hash,
        rights,
        expiry,
        maker,
    } = token;
    out.put_u64_le(id.get());
    put_text(out, name.as_str());
    out.put_slice(hash);
    put_expiry(out, *expiry);
    put_rights(out, rights);
    match maker {
        None => {}
        Some(Maker::Anonymous) => out.put_u8(MAKER_ANONYMOUS),
        Some(Maker::Admin(name)) => {
            out.put_u8(MAKER_ADMIN);
            put_text(out, name.as_str());
        }
        Some(Maker::KeptBy(name)) => {
            out.put_u8(MAKER_KEPT);
            put_text(out, name.as_str());
        }
    }
}

pub(crate) fn put_rights(out: &mut impl BufMut, rights: &Rights) {
    let Rights {
        read,
        write,
        metrics,
        admin,
    } = rights;
    out.put_u8(u8::from(*metrics));
    out.put_u8(u8::from(*admin));
    for prefixes in [read, write] {
        out.put_u8(narrow(prefixes.len()));
        for prefix in prefixes {
            out.put_u16_le(narrow(prefix.len()));
            out.put_slice(prefix);
        }
    }
}

/// Takes what [`put_rights`] has written from the beginning of `bytes`.
pub(crate) fn get_rights(bytes: &mut &[u8]) -> Result<Rights, DecodeError> {
    let mut input = Decoder::new(bytes);
    let rights = input.rights()?;
    *bytes = input.rest;
    Ok(rights)
}

impl Decoder<'_> {
    pub(super) fn read_new_token(&mut self) -> Result<NewToken, DecodeError> {
        let id = TokenId::new(self.u64("token id")?);
        let name = self.text("token name")?;
        let hash = self.array("token hash")?;
        let expiry = self.token_expiry()?;
        Ok(NewToken {
            id,
            name,
            hash,
            rights: self.rights()?,
            expiry,
            maker: self.maker()?,
        })
    }

    /// A token is the last part of its input, which ends before the maker if it has none.
    fn maker(&mut self) -> Result<Option<Maker>, DecodeError> {
        let what = "maker of a token";
        if self.rest.is_empty() {
            return Ok(None);
        }
        Ok(Some(match self.u8(what)? {
            MAKER_ADMIN => Maker::Admin(self.text(what)?),
            MAKER_ANONYMOUS => Maker::Anonymous,
            MAKER_KEPT => Maker::KeptBy(self.text(what)?),
            found => return Err(DecodeError::Unknown { what, found }),
        }))
    }

    fn rights(&mut self) -> Result<Rights, DecodeError> {
        let rights = Rights {
            metrics: self.flag("right metrics")?,
            admin: self.flag("right admin")?,
            read: self.prefixes()?,
            write: self.prefixes()?,
        };
        rights.validated().map_err(|source| DecodeError::Invalid {
            what: "token",
            source,
        })
    }

    fn prefixes(&mut self) -> Result<Vec<Prefix>, DecodeError> {
        let count = self.u8("number of prefixes")?;
        (0..count)
            .map(|_| Ok(Prefix::from(self.range_bound()?)))
            .collect()
    }

    fn token_expiry(&mut self) -> Result<TokenExpiry, DecodeError> {
        Ok(TokenExpiry {
            ttl_ms: self.u64("token TTL")?,
            unix_ms: self.u64("token expiry")?,
        })
    }

    pub(super) fn read_token_renewal(&mut self) -> Result<TokenChange, DecodeError> {
        let id = TokenId::new(self.u64("token id")?);
        Ok(TokenChange::Renew {
            id,
            expiry: self.token_expiry()?,
        })
    }

    pub(super) fn read_token_rotation(&mut self) -> Result<TokenChange, DecodeError> {
        let old = TokenId::new(self.u64("token id")?);
        let old_expiry = self.token_expiry()?;
        Ok(TokenChange::Rotate {
            old,
            old_expiry,
            new: Box::new(self.read_new_token()?),
        })
    }

    pub(super) fn read_token_declaration(&mut self) -> Result<TokenChange, DecodeError> {
        let old_expiry = self.token_expiry()?;
        Ok(TokenChange::Declare {
            old_expiry,
            new: Box::new(self.read_new_token()?),
        })
    }

    pub(super) fn read_token_expiration(&mut self) -> Result<TokenChange, DecodeError> {
        let id = TokenId::new(self.u64("token id")?);
        Ok(TokenChange::Expire {
            id,
            expires_unix_ms: self.u64("token expiry")?,
        })
    }
}
