//! Declared credentials. Each node reads its `credentials_file`, and the leader proposes what
//! differs from the state: `docs/adr/0042-declared-credentials.md`.
//!
//! # Invariants
//! - The file grants nothing. Only an applied entry does.
//! - No error and no log line contains a token.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bitacora_config::credentials::{self, Declaration};
use bitacora_consensus::followers::DeclaredTokens;
use bitacora_os::disk::{Disk, FileReader, OpenMode};
use bitacora_os::lock;
use bitacora_security::token::TokenText;
use bitacora_state::command::{
    Annotation, NewToken, TokenChange, TokenExpiry, TokenOutcome, certificate_token_ids,
};
use bitacora_state::{DeclarationStatus, StateView, Token};
use bitacora_tasks::{OnError, StopToken, Tasks};
use bitacora_types::{PrincipalName, Rights, TokenId, whole_ms};
use tokio::time::{Instant, timeout};

use super::tokens::{GRACE_DEFAULT, PROPOSE_TIMEOUT};
use super::{Role, Store, StoreError};

const RELOAD_INTERVAL: Duration = Duration::from_millis(500);
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// What a node knows about a token, or about the rights of a certificate.
pub enum TokenLookup {
    Found(Arc<Token>),
    /// It is in this node's credentials file, but not yet in the replicated state. Open requests
    /// keep at most these rights.
    Pending(Rights),
    Absent,
}

/// The content of a credentials file, and of its token files.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Credentials {
    tokens: BTreeMap<TokenId, NewToken>,
    /// The names whose token file cannot be used. A missing Secret of one application must not stop
    /// the node.
    unusable: BTreeMap<PrincipalName, Unusable>,
    /// Why the file cannot be reloaded. The other fields are then out of date.
    reload_error: Option<String>,
}

/// A declaration whose token file cannot be used.
#[derive(Debug, Clone, PartialEq)]
struct Unusable {
    rights: Rights,
    reason: String,
}

impl Credentials {
    /// Reads a credentials file and the token files that it names.
    ///
    /// # Errors
    /// The credentials file itself cannot be read, or is not valid.
    pub fn load(disk: &dyn Disk, path: &Path) -> Result<Self, String> {
        let failed = |why: String| format!("cannot use credentials_file {}: {why}", path.display());
        let text = read_text(disk, path).map_err(|error| failed(error.to_string()))?;
        let mut words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        if words.any(|word| TokenText::parse(word).is_ok()) {
            return Err(failed(
                "it contains a token; name its file in token_file instead".into(),
            ));
        }

        let mut loaded = Self::default();
        let dir = path.parent().unwrap_or(path);
        let mut by_id = BTreeMap::<TokenId, Vec<NewToken>>::new();
        for declaration in credentials::parse(&text).map_err(failed)? {
            match resolve(disk, dir, declaration.clone()) {
                Ok(token) => by_id.entry(token.id).or_default().push(token),
                Err(reason) => loaded.add_unusable(declaration.name, declaration.rights, reason),
            }
        }

        for (id, tokens) in by_id {
            let is_shared = tokens.len() > 1;
            for token in tokens {
                if is_shared {
                    let reason = "another name has the same token; generate one for each name";
                    loaded.add_unusable(token.name, token.rights, reason.to_owned());
                } else {
                    loaded.tokens.insert(id, token);
                }
            }
        }
        Ok(loaded)
    }

    fn add_unusable(&mut self, name: PrincipalName, rights: Rights, reason: String) {
        self.unusable.insert(name, Unusable { rights, reason });
    }

    /// The declarations that would change the state.
    fn pending(&self, state: &StateView) -> Vec<NewToken> {
        let mut pending: Vec<_> = self
            .tokens
            .values()
            .cloned()
            .chain(self.reduced_tokens(state))
            .filter(|token| state.declaration_status(token) == DeclarationStatus::Pending)
            .collect();
        // `*` comes last. Otherwise a new name would have the new rights of `*` until its own entry
        // is applied.
        pending.sort_by_key(|token| token.name.as_str() == "cert:*");
        pending
    }

