//! A network between cluster members that tests can partition.
//!
//! All members use the same address for a given peer, so a proxy at that address could not identify
//! the source of a connection. Instead, each member connects through its own SOCKS server, which
//! routes to a separate fault-injecting proxy for each peer endpoint.

use std::collections::HashMap;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::{Disconnect, Framing, Proxy, Result, ServerError, Toward, on_free_port, ports};

/// An endpoint on which a member accepts peer connections.
#[derive(Debug, Clone, Copy)]
pub(super) struct PeerEndpoint {
    /// The address that peers request from their SOCKS server.
    pub(super) advertised: SocketAddr,
    /// The address on which the member listens.
    pub(super) address: SocketAddr,
}

/// The path from one member to one endpoint of another member.
#[derive(Debug)]
struct Link {
    from: usize,
    to: usize,
    proxy: Proxy,
}

/// Maps an advertised address to the listening address and the address of its proxy.
type RoutingTable = HashMap<SocketAddr, (SocketAddr, SocketAddr)>;

/// The SOCKS server for one member's outgoing connections.
#[derive(Debug)]
struct SocksServer {
    address: SocketAddr,
    closed: Arc<AtomicBool>,
}

/// The SOCKS servers and proxies of a cluster.
#[derive(Debug)]
pub(super) struct Network {
    socks_servers: Vec<SocksServer>,
    links: Vec<Link>,
}

impl Network {
    /// Starts the network. `members` lists the peer endpoints of each member.
    pub(super) fn start(members: &[Vec<PeerEndpoint>]) -> Result<Self> {
        let mut socks_servers = Vec::new();
        let mut links = Vec::new();
        for from in 0..members.len() {
            let mut routes = RoutingTable::new();
            for (to, endpoints) in members.iter().enumerate().filter(|(to, _)| *to != from) {
                for endpoint in endpoints {
                    let proxy = Proxy::start_framed(endpoint.address, Framing::Raw)?;
                    routes.insert(endpoint.advertised, (endpoint.address, proxy.address()));
                    links.push(Link { from, to, proxy });
                }
            }
            socks_servers.push(SocksServer::open(routes)?);
        }
        Ok(Self { socks_servers, links })
    }

    /// The address of the SOCKS server that `member` must use.
    pub(super) fn socks_address(&self, member: usize) -> SocketAddr {
        self.socks_servers[member].address
    }

    /// Silently drops all traffic between `member` and its peers.
    pub(super) fn cut_off(&self, member: usize) {
        for proxy in self.proxies_of(member) {
            proxy.blackhole(Toward::Both);
        }
    }

    /// Restores traffic. Existing connections have lost bytes, so they are reset.
    pub(super) fn heal(&self, member: usize) {
        for proxy in self.proxies_of(member) {
            // Restore first. Otherwise a connection opened between the two calls could lose bytes
            // and stay open.
            proxy.pass(Toward::Both);
            proxy.disconnect(Disconnect::Reset);
        }
    }

    /// Returns the proxies on all links from or to `member`.
    fn proxies_of(&self, member: usize) -> impl Iterator<Item = &Proxy> {
        let links = self.links.iter().filter(move |link| link.from == member || link.to == member);
        links.map(|link| &link.proxy)
    }
}

impl SocksServer {
    fn open(routes: RoutingTable) -> Result<Self> {
        let routes = Arc::new(routes);
        let closed = Arc::new(AtomicBool::new(false));
        let listener = on_free_port(|port| Ok(TcpListener::bind(ports::loopback(port))?))?;
        let address = listener.local_addr()?;
        let stop = Arc::clone(&closed);
        std::thread::Builder::new().name("socks-listener".to_owned()).spawn(move || {
            for client in listener.incoming() {
                if stop.load(Ordering::Relaxed) {
                    break;
                }
                let routes = Arc::clone(&routes);
                // An error, such as a malformed request, only closes this connection.
                let handler = move || {
                    client
                        .map_err(ServerError::from)
                        .and_then(|stream| serve_client(stream, &routes))
                };
                let _ = std::thread::Builder::new().name("socks-relay".to_owned()).spawn(handler);
            }
        })?;
        Ok(Self { address, closed })
    }
}

impl Drop for SocksServer {
    fn drop(&mut self) {
        self.closed.store(true, Ordering::Relaxed);
        // Wake the listener thread so that it sees the flag.
        let _ = TcpStream::connect(self.address);
    }
}

/// Performs the SOCKS5 handshake, then relays the connection to the requested peer.
fn serve_client(mut client: TcpStream, routes: &RoutingTable) -> Result<()> {
    let mut greeting = [0; 2];
    client.read_exact(&mut greeting)?;
    client.read_exact(&mut vec![0; usize::from(greeting[1])])?;
    // Select "no authentication".
    client.write_all(&[5, 0])?;
    // Version, command, reserved byte, address type (IPv4), address, port.
    let mut request = [0; 10];
    client.read_exact(&mut request)?;
    let advertised = match request {
        [5, 1, _, 1, a, b, c, d, high, low] => {
            let port = u16::from_be_bytes([high, low]);
            Some(SocketAddr::from((Ipv4Addr::new(a, b, c, d), port)))
        }
        _ => None,
    };
    let route = advertised.and_then(|advertised| routes.get(&advertised));
    let (endpoint, proxy) =
        route.ok_or_else(|| ServerError::new(format!("no route for SOCKS request {request:?}")))?;
    // The proxy accepts even if the peer is not listening yet, so probe the peer first. ZooKeeper
    // retries a refused connection, but treats one that is accepted and then closed as a failure of
    // the elected leader.
    if let Err(error) = TcpStream::connect(endpoint) {
        client.write_all(&reply(REFUSED))?;
        return Err(error.into());
    }
    let link = TcpStream::connect(proxy)?;
    client.set_nodelay(true)?;
    link.set_nodelay(true)?;
    client.write_all(&reply(SUCCEEDED))?;
    let from = client.try_clone()?;
    let to = link.try_clone()?;
    std::thread::Builder::new().name("socks-relay".to_owned()).spawn(move || relay(from, to))?;
    relay(link, client);
    Ok(())
}

// SOCKS5 reply codes.
const SUCCEEDED: u8 = 0;
const REFUSED: u8 = 5;

fn reply(outcome: u8) -> [u8; 10] {
    // The bound address is left zero, because the clients ignore it.
    [5, outcome, 0, 1, 0, 0, 0, 0, 0, 0]
}

/// Copies bytes until either stream closes, then shuts down both.
fn relay(mut from: TcpStream, mut to: TcpStream) {
    let _ = std::io::copy(&mut from, &mut to);
    for end in [from, to] {
        let _ = end.shutdown(Shutdown::Both);
    }
}
