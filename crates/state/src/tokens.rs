//! The tokens of clients, and whether they allow a command.
//!
//! There is no clock here: the leader decides when a token expires, and proposes its removal.
//!
//! # Invariants
//! - TN1 No two tokens have the same id, and none has the id or the name of the admin token. Only
//!   a rotation or a declaration gives a name to a second token, and a revocation removes all
//!   tokens of its name.
//! - Only a declaration changes rights. A renewed token does not expire at its earlier time.
//! - TN3 A command changes nothing if its token was removed or lacks a right for it.
//! - TN4 A token attaches keys to a lease, renews it or revokes it only if it may write all its
//!   keys. A lease without keys belongs to its owner.
//! - TN5 A declared token that was removed is never valid again.
//! - TN6 A client certificate has the rights that are declared for its name, or else for `*`.
//!   Without any, it allows everything except administration.
//! - TN7 The makers of a token begin with the makers of the token that has made it.
//! - TN8 A suspended token allows nothing. Only a declared token is suspended, and no certificate.

use std::sync::Arc;

use bitacora_types::{Index, PrincipalName, Rights, TokenId, TokenName, subtract};
use imbl::{OrdMap, OrdSet};
use itertools::Itertools;
use xxhash_rust::xxh3::xxh3_128;

use crate::command::{Maker, NewToken, TokenChange, TokenExpiry, TokenOutcome, encode_token};
use crate::record::{MAKERS_MAX, Makers};

/// Maximum number of tokens.
pub const TOKENS_MAX: usize = 10_000;

/// A token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Token {
    pub name: PrincipalName,
    /// The SHA-256 hash of its text, which only the client knows.
    pub hash: [u8; 32],
    /// What it may do.
    pub rights: Rights,
    /// The index of the entry that created it, or that last declared it.
    pub created: Index,
    /// When it expires.
    pub expiry: TokenExpiry,
    /// See [`NewToken::maker`].
    pub maker: Option<Maker>,
    /// Empty unless `maker` names an administrator.
    pub makers: Makers,
}

impl Token {
    /// Whether it was made anonymously, and no administrator has kept it.
    pub fn is_anonymous(&self) -> bool {
        self.maker == Some(Maker::Anonymous)
    }

    /// When it expires, in milliseconds since 1970; `None` for never.
    pub fn expires_unix_ms(&self) -> Option<u64> {
        (self.expiry != TokenExpiry::NEVER).then_some(self.expiry.unix_ms)
    }

    /// Makes the token expire no later than `latest`.
    fn expire_by(&mut self, latest: TokenExpiry) {
        self.expiry = TokenExpiry {
            unix_ms: self.expiry.unix_ms.min(latest.unix_ms),
            ..latest
        };
    }

    /// The token, encoded as in the command that created it, and its makers.
    pub(super) fn encoded(&self, id: TokenId) -> Vec<u8> {
        let Self {
            name,
            hash,
            rights,
            created: _,
            expiry,
            maker,
            makers,
        } = self.clone();
        let token = NewToken {
            id,
            name,
            hash,
            rights,
            expiry,
            maker,
        };
        encode_token(&token, &makers)
    }
}

/// How a declaration compares with the tokens of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeclarationStatus {
    /// It would change nothing.
    Applied,
    /// It would create the token, or change it.
    Pending,
    /// The token was revoked, or has expired after its replacement.
    Removed,
    /// Its id is not a declared one, or belongs to another name or another secret.
    Conflict,
    /// There are [`TOKENS_MAX`] tokens.
    TooMany,
}

/// The key of a token in [`Tokens::by_name`]. Of one name, the oldest token is first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NameKey {
    name: PrincipalName,
    created: Index,
    pub(super) id: TokenId,
}

impl NameKey {
    fn new(id: TokenId, token: &Token) -> Self {
        Self {
            name: token.name.clone(),
            created: token.created,
            id,
        }
    }
}

