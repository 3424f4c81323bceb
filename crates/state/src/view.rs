//! What a view says about write ids, leases and tokens.

use std::sync::Arc;

use bitacora_types::{Index, Key, LeaseId, PrincipalName, TokenId, TokenName, WriteId};

use crate::changes::ChangeSource;
use crate::command::{
    Command, Denied, Format, NewToken, Outcome, Principal, Timing, certificate_token_ids,
    encode_outcome,
};
use crate::dedup::WriteRecord;
use crate::kv::StateView;
use crate::leases::Lease;
use crate::owner::Owner;
use crate::tokens::{DeclarationStatus, Token};

impl StateView {
    /// The owner's write with this id, if it was applied or cancelled and is not evicted.
    pub fn find_write(&self, owner: Owner, id: &WriteId) -> Option<&WriteRecord> {
        self.writes.get(owner, id)
    }

    /// No write of this owner is evicted that is less than so many milliseconds older than
    /// `timing`, or without one, than the last write with an id. `None` if none is evicted.
    pub fn writes_known_for_ms(&self, owner: Owner, timing: Option<Timing>) -> Option<u64> {
        if !self.writes.is_full() {
            return None;
        }
        if timing.is_some_and(|timing| !self.is_of_last_term(timing)) {
            return Some(0);
        }
        Some(self.write_clock.since_eviction_ms(owner, timing))
    }

    /// Whether a write that is not found may have had an attempt that is evicted.
    pub(super) fn may_lack_attempt(&self, owner: Owner, timing: Option<Timing>) -> bool {
        let Some(age_ms) = timing.and_then(|timing| timing.age_ms) else {
            return false;
        };
        self.writes_known_for_ms(owner, timing)
            .is_some_and(|known_ms| age_ms >= known_ms)
    }

    /// Advances the clock to the timing of the entry that is being applied, if it has one.
    pub(super) fn advance_write_clock(&mut self, timing: Option<Timing>) {
        let Some(timing) = timing else { return };
        self.upgrade_format(Format::WRITE_TIMINGS);
        if self.is_of_last_term(timing) {
            self.write_clock.advance(timing);
        }
    }

    fn is_of_last_term(&self, timing: Timing) -> bool {
        self.applied().is_some_and(|at| at.term == timing.term)
    }

    /// Stores the outcome of the write in the entry that is being applied. Its id must be new.
    pub(super) fn record_write(
        &mut self,
        source: ChangeSource,
        id: &WriteId,
        command_hash: u128,
        outcome: &Outcome,
    ) {
        debug_assert_eq!(
            self.applied().map(|applied| applied.index),
            Some(source.index),
            "a write is recorded outside of its entry"
        );
        let Some(position) = self.applied() else {
            return;
        };
        let record = WriteRecord {
            position,
            wall_unix_ms: source.wall_unix_ms,
            clock_ms: self.write_clock.now_ms(),
            command_hash,
            outcome: encode_outcome(outcome).into(),
        };
        self.writes.insert(source.owner, id.clone(), record);
        self.writes
            .evict(source.wall_unix_ms, &mut self.write_clock);
    }

    /// A lease, if it exists.
    pub fn lease(&self, id: LeaseId) -> Option<Lease> {
        self.leases.by_id.get(&id).copied()
    }

    /// How many leases there are.
    pub fn leases_len(&self) -> usize {
        self.leases.by_id.len()
    }

    /// The leases from this id on.
    pub fn leases(&self, from: Option<LeaseId>) -> impl Iterator<Item = (LeaseId, Lease)> + Send {
        let first = from.or(LeaseId::new(1));
        let range = first
            .into_iter()
            .flat_map(|first| self.leases.by_id.range(first..));
        range.map(|(id, lease)| (*id, *lease))
    }

    /// The leases that were granted after `last`, the oldest first. `last` is the
    /// [`Lease::granted`] and the id of a lease.
    pub fn leases_granted_after(
        &self,
        last: Option<(Index, LeaseId)>,
    ) -> impl Iterator<Item = (LeaseId, Lease)> {
        use std::ops::Bound::{Excluded, Unbounded};
        let range = self
            .leases
            .granted
            .range((last.map_or(Unbounded, Excluded), Unbounded));
        range.filter_map(|(_, id)| Some((*id, self.lease(*id)?)))
    }

