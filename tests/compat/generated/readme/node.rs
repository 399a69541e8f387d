use dynkv_node::{Node, NodeConfig, net::Identity};

async fn example(ca: String, certificate: String, key: String) -> Result<(), Box<dyn std::error::Error>> {
let identity = Identity::from_pem(&ca, &certificate, &key)?;
let node = Node::start(NodeConfig::new("/var/lib/dynkv", "127.0.0.1:7400".parse()?, identity)).await?;
node.serving().await?;
node.shutdown().await;
Ok(())
}
