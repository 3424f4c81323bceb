//! The nodes that `up` starts: their names, ports, directories, arguments and environment.
//!
//! `up.json` in the data directory keeps the number of nodes and their ports. They cannot change
//! later, because the nodes know each other by their ports.

use std::ffi::{OsStr, OsString};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use bitacora_cli::error::CliError;
use bitacora_config::legacy_env;
use bitacora_config::options::{OPTIONS, OptionSpec};
use bitacora_consensus::identity;
use bitacora_os::disk::{Disk, SystemDisk, read_text_file, replace_file};
use bitacora_types::NodeUrl;
use serde::{Deserialize, Serialize};

const TOPOLOGY_FILE: &str = "up.json";
const DEFAULT_NODES: u16 = 3;
const DEFAULT_BASE_PORT: u16 = 5000;
/// The options that `up` manages. Its nodes need no secret, because only this machine reaches them.
const MANAGED_OPTIONS: [&str; 14] = [
    "node_id",
    "listen",
    "etcd_listen",
    "advertise",
    "advertise_client",
    "peers",
    "join",
    "join_as",
    "preferred_leader",
    "data_dir",
    "cluster_secret_file",
    "insecure",
    "tls_cert",
    "tls_key",
];

/// The number of nodes and their ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topology {
    /// The number of nodes.
    pub nodes: u16,
    /// The port of the first node. The other nodes use the next ports.
    pub base_port: u16,
}

/// The topology options of `up`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::Args)]
pub struct TopologyOptions {
    /// Number of nodes [default: as in the data directory, 3 if it is new]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub nodes: Option<u16>,
    /// Port of the first node; the others use the next ports [default: as in the data directory,
    /// 5000 if it is new]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub base_port: Option<u16>,
}

impl Topology {
    /// The saved topology or, for a new directory, the requested or default one. Fails if the
    /// request conflicts with the saved topology.
    fn resolve(requested: TopologyOptions, saved: Option<Self>) -> Result<Self, String> {
        let Some(saved) = saved else {
            let topology = Self {
                nodes: requested.nodes.unwrap_or(DEFAULT_NODES),
                base_port: requested.base_port.unwrap_or(DEFAULT_BASE_PORT),
            };
            let Self { nodes, base_port } = topology;
            if base_port.checked_add(nodes.saturating_sub(1)).is_none() {
                return Err(format!("{nodes} ports from {base_port} on go beyond 65535"));
            }
            return Ok(topology);
        };

        let has_same_nodes = requested.nodes.is_none_or(|nodes| nodes == saved.nodes);
        let has_same_port = requested
            .base_port
            .is_none_or(|port| port == saved.base_port);
        if has_same_nodes && has_same_port {
            return Ok(saved);
        }
        Err(format!(
            "this directory has a cluster of {} nodes, the first one on port {}: leave out --nodes \
             and --base-port to start it again, or choose another --data-dir",
            saved.nodes, saved.base_port
        ))
    }
}

/// A node to run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedNode {
    /// `node1`, `node2`, …
    pub name: String,
    /// The address on which it listens.
    pub listen: SocketAddr,
    pub url: NodeUrl,
    pub is_preferred_leader: bool,
}

/// The nodes to run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterPlan {
    /// The directory for the data and the logs of all nodes.
    pub dir: PathBuf,
    pub nodes: Vec<PlannedNode>,
    /// Additional arguments for `serve`.
    pub extra_args: Vec<String>,
    /// Whether the directory already contained this cluster.
    pub resumes: bool,
    topology: Topology,
}

impl ClusterPlan {
    /// Decides what to run in `dir`. Writes nothing, so a start that is refused leaves no trace.
    ///
    /// # Errors
    /// [`CliError::Usage`] if `extra_args` name a cluster secret, if `dir` is the data directory of
    /// a single node, or if the requested topology needs ports above 65535 or differs from the
    /// saved one. Also fails if `dir` cannot be used, or `up.json` is corrupt.
    pub fn load(
        dir: &Path,
        requested: TopologyOptions,
        extra_args: Vec<String>,
    ) -> Result<Self, CliError> {
        if extra_args
            .iter()
            .any(|argument| argument.starts_with("--cluster-secret-file"))
        {
            let why = "the nodes of `up` have no secret, because only this machine reaches them. \
                       Start each node with `bitacora serve`: docs/security.md";
            return Err(CliError::Usage(why.to_owned()));
        }
        if dir.join(identity::FILE_NAME).exists() {
            return Err(CliError::Usage(format!(
                "{} has the data of one node, and `up` needs the directory above: for DIR/node1, \
                 run `bitacora up --data-dir DIR`. If only the directory has another name, first \
                 move it to DIR/node1, with a new DIR. If the node is not called node1, use \
                 `bitacora serve`, or restore its backup again: into DIR/node1, without --node-id",
                dir.display()
            )));
        }

        let saved = load_topology(dir)?;
        let topology = Topology::resolve(requested, saved)
            .map_err(|why| CliError::Usage(format!("{}: {why}", dir.display())))?;
        let nodes = plan_nodes(topology)?;
        Ok(Self {
            dir: dir.to_owned(),
            nodes,
            extra_args,
            resumes: saved.is_some(),
            topology,
        })
    }

