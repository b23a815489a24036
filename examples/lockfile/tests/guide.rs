//! Checks that every Rust block in `docs/internals/writing-a-backend.md` appears verbatim in this package.

#![cfg(test)] // Lets clippy treat helper functions as test code.

const GUIDE: &str = include_str!("../../../docs/internals/writing-a-backend.md");
const CODE: [&str; 3] =
    [include_str!("../src/lib.rs"), include_str!("../src/main.rs"), include_str!("suite.rs")];

#[test]
fn the_guide_shows_code_that_passes_the_suite() {
    let blocks = GUIDE.split("```rust\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    let blocks: Vec<_> = blocks.collect();
    assert!(blocks.len() > 3, "the guide has only {} Rust blocks", blocks.len());
    for block in blocks {
        let found = CODE.iter().any(|code| code.contains(block));
        assert!(found, "this block in the guide does not match the code:\n{block}");
    }
}
