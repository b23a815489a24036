//! Lists watermarks page by page, in the order of their names.

use std::ops::Range;

use lockkit_core::listing::behind;
use lockkit_core::{Key, Result};

/// The maximum number of names that one request returns.
pub(crate) const PAGE_SIZE: usize = 500;

/// Returns the names that start with `prefix`. `read_page` must return the first [`PAGE_SIZE`]
/// names in a range, in ascending order.
pub(crate) async fn list_names<F>(
    prefix: &str,
    read_page: impl Fn(Range<Vec<u8>>) -> F,
) -> Result<Vec<Key>>
where
    F: Future<Output = Result<Vec<Vec<u8>>>>,
{
    let mut range = prefix.as_bytes().to_vec()..behind(prefix.as_bytes());
    let mut names = Vec::new();
    loop {
        let page = read_page(range.clone()).await?;
        // Names that are not valid keys were written by another application.
        names.extend(page.iter().filter_map(|name| Key::new(std::str::from_utf8(name).ok()?).ok()));
        match page.last() {
            // Appending a zero byte gives the smallest name after the last one.
            Some(last) if page.len() >= PAGE_SIZE => range.start = [last.as_slice(), &[0]].concat(),
            _ => return Ok(names),
        }
    }
}
