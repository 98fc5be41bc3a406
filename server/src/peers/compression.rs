//! Decides whether and how the messages of a link are compressed.

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::metrics::zones::Destination;

/// Limits the zstd streams that this process writes at once. Each takes 305 KiB here and 222 KiB on its peer.
static STREAMS: Semaphore = Semaphore::const_new(128);

/// A link gives up its stream after this many heartbeats without a request or a reply: ten seconds.
const IDLE_PINGS_MAX: u32 = 20;

/// Which of its links a node compresses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum LinkCompression {
    /// Links to other regions, and links to other zones while their lane has idle time.
    #[default]
    Auto,
    /// Links to other regions and zones.
    Always,
    /// Links to other regions.
    Regions,
    /// No links.
    Off,
}

impl LinkCompression {
    pub(crate) const ALL: [Self; 4] = [Self::Auto, Self::Always, Self::Regions, Self::Off];

    /// The value of the setting.
    pub(crate) fn name(self) -> &'static str {
        match self {
            LinkCompression::Auto => "auto",
            LinkCompression::Always => "always",
            LinkCompression::Regions => "regions",
            LinkCompression::Off => "off",
        }
    }
}

/// How a message is compressed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Method {
    Plain,
    /// The message is compressed on its own, with lz4.
    Block,
    /// The writer of the link compresses the message, with zstd.
    Stream,
}

/// The compression state of one direction of a link. Links that carry only heartbeats and reports, as most do, have no
/// zstd stream.
#[derive(Default)]
pub(super) struct Choice {
    /// Whether the peer reads packed frames.
    pub(super) is_stream_accepted: bool,
    wants_stream: bool,
    wants_blocks: bool,
    stream: Option<SemaphorePermit<'static>>,
    idle_pings: u32,
}

impl Choice {
    /// Decides again whether to compress. It is called with every heartbeat.
    pub(super) fn review(&mut self, setting: LinkCompression, to: Option<Destination>, is_busy: bool) {
        let is_wanted = match to {
            Some(Destination::OtherRegion) => setting != LinkCompression::Off,
            Some(Destination::OtherZone) if setting == LinkCompression::Auto => !is_busy,
            Some(Destination::OtherZone) => setting == LinkCompression::Always,
            Some(Destination::SameZone) | None => false,
        };
        self.wants_stream = is_wanted;
        self.wants_blocks = is_wanted && to == Some(Destination::OtherRegion);

        self.idle_pings = self.idle_pings.saturating_add(1);
        if !self.wants_stream || self.idle_pings > IDLE_PINGS_MAX {
            self.stream = None;
        }
    }

    /// The method for the next message. Replies count as requests.
    pub(super) fn method(&mut self, has_requests: bool) -> Method {
        if has_requests && self.wants_stream && self.is_stream_accepted {
            self.idle_pings = 0;
            self.stream = self.stream.take().or_else(|| STREAMS.try_acquire().ok());
        }

        match self.stream {
            Some(_) => Method::Stream,
            None if self.wants_blocks => Method::Block,
            None => Method::Plain,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Destination::{OtherRegion, OtherZone, SameZone};
    use super::LinkCompression::{Always, Auto, Off, Regions};
    use super::Method::{Block, Plain, Stream};
    use super::{Choice, IDLE_PINGS_MAX};

    #[test]
    fn an_open_link_follows_the_setting_and_the_load() {
        let mut choice = Choice { is_stream_accepted: true, ..Choice::default() };
        for (setting, is_busy, expected) in [
            (Always, true, [Plain, Stream, Stream]),
            (Auto, false, [Plain, Stream, Stream]),
            (Auto, true, [Plain, Plain, Stream]),
            (Regions, false, [Plain, Plain, Stream]),
            (Off, false, [Plain, Plain, Plain]),
        ] {
            let methods = [SameZone, OtherZone, OtherRegion].map(|to| {
                choice.review(setting, Some(to), is_busy);
                choice.method(true)
            });
            assert_eq!(methods, expected, "{setting:?}, busy: {is_busy}");
        }
    }

    #[test]
    fn a_stream_needs_a_peer_that_accepts_it_and_recent_requests() {
        let review = |choice: &mut Choice| choice.review(Auto, Some(OtherRegion), false);
        let mut choice = Choice::default();
        review(&mut choice);
        assert_eq!(choice.method(true), Block);

        choice.is_stream_accepted = true;
        assert_eq!([choice.method(false), choice.method(true)], [Block, Stream]);
        for _ in 0..=IDLE_PINGS_MAX {
            assert_eq!(choice.method(false), Stream);
            review(&mut choice);
        }
        assert_eq!(choice.method(false), Block);
    }
}