    /// The keys of a lease, in order.
    pub fn lease_keys(&self, lease: LeaseId) -> impl Iterator<Item = &Key> {
        self.leases.lease_keys(lease)
    }

    /// A token, if it exists and is not suspended.
    pub fn token(&self, id: TokenId) -> Option<&Arc<Token>> {
        if self.is_suspended(id) {
            return None;
        }
        self.tokens.by_id.get(&id)
    }

    /// Whether a token exists, but allows nothing (TN8). Only [`Self::token`] hides it.
    pub fn is_suspended(&self, id: TokenId) -> bool {
        self.tokens.suspended.contains(&id)
    }

    /// The declared tokens that were removed for good.
    pub fn removed_declarations(&self) -> impl Iterator<Item = TokenId> {
        self.tokens.tombstones.iter().copied()
    }

    /// A number that changes with each change of the tokens.
    pub fn tokens_digest(&self) -> u128 {
        self.tokens.digest_sum()
    }

    /// How many tokens there are.
    pub fn tokens_len(&self) -> usize {
        self.tokens.by_id.len()
    }

    /// The newest token with this name.
    pub fn newest_token(&self, name: &TokenName) -> Option<(TokenId, &Arc<Token>)> {
        let id = self.tokens.named(&name.clone().into()).next_back()?;
        Some((id, self.tokens.by_id.get(&id)?))
    }

    /// The tokens in the order of their names. Of one name, the oldest is first.
    pub fn tokens(&self) -> impl Iterator<Item = (TokenId, &Arc<Token>)> + Send {
        self.tokens
            .by_name
            .iter()
            .filter_map(|key| Some((key.id, self.tokens.by_id.get(&key.id)?)))
    }

    /// What declaring this token would do.
    pub fn declaration_status(&self, new: &NewToken) -> DeclarationStatus {
        self.tokens.declaration_status(new)
    }

    /// The declared rights of a certificate, as a token with its name (TN6).
    pub fn certificate_token(&self, name: &PrincipalName) -> Option<Arc<Token>> {
        let [own_id, wildcard_id] = certificate_token_ids(name);
        if let Some(own) = self.token(own_id) {
            return Some(own.clone());
        }
        let wildcard = self.token(wildcard_id)?;
        Some(Arc::new(Token {
            name: name.clone(),
            ..Token::clone(wildcard)
        }))
    }

    /// The token that limits a client. `None` for the admin token, and for a certificate without
    /// declared rights (TN6).
    ///
    /// # Errors
    /// [`Denied::ExpiredOrRevoked`] if the client's token no longer exists.
    pub fn limiting_token(&self, principal: &Principal) -> Result<Option<Arc<Token>>, Denied> {
        match principal.token {
            TokenId::ADMIN => Ok(None),
            TokenId::CERTIFICATE => Ok(self.certificate_token(&principal.name)),
            id => self
                .token(id)
                .cloned()
                .map(Some)
                .ok_or(Denied::ExpiredOrRevoked),
        }
    }

    /// Why the token of a request does not allow its command (TN3).
    pub fn denial_reason(&self, principal: &Principal, command: &Command) -> Option<Denied> {
        if principal.token == TokenId::CERTIFICATE && command.needs_admin() {
            return Some(Denied::NotAdmin);
        }
        // Without a limiting token, as for the admin token, the command is allowed.
        let token = match self.limiting_token(principal) {
            Ok(token) => token?,
            Err(denied) => return Some(denied),
        };
        if token.rights.admin {
            return None;
        }
        if let Some(denied) = command.denial_reason(&token.rights) {
            return Some(denied);
        }

        // A retry gets its first outcome, whatever has become of its leases.
        if let Command::Idempotent { id, .. } = command
            && self.find_write(Owner::from(&token.name), id).is_some()
        {
            return None;
        }
        let mut leases = command.used_leases().into_iter();
        leases
            .find(|lease| !self.may_use_lease(&token, *lease))
            .map(Denied::Lease)
    }

    /// Whether a token may attach keys to a lease, renew it and revoke it (TN4). True if there is
    /// no such lease.
    pub fn may_use_lease(&self, token: &Token, id: LeaseId) -> bool {
        if token.rights.admin {
            return true;
        }
        match self.lease(id) {
            None => true,
            Some(lease) if lease.key_count == 0 => lease.owner == Owner::from(&token.name),
            Some(_) => self.leases.may_write_all_keys(id, &token.rights),
        }
    }
}
