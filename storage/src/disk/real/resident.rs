//! Whether the pages of a mapping are in the page cache.
#![expect(unsafe_code, reason = "`mincore` has no safe wrapper")]

/// Pages that one call of `mincore` looks at.
const MINCORE_PAGES: usize = 1024;

/// Whether all pages of mapped memory are in the page cache. `start` is the address of a page.
pub(super) fn is_mapping_cached(start: *const u8, len: usize) -> bool {
    let page_bytes = rustix::param::page_size();
    let mut pages = [0u8; MINCORE_PAGES];
    let step = MINCORE_PAGES * page_bytes;
    (0..len).step_by(step).all(|from| {
        let (address, part) = (start.wrapping_add(from).cast_mut(), step.min(len - from));
        // SAFETY: the call only looks up the addresses, and fails if they are not mapped. It writes
        // one byte for each page, of which there are at most `MINCORE_PAGES`.
        let outcome = unsafe { libc::mincore(address.cast(), part, pages.as_mut_ptr().cast()) };
        outcome == 0 && pages[..part.div_ceil(page_bytes)].iter().all(|page| page & 1 == 1)
    })
}
