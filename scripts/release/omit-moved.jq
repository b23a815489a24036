# Removes from the rustdoc JSON of a release the items that `$current` re-exports from another
# crate. cargo-semver-checks would report them as removed. `reexports.jq` checks their paths.
def modules: .index[] | select(.inner.module);

[ $current[0] | .index as $index | modules | .name as $parent
  | $index[.inner.module.items[] | tostring].inner.use
  | select(. and $index[.id | tostring] == null)
  | "\($parent)::\(.name)" ] as $moved
| .index as $index
| modules |= (.name as $parent | .inner.module.items |= map(select(
    $index[tostring] | "\($parent)::\(.name // .inner.use.name)" | IN($moved[]) | not)))
