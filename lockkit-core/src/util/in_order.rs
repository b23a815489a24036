//! Runs fallible operations one after another.

/// Calls `read` for each of `items`, and awaits each result before the next call.
///
/// # Errors
/// The first error of `read`. The remaining items are not read.
///
/// # Cancel safety
/// Cancel-safe if the futures of `read` are.
pub async fn read_in_order<'a, I, T, E, F>(
    items: &'a [I],
    read: impl Fn(&'a I) -> F,
) -> Result<Vec<T>, E>
where
    F: Future<Output = Result<T, E>>,
{
    let mut values = Vec::with_capacity(items.len());
    for item in items {
        values.push(read(item).await?);
    }
    Ok(values)
}
