//! The settings that decide which nodes count for a quorum and for `--sync-replicas`.

/// The members of a hive. The default has no list and no quorum.
#[derive(Clone, Debug, Default)]
pub struct Membership {
    /// The hosts of the members with a Redis.
    pub data: Vec<u8>,
    pub witness: Option<u8>,
    pub sync_replicas: usize,
    pub sync_reads: bool,
}

impl Membership {
    pub fn has_list(&self) -> bool {
        !self.data.is_empty()
    }

    /// More than half of the members, and 1 without a list.
    pub fn quorum(&self) -> usize {
        (self.data.len() + self.witness.iter().len()) / 2 + 1
    }

    /// Whether a node counts for the quorum.
    pub fn counts(&self, host: u8) -> bool {
        !self.has_list() || self.data.contains(&host) || self.witness == Some(host)
    }

    /// The flags of a node's sidecar.
    pub fn flags(&self, host: u8) -> Vec<String> {
        if !self.has_list() {
            return Vec::new();
        }
        let mut names: Vec<String> = self.data.iter().map(|host| format!("n{host}")).collect();
        names.extend(self.witness.map(|host| format!("n{host}:witness")));
        vec![
            format!("--member-name=n{host}"),
            format!("--members={}", names.join(",")),
            format!("--quorum={}", self.quorum()),
            format!("--witness={}", self.witness == Some(host)),
            format!("--sync-replicas={}", self.sync_replicas),
            format!("--sync-reads={}", if self.sync_reads { "on" } else { "off" }),
        ]
    }
}
