//! The TLS connection that carries a stream between two machines
//! (docs/internals/formats/backup.md, "Data channels"). It shares the port of the remote API: its
//! first byte makes the control process hand the socket over. The client then presents a ticket that
//! it has received through the API.

use std::io::{self, BufReader, IoSlice, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::version::TLS13;
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection, StreamOwned,
};

use crate::Job;

/// The first byte in each direction. No TLS record and no HTTP request begins with it.
const GREETING: u8 = 0xD5;
const TICKET_BYTES: usize = 64;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a background job waits for the other side to accept data, in ms.
const STALL_MS: i32 = 120_000;
/// The most that one system call reads or writes.
const BUFFER_BYTES: usize = 256 << 10;

/// A socket whose reads are buffered, because rustls asks for only 4 KiB at a time.
pub struct Socket(BufReader<TcpStream>);

impl Socket {
    fn new(socket: TcpStream) -> Self {
        Self(BufReader::with_capacity(BUFFER_BYTES, socket))
    }

    fn tcp(&self) -> &TcpStream {
        self.0.get_ref()
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.tcp().write(bytes)
    }

    fn write_vectored(&mut self, records: &[IoSlice]) -> io::Result<usize> {
        self.tcp().write_vectored(records)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// One end of a channel. Each channel carries one stream in one direction.
pub enum Channel {
    /// The end that connected.
    Client(Box<StreamOwned<ClientConnection, Socket>>),
    /// The end in the daemon.
    Server(Box<StreamOwned<ServerConnection, Socket>>),
}

impl Channel {
    /// Connects to `address` (`HOST:PORT`), and presents `ticket`. The server must have a certificate
    /// for the host `name` that `ca`, in PEM format, has issued.
    pub fn connect(
        job: &Job,
        address: &str,
        (name, ca): (&str, &str),
        ticket: &str,
    ) -> io::Result<Self> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(ca.as_bytes()).flatten());
        let config = ClientConfig::builder_with_provider(default_provider().into())
            .with_protocol_versions(&[&TLS13])
            .map_err(io::Error::other)?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
        let connection = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;

        let mut socket = Err(io::Error::other("the host has no address"));
        for address in address.to_socket_addrs()? {
            socket = socket.or_else(|_| TcpStream::connect_timeout(&address, HANDSHAKE_TIMEOUT));
        }
        let mut socket = prepare(job, socket?)?;
        let mut reply = [0];
        socket.read_exact(&mut reply)?;
        if reply != [GREETING] {
            return Err(io::Error::other(
                "an HTTP proxy or another server answers at this address",
            ));
        }
        let mut stream = StreamOwned::new(connection, Socket::new(socket));
        stream.conn.set_buffer_limit(Some(BUFFER_BYTES));
        stream.write_all(ticket.as_bytes())?;
        stream.flush()?;
        stream.sock.tcp().set_read_timeout(None)?;
        Ok(Self::Client(Box::new(stream)))
    }

    /// Answers a client whose first byte has been read, and returns its ticket. `certificate` and
    /// `key` are in PEM format.
    pub fn accept(
        job: &Job,
        socket: TcpStream,
        certificate: &str,
        key: &str,
    ) -> io::Result<(Self, String)> {
        let chain = CertificateDer::pem_slice_iter(certificate.as_bytes()).flatten().collect();
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(io::Error::other)?;
        let mut config = ServerConfig::builder_with_provider(default_provider().into())
            .with_protocol_versions(&[&TLS13])
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
            .map_err(io::Error::other)?;
        config.send_tls13_tickets = 0;
        let connection = ServerConnection::new(Arc::new(config)).map_err(io::Error::other)?;
        let mut stream = StreamOwned::new(connection, Socket::new(prepare(job, socket)?));
        stream.conn.set_buffer_limit(Some(BUFFER_BYTES));
        let mut ticket = [0; TICKET_BYTES];
        stream.read_exact(&mut ticket)?;
        stream.sock.tcp().set_read_timeout(None)?;
        Ok((Self::Server(Box::new(stream)), String::from_utf8_lossy(&ticket).into_owned()))
    }

    /// Marks the end of the stream. Without this, the reader fails instead of seeing the end.
    pub fn finish(mut self) -> io::Result<()> {
        let socket = match &mut self {
            Self::Client(stream) => {
                stream.conn.send_close_notify();
                stream.sock.tcp().try_clone()?
            }
            Self::Server(stream) => {
                stream.conn.send_close_notify();
                stream.sock.tcp().try_clone()?
            }
        };
        self.flush()?;
        // The reader closes its end when it is done, and reports its result through the API.
        _ = (&socket).read(&mut [0]);
        Ok(())
    }
}

/// Lets the kernel detect a dead link within a minute, and sends the greeting.
fn prepare(job: &Job, mut socket: TcpStream) -> io::Result<TcpStream> {
    job.watch(socket.try_clone()?.into())?;
    socket.set_nonblocking(false)?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
    for (level, name, value) in [
        (libc::SOL_SOCKET, libc::SO_KEEPALIVE, 1),
        (libc::IPPROTO_TCP, libc::TCP_KEEPIDLE, 20),
        (libc::IPPROTO_TCP, libc::TCP_KEEPINTVL, 10),
        (libc::IPPROTO_TCP, libc::TCP_KEEPCNT, 4),
        (libc::IPPROTO_TCP, libc::TCP_USER_TIMEOUT, if job.is_background() { STALL_MS } else { 0 }),
    ] {
        // SAFETY: the pointer refers to one `int`, which is the type of each of these options.
        if unsafe {
            libc::setsockopt(socket.as_raw_fd(), level, name, (&raw const value).cast(), 4)
        } != 0
        {
            return Err(io::Error::last_os_error());
        }
    }
    socket.write_all(&[GREETING])?;
    Ok(socket)
}

impl Read for Channel {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let result = match self {
            Self::Client(stream) => stream.read(buffer),
            Self::Server(stream) => stream.read(buffer),
        };
        result.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => io::Error::other("the connection was cut"),
            _ => error,
        })
    }
}

impl Write for Channel {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Client(stream) => stream.write(bytes),
            Self::Server(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Client(stream) => stream.flush(),
            Self::Server(stream) => stream.flush(),
        }
    }
}