/// All tokens.
#[derive(Debug, Clone, Default)]
pub(super) struct Tokens {
    pub(super) by_id: OrdMap<TokenId, Arc<Token>>,
    pub(super) by_name: OrdSet<NameKey>,
    /// The declared tokens that were removed (TN5).
    pub(super) tombstones: OrdSet<TokenId>,
    /// The tokens in `by_id` that are suspended (TN8).
    pub(super) suspended: OrdSet<TokenId>,
    /// Sum of the lengths of all encoded tokens.
    total_bytes: u64,
    /// Wrapping sum of the hashes of all tokens, tombstones and suspensions.
    digest_sum: u128,
}

impl Tokens {
    pub(super) fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    pub(super) fn digest_sum(&self) -> u128 {
        self.digest_sum
    }

    /// `sender` is the token of the request, on a node that requires one.
    pub(super) fn apply(
        &mut self,
        at: Index,
        change: TokenChange,
        sender: Option<TokenId>,
    ) -> TokenOutcome {
        let makers = match change.administrator() {
            Some(name) => self.makers_through(sender, name),
            None => Makers::default(),
        };
        match change {
            TokenChange::Declare { old_expiry, new } => self.declare(at, old_expiry, *new),
            TokenChange::Create(new) if is_declared(&new) => TokenOutcome::Exists,
            TokenChange::Create(new) if self.named(&new.name).next().is_some() => {
                TokenOutcome::Exists
            }
            TokenChange::Create(new) => self.create(at, new, makers),
            TokenChange::Renew { id, expiry } if self.is_newest(id) && !id.is_declared() => {
                self.update(id, |token| token.expiry = expiry);
                TokenOutcome::Applied
            }
            TokenChange::Renew { .. } => TokenOutcome::NotFound,
            TokenChange::Rotate {
                old,
                old_expiry,
                new,
            } => self.rotate(at, old, old_expiry, *new, makers),
            TokenChange::Revoke { name } => self.revoke(&name.into()),
            TokenChange::Expire {
                id,
                expires_unix_ms,
            } => self.expire(id, expires_unix_ms),
            TokenChange::Keep { id, by } => self.keep(id, by, makers),
            TokenChange::Suspend { id } => self.suspend(id),
            TokenChange::Resume { id } => self.resume(id),
        }
    }

    /// The makers of the token `id`. A node that requires no token knows only its name, and then
    /// these are the makers of the newest token with that name.
    pub(super) fn makers_of(&self, id: Option<TokenId>, name: &PrincipalName) -> Makers {
        id.or_else(|| self.named(name).next_back())
            .and_then(|id| self.by_id.get(&id))
            .map(|token| token.makers.clone())
            .unwrap_or_default()
    }

    /// The makers of a token that this one makes (TN7).
    fn makers_through(&self, id: Option<TokenId>, name: &PrincipalName) -> Makers {
        let earlier = self.makers_of(id, name);
        let all = earlier.iter().chain([name]);
        all.unique().take(MAKERS_MAX).cloned().collect()
    }

    /// Adds a token, without checking that its name is new. Also used to load a snapshot.
    pub(super) fn create(&mut self, created: Index, new: NewToken, makers: Makers) -> TokenOutcome {
        let NewToken {
            id,
            name,
            hash,
            rights,
            expiry,
            maker,
        } = new;
        let is_reserved = [TokenId::ADMIN, TokenId::CERTIFICATE].contains(&id)
            || name == TokenName::admin().into();
        if is_reserved || self.by_id.contains_key(&id) {
            return TokenOutcome::Exists;
        }
        if self.by_id.len() >= TOKENS_MAX {
            return TokenOutcome::TooMany;
        }
        self.insert(
            id,
            Token {
                name,
                hash,
                rights,
                created,
                expiry,
                maker,
                makers,
            },
        );
        TokenOutcome::Applied
    }

    fn rotate(
        &mut self,
        at: Index,
        old: TokenId,
        old_expiry: TokenExpiry,
        new: NewToken,
        makers: Makers,
    ) -> TokenOutcome {
        let replaced: Vec<_> = self.named(&new.name).collect();
        let involves_declared = is_declared(&new) || replaced.iter().any(|id| id.is_declared());
        if involves_declared || !replaced.contains(&old) {
            return TokenOutcome::NotFound;
        }
        let outcome = self.create(at, new, makers);
        if outcome == TokenOutcome::Applied {
            for id in replaced {
                self.update(id, |token| token.expire_by(old_expiry));
            }
        }
        outcome
    }

