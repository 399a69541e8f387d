//! An agent that shares lines of text with others over UDP, and tells which of them are alive.
//!
//! Run it in two shells, type a line in one, and stop the other with Ctrl-C:
//!
//! ```text
//! cargo run -p dynkv-gossip --example udp 127.0.0.1:7001
//! cargo run -p dynkv-gossip --example udp 127.0.0.1:7002 127.0.0.1:7001
//! ```

use std::collections::BTreeSet;
use std::error::Error;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::net::{SocketAddr, UdpSocket};
use std::sync::mpsc;
use std::time::{Duration, Instant, SystemTime};

use dynkv_gossip::{Config, Effect, Gossip, GrowSet, Incarnation, Limits, Message};

fn main() -> Result<(), Box<dyn Error>> {
    let addresses = std::env::args().skip(1).map(|address| address.parse());
    let addresses: Result<Vec<SocketAddr>, _> = addresses.collect();
    let Ok([me, seeds @ ..]) = addresses.as_deref() else {
        eprintln!("usage: udp <own address> [<address of another agent>...]");
        eprintln!("An address is an IP with a port, such as 127.0.0.1:7001.");
        std::process::exit(2);
    };
    let socket = UdpSocket::bind(me)?;

    // The time is a good boot counter if there is no disk: a later process has a greater one.
    let boot = SystemTime::UNIX_EPOCH.elapsed()?.as_secs();
    let incarnation = Incarnation { boot, nonce: RandomState::new().build_hasher().finish() };
    let lines: GrowSet<String> = GrowSet::new();
    let mut node = Gossip::new(Config::default(), *me, incarnation, seeds.iter().copied(), lines);

    let (sender, typed) = mpsc::channel();
    std::thread::spawn(move || {
        std::io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
    });

    let line_bytes_max = Limits::default().message_bytes_max;
    let start = Instant::now();
    let mut datagram = vec![0; 64 * 1024];
    let mut printed = BTreeSet::new();
    loop {
        for line in typed.try_iter() {
            if line.len() > line_bytes_max {
                eprintln!("not shared: a line has at most {line_bytes_max} bytes");
            } else {
                node.payload_mut().insert(format!("{me}: {line}"))?;
            }
        }
        // At least ten times a second, to see what was typed.
        let wait = node.next_tick().saturating_sub(start.elapsed());
        let wait = wait.clamp(Duration::from_millis(1), Duration::from_millis(100));
        socket.set_read_timeout(Some(wait))?;
        let mut effects = Vec::new();
        if let Ok((length, from)) = socket.recv_from(&mut datagram) {
            match Message::from_bytes(&datagram[..length]) {
                Ok(message) => effects = node.handle(from, message, start.elapsed()),
                Err(error) => println!("{from}: {error}"),
            }
        }
        effects.extend(node.tick(start.elapsed()));

        for effect in effects {
            match effect {
                Effect::Send { to, message } => {
                    // Gossip bears lost messages, but one that is too large fails each time.
                    if let Err(error) = socket.send_to(&message.to_bytes(), to) {
                        eprintln!("cannot send to {to}: {error}");
                    }
                }
                Effect::PayloadChanged => {
                    for line in node.payload().iter() {
                        if printed.insert(line.clone()) {
                            println!("{line}");
                        }
                    }
                }
                Effect::StateChanged { id } => println!("* {id} has started"),
                Effect::Down { id } => println!("* {id} is down"),
                Effect::Up { id } => println!("* {id} is up again"),
                Effect::Superseded { .. } => {
                    // The clock was set back since the last start.
                    node.supersede(false);
                }
                other => println!("* {other:?}"),
            }
        }
    }
}
