//! The decoders of log summaries and maintenance records, and of a replica's record of changed rows.

use trefoil_backup::objects::formats::log_summary::{LogSummary, SummaryKey};
use trefoil_backup::objects::formats::maintenance::{JobSettings, LastRun, PruneRecord, seal, unseal};
use trefoil_backup::objects::writer::WriterRecord;
use trefoil_model::codec::frame::put_frame;
use trefoil_model::codec::sha256::Sha256;
use trefoil_model::codec::varint::put_varint;
use trefoil_s3::repository::BucketList;
use trefoil_storage::store::{decode_key_file, decode_proofs};

use super::{bytes, framed};

pub fn log_summary(data: &[u8]) {
    let content = &data[..data.len().saturating_sub(32)];
    for object in [data, &[content, &Sha256::of(content)].concat()] {
        if let Ok(summary) = LogSummary::decode("summary", &bytes(object)) {
            assert_eq!(LogSummary::decode("summary", &summary.encode()).ok().as_ref(), Some(&summary));
            assert_eq!(SummaryKey::parse(&summary.key().text()), Some(summary.key()));
        }
    }
    let _ = std::str::from_utf8(data).map(SummaryKey::parse);
}

pub fn maintenance_records(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let record = PruneRecord::decode(&text);
    assert_eq!(PruneRecord::decode(&record.encode()), record);
    let _ = LastRun::decode(&text);
    let _ = JobSettings::decode(&text);
    let _ = unseal(data);
    if let Some(writer) = WriterRecord::decode(seal(&text).as_bytes()) {
        assert_eq!(WriterRecord::decode(writer.encode().as_bytes()), Some(writer));
    }
    if let Ok(list) = BucketList::decode(seal(&format!("buckets 1 {text}")).as_bytes()) {
        assert!(BucketList::decode(list.encode().as_bytes()).is_ok());
    }
}

pub fn changed_rows(data: &[u8]) {
    // The input is also tried as the only block of a key file, under valid checksums.
    let block = framed(b"", 1, data);
    let mut index = vec![1, 0];
    put_varint(&mut index, block.len() as u64);
    let mut with_block = b"TRFLKEY1".to_vec();
    put_frame(&mut with_block, 0, &index);
    with_block.extend(block);

    for file in [data, &framed(b"TRFLKEY1", 0, data), &with_block] {
        let _ = decode_key_file(&bytes(file));
    }
    for file in [data, &framed(b"TRFLPRF1", 6, data)] {
        let _ = decode_proofs(&bytes(file));
    }
}
