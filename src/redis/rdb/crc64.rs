//! The checksum of RDB files: CRC-64 with the polynomial of Jones, reflected.

const CRC64_POLYNOMIAL: u64 = 0x95ac_9329_ac4b_c9b5;

/// Eight bytes are processed at once, each with a table of its own.
static CRC64_TABLES: [[u64; 256]; 8] = build_crc64_tables();

const fn build_crc64_tables() -> [[u64; 256]; 8] {
    let mut tables = [[0; 256]; 8];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = byte as u64;
        let mut bit = 0;
        while bit < 8 {
            crc = if crc & 1 == 1 { (crc >> 1) ^ CRC64_POLYNOMIAL } else { crc >> 1 };
            bit += 1;
        }
        tables[0][byte] = crc;
        byte += 1;
    }
    let mut table = 1;
    while table < 8 {
        let mut byte = 0;
        while byte < 256 {
            let previous = tables[table - 1][byte];
            tables[table][byte] = (previous >> 8) ^ tables[0][(previous & 0xff) as usize];
            byte += 1;
        }
        table += 1;
    }
    tables
}

/// Continues the checksum `crc` with these bytes. The first value is 0.
pub(super) fn update_crc64(mut crc: u64, bytes: &[u8]) -> u64 {
    let (blocks, rest) = bytes.as_chunks::<8>();
    for block in blocks {
        let mixed = (crc ^ u64::from_le_bytes(*block)).to_le_bytes();
        crc = CRC64_TABLES
            .iter()
            .rev()
            .zip(mixed)
            .fold(0, |sum, (table, byte)| sum ^ table[usize::from(byte)]);
    }
    rest.iter().fold(crc, |crc, byte| (crc >> 8) ^ CRC64_TABLES[0][usize::from(crc as u8 ^ byte)])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The check value of this CRC, which Redis tests too.
    #[test]
    fn the_checksum_is_that_of_redis() {
        assert_eq!(update_crc64(0, b"123456789"), 0xe9c6_d914_c4b8_d9ca);
    }

    #[test]
    fn checksum_does_not_depend_on_chunking() {
        let bytes: Vec<u8> = (0..=255).cycle().take(1000).collect();
        let expected = update_crc64(0, &bytes);
        for at in [0, 1, 7, 8, 9, 500, 1000] {
            assert_eq!(update_crc64(update_crc64(0, &bytes[..at]), &bytes[at..]), expected, "{at}");
        }
    }
}
