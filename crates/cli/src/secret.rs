//! `bitacora secret`: generates and rotates the cluster secret, and prints the credentials derived
//! from it. Works offline.

use std::fs;
use std::io::{self, IsTerminal};
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};

use bitacora_client::Access;
use bitacora_os::disk::{SystemDisk, read_whole, replace_file};
use bitacora_security::secret::{Secret, generate};

use super::exit::Exit;
use super::failure::Failure;
use super::output;

/// The end of a key in the file.
const END: &str = "-----END PRIVATE KEY-----";

/// `bitacora secret`.
#[derive(Debug, clap::Args)]
pub struct SecretArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, clap::Subcommand)]
enum Verb {
    /// Generate a cluster secret
    ///
    /// Each node of a cluster needs the same file: `bitacora serve --cluster-secret-file`.
    ///
    /// Example: bitacora secret new --file cluster.secret
    New {
        /// Write the secret to this file, readable only by its owner. An existing secret is kept
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Print the CA certificate that clients use to verify the nodes
    ///
    /// Example: bitacora secret ca > ca.pem
    Ca(FileArgs),
    /// Print the admin token
    ///
    /// Example: bitacora secret admin-token cluster.secret
    AdminToken(FileArgs),
    /// Rotate the secret, step 1 of 3: add a new trusted key
    ///
    /// After each step, copy the file to all nodes. They reload it within two seconds.
    ///
    /// Example: bitacora secret add cluster.secret
    Add(FileArgs),
    /// Rotate the secret, step 2 of 3: switch to the new key and keep trusting the old one
    ///
    /// Example: bitacora secret swap cluster.secret
    Swap(FileArgs),
    /// Rotate the secret, step 3 of 3: remove the old key, revoking its access
    ///
    /// Example: bitacora secret drop cluster.secret
    Drop(FileArgs),
}

#[derive(Debug, clap::Args)]
struct FileArgs {
    /// Path to the cluster secret
    #[arg(env = "BITACORA_CLUSTER_SECRET_FILE", default_value = "cluster.secret")]
    file: PathBuf,
}

/// Runs the chosen subcommand.
pub fn secret(args: SecretArgs) -> Result<Exit, Failure> {
    match args.verb {
        Verb::New { file: None } => {
            output::raw(new_key()?.as_bytes());
        }
        Verb::New { file: Some(file) } => make(&file)?,
        Verb::Ca(FileArgs { file }) => {
            output::raw(read(&file)?.certificates().as_bytes());
            if io::stdout().is_terminal() {
                output::note(
                    "this is for curl --cacert and BITACORA_CA_FILE. Never add it to the system trust store: a node could impersonate any web site",
                );
            }
        }
        Verb::AdminToken(FileArgs { file }) => {
            output::line(&access(&file)?.token.unwrap_or_default());
        }
        Verb::Add(FileArgs { file }) => change(&file, Step::Add)?,
        Verb::Swap(FileArgs { file }) => change(&file, Step::Swap)?,
        Verb::Drop(FileArgs { file }) => change(&file, Step::Drop)?,
    }
    Ok(Exit::Ok)
}

/// The admin token and the CA of the secret in a file.
pub fn access(file: &Path) -> Result<Access, Failure> {
    let secret = read(file)?;
    let token = secret.keys().first().map(|key| key.admin_token().as_str().to_owned());
    Ok(Access { token, ca: Some(secret.certificates()) })
}

fn read(file: &Path) -> Result<Secret, Failure> {
    let named = |error| Failure::machine(format!("cannot read {}", file.display()), error);
    parse(file, &read_whole(file).map_err(named)?)
}

fn parse(file: &Path, text: &[u8]) -> Result<Secret, Failure> {
    let named = |error| Failure::Failed(format!("{}: {error}", file.display()));
    Secret::parse(text).map_err(named)
}

fn new_key() -> Result<String, Failure> {
    generate().map_err(|error| Failure::Failed(format!("cannot generate a key: {error}")))
}

/// Writes a new secret, unless the file has one.
fn make(file: &Path) -> Result<(), Failure> {
    let name = file.display();
    if fs::symlink_metadata(file).is_ok() {
        read(file)?;
        output::note(&format!("{name} already contains a secret; keeping it"));
        return Ok(());
    }
    write(file, &new_key()?)?;
    output::note(&format!("{name} has a new secret. Copy the same file to all nodes"));
    Ok(())
}

/// Replaces the file. Only this user can read the new one.
fn write(file: &Path, text: &str) -> Result<(), Failure> {
    let failed = |error| Failure::machine(format!("cannot write {}", file.display()), error);
    let name = file.file_name().map(|name| name.to_string_lossy().into_owned());
    let name = name.ok_or_else(|| failed(io::ErrorKind::IsADirectory.into()))?;
    let dir = file.parent().unwrap_or(Path::new(""));
    replace_file(&SystemDisk, dir, &name, text.as_bytes()).map_err(failed)
}

/// A step of secret rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Add,
    Swap,
    Drop,
}

