//! Checks that the program in `docs/guide/fencing.md` is that of this package.

const GUIDE: &str = include_str!("../../../docs/guide/fencing.md");
const PROGRAM: &str = include_str!("../src/bin/count.rs");

#[test]
fn the_guide_shows_the_tested_program() {
    let blocks = GUIDE.split("```rust\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    let (_header, program) = PROGRAM.split_once("\n\n").unwrap();
    assert_eq!(blocks.collect::<Vec<_>>(), [program]);
}