    /// The tokens of the names whose declaration is unusable or refused. Such a name keeps the
    /// token that was declared before, but loses the rights that the file no longer gives it.
    fn reduced_tokens(&self, state: &StateView) -> Vec<NewToken> {
        let mut rights_in_file = BTreeMap::new();
        for token in self.tokens.values() {
            let status = state.declaration_status(token);
            if !matches!(
                status,
                DeclarationStatus::Applied | DeclarationStatus::Pending
            ) {
                rights_in_file.insert(&token.name, &token.rights);
            }
        }
        for (name, unusable) in &self.unusable {
            rights_in_file.insert(name, &unusable.rights);
        }

        let mut reduced = Vec::new();
        for (id, token) in state.tokens() {
            // A declared token has no expiry until another one replaces it.
            if let Some(limit) = rights_in_file.get(&token.name)
                && token.expires_unix_ms().is_none()
            {
                reduced.push(NewToken {
                    id,
                    name: token.name.clone(),
                    hash: token.hash,
                    rights: token.rights.limited_to(limit),
                    expiry: token.expiry,
                    maker: None,
                });
            }
        }
        reduced
    }

    /// Whether the file has a declaration for this name, usable or not.
    fn has_name(&self, name: &PrincipalName) -> bool {
        self.unusable.contains_key(name) || self.tokens.values().any(|token| token.name == *name)
    }

    /// What this node reports to its leader.
    fn declared_tokens(&self) -> DeclaredTokens {
        let usable = self
            .tokens
            .values()
            .map(|token| (&token.name, Some(token.id.get())));
        let unusable = self.unusable.keys().map(|name| (name, None));
        let all = usable
            .chain(unusable)
            .filter(|(name, _)| !name.is_certificate());
        DeclaredTokens(all.map(|(name, id)| (name.to_string(), id)).collect())
    }

    /// What is wrong with the files themselves.
    fn file_errors(&self) -> impl Iterator<Item = String> {
        let describe = |error| format!("{error}. The node cannot restart until this is corrected");
        let unusable = self
            .unusable
            .iter()
            .map(|(name, unusable)| format!("{name}: {}", unusable.reason));
        self.reload_error.iter().map(describe).chain(unusable)
    }

    /// The declarations that the state refuses, with advice for each name.
    fn refusals(&self, state: &StateView) -> Vec<String> {
        let refused = self.tokens.values().filter_map(|token| {
            let why = match state.declaration_status(token) {
                DeclarationStatus::Applied | DeclarationStatus::Pending => return None,
                DeclarationStatus::Removed => {
                    "its token was revoked or replaced; generate a new one"
                }
                DeclarationStatus::Conflict => "its token has another name; generate a new one",
                DeclarationStatus::TooMany => "there are 10,000 tokens; revoke some",
            };
            Some(format!("{}: {why}", token.name))
        });
        refused.collect()
    }

    /// Where the state follows the files of other nodes, as it does for a moment after each change.
    fn differences(&self, state: &StateView) -> Vec<String> {
        let declared = self.tokens.values().filter_map(|token| {
            let why = if state.is_suspended(token.id) {
                "suspended, because the files of a majority of the voters have lacked it"
            } else if state.declaration_status(token) == DeclarationStatus::Pending {
                "not applied; other nodes have other files, or the leader logs bad_credentials"
            } else {
                return None;
            };
            Some(format!("{}: {why}", token.name))
        });
        let undeclared = state.tokens().filter(|(id, token)| {
            let is_declared_token =
                token.expires_unix_ms().is_none() && !token.name.is_certificate();
            is_declared_token && !state.is_suspended(*id) && !self.has_name(&token.name)
        });
        let undeclared = undeclared.map(|(_, token)| &token.name).map(|name| {
            format!("{name}: not in the file, but valid until the files of a majority of the voters lack it")
        });
        declared.chain(undeclared).collect()
    }
}

