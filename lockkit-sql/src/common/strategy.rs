//! The choice of locking strategy.

use lockkit_core::Result;
use lockkit_core::url::Params;

/// How locks are stored in a database (`strategy=` in a URL). All clients that share a lock must
/// use the same strategy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum Strategy {
    /// `table`, the default: claims with a TTL, granted by one atomic statement. Waiters are
    /// notified of releases if the database supports it.
    #[default]
    Table,
    /// `version`: optimistic locking. Reads a row, then updates it if its version is unchanged. The
    /// version is the fencing token. Waiters never queue inside the database.
    Version,
    /// `for-update`: a row lock in an open transaction, on a dedicated connection.
    ForUpdate,
    /// `advisory`: the database's advisory (named) locks, on a dedicated connection.
    Advisory,
}

impl Strategy {
    /// The value of `strategy=` that selects this strategy.
    pub fn name(self) -> &'static str {
        match self {
            Self::Table => "table",
            Self::Version => "version",
            Self::ForUpdate => "for-update",
            Self::Advisory => "advisory",
        }
    }

    /// Consumes the `strategy` parameter.
    pub(crate) fn read(params: &mut Params) -> Result<Self> {
        let all = [Self::Table, Self::Version, Self::ForUpdate, Self::Advisory];
        let choices = all.map(|strategy| (strategy.name(), strategy));
        Ok(params.choice("strategy", &choices)?.unwrap_or_default())
    }
}
