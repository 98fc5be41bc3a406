//! Single zstd frames, with reused contexts. A build without the feature `zstd` writes none, and refuses to read them.

use super::Dictionary;
use crate::Result;

#[cfg(feature = "zstd")]
const LEVEL: i32 = 1;

/// With a dictionary, this level is as fast as the first, and saves up to 5% more.
#[cfg(feature = "zstd")]
const DICTIONARY_LEVEL: i32 = 2;

/// The writer of one file or log chunk. Without a dictionary, it allocates at its first frame.
#[derive(Default)]
pub(super) struct FrameWriter {
    #[cfg(feature = "zstd")]
    context: Option<zstd::bulk::Compressor<'static>>,
}

/// Each function returns `None` if zstd fails, as it does for lack of memory.
#[cfg(feature = "zstd")]
impl FrameWriter {
    pub(super) fn with_dictionary(dictionary: &[u8]) -> Option<FrameWriter> {
        let mut context = zstd::bulk::Compressor::with_dictionary(DICTIONARY_LEVEL, dictionary).ok()?;
        // A file has only one dictionary.
        context.include_dictid(false).ok()?;
        Some(FrameWriter { context: Some(context) })
    }

    pub(super) fn compress(&mut self, content: &[u8]) -> Option<Vec<u8>> {
        if self.context.is_none() {
            self.context = zstd::bulk::Compressor::new(LEVEL).ok();
        }
        self.context.as_mut()?.compress(content).ok()
    }
}

#[cfg(not(feature = "zstd"))]
impl FrameWriter {
    pub(super) fn with_dictionary(_: &[u8]) -> Option<FrameWriter> {
        None
    }

    pub(super) fn compress(&mut self, _: &[u8]) -> Option<Vec<u8>> {
        None
    }
}

/// Returns the length of the content. `content` also serves as the window, so no frame makes zstd allocate one.
#[cfg(feature = "zstd")]
pub(super) fn decompress(frame: &[u8], dictionary: Option<&Dictionary>, content: &mut [u8]) -> Result<usize> {
    use zstd::zstd_safe::{DCtx, get_error_name};

    thread_local! {
        static CONTEXT: std::cell::RefCell<DCtx<'static>> = std::cell::RefCell::default();
    }

    let written = CONTEXT.with_borrow_mut(|context| match dictionary {
        Some(dictionary) => context.decompress_using_ddict(content, frame, &dictionary.tables),
        None => context.decompress(content, frame),
    });
    written.map_err(|code| crate::Corrupt::new("block", format!("zstd: {}", get_error_name(code))).into())
}

#[cfg(feature = "zstd")]
pub(super) fn train(sample: &[u8], lengths: &[usize], bytes_max: usize) -> Option<Vec<u8>> {
    zstd::dict::from_continuous(sample, lengths, bytes_max).ok()
}

#[cfg(not(feature = "zstd"))]
pub(super) fn decompress(_: &[u8], _: Option<&Dictionary>, _: &mut [u8]) -> Result<usize> {
    Err(unsupported())
}

#[cfg(not(feature = "zstd"))]
pub(super) fn train(_: &[u8], _: &[usize], _: usize) -> Option<Vec<u8>> {
    None
}

#[cfg(not(feature = "zstd"))]
pub(super) fn unsupported() -> crate::Error {
    crate::Error::invalid("zstd block", "this build cannot read it; enable the feature `zstd` of trefoil")
}