fn read_text(disk: &dyn Disk, path: &Path) -> io::Result<String> {
    let file = disk.open(path, OpenMode::Read)?;
    bitacora_types::read_text(FileReader::new(&*file))
}

/// Turns a declaration into a token. Reads its token file, whose path is relative to `dir`.
fn resolve(disk: &dyn Disk, dir: &Path, declaration: Declaration) -> Result<NewToken, String> {
    let Declaration {
        name,
        token_file,
        rights,
    } = declaration;
    let Some(path) = token_file.map(|file| dir.join(file)) else {
        return Ok(NewToken::for_certificate(name, rights));
    };
    let file = path.display();
    let text = read_text(disk, &path).map_err(|error| format!("cannot read {file}: {error}"))?;
    // Only a generated token is accepted. An issued one leaves no tombstone when it is revoked, so
    // a declaration could revive it.
    let token = match TokenText::parse(text.trim()) {
        Ok(token) if TokenId::new(token.id()).is_declared() => token,
        _ => {
            return Err(format!(
                "expected the output of `bitacora token generate` in {file}"
            ));
        }
    };
    Ok(NewToken {
        id: TokenId::new(token.id()),
        name,
        hash: token.hash(),
        rights,
        expiry: TokenExpiry::NEVER,
        maker: None,
    })
}

impl Store {
    fn credentials(&self) -> Arc<Credentials> {
        lock(&self.inner.credentials).clone()
    }

    /// Like [`Self::token`], and also tells whether the token is about to exist.
    pub fn find_token(&self, id: TokenId) -> TokenLookup {
        self.with_state(|state| {
            if let Some(token) = state.token(id) {
                return TokenLookup::Found(token.clone());
            }
            match self.credentials().tokens.get(&id) {
                Some(declared)
                    if state.declaration_status(declared) == DeclarationStatus::Pending =>
                {
                    TokenLookup::Pending(declared.rights.clone())
                }
                _ => TokenLookup::Absent,
            }
        })
    }

    /// The declared rights of a certificate.
    pub fn find_certificate(&self, name: &PrincipalName) -> TokenLookup {
        let credentials = self.credentials();
        self.with_state(|state| {
            let ids = certificate_token_ids(name).into_iter();
            let mut missing = ids.take_while(|id| state.token(*id).is_none());
            let pending = missing
                .find_map(|id| credentials.tokens.get(&id))
                .map(|declared| &declared.rights);
            match (pending, state.certificate_token(name)) {
                // The file grants nothing: until it is applied, the rights of `*` are the limit.
                (Some(rights), Some(applied)) => {
                    TokenLookup::Pending(applied.rights.limited_to(rights))
                }
                (Some(rights), None) => TokenLookup::Pending(rights.clone()),
                (None, Some(applied)) => TokenLookup::Found(applied),
                (None, None) => TokenLookup::Absent,
            }
        })
    }

    /// What keeps this node's credentials file and the tokens of the cluster from being the same.
    pub fn credential_errors(&self) -> Vec<String> {
        let credentials = self.credentials();
        let state = self.inner.consensus.raft.view();
        credentials
            .file_errors()
            .chain(credentials.refusals(&state))
            .chain(credentials.differences(&state))
            .collect()
    }

    /// Starts the task that reloads the file, and declares its content while this node leads.
    pub fn spawn_credentials_task(&self, path: &Path, loaded: Credentials, tasks: &Tasks) {
        *lock(&self.inner.credentials) = Arc::new(loaded);
        self.report_declared_tokens();
        let reconcile = self
            .clone()
            .follow_credentials(path.into(), tasks.stop_token());
        tasks.spawn("credentials", OnError::StopNode, reconcile);
    }

