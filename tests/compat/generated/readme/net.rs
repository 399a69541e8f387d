use std::{sync::Arc, time::Duration};

use dynkv_net::certs::{CertificateAuthority, Validity};
use dynkv_net::{Class, Endpoint, Expect, Identity, Options, PeerName, Responder, Role};
use dynkv_proto::{Frame, Metrics};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let ca = CertificateAuthority::create("shop")?;
    let issued = ca.issue(&PeerName::node("shop", "n1".parse()?)?, Validity::default())?;
    let n1 = Identity::from_pem(ca.cert_pem(), &issued.cert_pem, &issued.key_pem)?;
    let issued = ca.issue(&PeerName::client("shop", "alice", Role::Reader)?, Validity::default())?;
    let alice = Identity::from_pem(ca.cert_pem(), &issued.cert_pem, &issued.key_pem)?;

    let node = Endpoint::bind("127.0.0.1:0".parse()?, n1, Options::default())?;
    let addr = node.local_addr();
    let echo = |_peer: &Arc<PeerName>, frame: Frame, responder: Responder| responder.send(frame);
    tokio::spawn(async move { node.serve(Arc::new(echo)).await });

    let client = Endpoint::client(alice, Options::default())?;
    let connection = client.connect(addr, Expect::Node("n1".parse()?)).await?;
    let request = Frame::new(&Metrics { reserved: 0 }, bytes::Bytes::from_static(b"ping"));
    let answer = connection.call(Class::Foreground, request, Duration::from_secs(1)).await?;
    assert_eq!(&answer.body[..], b"ping");
    Ok(())
}
