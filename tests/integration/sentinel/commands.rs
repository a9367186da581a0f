//! The replies and events of the Sentinel port.

use hive_secrets::{Keyring, Secrets};
use hive_sentinel::RedisPasswordCheck;
use hive_test_support::snapshots::{Texts, assert_text};

use super::harness::{TestSentinel, healthy_topology, topology_without_master};

/// Sends each inline request on one connection and compares its reply, in which `|` stands for
/// CRLF.
fn assert_replies(server: &TestSentinel, lines: &[(&str, &str)]) {
    let mut client = server.client();
    for (request, reply) in lines {
        client.send(format!("{request}\r\n").as_bytes());
        let reply = reply.replace('|', "\r\n");
        assert_eq!(client.read(reply.len()), reply, "{request}");
    }
}

#[test]
fn the_master_is_looked_up_by_its_name() {
    let server = TestSentinel::start();
    server.sentinel.publish(healthy_topology(1));
    assert_replies(
        &server,
        &[
            ("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", "*2|$8|10.0.0.1|$4|6379|"),
            ("sentinel get-master-addr-by-name other", "*-1|"),
            ("sentinel myid", &format!("$40|{}|", "1".repeat(40))),
            ("role", "*2|$8|sentinel|*1|$8|mymaster|"),
            (
                "sentinel ckquorum mymaster",
                "+OK 3 usable Sentinels. Quorum and failover authorization can be reached|",
            ),
            ("sentinel ckquorum other", "-ERR No such master with that name|"),
            ("sentinel master other", "-ERR No such master with that name|"),
            ("sentinel replicas other", "-ERR No such master with that name|"),
            ("sentinel slaves other", "-ERR No such master with that name|"),
            ("sentinel sentinels other", "-ERR No such master with that name|"),
        ],
    );
}

#[test]
fn without_a_master_there_is_no_address() {
    let server = TestSentinel::start();
    let nothing: &[(&str, &str)] = &[
        ("sentinel get-master-addr-by-name mymaster", "*-1|"),
        ("sentinel masters", "*0|"),
        ("sentinel master mymaster", "-ERR No such master with that name|"),
        ("sentinel replicas mymaster", "*0|"),
        ("sentinel sentinels mymaster", "*0|"),
        ("role", "*2|$8|sentinel|*0|"),
    ];
    assert_replies(&server, nothing);
    server.sentinel.publish(healthy_topology(1));
    server.sentinel.publish(topology_without_master());
    assert_replies(&server, &[("sentinel get-master-addr-by-name mymaster", "*-1|")]);
    let master = server
        .client()
        .send_and_read_until(b"SENTINEL MASTER mymaster\r\n", "s_down,o_down,master");
    assert!(master.contains("10.0.0.1"), "the last known master is missing: {master}");
}

/// Client libraries send these commands first, in RESP2 or RESP3.
#[test]
fn connections_are_set_up_as_with_redis() {
    let server = TestSentinel::start();
    assert_replies(
        &server,
        &[
            ("PING", "+PONG|"),
            ("ping you", "$3|you|"),
            ("client id", ":1|"),
            ("client getname", "$-1|"),
            ("client setname me", "+OK|"),
            ("client getname", "$2|me|"),
            ("client no-touch on", "+OK|"),
            ("client capa redirect", "+OK|"),
            ("client setinfo lib-name x", "+OK|"),
            ("client setinfo lib-age x", "-ERR Unrecognized option 'lib-age'|"),
            (
                "client maint_notifications on",
                "-ERR unknown subcommand 'maint_notifications'. Try CLIENT HELP.|",
            ),
            ("hello 4", "-NOPROTO unsupported protocol version|"),
            ("hello x", "-ERR Protocol version is not an integer or out of range|"),
            ("hello 2 foo", "-ERR Syntax error in HELLO option 'foo'|"),
            (
                "hello 3 setname you",
                "%6|$6|server|$5|redis|$7|version|$6|7.0.15|$5|proto|:3|$2|id|:1|$4|mode|$8|sentinel|\
                 $7|modules|*0|",
            ),
            ("client getname", "$3|you|"),
            ("sentinel get-master-addr-by-name mymaster", "_|"),
            ("reset", "+RESET|"),
            ("client getname", "$-1|"),
            ("get x", "-ERR unknown command 'get', with args beginning with: 'x' |"),
            ("role now", "-ERR wrong number of arguments for 'role' command|"),
            ("sentinel", "-ERR wrong number of arguments for 'sentinel' command|"),
        ],
    );
    let mut client = server.client();
    client.send(b"sentinel master\r\nQUIT\r\nPING\r\n");
    let received = client.read_to_end();
    assert_eq!(received, "-ERR wrong number of arguments for 'sentinel|master' command\r\n+OK\r\n");
}

