//! Resolves the URLs at which the cluster members are reachable from this machine.

use std::collections::BTreeMap;

use bitacora_api_types::Cluster;
use bitacora_client::Client;

/// The URL of each member, by name. A URL that the user has given replaces the one that the member
/// advertises: outside of a container, the advertised URL may not work.
pub async fn resolve_member_urls(client: &Client, cluster: &Cluster) -> BTreeMap<String, String> {
    let mut urls = BTreeMap::new();
    for member in &cluster.members {
        // A member that advertises an invalid URL may still respond at a given one.
        if let Ok(url) = client.member_url(member) {
            urls.insert(member.name.clone(), url);
        }
    }

    let heartbeats = client.heartbeats().await;
    for (url, heartbeat) in client.urls().iter().zip(heartbeats) {
        // Without a heartbeat, it is not known which member this URL belongs to.
        let Ok(heartbeat) = heartbeat else {
            continue;
        };
        // Another cluster may run at one of the default URLs.
        if heartbeat.cluster_id.as_ref() != Some(&cluster.cluster_id) {
            continue;
        }
        // In a container, the port that another member has published may be that of this one.
        urls.retain(|_, advertised| advertised != url);
        urls.insert(heartbeat.node, url.clone());
    }
    urls
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bitacora_api_types::ClusterMember;
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;

    /// Resolves a cluster of node1 through a node that responds with `beat`. By default, node1
    /// advertises the URL of that node.
    async fn resolve(beat: &str, advertised: Option<&str>) -> BTreeMap<String, String> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let other = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.readable().await.unwrap();
            let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", beat.len());
            stream
                .write_all(format!("{head}{beat}").as_bytes())
                .await
                .unwrap();
            stream
        };
        let client = Client::new([&url], Duration::from_secs(5)).unwrap();
        let name = "node1".to_owned();
        let url = advertised.map_or(url, str::to_owned);
        let listed = vec![ClusterMember {
            name,
            url,
            ..ClusterMember::default()
        }];
        let cluster = Cluster {
            cluster_id: "mine".into(),
            members: listed,
            ..Cluster::default()
        };
        tokio::join!(resolve_member_urls(&client, &cluster), other).0
    }

    #[tokio::test]
    async fn a_member_is_not_looked_for_where_another_one_responds() {
        let found = resolve(r#"{"node":"node2","cluster_id":"mine"}"#, None).await;
        assert_eq!(found.keys().collect::<Vec<_>>(), ["node2"]);
    }

    #[tokio::test]
    async fn a_node_of_another_cluster_is_not_taken_for_the_member_of_the_same_name() {
        let found = resolve(
            r#"{"node":"node1","cluster_id":"other"}"#,
            Some("http://host1:5000"),
        )
        .await;
        assert_eq!(found["node1"], "http://host1:5000");
    }
}
