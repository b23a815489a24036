//! Runs queries that the server may reject, and collects their name-value rows.

use lockkit_core::support::Outcome;

use crate::server::driver::connection::{Connection, QueryResult, Row};
use crate::server::error::{SqlError, SqlErrorExt, classify};

/// A new or pooled connection.
pub(crate) trait Queryable: Send {
    fn query(&mut self, sql: &str) -> impl Future<Output = Result<QueryResult, SqlError>> + Send;
}

impl Queryable for Connection {
    async fn query(&mut self, sql: &str) -> Result<QueryResult, SqlError> {
        let result = self.driver.run_text(sql.to_owned()).await;
        result.map_err(|error| classify(&self.address, error))
    }
}

/// Name-value pairs. Names are in lower case and may repeat.
#[derive(Debug, Default)]
pub(crate) struct Values(Vec<(String, String)>);

impl Values {
    pub(crate) fn from_rows(rows: &[Row]) -> Result<Self, sqlx::Error> {
        let pairs = rows.iter().map(|row| Ok((row.ascii(0)?.to_ascii_lowercase(), row.ascii(1)?)));
        pairs.collect::<Result<_, _>>().map(Self)
    }

    /// Runs `probes` in one round trip. If the server rejects the batch, runs each probe
    /// separately. A rejected probe adds no values.
    pub(crate) async fn load(
        &mut self,
        session: &mut impl Queryable,
        probes: &[&str],
    ) -> Result<(), SqlError> {
        if !self.try_load(session, &probes.join("; ")).await? && probes.len() > 1 {
            for probe in probes {
                self.try_load(session, probe).await?;
            }
        }
        Ok(())
    }

    /// Returns `false` if the server rejects `sql` or returns rows of another shape.
    async fn try_load(
        &mut self,
        session: &mut impl Queryable,
        sql: &str,
    ) -> Result<bool, SqlError> {
        let rows = match session.query(sql).await {
            Ok(result) => result.rows,
            Err(error) if error.outcome == Outcome::Rejected && !error.is_transient() => {
                return Ok(false);
            }
            Err(error) => return Err(error),
        };
        let Ok(Self(pairs)) = Self::from_rows(&rows) else { return Ok(false) };
        self.0.extend(pairs);
        Ok(true)
    }

    pub(crate) fn all(&self, name: &str) -> Vec<&str> {
        self.0.iter().filter(|(key, _)| key == name).map(|(_, value)| value.as_str()).collect()
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub(crate) fn number(&self, name: &str) -> Option<u64> {
        self.get(name)?.parse().ok()
    }

    /// Parses `name=value` pairs separated by whitespace.
    #[cfg(test)]
    pub(crate) fn parse(text: &str) -> Self {
        let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
        Self(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }
}
