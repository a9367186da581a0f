//! The simple types in the bodies of frames, and their conversion from and to types of the
//! election.
//!
//! The types of the election do not use serde, so that the election has no dependencies.

use std::fmt;
use std::marker::PhantomData;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use hive_election::NodeProblems;
use hive_election::types::{Epoch, HexId, Incarnation, NodeId, RedisAddr, Term, WallTime};
use serde::de::{self, Deserializer, SeqAccess, Visitor};
use serde::{Deserialize, Serialize, Serializer};

use crate::codec::CodecError;

/// A type of the election that is encoded as `F`.
pub(super) trait Wire<F>: Sized {
    /// Converts the value for encoding.
    fn pack(&self) -> F;
    /// Converts and checks a decoded value.
    fn unpack(wire: F) -> Result<Self, CodecError>;
}

/// A list with at most `N` entries. Decoding refuses a longer one before allocating memory, and
/// encoding omits further entries.
pub(super) struct BoundedList<F, const N: usize>(Vec<F>);

/// An IP address as 16 bytes (IPv4-mapped IPv6) and a port.
#[derive(Serialize, Deserialize)]
pub(super) struct WireAddr {
    ip: u128,
    port: u16,
}

/// 20 bytes. They are written as three big-endian numbers, which gives the same bytes and is faster
/// with serde than twenty single ones.
#[derive(Serialize, Deserialize)]
pub(super) struct WireHexId(u64, u64, u32);

impl Wire<u64> for Epoch {
    fn pack(&self) -> u64 {
        self.0
    }

    fn unpack(wire: u64) -> Result<Epoch, CodecError> {
        if wire > Epoch::MAX.0 { Err(CodecError::EpochTooHigh(wire)) } else { Ok(Epoch(wire)) }
    }
}

impl Wire<u64> for Term {
    fn pack(&self) -> u64 {
        self.to_number()
    }

    fn unpack(wire: u64) -> Result<Term, CodecError> {
        Ok(Term::from_number(wire))
    }
}

impl Wire<WireHexId> for HexId {
    fn pack(&self) -> WireHexId {
        let [a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p, q, r, s, t] = self.0;
        WireHexId(
            u64::from_be_bytes([a, b, c, d, e, f, g, h]),
            u64::from_be_bytes([i, j, k, l, m, n, o, p]),
            u32::from_be_bytes([q, r, s, t]),
        )
    }

    fn unpack(wire: WireHexId) -> Result<HexId, CodecError> {
        let mut id = [0; 20];
        id[..8].copy_from_slice(&wire.0.to_be_bytes());
        id[8..16].copy_from_slice(&wire.1.to_be_bytes());
        id[16..].copy_from_slice(&wire.2.to_be_bytes());
        Ok(HexId(id))
    }
}

fn pack_addr(ip: IpAddr, port: u16) -> WireAddr {
    let ip = match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    };
    WireAddr { ip: ip.to_bits(), port }
}

fn unpack_ip(wire: &WireAddr) -> IpAddr {
    IpAddr::V6(Ipv6Addr::from_bits(wire.ip)).to_canonical()
}

impl Wire<WireAddr> for NodeId {
    fn pack(&self) -> WireAddr {
        pack_addr(self.ip, self.port)
    }

    fn unpack(wire: WireAddr) -> Result<NodeId, CodecError> {
        Ok(NodeId::new(unpack_ip(&wire), wire.port))
    }
}

impl Wire<WireAddr> for RedisAddr {
    fn pack(&self) -> WireAddr {
        pack_addr(self.ip, self.port)
    }

    fn unpack(wire: WireAddr) -> Result<RedisAddr, CodecError> {
        Ok(RedisAddr::new(unpack_ip(&wire), wire.port))
    }
}

/// Values that are encoded unchanged, and numbers in a wrapper.
macro_rules! plain {
    ($($type:ty),*) => {
        $(impl Wire<$type> for $type {
            fn pack(&self) -> $type {
                *self
            }

            fn unpack(form: $type) -> Result<$type, CodecError> {
                Ok(form)
            }
        })*
    };
    ($($wrapper:ident),* of $type:ty) => {
        $(impl Wire<$type> for $wrapper {
            fn pack(&self) -> $type {
                self.0
            }

            fn unpack(form: $type) -> Result<$wrapper, CodecError> {
                Ok($wrapper(form))
            }
        })*
    };
}

plain!(bool, u16, u32, u64);
plain!(Incarnation, WallTime of u64);
plain!(NodeProblems of u32);

/// Maximum length of a text in a frame, in bytes.
const MAX_TEXT: usize = 255;

impl Wire<String> for String {
    fn pack(&self) -> String {
        let mut end = self.len().min(MAX_TEXT);
        while !self.is_char_boundary(end) {
            end -= 1;
        }
        self.get(..end).unwrap_or_default().to_owned()
    }

    fn unpack(wire: String) -> Result<String, CodecError> {
        if wire.len() > MAX_TEXT {
            return Err(CodecError::Malformed("a text is too long"));
        }
        Ok(wire)
    }
}

impl<T: Wire<F>, F> Wire<Option<F>> for Option<T> {
    fn pack(&self) -> Option<F> {
        self.as_ref().map(T::pack)
    }

    fn unpack(wire: Option<F>) -> Result<Option<T>, CodecError> {
        wire.map(T::unpack).transpose()
    }
}

/// A value in a pointer is encoded like the value.
macro_rules! pointer {
    ($($pointer:ident),*) => {
        $(impl<T: Wire<F>, F> Wire<F> for $pointer<T> {
            fn pack(&self) -> F {
                T::pack(self)
            }

            fn unpack(form: F) -> Result<$pointer<T>, CodecError> {
                T::unpack(form).map($pointer::new)
            }
        })*
    };
}

pointer!(Arc, Box);

impl<T: Wire<F>, F, const N: usize> Wire<BoundedList<F, N>> for Vec<T> {
    fn pack(&self) -> BoundedList<F, N> {
        BoundedList(self.iter().take(N).map(T::pack).collect())
    }

    fn unpack(wire: BoundedList<F, N>) -> Result<Vec<T>, CodecError> {
        wire.0.into_iter().map(T::unpack).collect()
    }
}

impl<F: Serialize, const N: usize> Serialize for BoundedList<F, N> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(&self.0)
    }
}

impl<'de, F: Deserialize<'de>, const N: usize> Deserialize<'de> for BoundedList<F, N> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct BoundedListVisitor<F, const N: usize>(PhantomData<F>);

        impl<'de, F: Deserialize<'de>, const N: usize> Visitor<'de> for BoundedListVisitor<F, N> {
            type Value = BoundedList<F, N>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "at most {N} entries")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
                // The decoder knows the complete length here, before the first entry.
                let len = seq.size_hint().unwrap_or(usize::MAX);
                if len > N {
                    return Err(de::Error::invalid_length(len, &self));
                }
                let mut entries = Vec::with_capacity(len);
                while let Some(entry) = seq.next_element()? {
                    entries.push(entry);
                }
                Ok(BoundedList(entries))
            }
        }

        deserializer.deserialize_seq(BoundedListVisitor(PhantomData))
    }
}
