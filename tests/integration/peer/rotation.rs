//! The secret changes while the nodes run. Every node first accepts the new secret, then uses it,
//! and finally drops the old one.

use std::sync::Arc;
use std::time::Duration;

use hive_election::{DialResult, Input, NodeId};
use hive_peer::PeerSettings;
use hive_secrets::{Keyring, SecretKind, SecretSource, Secrets};
use hive_test_support::files::SecretMount;
use hive_test_support::settings::peer_settings;
use hive_test_support::wait;

use crate::peer::encryption::settings_with_secrets;
use crate::peer::harness::{TestPeer, exchange_heartbeats, free_node_id};

const OLD_SECRET: &str = "old-secret-of-these-tests";
const NEW_SECRET: &str = "new-secret-of-these-tests";

/// The contents of the secret file from the start of a rotation to its end.
fn rotation_steps() -> [String; 4] {
    [
        OLD_SECRET.into(),
        format!("{OLD_SECRET}\n{NEW_SECRET}"),
        format!("{NEW_SECRET}\n{OLD_SECRET}"),
        NEW_SECRET.into(),
    ]
}

/// A node that reads its secrets from a file.
struct RotatingPeer {
    peer: TestPeer,
    mount: SecretMount,
    keyring: Keyring,
}

impl RotatingPeer {
    async fn start(id: NodeId, incarnation: u64, secrets: &str) -> RotatingPeer {
        let mount = SecretMount::new(&[("secret", secrets)]);
        let file = mount.path("secret");
        let source = SecretSource {
            secrets: Arc::new(Secrets::read(&file).expect("valid secrets")),
            file: Some(file),
        };
        let keyring =
            Keyring::start_with_interval(source, SecretKind::Hive, Duration::from_millis(5));
        let settings = PeerSettings { keyring: keyring.clone(), ..peer_settings(id, incarnation) };
        RotatingPeer { peer: TestPeer::start_with(settings).await, mount, keyring }
    }

    /// Replaces the file, and waits until the node has read it.
    async fn change_secrets(&self, secrets: &str) {
        self.mount.swap(&[("secret", secrets)]);
        let expected = Secrets::parse(secrets).expect("valid secrets");
        wait::until_async("the file is read", async || *self.keyring.secrets() == expected).await;
    }
}

/// How many links were replaced by links with the current secret.
fn renewed_links(nodes: &[RotatingPeer]) -> u64 {
    nodes.iter().map(|node| node.peer.peers.counters().renewed).sum()
}

#[tokio::test]
async fn no_link_is_lost_while_three_nodes_change_their_secret() {
    for (round, order) in [[0, 1, 2], [2, 1, 0], [1, 2, 0]].into_iter().enumerate() {
        let ids = [1, 2, 3].map(|host| free_node_id([127, 73, 1 + round as u8, host]));
        let mut nodes = Vec::new();
        for (incarnation, id) in (1..).zip(ids) {
            nodes.push(RotatingPeer::start(id, incarnation, OLD_SECRET).await);
        }
        nodes.iter().for_each(|node| node.peer.peers.set_dial_targets(ids.to_vec()));
        let all_are_linked =
            |nodes: &[RotatingPeer]| nodes.iter().all(|it| it.peer.peers.linked_nodes().len() == 2);
        wait::until_async("all links", async || all_are_linked(&nodes)).await;

        for (step, secrets) in rotation_steps().iter().enumerate().skip(1) {
            for at in order {
                nodes[at].change_secrets(secrets).await;
                let [one, two, three] = &mut nodes[..] else { unreachable!() };
                exchange_without_loss(one, two).await;
                exchange_without_loss(one, three).await;
                exchange_without_loss(two, three).await;
            }
            if step == 2 {
                wait::until_async("three new links", async || renewed_links(&nodes) >= 3).await;
            }
        }
        for node in &mut nodes {
            let counts = node.peer.peers.counters();
            assert_eq!((counts.old_secret, counts.wrong_secret), (0, 0), "{order:?}: {counts:?}");
            let lost = node.peer.drain_inputs().into_iter().any(is_link_down);
            assert!(!lost, "{order:?}: a link was lost");
        }
    }
}

fn is_link_down(input: Input) -> bool {
    matches!(input, Input::LinkDown { .. })
}

/// Sends a heartbeat in each direction. Neither node may lose a link meanwhile.
async fn exchange_without_loss(a: &mut RotatingPeer, b: &mut RotatingPeer) {
    a.peer.deliver_heartbeat(&mut b.peer).await;
    b.peer.deliver_heartbeat(&mut a.peer).await;
}

/// A node may restart during any step. Nodes in neighbouring steps can both dial each other. If
/// they are two steps apart, one of them can dial the other.
#[tokio::test]
async fn nodes_of_neighbouring_steps_find_each_other() {
    let steps = rotation_steps();
    for (dialler, first) in steps.iter().enumerate() {
        for (dialled, second) in steps.iter().enumerate() {
            let mut a = TestPeer::start_with(settings_with_secrets(
                free_node_id([127, 73, 11, 1]),
                1,
                first,
            ))
            .await;
            let mut b = TestPeer::start_with(settings_with_secrets(
                free_node_id([127, 73, 11, 2]),
                2,
                second,
            ))
            .await;
            a.peers.set_dial_targets(vec![b.id]);
            let used = first.lines().next().expect("a secret");
            if second.lines().any(|accepted| accepted == used) {
                exchange_heartbeats(&mut a, &mut b).await;
            } else {
                assert!(dialler.abs_diff(dialled) > 1, "{dialler} does not find {dialled}");
                assert_eq!(a.next_dial_result(b.id).await, DialResult::Foreign);
            }
        }
    }
}

/// A node drops the old secret too early. Its links come back when the other node has the new
/// secret too.
#[tokio::test]
async fn links_with_a_secret_that_was_removed_are_closed() {
    let mut a = RotatingPeer::start(free_node_id([127, 73, 12, 1]), 1, OLD_SECRET).await;
    let mut b = RotatingPeer::start(free_node_id([127, 73, 12, 2]), 2, OLD_SECRET).await;
    a.peer.peers.set_dial_targets(vec![b.peer.id]);
    b.peer.peers.set_dial_targets(vec![a.peer.id]);
    exchange_heartbeats(&mut a.peer, &mut b.peer).await;
    a.change_secrets(NEW_SECRET).await;
    a.peer.expect_link_down(&b.peer).await;
    b.peer.expect_link_down(&a.peer).await;
    assert_eq!(a.peer.peers.counters().old_secret, 1);
    assert_eq!(a.peer.next_dial_result(b.peer.id).await, DialResult::Foreign);
    b.change_secrets(NEW_SECRET).await;
    exchange_heartbeats(&mut a.peer, &mut b.peer).await;
}

#[tokio::test]
async fn an_invalid_secret_file_closes_no_link() {
    let mut a = RotatingPeer::start(free_node_id([127, 73, 13, 1]), 1, OLD_SECRET).await;
    let mut b = RotatingPeer::start(free_node_id([127, 73, 13, 2]), 2, OLD_SECRET).await;
    a.peer.peers.set_dial_targets(vec![b.peer.id]);
    exchange_heartbeats(&mut a.peer, &mut b.peer).await;
    a.mount.swap(&[("secret", "short")]);
    wait::until_async("the file is reported", async || a.keyring.problem().is_some()).await;
    exchange_without_loss(&mut a, &mut b).await;
    assert_eq!(a.peer.peers.counters().old_secret, 0);
}
