# Lists the paths in the public modules of a crate, given its rustdoc JSON. cargo-semver-checks
# ignores items re-exported from other crates, which make up most of the `lockkit` crate.
.index as $index
| def public_paths($prefix):
    $index[.inner.module.items[] | tostring]
    | select(.visibility == "public")
    | .inner.use as $use
    | "\($prefix)::\(.name // $use.name)\(if $use.is_glob then "::*" else "" end)" as $path
    | $path,
      # Descend into modules of this crate, including re-exported ones.
      (if $use then $index[$use.id | tostring] else . end
       | select(.inner.module)
       | public_paths($path));
  $index[.root | tostring] | "path \(public_paths(.name))"
