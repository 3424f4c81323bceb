//! Why a node could not start or had to stop, and whether a restart may help.

use std::io;

use bitacora_consensus::error::StartError;
use bitacora_consensus::identity::IdentityError;
use bitacora_consensus::members::bootstrap::new_cluster::BootstrapError;
use bitacora_os::disk;
use bitacora_security::keyring::KeyringError;
use bitacora_tasks::TaskFailure;
use bitacora_types::{NodeName, NodeUrl, ShellCommand};
use bitacora_wal::WalError;

/// Why a node could not start or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error("cannot listen on {listen}: {source}")]
    Listen {
        listen: std::net::SocketAddr,
        #[source]
        source: io::Error,
    },
    #[error("another process is using the data directory {0}; stop it, or use another directory")]
    Locked(String),
    #[error(
        "{0} is a data directory of etcd. Stop etcd, and import its keys: bitacora restore \
         --skip-hash-check {0}/member/snap/db --data-dir NEW"
    )]
    EtcdDataDir(String),
    #[error("cannot use the data directory {dir}: {source}")]
    DataDir {
        dir: String,
        #[source]
        source: io::Error,
    },
    #[error("the data directory {dir} belongs to node {owner}, not to {name}")]
    WrongOwner {
        dir: String,
        owner: String,
        name: String,
    },
    #[error(
        "the data in {dir} belongs to the node at {recorded}, but this node has the address \
         {configured}. It has contacted nobody. If that address is a mistake, correct advertise, \
         peers or listen. If {name} has moved, and will never run at its old address again, start \
         it with --moved-from {recorded}. If this is a copy, make it an independent cluster with \
         its own secret and backup_dir, and without peers and join: run `{}`, and \
         then `{} --data-dir NEW_DIRECTORY`",
        ShellCommand::new("bitacora backup copy.bitacora").option("--data-dir", .dir),
        ShellCommand::new("bitacora restore copy.bitacora")
            .option("--node-id", .name.as_str())
            .option("--advertise", .configured.as_str())
    )]
    AddressChanged {
        dir: String,
        name: NodeName,
        recorded: NodeUrl,
        configured: NodeUrl,
    },
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Keyring(#[from] KeyringError),
    #[error("{0}")]
    Credentials(String),
    #[error("cannot start a thread for connections: {0}; use a smaller http_threads")]
    Thread(#[source] io::Error),
    #[error("cannot restart, because these tasks hang: {0}; check the disk, and start the node")]
    RestartBlocked(String),
    #[error(
        "the disk failed: {0}. No acknowledged write is lost, because a majority has all of them. \
         Check the disk (dmesg) and its free space (df), then start this node again. If it fails \
         again, replace the disk"
    )]
    Disk(String),
    #[error("{0}")]
    Corrupt(String),
    #[error(
        "the disk has lost or corrupted the data of this node {times} times. Replace the disk. \
         Then remove {dir} and start the node again"
    )]
    RepeatedDataLoss {
        times: usize,
        /// The quarantine directory.
        dir: String,
    },
    #[error("consensus failed: {0}")]
    Consensus(String),
    #[error(
        "this node was removed from cluster {cluster}. It still has its old data, but is no \
         longer a member. To add it as a new member, move the data directory {dir} away and start \
         the node with --join and the URL of a member"
    )]
    Removed {
        /// The cluster, and the member that reported the removal.
        cluster: String,
        dir: String,
    },
    #[error(
        "this node has founded a cluster of its own, but {leader} calls it as a member of another \
         one: it may have lost its disk. It serves nothing, and has kept its data. To rejoin, save \
         what was written here with `{}`, move {dir} away, \
         and start the node again. To keep it as a cluster of its own, remove it from the other one \
         with `bitacora cluster remove`, and delete the file {dir}/claimed",
        ShellCommand::new("bitacora backup own.bitacora").option("--data-dir", .dir)
    )]
    Claimed { leader: String, dir: String },
    #[error(
        "the data in {0} has required tokens, but this node has no cluster secret, and would serve \
         it to everybody. Set cluster_secret_file again. To open it on purpose, start the node with \
         --insecure all"
    )]
    SecretMissing(String),
    #[error(
        "another process with the identity of this node runs at {at}. One of the two uses a \
         copy of the other's data directory; this one is {dir}. Stop one of the two processes. To \
         add another member, start it with an empty data directory and --join"
    )]
    DuplicateIdentity {
        /// The address of the other process, and which node reported it.
        at: String,
        dir: String,
    },
    #[error("{0}")]
    Task(TaskFailure),
}

impl NodeError {
    /// Whether the disk has failed. A restart may help, at least with another disk.
    pub fn is_disk_failure(&self) -> bool {
        // These errors are mistakes of the operator, not of the disk.
        let is_mistake = |error: &io::Error| {
            matches!(
                error.kind(),
                io::ErrorKind::PermissionDenied | io::ErrorKind::NotFound
            )
        };
        match self {
            Self::Disk(_) => true,
            Self::Start(StartError::Wal(WalError::Io { source, .. })) => !is_mistake(source),
            Self::Start(StartError::Io(error) | StartError::Identity(IdentityError::Io(error)))
            | Self::Bootstrap(BootstrapError::Identity(IdentityError::Io(error))) => {
                !is_mistake(error)
            }
            Self::DataDir { source, .. } => disk::is_disk_failure(source),
            Self::Listen { .. }
            | Self::Locked(_)
            | Self::EtcdDataDir(_)
            | Self::WrongOwner { .. }
            | Self::AddressChanged { .. }
            | Self::Bootstrap(_)
            | Self::Start(_)
            | Self::Keyring(_)
            | Self::Credentials(_)
            | Self::Thread(_)
            | Self::RestartBlocked(_)
            | Self::Corrupt(_)
            | Self::RepeatedDataLoss { .. }
            | Self::Consensus(_)
            | Self::Removed { .. }
            | Self::Claimed { .. }
            | Self::SecretMissing(_)
            | Self::DuplicateIdentity { .. }
            | Self::Task(_) => false,
        }
    }

    /// Whether the text of this error says what to do about corrupt data.
    pub fn includes_advice(&self) -> bool {
        matches!(
            self,
            Self::RepeatedDataLoss { .. }
                | Self::Bootstrap(BootstrapError::Identity(IdentityError::OrphanedFile(_)))
                | Self::Start(
                    StartError::Identity(IdentityError::OrphanedFile(_))
                        | StartError::Wal(
                            WalError::UnsupportedVersion { .. }
                                | WalError::IdentityMismatch { .. }
                                | WalError::UnknownFile(_)
                        )
                )
        )
    }

    /// Whether the node's log or snapshot is corrupt or missing. The other members have the data.
    pub fn has_lost_data(&self) -> bool {
        matches!(
            self,
            Self::Start(
                StartError::Wal(WalError::Corrupt { .. } | WalError::Missing(_))
                    | StartError::Snapshot { .. }
                    | StartError::NoSnapshot(_)
            )
        )
    }

    /// Whether the data directory is corrupt.
    pub fn is_corruption(&self) -> bool {
        match self {
            Self::Start(error) => error.is_corruption(),
            Self::Corrupt(_)
            | Self::RepeatedDataLoss { .. }
            | Self::Bootstrap(BootstrapError::Identity(
                IdentityError::Corrupt(_) | IdentityError::OrphanedFile(_),
            )) => true,
            _ => false,
        }
    }
}
