//! The decoders of SSTables: whole files, and their sections, blocks and leaves under right checksums.

use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use trefoil_model::{Direction, PartitionKey, ScanRange, Slice, Stream, VnodeBits};
use trefoil_storage::sstable::{Access, BlockCache, Builder, BuilderOptions, Paging, Sstable, file_name};

use super::{files, sample};

static SSTABLE: LazyLock<Vec<u8>> = LazyLock::new(|| sample(include_str!("../golden/data/v1/sstable.hex")));

/// The same data in format 4, with one entry per block, and the body of its first leaf.
static PAGED: LazyLock<(Vec<u8>, Range<usize>)> = LazyLock::new(|| {
    let (source, vfs) = (open(&SSTABLE).expect("a sample"), files(&[("/data/other", &[])]));
    let options = BuilderOptions {
        directory: "/data".into(),
        id: source.id(),
        table: source.stats().table,
        columns: source.stats().columns.clone(),
        vnode_bits: VnodeBits::DEFAULT,
        stamps: source.stats().stamps,
        block_bytes: 1,
    };
    let mut builder = Builder::create(&*vfs, options, Paging::TINY).expect("a new file");
    let mut fragments = source.scan_sequentially().expect("a stream");
    while let Some(fragment) = fragments.next().expect("intact") {
        builder.add(&fragment).expect("in order");
    }
    let len = builder.finish().expect("finished").bytes as usize;
    let written = vfs.open(&Path::new("/data").join(file_name(source.id())));
    let file = written.and_then(|file| file.map(0, len)).expect("written").to_vec();
    // Its leaves are one run, after all blocks.
    let start = HEADER_BYTES + open(&file).expect("a sample").block_bytes() as usize;
    let end = (start..len - 4).find(|end| file[*end..*end + 4] == checksum(&file, start..*end));
    (file, start..end.expect("a leaf ends with its checksum"))
});

fn open(data: &[u8]) -> trefoil_model::Result<Arc<Sstable>> {
    let vfs = files(&[("/data/file.sst", data)]);
    Sstable::open(&*vfs, Path::new("/data/file.sst"), Arc::new(BlockCache::new(1 << 16))).map(Arc::new)
}

/// Everything that a store does with a file.
pub fn sstable(data: &[u8]) {
    let Ok(file) = open(data) else { return };
    let _ = file.verify_unlisted();
    let read = |mut stream: trefoil_storage::sstable::FragmentStream| while let Ok(Some(_)) = stream.next() {};
    for direction in [Direction::Forward, Direction::Reverse] {
        let _ = file.scan(ScanRange::default(), &[Slice::all()], direction, Access::Disk).map(read);
        let key = PartitionKey::from_bytes(Bytes::from_static(b"EWR"));
        let mut cost = Default::default();
        let stream = file.partition(&key, &[Slice::all()], &[], direction, Access::Disk, &mut cost);
        let _ = stream.map(|stream| stream.map(|stream| read(stream.fragments)));
    }
    let _ = file.scan_sequentially().map(read);
}

const HEADER_BYTES: usize = 32;
const FOOTER_BYTES: usize = 112;
const SECTION_BYTES: usize = 20;
const FILE_ID: Range<usize> = 12..28;

fn word(bytes: &[u8], at: usize) -> usize {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes")) as usize
}

/// The first byte names a section of the sample; the rest takes its place, under right checksums.
pub fn sstable_sections(data: &[u8]) {
    let Some((which, contents)) = data.split_first() else { return };
    sstable(&with_section(&SSTABLE, usize::from(which % 4), contents));
}

/// The file with other contents in one section, under right checksums.
fn with_section(file: &[u8], replaced: usize, contents: &[u8]) -> Vec<u8> {
    let footer = &file[file.len() - FOOTER_BYTES..];
    let blocks_end = word(footer, 0);
    let mut made = file[..blocks_end].to_vec();
    let mut new_footer = Vec::new();
    for number in 0..4 {
        let section = if number == replaced { contents } else { section(file, number) };
        new_footer.extend((made.len() as u64).to_le_bytes());
        new_footer.extend((section.len() as u64).to_le_bytes());
        new_footer.extend(crc32fast::hash(&[&file[FILE_ID], section].concat()).to_le_bytes());
        made.extend(section);
    }
    new_footer.extend(&footer[4 * SECTION_BYTES..FOOTER_BYTES - 12]);
    let crc = crc32fast::hash(&new_footer);
    new_footer.extend(crc.to_le_bytes());
    new_footer.extend(&footer[FOOTER_BYTES - 8..]);
    made.extend(new_footer);
    made
}

/// The first of the sample's blocks, stored without compression, is made of these bytes; index and the rest stay.
pub fn sstable_block(data: &[u8]) {
    // Kind, length, body, checksum; the sample's blocks are short, so that the length takes one byte.
    let body = HEADER_BYTES..HEADER_BYTES + 2 + usize::from(SSTABLE[HEADER_BYTES + 1]);
    sstable(&with_body(&SSTABLE, body, HEADER_BYTES + 2, data));
}

/// The first byte names a section of the paged sample, as in [`sstable_sections`], or with 4 its first leaf.
pub fn sstable_paged(data: &[u8]) {
    let Some((which, contents)) = data.split_first() else { return };
    let (file, leaf) = &*PAGED;
    match which % 5 {
        4 => sstable(&with_body(file, leaf.clone(), leaf.start, contents)),
        number => sstable(&with_section(file, usize::from(number), contents)),
    }
}

/// The inputs for which [`sstable_paged`] reads an intact file.
pub fn paged_samples() -> Vec<Vec<u8>> {
    let (file, leaf) = &*PAGED;
    let parts = (0..4).map(|number| section(file, number)).chain([&file[leaf.clone()]]);
    (0..5_u8).zip(parts).map(|(which, part)| [&[which][..], part].concat()).collect()
}

fn section(file: &[u8], number: usize) -> &[u8] {
    let at = file.len() - FOOTER_BYTES + number * SECTION_BYTES;
    &file[word(file, at)..][..word(file, at + 8)]
}

/// The checksum of the block or leaf with this body.
fn checksum(file: &[u8], body: Range<usize>) -> [u8; 4] {
    crc32fast::hash(&[&file[FILE_ID], &(body.start as u64).to_le_bytes()[..], &file[body]].concat()).to_le_bytes()
}

/// The file with `data` written over the body of a block or leaf, from the offset `at` on, under a right checksum.
fn with_body(file: &[u8], body: Range<usize>, at: usize, data: &[u8]) -> Vec<u8> {
    let mut made = file.to_vec();
    for (to, from) in made[at..body.end].iter_mut().zip(data) {
        *to = *from;
    }
    let crc = checksum(&made, body.clone());
    made[body.end..body.end + 4].copy_from_slice(&crc);
    made
}