    pub(super) fn declaration_status(&self, new: &NewToken) -> DeclarationStatus {
        if self.tombstones.contains(&new.id) {
            return DeclarationStatus::Removed;
        }
        match self.by_id.get(&new.id) {
            _ if !new.id.is_declared() => DeclarationStatus::Conflict,
            Some(old) if old.name != new.name || old.hash != new.hash => {
                DeclarationStatus::Conflict
            }
            Some(old) if old.rights == new.rights && old.expiry == new.expiry => {
                DeclarationStatus::Applied
            }
            None if self.by_id.len() >= TOKENS_MAX => DeclarationStatus::TooMany,
            Some(_) | None => DeclarationStatus::Pending,
        }
    }

    fn declare(&mut self, at: Index, old_expiry: TokenExpiry, new: NewToken) -> TokenOutcome {
        match self.declaration_status(&new) {
            DeclarationStatus::Pending => {}
            DeclarationStatus::Applied | DeclarationStatus::Conflict => {
                return TokenOutcome::Exists;
            }
            DeclarationStatus::Removed => return TokenOutcome::NotFound,
            DeclarationStatus::TooMany => return TokenOutcome::TooMany,
        }

        // An earlier declaration of the same token is replaced.
        self.take(new.id);
        for id in self.named(&new.name).collect::<Vec<_>>() {
            self.update(id, |token| {
                token.expire_by(old_expiry);
                token.rights = token.rights.limited_to(&new.rights);
            });
        }
        self.create(at, new, Makers::default())
    }

    /// Removes all tokens with this name.
    fn revoke(&mut self, name: &PrincipalName) -> TokenOutcome {
        let ids: Vec<_> = self.named(name).collect();
        if ids.is_empty() {
            return TokenOutcome::NotFound;
        }
        for id in ids {
            self.remove(id);
        }
        TokenOutcome::Applied
    }

    /// Removes a token if it still has this expiry, and the tokens that it has replaced. Otherwise
    /// one of those would be the newest again, and could be renewed.
    fn expire(&mut self, id: TokenId, expires_unix_ms: u64) -> TokenOutcome {
        let token = self
            .by_id
            .get(&id)
            .filter(|token| token.expiry.unix_ms == expires_unix_ms);
        let Some(token) = token else {
            return TokenOutcome::NotFound;
        };
        let replaced: Vec<_> = self
            .named(&token.name)
            .take_while(|other| *other != id)
            .collect();
        for id in replaced.into_iter().chain([id]) {
            self.remove(id);
        }
        TokenOutcome::Applied
    }

    fn keep(&mut self, id: TokenId, by: PrincipalName, makers: Makers) -> TokenOutcome {
        match self.by_id.get(&id) {
            None => return TokenOutcome::NotFound,
            Some(token) if token.is_anonymous() => {
                self.update(id, |token| {
                    token.maker = Some(Maker::KeptBy(by));
                    token.makers = makers;
                });
            }
            Some(_) => {}
        }
        TokenOutcome::Applied
    }

    /// Also used to load a snapshot.
    pub(super) fn suspend(&mut self, id: TokenId) -> TokenOutcome {
        let Some(token) = self.by_id.get(&id) else {
            return TokenOutcome::NotFound;
        };
        if !id.is_declared() || token.name.is_certificate() {
            return TokenOutcome::NotFound;
        }
        if self.suspended.insert(id).is_some() {
            return TokenOutcome::Exists;
        }
        self.digest_sum = self.digest_sum.wrapping_add(suspension_digest(id));
        TokenOutcome::Applied
    }

    fn resume(&mut self, id: TokenId) -> TokenOutcome {
        if self.suspended.remove(&id).is_none() {
            return TokenOutcome::NotFound;
        }
        self.digest_sum = self.digest_sum.wrapping_sub(suspension_digest(id));
        TokenOutcome::Applied
    }