    /// Finishes its round before it stops, so that each applied declaration is logged.
    async fn follow_credentials(self, path: Arc<Path>, stop: StopToken) {
        let mut logged = Vec::new();
        while stop.sleep(RELOAD_INTERVAL).await {
            // A half-written file may be valid, so act only when two reads agree.
            let is_unchanged = self.reload_credentials(path.clone()).await;
            if !is_unchanged {
                continue;
            }
            self.report_declared_tokens();
            let errors = self.reconcile_credentials().await;
            for error in errors.iter().filter(|error| !logged.contains(*error)) {
                tracing::error!(event = "bad_credentials", "{error}");
            }
            logged = errors;
        }
    }

    fn report_declared_tokens(&self) {
        let tokens = self.credentials().declared_tokens();
        self.inner.consensus.poller.set_declared_tokens(tokens);
    }

    /// Reads the files again, and stores the result. If that fails, the previous credentials stay,
    /// with the error. Returns whether the result is the same as at the last call.
    async fn reload_credentials(&self, path: Arc<Path>) -> bool {
        let disk = self.inner.os.disk.clone();
        let before = self.credentials();
        let publish = |loaded: Result<Credentials, String>| {
            let keep_previous = |error| Credentials {
                reload_error: Some(error),
                ..(*before).clone()
            };
            *lock(&self.inner.credentials) = Arc::new(loaded.unwrap_or_else(keep_previous));
        };

        let load = move || Credentials::load(&*disk, &path);
        let mut reading = pin!(self.inner.tasks.spawn_blocking("credentials-read", load));
        let mut read = timeout(READ_TIMEOUT, reading.as_mut()).await;
        if read.is_err() {
            // Keep waiting for this read, because each new attempt would block another thread.
            let error = "reading credentials_file or a token_file hangs";
            tracing::error!(event = "bad_credentials", "{error}");
            publish(Err(error.to_owned()));
            read = Ok(reading.await);
        }
        if let Ok(Ok(loaded)) = read {
            publish(loaded);
        }
        self.credentials() == before
    }

    /// On the leader, proposes the pending declarations. Returns the errors to log. A follower logs
    /// no refusals, because its state may be behind.
    async fn reconcile_credentials(&self) -> Vec<String> {
        let credentials = self.credentials();
        if self.status().role != Role::Leader || credentials.reload_error.is_some() {
            return credentials.file_errors().collect();
        }
        match self.declare(&credentials).await {
            Ok(()) => {
                let refusals = self.with_state(|state| credentials.refusals(state));
                credentials.file_errors().chain(refusals).collect()
            }
            Err(error) => {
                let error = format!("credentials_file cannot be applied yet: {error}");
                credentials.file_errors().chain([error]).collect()
            }
        }
    }

    /// Proposes each declaration that the state lacks. A token that it replaces stays valid for
    /// [`GRACE_DEFAULT`].
    async fn declare(&self, credentials: &Credentials) -> Result<(), StoreError> {
        let pending = || {
            let files = self.voter_files();
            let mut pending = self.with_state(|state| credentials.pending(state));
            // Such a token would be suspended at once.
            pending.retain(|token| !files.majority_lacks(&token.name));
            pending
        };
        let deadline = || Instant::now() + PROPOSE_TIMEOUT;
        if pending().is_empty() {
            return Ok(());
        }
        // A new leader may have the declarations in its log, but not in its state yet.
        self.confirm_leadership(deadline()).await?;
        for new in pending() {
            let name = new.name.clone();
            let old_expiry = self.token_expiry(whole_ms(GRACE_DEFAULT));
            let change = TokenChange::Declare {
                old_expiry,
                new: Box::new(new),
            };
            let (_, outcome) = self
                .change_token(change, None, Annotation::default(), deadline())
                .await?;
            if outcome == TokenOutcome::Applied {
                tracing::info!(
                    event = "declared",
                    token = name.as_str(),
                    "applied a declaration"
                );
            }
        }
        Ok(())
    }
}
