//! URL parameters that drivers define, often with several spellings.

use lockkit_core::url::Params;
use lockkit_core::{Error, Result};

/// A parameter as the URL spells it.
pub(super) struct Parameter {
    pub(super) name: String,
    pub(super) value: String,
}

impl Parameter {
    /// Takes the parameter with one of the `spellings`. The first is the one that the error for an
    /// unknown parameter lists. As in sqlx, a `+` in the value is a space.
    pub(super) fn take(params: &mut Params, spellings: &[&'static str]) -> Result<Option<Self>> {
        let mut taken = params.take_for_driver(|name| spellings.contains(&name)).into_iter();
        if let [listed, others @ ..] = spellings {
            params.text_or_empty(listed);
            params.ignore(others);
        }
        let Some((name, value)) = taken.next() else { return Ok(None) };
        match taken.find(|(_, other)| *other != value) {
            Some((other, _)) => Err(given_twice(&name, &other)),
            None => Ok(Some(Self { name, value })),
        }
    }

    /// Like [`take`](Self::take), but an empty value counts as absent, as in libpq.
    pub(super) fn take_filled(
        params: &mut Params,
        spellings: &[&'static str],
    ) -> Result<Option<Self>> {
        Ok(Self::take(params, spellings)?.filter(|parameter| !parameter.value.is_empty()))
    }

    /// The value of [`take_filled`](Self::take_filled).
    pub(super) fn take_value(
        params: &mut Params,
        spellings: &[&'static str],
    ) -> Result<Option<String>> {
        Ok(Self::take_filled(params, spellings)?.map(|parameter| parameter.value))
    }
}

pub(super) fn given_twice(name: &str, other: &str) -> Error {
    Error::configuration(format!("URL parameter `{name}` is given twice, also as `{other}`"))
}
