//! Declared credentials. Each node reads its `credentials_file`, and the leader proposes what
//! differs from the state: `docs/adr/0042-declared-credentials.md`.
//!
//! # Invariants
//! - The file grants nothing. Only an applied entry does.
//! - No error and no log line contains a token.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io::{self, Read};
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bitacora_config::credentials::{self, Declaration};
use bitacora_os::disk::{Disk, FileReader, OpenMode};
use bitacora_os::lock;
use bitacora_security::token::TokenText;
use bitacora_state::command::{
    Annotation, NewToken, TokenChange, TokenExpiry, TokenOutcome, certificate_token_ids,
};
use bitacora_state::{DeclarationStatus, StateView, Token};
use bitacora_tasks::{OnError, Tasks};
use bitacora_types::{PrincipalName, Rights, TokenId, whole_ms};
use tokio::time::{Instant, timeout};

use super::tokens::{GRACE_DEFAULT, PROPOSE_TIMEOUT};
use super::{Role, Store, StoreError};

const RELOAD_INTERVAL: Duration = Duration::from_millis(500);
const READ_TIMEOUT: Duration = Duration::from_secs(30);
const FILE_MAX_BYTES: usize = 1 << 20;

/// What a node knows about a token, or about the rights of a certificate.
pub enum TokenLookup {
    Found(Arc<Token>),
    /// This node's declaration is not applied. Open requests keep at most these rights.
    Pending(Rights),
    Absent,
}

/// The content of a credentials file, and of its token files.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Credentials {
    tokens: BTreeMap<TokenId, NewToken>,
    /// The names whose token file cannot be used, and why. A missing Secret of one application must
    /// not stop the node.
    unusable: BTreeMap<PrincipalName, (Rights, String)>,
    /// Why the file cannot be reloaded. The other fields are then out of date.
    reload_error: Option<String>,
}

impl Credentials {
    /// # Errors
    /// The credentials file itself cannot be read, or is not valid.
    pub fn load(disk: &dyn Disk, path: &Path) -> Result<Self, String> {
        let failed = |why: String| format!("cannot use credentials_file {}: {why}", path.display());
        let text = read_text(disk, path).map_err(|error| failed(error.to_string()))?;
        let mut words = text.split(|it: char| !it.is_ascii_alphanumeric() && it != '_');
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
                Err(why) => {
                    _ = loaded
                        .unusable
                        .insert(declaration.name, (declaration.rights, why))
                }
            }
        }
        for (id, tokens) in by_id {
            let why = "another name has the same token; generate one for each name";
            let refuse = |it: NewToken| (it.name, (it.rights, why.to_owned()));
            match <[NewToken; 1]>::try_from(tokens) {
                Ok([token]) => _ = loaded.tokens.insert(id, token),
                Err(shared) => loaded.unusable.extend(shared.into_iter().map(refuse)),
            }
        }
        Ok(loaded)
    }

    /// The declarations that would change the state. A name whose token file is unusable keeps its
    /// declared token, which can only lose rights.
    fn pending(&self, state: &StateView) -> Vec<NewToken> {
        use DeclarationStatus::{Applied, Pending};
        let is_refused =
            |it: &&NewToken| !matches!(state.declaration_status(it), Applied | Pending);
        let refused = self
            .tokens
            .values()
            .filter(is_refused)
            .map(|it| (&it.name, &it.rights));
        let unusable = self
            .unusable
            .iter()
            .map(|(name, (rights, _))| (name, rights));
        let limits: BTreeMap<_, _> = refused.chain(unusable).collect();
        let reduced = state.tokens().filter_map(|(id, token)| {
            let limit = limits.get(&token.name)?;
            let name = token.name.clone();
            let rights = token.rights.limited_to(limit);
            let reduced = NewToken {
                id,
                name,
                hash: token.hash,
                rights,
                expiry: token.expiry,
            };
            token.expires_unix_ms().is_none().then_some(reduced)
        });
        let all = self.tokens.values().cloned().chain(reduced);
        let mut pending: Vec<_> = all
            .filter(|it| state.declaration_status(it) == Pending)
            .collect();
        // `*` comes last. Otherwise a new name would have the new rights of `*` until its own entry.
        pending.sort_by_key(|it| it.name.as_str() == "cert:*");
        pending
    }

    fn file_errors(&self) -> impl Iterator<Item = String> {
        let describe = |error| format!("{error}. The node cannot restart until this is corrected");
        let unusable = self
            .unusable
            .iter()
            .map(|(name, (_, why))| format!("{name}: {why}"));
        self.reload_error.iter().map(describe).chain(unusable)
    }

    fn differences(&self, state: &StateView) -> Vec<String> {
        let declared = self.tokens.values().filter_map(|token| {
            let why = match state.declaration_status(token) {
                DeclarationStatus::Applied => return None,
                DeclarationStatus::Pending => {
                    "not applied; the leader has other files, or logs bad_credentials"
                }
                DeclarationStatus::Removed => {
                    "its token was revoked or replaced; generate a new one"
                }
                DeclarationStatus::Conflict => "its token has another name; generate a new one",
                DeclarationStatus::TooMany => "there are 10,000 tokens; revoke some",
            };
            Some(format!("{}: {why}", token.name))
        });
        let undeclared = state.tokens().filter(|(id, token)| {
            token.expires_unix_ms().is_none()
                && !token.name.is_certificate()
                && !self.tokens.contains_key(id)
                && !self.unusable.contains_key(&token.name)
                && !self.tokens.values().any(|it| it.name == token.name)
        });
        let undeclared = undeclared.map(|(_, token)| &token.name).map(|name| {
            format!("{name}: not in the file, but valid until `bitacora token revoke {name}`")
        });
        declared.chain(undeclared).collect()
    }
}

