//! The compact encoding of a ledger shard's rows and sums.

use featureops_proto::log::{ShardRecord, SideRecord};
use prost::encoding::{decode_varint, encode_varint};

use crate::ledger::{PACKED_FROM, Row, Rows, Shard, Side, pack, unpack};

/// Rows are sorted by hash and sums by (hash, arm), so their deltas are short varints.
pub(super) fn shard_record(experiment: u32, at: usize, shard: &Shard) -> ShardRecord {
    let mut rows = Vec::new();
    let mut packed_rows = Vec::new();
    if shard.rows.len() >= PACKED_FROM {
        packed_rows = pack(&shard.rows.iter().collect::<Vec<_>>());
    }
    if packed_rows.is_empty() {
        let mut last = 0;
        for row in shard.rows.iter() {
            encode_varint(row.hash - last, &mut rows);
            last = row.hash;
            encode_varint(u64::from(row.seen), &mut rows);
            let tail = (u64::from(row.minute) << 11)
                | (u64::from(row.arm) << 6)
                | (u64::from(row.generation - 1) << 1)
                | u64::from(row.crossed);
            encode_varint(tail, &mut rows);
        }
    }

    let entries = shard
        .entries
        .iter()
        .map(|table| {
            let mut bytes = Vec::new();
            let mut last = 0;
            for (hash, arm, value) in table.iter() {
                encode_varint(((hash - last) << 5) | u64::from(arm), &mut bytes);
                last = hash;
                put_signed(value, &mut bytes);
            }

            bytes
        })
        .collect();

    let side = shard
        .side
        .iter()
        .map(|(hash, side)| SideRecord {
            hash: *hash,
            arm: u32::from(side.arm),
            minute: side.minute,
            generation: u32::from(side.generation),
            seen: u32::from(side.seen),
            twice: side.twice,
        })
        .collect();

    ShardRecord {
        experiment,
        shard: at as u32,
        rows,
        entries,
        side,
        packed_rows,
    }
}

pub(super) fn fill(shard: &mut Shard, record: &ShardRecord) -> Option<()> {
    let mut bytes = record.rows.as_slice();
    let mut rows = Vec::new();
    let mut hash = 0u64;
    while !bytes.is_empty() {
        hash = hash.checked_add(decode_varint(&mut bytes).ok()?)?;
        let seen = u16::try_from(decode_varint(&mut bytes).ok()?).ok()?;
        let tail = decode_varint(&mut bytes).ok()?;
        rows.push(Row {
            hash,
            seen,
            minute: u32::try_from(tail >> 11).ok()?,
            arm: ((tail >> 6) & 31) as u8,
            generation: ((tail >> 1) & 31) as u8 + 1,
            crossed: tail & 1 == 1,
        });
    }

    if !record.packed_rows.is_empty() {
        if !rows.is_empty() {
            return None;
        }
        rows = unpack(&record.packed_rows)?;
    }

    shard.rows = Rows::of(&rows)?;
    for (table, bytes) in shard.entries.iter_mut().zip(&record.entries) {
        let mut bytes = bytes.as_slice();
        let mut hash = 0u64;
        while !bytes.is_empty() {
            let packed = decode_varint(&mut bytes).ok()?;
            hash = hash.checked_add(packed >> 5)?;
            table.put(hash, (packed & 31) as u8, take_signed(&mut bytes)?);
        }
    }

    for side in &record.side {
        shard.side.insert(
            side.hash,
            Side {
                arm: side.arm as u8,
                minute: side.minute,
                generation: side.generation as u8,
                seen: side.seen as u16,
                twice: side.twice,
            },
        );
    }

    Some(())
}

/// A number that may be negative, as a zigzag varint.
pub(super) fn put_signed(value: i64, bytes: &mut Vec<u8>) {
    encode_varint(((value << 1) ^ (value >> 63)) as u64, bytes);
}

fn take_signed(bytes: &mut &[u8]) -> Option<i64> {
    let zigzag = decode_varint(bytes).ok()?;
    Some((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64))
}

pub(super) fn zigzags(mut bytes: &[u8]) -> Option<Vec<i64>> {
    let mut values = Vec::new();
    while !bytes.is_empty() {
        values.push(take_signed(&mut bytes)?);
    }
    Some(values)
}