fn change(file: &Path, step: Step) -> Result<(), Failure> {
    let failed = |error| Failure::machine(format!("cannot read {}", file.display()), error);
    let text = fs::read_to_string(file).map_err(failed)?;
    parse(file, text.as_bytes())?;
    let changed = after(step, &text, new_key()?).map_err(|why| {
        let why = format!("{}: {why}; nothing was changed", file.display());
        Failure::Failed(why)
    })?;
    // The nodes may run as another user.
    let before = fs::metadata(file).map_err(failed)?;
    write(file, &changed)?;
    chown(file, Some(before.uid()), Some(before.gid())).map_err(failed)?;
    fs::set_permissions(file, before.permissions()).map_err(failed)?;
    let next = match step {
        Step::Add => {
            "copy the file to all nodes, and the new output of `bitacora secret ca` to all clients. \
             Log in again. Then run `bitacora secret swap`"
        }
        Step::Swap => {
            "copy the file to all nodes. There is a new admin token. When nobody uses the old one, \
             run `bitacora secret drop`"
        }
        Step::Drop => {
            "copy the file to all nodes, log in again, and give the new output of `bitacora secret ca` to all clients: with the old certificate, anyone with the old secret could still impersonate a node"
        }
    };
    output::note(&format!("next: {next}"));
    Ok(())
}

/// The text of the file after a step, or why the step is not possible now.
fn after(step: Step, text: &str, new: String) -> Result<String, &'static str> {
    let keys = text.split_inclusive(END).filter(|key| key.ends_with(END));
    // With the comment before it.
    let mut keys: Vec<String> = keys.map(|key| format!("{}\n", key.trim())).collect();
    match (step, keys.len()) {
        (Step::Add, 1) => keys.push(new),
        (Step::Add, _) => return Err("it has an old and a new key already"),
        (_, 0 | 1) => return Err("it has only one key; `bitacora secret add` adds a new one"),
        (Step::Swap, _) => keys.swap(0, 1),
        (Step::Drop, _) => keys.truncate(1),
    }
    Ok(keys.concat())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_new_key_replaces_the_old_one_in_three_steps() {
        let [old, new] = [0; 2].map(|_| generate().unwrap());
        let step = |step, text: &str| after(step, text, new.clone());
        let added = step(Step::Add, &old).unwrap();
        assert_eq!(added, format!("{old}{new}"));
        let swapped = step(Step::Swap, &added).unwrap();
        assert_eq!(swapped, format!("{new}{old}"));
        assert_eq!(step(Step::Drop, &swapped).unwrap(), new);
        assert!(step(Step::Add, &added).is_err());
        for too_early in [Step::Swap, Step::Drop] {
            assert!(step(too_early, &old).unwrap_err().contains("bitacora secret add"));
        }
    }

    #[test]
    fn a_secret_in_a_file_is_never_replaced_by_a_new_one_and_its_readers_stay() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("cluster.secret");
        let text = || fs::read_to_string(&file).unwrap();
        let mode = || fs::metadata(&file).unwrap().permissions().mode() & 0o777;
        make(&file).unwrap();
        let first = text();
        assert_eq!(mode(), 0o600);
        make(&file).unwrap();
        assert_eq!(text(), first);
        fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
        change(&file, Step::Add).unwrap();
        assert_eq!((access(&file).unwrap().token, mode()), (Some(access_of(&first)), 0o640));
        fs::write(&file, "a word").unwrap();
        assert!(make(&file).unwrap_err().to_string().contains("secret new"));
        assert_eq!(text(), "a word");
    }

    fn access_of(text: &str) -> String {
        let secret = Secret::parse(text.as_bytes()).unwrap();
        secret.keys()[0].admin_token().as_str().to_owned()
    }
}