#[test]
fn a_password_is_compared_with_the_secret() {
    let wrong = "-WRONGPASS invalid username-password pair or user is disabled.|";
    let open = TestSentinel::start();
    assert_replies(&open, &[("auth default x", "+OK|"), ("auth me x", wrong)]);
    let refused = open.client().send_and_read_until(b"AUTH x\r\n", "\r\n");
    assert!(refused.starts_with("-ERR AUTH <password> called without any password"), "{refused}");
    let locked = TestSentinel::start_with(|settings| {
        let secrets = Secrets::parse("open-sesame-open-sesame").expect("a secret");
        settings.keyring = Keyring::fixed(secrets);
    });
    assert_replies(&locked, &[("auth x", wrong), ("auth default x", wrong), ("ping", "+PONG|")]);
    let mut client = locked.client();
    client.send(b"*2\r\n$4\r\nAUTH\r\n$23\r\nopen-sesame-open-sesame\r\n");
    assert_eq!(client.read(5), "+OK\r\n");
    client.send(b"*3\r\n$4\r\nAUTH\r\n$2\r\nme\r\n$23\r\nopen-sesame-open-sesame\r\n");
    assert!(client.read(10).starts_with("-WRONGPASS"));
}

/// Applications of Bitnami's chart send the password of Redis to Sentinels, too.
#[test]
fn the_password_of_redis_is_accepted() {
    let wrong = "-WRONGPASS invalid username-password pair or user is disabled.|";
    let redis = RedisPasswordCheck::new(|password| password == "sesame");
    for secret in [None, Some("open-sesame-open-sesame")] {
        let server = TestSentinel::start_with(|settings| {
            let secrets = secret.map(|text| Secrets::parse(text).expect("a secret"));
            settings.keyring = Keyring::fixed(secrets.unwrap_or_default());
            settings.redis_password = redis.clone();
        });
        assert_replies(&server, &[("auth sesame", "+OK|"), ("auth default sesame", "+OK|")]);
        assert_replies(&server, &[("auth me sesame", wrong)]);
        let refused = server.client().send_and_read_until(b"AUTH other\r\n", "\r\n");
        assert!(refused.starts_with('-'), "{refused}");
    }
}

/// Each refusal names what to use instead.
#[test]
fn commands_that_change_something_are_refused() {
    let server = TestSentinel::start();
    server.sentinel.publish(healthy_topology(1));
    let mut client = server.client();
    let mut texts = Texts::new("sentinel_refusals");
    for request in [
        "failover mymaster",
        "set mymaster quorum 1",
        "config set announce-ip 1.1.1.1",
        "monitor x 1.1.1.1 6379 1",
        "remove mymaster",
        "reset *",
        "flushconfig",
        "simulate-failure crash-after-election",
        "is-master-down-by-addr 10.0.0.1 6379 0 *",
    ] {
        let received =
            client.send_and_read_until(format!("SENTINEL {request}\r\n").as_bytes(), "\r\n");
        texts.add(request, received.strip_prefix("-ERR ").expect(&received));
    }
    assert!(client.send_and_read_until(b"SHUTDOWN\r\n", "\r\n").starts_with("-ERR"));
    assert!(client.send_and_read_until(b"PUBLISH a b\r\n", "\r\n").starts_with("-ERR"));
    client.send(b"SENTINEL GET-MASTER-ADDR-BY-NAME mymaster\r\n");
    assert_eq!(client.read(4), "*2\r\n", "the master is no longer known");
}

