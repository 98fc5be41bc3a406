//! Single zstd frames, with reused contexts. A build without the feature `zstd` writes none, and refuses to read them.

use crate::Result;

/// The writer of one file or log chunk. It allocates at its first frame.
#[derive(Default)]
pub(super) struct FrameWriter {
    #[cfg(feature = "zstd")]
    context: Option<zstd::bulk::Compressor<'static>>,
}

impl FrameWriter {
    /// `None` if zstd fails, as it does for lack of memory.
    #[cfg(feature = "zstd")]
    pub(super) fn compress(&mut self, content: &[u8]) -> Option<Vec<u8>> {
        const LEVEL: i32 = 1;

        if self.context.is_none() {
            self.context = zstd::bulk::Compressor::new(LEVEL).ok();
        }
        self.context.as_mut()?.compress(content).ok()
    }

    #[cfg(not(feature = "zstd"))]
    pub(super) fn compress(&mut self, _: &[u8]) -> Option<Vec<u8>> {
        None
    }
}

/// Returns the length of the content. `content` also serves as the window, so no frame makes zstd allocate one.
#[cfg(feature = "zstd")]
pub(super) fn decompress(frame: &[u8], content: &mut [u8]) -> Result<usize> {
    thread_local! {
        static CONTEXT: std::cell::RefCell<zstd::bulk::Decompressor<'static>> = std::cell::RefCell::default();
    }

    let written = CONTEXT.with_borrow_mut(|context| context.decompress_to_buffer(frame, content));
    written.map_err(|error| crate::Corrupt::new("block", format!("zstd: {error}")).into())
}

#[cfg(not(feature = "zstd"))]
pub(super) fn decompress(_: &[u8], _: &mut [u8]) -> Result<usize> {
    Err(crate::Error::invalid("zstd block", "this build cannot read it; enable the feature `zstd` of trefoil"))
}