    /// Creates the directory of a new cluster, and saves its topology there.
    ///
    /// # Errors
    /// The directory cannot be created or written.
    pub fn save(&self) -> Result<(), CliError> {
        if self.resumes {
            return Ok(());
        }
        let dir = &self.dir;
        let dir_error = |error| CliError::io(format!("cannot use {}", dir.display()), error);
        SystemDisk.create_dir_all(dir).map_err(dir_error)?;
        let text = format!("{}\n", serde_json::json!(self.topology));
        replace_file(&SystemDisk, dir, TOPOLOGY_FILE, text.as_bytes()).map_err(dir_error)
    }

    /// Makes the first node lead whenever it runs, so that commands for the leader's port work
    /// after each start.
    #[must_use]
    pub fn with_first_node_as_leader(mut self) -> Self {
        if let Some(first) = self.nodes.first_mut() {
            first.is_preferred_leader = true;
        }
        self
    }

    /// The arguments for the process of one node. That process exits when `parent` exits.
    pub fn node_arguments(&self, node: &PlannedNode, parent: u32) -> Vec<OsString> {
        let peers: Vec<String> = self
            .nodes
            .iter()
            .map(|peer| format!("{}={}", peer.name, peer.url))
            .collect();
        let mut arguments: Vec<OsString> = vec![
            "serve".into(),
            "--node-id".into(),
            node.name.clone().into(),
            "--listen".into(),
            node.listen.to_string().into(),
            "--peers".into(),
            peers.join(",").into(),
            "--data-dir".into(),
            self.dir.join(&node.name).into(),
            "--exit-with-parent".into(),
            parent.to_string().into(),
        ];
        if node.is_preferred_leader {
            arguments.push("--preferred-leader=true".into());
        }
        arguments.extend(self.extra_args.iter().map(OsString::from));
        arguments
    }

    /// The addresses of all nodes, as `--url` expects them.
    pub fn addresses(&self) -> String {
        let addresses: Vec<_> = self
            .nodes
            .iter()
            .map(|node| node.listen.to_string())
            .collect();
        addresses.join(",")
    }

    /// The file for the log output of one node.
    pub fn log_file(&self, node: &PlannedNode) -> PathBuf {
        self.dir.join(format!("{}.log", node.name))
    }

    /// The nodes whose port is in use.
    pub fn nodes_with_port_in_use(&self) -> Vec<&PlannedNode> {
        // Any other error is reported by the node itself.
        let is_taken = |node: &&PlannedNode| {
            let bound = TcpListener::bind(node.listen);
            bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
        };
        self.nodes.iter().filter(is_taken).collect()
    }
}

fn plan_nodes(topology: Topology) -> Result<Vec<PlannedNode>, CliError> {
    let last_port = topology
        .base_port
        .saturating_add(topology.nodes.saturating_sub(1));
    let mut nodes = Vec::new();
    for (number, port) in (1_usize..).zip(topology.base_port..=last_port) {
        let listen = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let url = format!("http://{listen}")
            .parse::<NodeUrl>()
            .map_err(|error| CliError::Usage(error.to_string()))?;
        nodes.push(PlannedNode {
            name: format!("node{number}"),
            listen,
            url,
            is_preferred_leader: false,
        });
    }
    Ok(nodes)
}

fn load_topology(dir: &Path) -> Result<Option<Topology>, CliError> {
    let path = dir.join(TOPOLOGY_FILE);
    let text = match read_text_file(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => {
            return Err(CliError::io(
                format!("cannot read {}", path.display()),
                error,
            ));
        }
    };
    let corrupt = |error| CliError::Other(format!("{} is corrupt: {error}", path.display()));
    serde_json::from_str(&text).map(Some).map_err(corrupt)
}

