//! Checks that the Rust blocks in `docs/guide/fencing.md` are the programs of this package.

const GUIDE: &str = include_str!("../../../docs/guide/fencing.md");
const PROGRAMS: [&str; 2] =
    [include_str!("../src/bin/count.rs"), include_str!("../src/bin/sell.rs")];

#[test]
fn the_guide_shows_the_tested_programs() {
    let blocks = GUIDE.split("```rust\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    let without_header = PROGRAMS.map(|program| program.split_once("\n\n").unwrap().1);
    assert_eq!(blocks.collect::<Vec<_>>(), without_header);
}
