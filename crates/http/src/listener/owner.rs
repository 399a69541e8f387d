//! Tells whether a connection over loopback comes from the user that runs this process.
//!
//! Linux lists each TCP socket with its user, also the socket at the client's end. On another
//! system, no connection passes.

use std::fs;
use std::net::{IpAddr, SocketAddr};

use tokio::net::TcpStream;
use tokio::task::spawn_blocking;

/// A client can reach an IPv4 address from a socket for IPv6, as Java does.
const TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];

/// A table is read in pieces, so it may lack a socket while other sockets come and go.
const ATTEMPTS: usize = 3;

/// Whether the client of `tcp` runs as the user of this process.
pub(crate) async fn is_own(tcp: &TcpStream) -> bool {
    let Ok(client) = tcp.peer_addr() else { return false };
    let Ok(server) = tcp.local_addr() else { return false };
    let compare = move || Some(user_of(client, server)? == user_of(server, client)?);
    // Reading a table takes milliseconds.
    spawn_blocking(compare).await.is_ok_and(|is_same| is_same == Some(true))
}

/// The user of the socket at `local` that is connected to `remote`.
fn user_of(local: SocketAddr, remote: SocketAddr) -> Option<u32> {
    let tables = (0..ATTEMPTS).flat_map(|_| TABLES);
    let mut tables = tables.filter_map(|path| fs::read_to_string(path).ok());
    tables.find_map(|table| table.lines().find_map(|row| user_in(row, local, remote)))
}

fn user_in(row: &str, local: SocketAddr, remote: SocketAddr) -> Option<u32> {
    let columns = Vec::from_iter(row.split_whitespace());
    let [_, from, to, _, _, _, _, user, _, inode, ..] = columns[..] else { return None };
    // A socket that its process has closed has no inode, and may be listed as root's.
    let is_wanted = inode != "0" && address(from)? == local && address(to)? == remote;
    user.parse().ok().filter(|_| is_wanted)
}

/// Reads an address such as `0100007F:1D38`. Each 32 bits of the IP are in this machine's order.
fn address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..ip.len()).step_by(8) {
        let word = u32::from_str_radix(ip.get(start..start + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(bytes) => IpAddr::from(bytes),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some(SocketAddr::new(ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

#[cfg(all(test, target_os = "linux", target_endian = "little"))]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn row_names_the_user_of_an_open_socket() {
        let client = "127.0.0.1:40000".parse().unwrap();
        let server = "127.0.0.1:7480".parse().unwrap();
        for ip in ["0100007F", "0000000000000000FFFF00000100007F"] {
            let row = |inode: u32| format!("1: {ip}:9C40 {ip}:1D38 01 0:0 00:0 0 1000 0 {inode} 1");
            assert_eq!(user_in(&row(77), client, server), Some(1000));
            assert_eq!(user_in(&row(77), server, client), None);
            assert_eq!(user_in(&row(0), client, server), None);
        }
    }

    #[tokio::test]
    async fn own_client_passes_until_it_has_closed() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        assert!(is_own(&accepted).await);
        drop(client);
        assert!(!is_own(&accepted).await);
    }
}
