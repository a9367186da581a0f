//! The least that a proxy with shared connections can do, which shows what the machine allows.
//!
//! It makes one `recv` and one `send` for each request, and one of each for a batch to Redis. It
//! knows no commands, sessions or errors, and assumes that each read is one whole request.

use std::collections::VecDeque;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsRawFd as _, OwnedFd};

use hive_resp::{Replies, Reply};
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use socket2::SockRef;

/// With `--bare LISTEN REDIS`, the bench's own program runs as this proxy.
pub const BARE_FLAG: &str = "--bare";

/// Serves clients until an error.
pub fn serve(listen: SocketAddr, redis: SocketAddr) -> io::Result<()> {
    let (listener, mut master) = (TcpListener::bind(listen)?, TcpStream::connect(redis)?);
    // Accepted sockets inherit the option.
    SockRef::from(&listener).set_tcp_nodelay(true)?;
    SockRef::from(&listener).listen(4096)?;
    master.set_nodelay(true)?;
    let epoll = epoll::create(CreateFlags::CLOEXEC)?;
    let listener_fd = register(&epoll, SockRef::from(&listener), EventFlags::empty())?;
    let master_fd = register(&epoll, SockRef::from(&master), EventFlags::ET)?;
    let mut clients: Vec<Option<TcpStream>> = Vec::new();
    let (mut pending_clients, mut batch) = (VecDeque::new(), Vec::new());
    let (mut scanner, mut buffer) = (Replies::default(), vec![0; 1 << 20]);
    let mut events: Vec<Event> = Vec::with_capacity(1024);
    loop {
        events.clear();
        epoll::wait(&epoll, rustix::buffer::spare_capacity(&mut events), None)?;
        let ready = || events.iter().map(|event| event.data.u64() as usize);
        for fd in ready().filter(|fd| *fd != master_fd) {
            if fd == listener_fd {
                let (client, _) = listener.accept()?;
                let fd = register(&epoll, SockRef::from(&client), EventFlags::ET)?;
                clients.resize_with(clients.len().max(fd + 1), || None);
                clients[fd] = Some(client);
            } else if let Some(Ok(length @ 1..)) =
                clients[fd].as_mut().map(|it| it.read(&mut buffer))
            {
                batch.extend_from_slice(&buffer[..length]);
                pending_clients.push_back(fd);
            } else {
                clients[fd] = None;
            }
        }
        master.write_all(&batch)?;
        batch.clear();
        let length = if ready().any(|fd| fd == master_fd) { master.read(&mut buffer)? } else { 0 };
        let mut rest = &buffer[..length];
        while let Some(fd) = pending_clients.front().copied().filter(|_| !rest.is_empty()) {
            let end = match scanner.next(rest) {
                Reply::Complete { end, .. } => {
                    pending_clients.pop_front();
                    end
                }
                _ => rest.len(),
            };
            clients[fd].as_mut().map_or(Ok(()), |client| client.write_all(&rest[..end]))?;
            rest = &rest[end..];
        }
    }
}

/// Adds the socket to the epoll, and returns the number by which events identify it.
pub fn register(epoll: &OwnedFd, socket: SockRef<'_>, flags: EventFlags) -> io::Result<usize> {
    let fd = socket.as_raw_fd() as usize;
    epoll::add(epoll, &*socket, EventData::new_u64(fd as u64), EventFlags::IN | flags)?;
    Ok(fd)
}
