//! A server that accepts connections and never answers, as the proxy of a mesh that demands mTLS.

use std::io::Read as _;
use std::net::TcpListener;

#[derive(Clone, Copy, Debug)]
pub enum Ending {
    Close,
    Reset,
}

/// Returns its address. It runs until the process ends.
pub fn start_dropping_server(ending: Ending) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("a local address").to_string();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            // The kernel resets a connection that is closed with unread bytes.
            let length = match ending {
                Ending::Close => 4096,
                Ending::Reset => 1,
            };
            let _ = stream.read(&mut vec![0; length]);
        }
    });
    address
}