#[test]
fn subscribers_are_notified_of_a_new_master() {
    let server = TestSentinel::start();
    server.sentinel.publish(healthy_topology(1));
    let (mut channel, mut pattern) = (server.client(), server.client());
    channel.send(b"SUBSCRIBE +switch-master\r\n");
    channel.read_until("*3\r\n$9\r\nsubscribe\r\n$14\r\n+switch-master\r\n:1\r\n");
    pattern.send(b"HELLO 3\r\nPSUBSCRIBE [-+]sdown +slave\r\n");
    pattern.read_until(">3\r\n$10\r\npsubscribe\r\n$6\r\n+slave\r\n:2\r\n");
    server.sentinel.publish(topology_without_master());
    pattern.read_until(
        ">4\r\n$8\r\npmessage\r\n$9\r\n[-+]sdown\r\n$6\r\n+sdown\r\n\
         $29\r\nmaster mymaster 10.0.0.1 6379\r\n",
    );
    server.sentinel.publish(healthy_topology(2));
    channel.read_until(
        "*3\r\n$7\r\nmessage\r\n$14\r\n+switch-master\r\n\
         $36\r\nmymaster 10.0.0.1 6379 10.0.0.2 6379\r\n",
    );
    pattern.read_until("slave 10.0.0.1:6379 10.0.0.1 6379 @ mymaster 10.0.0.2 6379\r\n");
    // A client that received the event gets the new address.
    let request = "sentinel get-master-addr-by-name mymaster";
    assert_replies(&server, &[(request, "*2|$8|10.0.0.2|$4|6379|")]);
}

#[test]
fn channels_and_patterns_are_subscribed_and_unsubscribed() {
    let server = TestSentinel::start();
    assert_replies(
        &server,
        &[
            ("unsubscribe", "*3|$11|unsubscribe|$-1|:0|"),
            (
                "subscribe a a b",
                "*3|$9|subscribe|$1|a|:1|*3|$9|subscribe|$1|a|:1|*3|$9|subscribe|$1|b|:2|",
            ),
            ("ping", "*2|$4|pong|$0||"),
            ("ping you", "*2|$4|pong|$3|you|"),
        ],
    );
    let mut client = server.client();
    client.send(
        b"SUBSCRIBE a\r\nPSUBSCRIBE b*\r\nROLE\r\nUNSUBSCRIBE\r\nPUNSUBSCRIBE b*\r\nROLE\r\n",
    );
    client.read_until("-ERR Can't execute 'role': only (P|S)SUBSCRIBE");
    client.read_until("*3\r\n$12\r\npunsubscribe\r\n$2\r\nb*\r\n:0\r\n*2\r\n$8\r\nsentinel\r\n");
    let mut resp3 = server.client();
    resp3.send(b"HELLO 3\r\nSUBSCRIBE a\r\nROLE\r\nRESET\r\nROLE\r\n");
    resp3.read_until(">3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n*2\r\n$8\r\nsentinel\r\n");
    resp3.read_until("+RESET\r\n*2\r\n$8\r\nsentinel\r\n");
}

#[test]
fn the_number_and_length_of_subscriptions_are_limited() {
    let server = TestSentinel::start();
    let mut client = server.client();
    let names: String = (0..65).map(|name| format!(" {name}")).collect();
    for (request, before) in [
        (format!("SUBSCRIBE{names}\r\n"), ":64\r\n-ERR "),
        (format!("RESET\r\nPSUBSCRIBE {}\r\n", "x".repeat(257)), "+RESET\r\n-ERR "),
    ] {
        let received = client
            .send_and_read_until(format!("{request}RESET\r\nPING\r\n").as_bytes(), "+PONG\r\n");
        let (_, error) = received.split_once(before).expect(&received);
        assert_text("sentinel_subscription_limit", error.lines().next().unwrap_or_default());
    }
}
