//! Starts `redis-hive proxy`, the proxy beside an application.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};

use hive_local::process::ChildProcess;
use hive_test_support::dns::SERVICE;
use hive_test_support::hive::choose_pool_mode;
use hive_test_support::ports::free_ports;
use hive_test_support::process::exe;
use hive_test_support::wait;

use crate::helpers::hive::{Hive, add_missing_flags};

/// A running application proxy.
pub struct AppProxyProcess {
    pub process: ChildProcess,
    /// The address to which applications connect.
    pub addr: SocketAddr,
}

impl AppProxyProcess {
    /// Starts a proxy that finds the nodes of the hive in DNS, and waits until it listens.
    pub fn start(hive: &Hive, flags: &[&str]) -> AppProxyProcess {
        AppProxyProcess::start_for_service(hive, SERVICE, flags)
    }

    /// Like [`Self::start`], with another `--service`.
    pub fn start_for_service(hive: &Hive, service: &str, flags: &[&str]) -> AppProxyProcess {
        let [port] = free_ports();
        let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let mut args = vec![
            "proxy".to_owned(),
            "--log-format=json".to_owned(),
            format!("--listen={addr}"),
            format!("--service={service}"),
            format!("--dns-server={}", hive.dns().addr()),
        ];
        args.extend(flags.iter().map(ToString::to_string));
        add_missing_flags(&mut args, &["--hold-timeout=60s", "--drain-timeout=60s"]);
        choose_pool_mode(&exe(), &mut args);
        let process = hive.start_program(args, &format!("app-proxy-{port}.log"));
        wait::until("the proxy listens", || TcpStream::connect(addr));
        AppProxyProcess { process, addr }
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.process.log()).unwrap_or_default()
    }
}
