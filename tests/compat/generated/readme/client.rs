use dynkv_client::proto::Outcome;
use dynkv_client::{Client, ClusterFile};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // Addresses, certificate and key in one file, written by `dyn dev` or `dyn cert client`.
    let file = ClusterFile::load(ClusterFile::default_path())?;
    let client = Client::connect(&file).await?;

    // Read. Several siblings mean that clients wrote at the same time: what that means is for the application to say.
    let cart = client.get("carts", "alice").await?;
    let mut lines: Vec<String> = Vec::new();
    for sibling in &cart.siblings {
        lines.extend(String::from_utf8_lossy(&sibling.value).lines().map(str::to_owned));
    }
    lines.push("2 apples".into());
    lines.sort();
    lines.dedup();

    // Write. The context says what was read: exactly that is replaced, and nothing that was written meanwhile.
    match client.put("carts", "alice", lines.join("\n")).context(&cart.context).await {
        Ok(stored) => println!("kept by {} nodes, on disk at {} of them", stored.replicas, stored.durable),
        Err(error) if error.outcome() == Outcome::Unknown => println!("perhaps written: {error}"),
        Err(error) => println!("certainly not written: {error}"),
    }

    client.close().await;
    Ok(())
}