/// Whether a variable is removed from the nodes' environment: it configures a single node, is
/// managed by `up`, or is not an option. All other options are inherited.
pub fn is_excluded_env_var(variable: &OsStr) -> bool {
    let Some(name) = variable.to_str() else {
        return false;
    };
    if legacy_env::VARIABLES
        .iter()
        .any(|legacy| legacy.name == name)
    {
        return true;
    }
    let is_inherited =
        |option: &OptionSpec| option.env_var() == name && !MANAGED_OPTIONS.contains(&option.name);
    name.starts_with("BITACORA_") && !OPTIONS.iter().any(is_inherited)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_secret_is_refused_with_the_command_to_use_instead() {
        let dir = tempfile::tempdir().unwrap();
        let secret = "--cluster-secret-file=s".to_owned();
        let result = ClusterPlan::load(dir.path(), TopologyOptions::default(), vec![secret]);
        assert!(matches!(result, Err(CliError::Usage(why)) if why.contains("bitacora serve")));
    }

    const SAVED: Topology = Topology {
        nodes: 3,
        base_port: 5000,
    };

    fn requested(nodes: Option<u16>, base_port: Option<u16>) -> TopologyOptions {
        TopologyOptions { nodes, base_port }
    }

    #[test]
    fn new_directory_uses_requested_or_default_topology() {
        assert_eq!(Topology::resolve(requested(None, None), None), Ok(SAVED));
        let five = Topology {
            nodes: 5,
            base_port: 6000,
        };
        assert_eq!(
            Topology::resolve(requested(Some(5), Some(6000)), None),
            Ok(five)
        );
        assert!(Topology::resolve(requested(Some(5), Some(65_534)), None).is_err());
    }

    #[test]
    fn existing_directory_keeps_its_topology() {
        assert_eq!(
            Topology::resolve(requested(None, None), Some(SAVED)),
            Ok(SAVED)
        );
        assert_eq!(
            Topology::resolve(requested(Some(3), None), Some(SAVED)),
            Ok(SAVED)
        );
        assert!(
            Topology::resolve(requested(Some(5), None), Some(SAVED))
                .unwrap_err()
                .contains("3 nodes")
        );
        assert!(Topology::resolve(requested(None, Some(6000)), Some(SAVED)).is_err());
    }

    #[test]
    fn a_second_start_finds_what_the_first_one_wrote() {
        let dir = tempfile::tempdir().unwrap();
        let first =
            ClusterPlan::load(dir.path(), requested(Some(2), Some(7000)), Vec::new()).unwrap();
        assert!(!first.resumes);
        first.save().unwrap();
        let second = ClusterPlan::load(dir.path(), TopologyOptions::default(), Vec::new()).unwrap();
        assert!(second.resumes);
        assert_eq!(second.nodes, first.nodes);
        assert!(ClusterPlan::load(dir.path(), requested(Some(3), None), Vec::new()).is_err());
    }

    #[test]
    fn the_data_directory_of_a_node_is_refused_and_nothing_is_written_there() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("identity"), "").unwrap();
        let refused =
            ClusterPlan::load(dir.path(), TopologyOptions::default(), Vec::new()).unwrap_err();
        assert!(
            refused.to_string().contains("first move it to DIR/node1"),
            "{refused}"
        );
        // The node would refuse the data of a node with another name.
        assert!(
            refused
                .to_string()
                .contains("into DIR/node1, without --node-id"),
            "{refused}"
        );
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn every_node_gets_the_same_list_of_peers_and_its_own_directory() {
        let dir = tempfile::tempdir().unwrap();
        let extra_args = vec!["--log-level".to_owned(), "debug".to_owned()];
        let plan =
            ClusterPlan::load(dir.path(), requested(Some(2), Some(5000)), extra_args).unwrap();
        let arguments = plan.node_arguments(&plan.nodes[1], 77);
        let expected = format!(
            "serve --node-id node2 --listen 127.0.0.1:5001 \
             --peers node1=http://127.0.0.1:5000,node2=http://127.0.0.1:5001 \
             --data-dir {}/node2 --exit-with-parent 77 --log-level debug",
            dir.path().display()
        );
        assert_eq!(
            arguments.join(OsStr::new(" ")).to_str(),
            Some(expected.as_str())
        );
    }

    #[test]
    fn a_taken_port_is_found_before_anything_starts() {
        let dir = tempfile::tempdir().unwrap();
        let holder = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = holder.local_addr().unwrap().port();
        let plan =
            ClusterPlan::load(dir.path(), requested(Some(1), Some(port)), Vec::new()).unwrap();
        assert_eq!(plan.nodes_with_port_in_use().len(), 1);
    }

    #[test]
    fn per_node_variables_are_excluded() {
        for name in [
            "BITACORA_PEERS",
            "BITACORA_IMAGE",
            "BITACORA_URL",
            "BITACORA_CLUSTER_SECRET_FILE",
            "ES_LIDER",
            "PUERTO",
        ] {
            assert!(is_excluded_env_var(OsStr::new(name)), "{name}");
        }
        for name in ["BITACORA_MEMORY_MAX_BYTES", "PATH"] {
            assert!(!is_excluded_env_var(OsStr::new(name)), "{name}");
        }
    }

    #[test]
    fn client_defaults_to_the_nodes_of_up() {
        let dir = tempfile::tempdir().unwrap();
        let plan = ClusterPlan::load(dir.path(), TopologyOptions::default(), Vec::new()).unwrap();
        assert_eq!(bitacora_client::tools::LOCAL_NODES, plan.addresses());
    }
}
