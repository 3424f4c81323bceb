//! `bitacora secret`: generates and rotates the cluster secret, and prints the credentials derived
//! from it. Works offline.

use std::fs;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use bitacora_os::disk::{SystemDisk, replace_file};
use bitacora_os::file_access::copy_access;
use bitacora_security::secret::generate;
use bitacora_types::{ShellCommand, parse_path, read_pem};
use serde_json::json;

use super::credentials::parse_secret;
use super::credentials::{admin_credentials, read_secret};
use super::error::CliError;
use super::exit::Exit;
use super::options::OutputArgs;
use super::output;

/// The end of a key in the file.
const PEM_KEY_FOOTER: &str = "-----END PRIVATE KEY-----";

/// `bitacora secret`.
#[derive(Debug, clap::Args)]
pub struct SecretArgs {
    #[command(subcommand)]
    command: SecretCommand,
    #[command(flatten)]
    format: OutputArgs,
}

#[derive(Debug, clap::Subcommand)]
enum SecretCommand {
    /// Generate a cluster secret
    ///
    /// Each node of a cluster needs the same file: `bitacora serve --cluster-secret-file`.
    ///
    /// Example: bitacora secret new --file cluster.secret
    New {
        /// Write the secret to this file, readable only by its owner. An existing secret is kept
        #[arg(long, value_name = "FILE", value_parser = parse_path)]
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
///
/// # Errors
/// Fails if a key cannot be generated, if the file cannot be read or written or holds no valid
/// secret, or if the step of a rotation does not fit the number of its keys.
pub fn secret(SecretArgs { command, format }: SecretArgs) -> Result<Exit, CliError> {
    let print = |name: &str, text: &str| {
        format.print(&json!({name: text}), || {
            output::print_line(text.trim_end());
        });
    };
    let report = |file: &Path, message: String| {
        let document = json!({"file": file.to_string_lossy(), "message": message});
        format.print(&document, || output::print_stderr(&message));
    };
    match command {
        SecretCommand::New { file: None } => print("secret", &new_key()?),
        SecretCommand::New { file: Some(file) } => report(&file, create_if_missing(&file)?),
        SecretCommand::Ca(FileArgs { file }) => {
            print("ca", &read_secret(&file)?.ca_bundle_pem());
            if io::stdout().is_terminal() {
                output::print_stderr(
                    "this is for curl --cacert and BITACORA_CA_FILE. Never add it to the system \
                     trust store: a node could impersonate any web site",
                );
            }
        }
        SecretCommand::AdminToken(FileArgs { file }) => {
            print(
                "token",
                &admin_credentials(&file)?.token.unwrap_or_default(),
            );
        }
        SecretCommand::Add(FileArgs { file }) => report(&file, rotate(&file, RotationStep::Add)?),
        SecretCommand::Swap(FileArgs { file }) => report(&file, rotate(&file, RotationStep::Swap)?),
        SecretCommand::Drop(FileArgs { file }) => report(&file, rotate(&file, RotationStep::Drop)?),
    }
    Ok(Exit::Ok)
}

fn new_key() -> Result<String, CliError> {
    generate().map_err(|error| CliError::Other(format!("cannot generate a key: {error}")))
}

/// Writes a new secret, unless the file has one. Returns what has happened.
fn create_if_missing(file: &Path) -> Result<String, CliError> {
    let name = file.display();
    if fs::symlink_metadata(file).is_ok() {
        read_secret(file)?;
        return Ok(format!("{name} already contains a secret; keeping it"));
    }
    write(file, &new_key()?)?;
    Ok(format!(
        "{name} has a new secret for all nodes of one cluster"
    ))
}

/// Replaces the file. Only this user can read the new one.
fn write(file: &Path, text: &str) -> Result<(), CliError> {
    let failed = |error| CliError::io(format!("cannot write {}", file.display()), error);
    let name = file
        .file_name()
        .map(|name| name.to_string_lossy().into_owned());
    let name = name.ok_or_else(|| failed(io::ErrorKind::IsADirectory.into()))?;
    let dir = file.parent().unwrap_or(Path::new(""));
    replace_file(&SystemDisk, dir, &name, text.as_bytes()).map_err(failed)
}

/// A step of secret rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RotationStep {
    Add,
    Swap,
    Drop,
}

/// Applies one step of a rotation to the file. Returns the instructions for the next step.
fn rotate(file: &Path, step: RotationStep) -> Result<String, CliError> {
    let failed = |error| CliError::io(format!("cannot read {}", file.display()), error);
    let old = fs::File::open(file).map_err(failed)?;
    let text = read_pem(&old).map_err(failed)?;
    parse_secret(file, text.as_bytes())?;
    let changed = apply_rotation_step(step, &text, new_key()?).map_err(|reason| {
        let reason = format!("{}: {reason}; nothing was changed", file.display());
        CliError::Other(reason)
    })?;
    write(file, &changed)?;
    let not_restored = |error| {
        let context = format!(
            "{} was changed, so do not repeat this step, but set its former owner and mode by \
             hand; cannot restore them",
            file.display()
        );
        CliError::io(context, error)
    };
    // The nodes may run as another user.
    fs::File::open(file)
        .and_then(|new| copy_access(&old, &new))
        .map_err(not_restored)?;
    let [ca, swap, drop] = ["ca", "swap", "drop"].map(|action| {
        ShellCommand::new(format!("bitacora secret {action}"))
            .path(file.as_os_str().as_encoded_bytes())
    });
    Ok(match step {
        RotationStep::Add => format!(
            "next: copy the file to all nodes, and the new output of `{ca}` \
             to all clients. Log in again. Then run `{swap}`"
        ),
        RotationStep::Swap => format!(
            "next: copy the file to all nodes. There is a new admin token. When nobody uses the \
             old one, run `{drop}`"
        ),
        RotationStep::Drop => format!(
            "next: copy the file to all nodes, log in again, and give the new output of \
             `{ca}` to all clients: with the old certificate, anyone with the old \
             secret could still impersonate a node"
        ),
    })
}

/// The text of the file after a step, or why the step is not possible now.
fn apply_rotation_step(
    step: RotationStep,
    text: &str,
    new: String,
) -> Result<String, &'static str> {
    let keys = text
        .split_inclusive(PEM_KEY_FOOTER)
        .filter(|key| key.ends_with(PEM_KEY_FOOTER));
    // Each key keeps the comment before it.
    let mut keys: Vec<String> = keys.map(|key| format!("{}\n", key.trim())).collect();
    match (step, keys.len()) {
        (RotationStep::Add, 1) => keys.push(new),
        (RotationStep::Add, _) => return Err("it has an old and a new key already"),
        (_, 0 | 1) => return Err("it has only one key; `bitacora secret add` adds a new one"),
        (RotationStep::Swap, _) => keys.swap(0, 1),
        (RotationStep::Drop, _) => keys.truncate(1),
    }
    Ok(keys.concat())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use bitacora_security::secret::Secret;

