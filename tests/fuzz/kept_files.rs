//! The decoders of log summaries and of kept counter shards.

use trefoil::codec::sha256::Sha256;
use trefoil::unstable::archive::{LogSummary, SummaryKey};
use trefoil::unstable::counters::KeptShards;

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

pub fn kept_shards(data: &[u8]) {
    for file in [data, &framed(b"TRFLCNT1", 5, data)] {
        if let Ok(shards) = KeptShards::decode(bytes(file)) {
            assert_eq!(shards.encode(), file, "accepted, and not as it is written");
        }
    }
}