fn read_text(disk: &dyn Disk, path: &Path) -> io::Result<String> {
    let file = disk.open(path, OpenMode::Read)?;
    match io::read_to_string(FileReader::new(&*file).take(FILE_MAX_BYTES as u64 + 1))? {
        text if text.len() > FILE_MAX_BYTES => Err(io::Error::other("it is larger than 1 MiB")),
        text => Ok(text),
    }
}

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
    // An issued token leaves no tombstone, so a declaration could revive it.
    let text = TokenText::parse(text.trim())
        .ok()
        .filter(|it| TokenId::new(it.id()).is_declared());
    let text = text.ok_or(format!(
        "expected the output of `bitacora token generate` in {file}"
    ))?;
    let id = TokenId::new(text.id());
    let hash = text.hash();
    Ok(NewToken {
        id,
        name,
        hash,
        rights,
        expiry: TokenExpiry::NEVER,
    })
}

impl Store {
    fn credentials(&self) -> Arc<Credentials> {
        lock(&self.inner.credentials).clone()
    }

    /// Like [`Self::token`], and also tells whether the token is about to exist.
    pub fn find_token(&self, id: TokenId) -> TokenLookup {
        self.with_state(|state| match state.token(id) {
            Some(token) => TokenLookup::Found(token.clone()),
            None => (self.credentials().tokens.get(&id))
                .filter(|it| state.declaration_status(it) == DeclarationStatus::Pending)
                .map_or(TokenLookup::Absent, |it| {
                    TokenLookup::Pending(it.rights.clone())
                }),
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
                .map(|it| &it.rights);
            match (pending, state.certificate_token(name)) {
                // The file grants nothing: until it is applied, the rights of `*` are the limit.
                (Some(next), Some(now)) => TokenLookup::Pending(now.rights.limited_to(next)),
                (Some(next), None) => TokenLookup::Pending(next.clone()),
                (None, now) => now.map_or(TokenLookup::Absent, TokenLookup::Found),
            }
        })
    }

    /// What keeps this node's credentials file and the tokens of the cluster from being the same.
    pub fn credential_errors(&self) -> Vec<String> {
        let credentials = self.credentials();
        let state = self.inner.consensus.raft.view();
        credentials
            .file_errors()
            .chain(credentials.differences(&state))
            .collect()
    }

    /// Starts the task that reloads the file, and declares its content while this node leads.
    pub fn spawn_credentials_task(&self, path: &Path, loaded: Credentials, tasks: &Tasks) {
        *lock(&self.inner.credentials) = Arc::new(loaded);
        let store = self.clone();
        let path = Arc::<Path>::from(path);
        let stop = tasks.stop_token();
        let reconcile = async move {
            let mut logged = Vec::new();
            while stop.sleep(RELOAD_INTERVAL).await {
                // A file that is still being written may be valid, too.
                if !store.reload_credentials(path.clone()).await {
                    continue;
                }
                let errors = store.reconcile_credentials().await;
                for error in errors.iter().filter(|it| !logged.contains(*it)) {
                    tracing::error!(event = "bad_credentials", "{error}");
                }
                logged = errors;
            }
            Ok::<(), Infallible>(())
        };
        tasks.spawn("credentials", OnError::StopNode, reconcile);
    }

    /// Returns whether the files are the same as at the last call.
    async fn reload_credentials(&self, path: Arc<Path>) -> bool {
        let disk = self.inner.os.disk.clone();
        let before = self.credentials();
        let store = |loaded: Result<Credentials, String>| {
            let failed = |error| Credentials {
                reload_error: Some(error),
                ..(*before).clone()
            };
            *lock(&self.inner.credentials) = Arc::new(loaded.unwrap_or_else(failed));
        };
        let load = move || Credentials::load(&*disk, &path);
        let mut reading = pin!(self.inner.tasks.spawn_blocking("credentials-read", load));
        let mut read = timeout(READ_TIMEOUT, reading.as_mut()).await;
        if read.is_err() {
            // Each further attempt would block another thread.
            let error = "reading credentials_file or a token_file hangs";
            tracing::error!(event = "bad_credentials", "{error}");
            store(Err(error.to_owned()));
            read = Ok(reading.await);
        }
        if let Ok(Ok(loaded)) = read {
            store(loaded);
        }
        self.credentials() == before
    }

    /// Returns the errors to log. A follower logs no differences, because its state may be behind.
    async fn reconcile_credentials(&self) -> Vec<String> {
        let credentials = self.credentials();
        if self.status().role != Role::Leader || credentials.reload_error.is_some() {
            return credentials.file_errors().collect();
        }
        match self.declare(&credentials).await {
            Ok(()) => self.credential_errors(),
            Err(error) => {
                let error = format!("credentials_file cannot be applied yet: {error}");
                credentials.file_errors().chain([error]).collect()
            }
        }
    }

    async fn declare(&self, credentials: &Credentials) -> Result<(), StoreError> {
        let pending = || self.with_state(|state| credentials.pending(state));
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
            if self
                .change_token(change, None, Annotation::default(), deadline())
                .await?
                .1
                == TokenOutcome::Applied
            {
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