    use super::*;

    #[test]
    fn a_new_key_replaces_the_old_one_in_three_steps() {
        let [old, new] = [0; 2].map(|_| generate().unwrap());
        let step = |step, text: &str| apply_rotation_step(step, text, new.clone());
        let added = step(RotationStep::Add, &old).unwrap();
        assert_eq!(added, format!("{old}{new}"));
        let swapped = step(RotationStep::Swap, &added).unwrap();
        assert_eq!(swapped, format!("{new}{old}"));
        assert_eq!(step(RotationStep::Drop, &swapped).unwrap(), new);
        assert!(step(RotationStep::Add, &added).is_err());
        for too_early in [RotationStep::Swap, RotationStep::Drop] {
            assert!(
                step(too_early, &old)
                    .unwrap_err()
                    .contains("bitacora secret add")
            );
        }
    }

    #[test]
    fn existing_secret_and_its_permissions_are_preserved() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("cluster.secret");
        let text = || fs::read_to_string(&file).unwrap();
        let mode = || fs::metadata(&file).unwrap().permissions().mode() & 0o777;
        create_if_missing(&file).unwrap();
        let first = text();
        assert_eq!(mode(), 0o600);
        create_if_missing(&file).unwrap();
        assert_eq!(text(), first);
        fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
        rotate(&file, RotationStep::Add).unwrap();
        assert_eq!(
            (admin_credentials(&file).unwrap().token, mode()),
            (Some(admin_token(&first)), 0o640)
        );
        fs::write(&file, "a word").unwrap();
        assert!(
            create_if_missing(&file)
                .unwrap_err()
                .to_string()
                .contains("secret new")
        );
        assert_eq!(text(), "a word");
    }

    fn admin_token(text: &str) -> String {
        let secret = Secret::parse(text.as_bytes()).unwrap();
        secret.keys()[0].admin_token().as_str().to_owned()
    }
}