    fn is_newest(&self, id: TokenId) -> bool {
        self.by_id
            .get(&id)
            .is_some_and(|token| self.named(&token.name).next_back() == Some(id))
    }

    fn update(&mut self, id: TokenId, change: impl FnOnce(&mut Token)) {
        if let Some(mut token) = self.take(id).map(Arc::unwrap_or_clone) {
            change(&mut token);
            self.insert(id, token);
        }
    }

    /// The tokens with this name, the oldest first.
    pub(super) fn named(
        &self,
        name: &PrincipalName,
    ) -> impl DoubleEndedIterator<Item = TokenId> + use<'_> {
        let bound = |number| NameKey {
            name: name.clone(),
            created: Index::new(number),
            id: TokenId::new(number),
        };
        self.by_name
            .range(bound(0)..=bound(u64::MAX))
            .map(|key| key.id)
    }

    fn insert(&mut self, id: TokenId, token: Token) {
        debug_assert!(!self.by_id.contains_key(&id), "TN1: two tokens have one id");
        debug_assert!(
            !(id.is_declared() && self.tombstones.contains(&id)),
            "TN5: a removed token is valid again"
        );
        debug_assert!(self.by_id.len() < TOKENS_MAX, "there are too many tokens");
        let encoded = token.encoded(id);
        self.total_bytes += encoded.len() as u64;
        self.digest_sum = self
            .digest_sum
            .wrapping_add(token_digest(token.created, &encoded));
        self.by_name.insert(NameKey::new(id, &token));
        self.by_id.insert(id, Arc::new(token));
    }

    /// Also used to load a snapshot.
    pub(super) fn add_tombstone(&mut self, id: TokenId) {
        debug_assert!(
            !self.by_id.contains_key(&id),
            "TN5: a valid token gets a tombstone"
        );
        if self.tombstones.insert(id).is_none() {
            self.digest_sum = self.digest_sum.wrapping_add(tombstone_digest(id));
        }
    }

    /// Removes all tokens, but keeps what restricts clients: tombstones, and the rights of
    /// certificates.
    pub(super) fn drop_all(&mut self) {
        for (id, token) in self.by_id.clone() {
            if !token.name.is_certificate() {
                self.resume(id);
                self.take(id);
            }
        }
    }

    /// Removes a token that the cluster before a restore has removed later. A declared one need not
    /// exist yet.
    pub(super) fn repeat_revocation(&mut self, id: TokenId) {
        self.remove(id);
        if id.is_declared() {
            self.add_tombstone(id);
        }
    }

    /// Removes a token for good: a declared one leaves a tombstone (TN5).
    fn remove(&mut self, id: TokenId) {
        self.resume(id);
        let existed = self.take(id).is_some();
        if existed && id.is_declared() {
            self.add_tombstone(id);
        }
    }

    /// Removes a token without leaving a tombstone.
    fn take(&mut self, id: TokenId) -> Option<Arc<Token>> {
        let token = self.by_id.remove(&id)?;
        let encoded = token.encoded(id);
        debug_assert!(
            self.total_bytes >= encoded.len() as u64,
            "the total of the bytes lacks a token"
        );
        subtract(&mut self.total_bytes, encoded.len() as u64);
        self.digest_sum = self
            .digest_sum
            .wrapping_sub(token_digest(token.created, &encoded));
        self.by_name.remove(&NameKey::new(id, &token));
        Some(token)
    }
}

/// Whether only a declaration may create this token.
fn is_declared(token: &NewToken) -> bool {
    token.id.is_declared() || token.name.is_certificate()
}

pub(super) fn tombstone_digest(id: TokenId) -> u128 {
    xxh3_128(&id.get().to_le_bytes())
}

pub(super) fn suspension_digest(id: TokenId) -> u128 {
    xxh3_128(&[b"suspended".as_slice(), &id.get().to_le_bytes()].concat())
}

pub(super) fn token_digest(created: Index, encoded: &[u8]) -> u128 {
    xxh3_128(&[&created.get().to_le_bytes()[..], encoded].concat())
}
