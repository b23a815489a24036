//! The releases that `scripts/release/compatibility.sh` has built.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

#[derive(Debug, Clone)]
pub(super) struct Release {
    commit: String,
    /// The version of the stored formats that the release writes.
    pub(super) format: u32,
}

impl Release {
    /// Returns the releases from the oldest to the previous one.
    pub(super) fn all() -> &'static [Self] {
        static ALL: LazyLock<Vec<Release>> = LazyLock::new(|| {
            let table = Path::new(ROOT).join("scripts/release/releases.tsv");
            let table = std::fs::read_to_string(table).unwrap();
            table.lines().filter(|row| !row.starts_with('#')).map(Release::parse).collect()
        });
        &ALL
    }

    pub(super) fn since_format(format: u32) -> impl Iterator<Item = &'static Self> {
        Self::all().iter().filter(move |release| release.format >= format)
    }

    pub(super) fn previous() -> &'static Self {
        Self::all().last().unwrap()
    }

    fn parse(row: &str) -> Self {
        let columns: Vec<_> = row.split('\t').collect();
        Self { commit: columns[0].to_owned(), format: columns[1].parse().unwrap() }
    }

    pub(super) fn program(&self, name: &str) -> PathBuf {
        let programs = Path::new(ROOT).join("target/release-checks/programs");
        let path = programs.join(&self.commit).join(name);
        assert!(path.exists(), "{path:?} is missing; run scripts/release/compatibility.sh");
        path
    }
}

/// The first format version with each kind of data.
pub(super) mod since {
    pub(crate) const CLAIMS: u32 = 1;
    pub(crate) const JOB_RECORDS: u32 = 2;
    pub(crate) const CUT_OVER_RECORDS: u32 = 2;
    pub(crate) const TICKETS: u32 = 2;
    pub(crate) const SCHEDULE_RECORDS: u32 = 3;
    #[cfg(feature = "k8s")]
    pub(crate) const LEASES: u32 = 3;
    pub(crate) const FAULTS_IN_REPORTS: u32 = 3;
    pub(crate) const ATTEMPTS: u32 = 4;
    pub(crate) const FINDINGS_IN_REPORTS: u32 = 4;
    pub(crate) const FENCE_RECORDS: u32 = 5;
}
