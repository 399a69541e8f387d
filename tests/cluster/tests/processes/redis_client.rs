//! A client of the Redis port that shows each reply as one line of text.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{IpAddr, TcpStream},
    path::Path,
    sync::Arc,
};

use dynkv_tests::wait::WAIT_MAX;
use rustls::{
    ClientConnection, RootCertStore, StreamOwned,
    pki_types::{CertificateDer, pem::PemObject},
};

trait Stream: Read + Write {}

impl<T: Read + Write> Stream for T {}

pub(crate) struct RedisClient(BufReader<Box<dyn Stream>>);

fn connect(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(WAIT_MAX)).unwrap();
    stream
}

impl RedisClient {
    /// Connects to `dyn dev`.
    pub(crate) fn plain(address: &str) -> RedisClient {
        RedisClient(BufReader::new(Box::new(connect(address))))
    }

    /// Connects to a gateway whose certificate comes from the authority in the file `ca`.
    pub(crate) fn tls(address: &str, ca: &Path) -> RedisClient {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(ca).unwrap()).unwrap();
        let config = dynkv_tests::tls::client().with_root_certificates(roots).with_no_client_auth();
        let stream = connect(address);
        let host: IpAddr = stream.peer_addr().unwrap().ip();
        let connection = ClientConnection::new(Arc::new(config), host.into()).unwrap();
        RedisClient(BufReader::new(Box::new(StreamOwned::new(connection, stream))))
    }

    /// Sends the words of `command` as an array, and returns the reply.
    pub(crate) fn run(&mut self, command: &str) -> String {
        let words: Vec<&str> = command.split(' ').collect();
        let mut request = format!("*{}\r\n", words.len());
        for word in words {
            request += &format!("${}\r\n{word}\r\n", word.len());
        }
        self.send(&request)
    }

    /// Sends a request as it is, and returns the reply.
    pub(crate) fn send(&mut self, request: &str) -> String {
        self.0.get_mut().write_all(request.as_bytes()).unwrap();
        self.reply()
    }

    /// Strings get quotes, arrays brackets and maps braces. Any other reply is shown as its line,
    /// and an error as its first word.
    fn reply(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        let line = line.strip_suffix("\r\n").expect("a reply");
        let (kind, rest) = line.split_at(1);
        match (kind, rest.parse::<usize>()) {
            ("$", Ok(length)) => {
                let mut bytes = vec![0; length + 2];
                self.0.read_exact(&mut bytes).unwrap();
                format!("{:?}", String::from_utf8_lossy(&bytes[..length]))
            }
            ("*", Ok(count)) => format!("[{}]", self.replies(count)),
            ("%", Ok(count)) => format!("{{{}}}", self.replies(2 * count)),
            ("-", _) => line.split(' ').next().unwrap().into(),
            _ => line.into(),
        }
    }

    fn replies(&mut self, count: usize) -> String {
        (0..count).map(|_| self.reply()).collect::<Vec<_>>().join(" ")
    }
}
