//! Reads and changes the fields of a Lease.

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use lockkit_core::{Holder, Mode, Token};
use serde_json::{Value, json};

use super::SCOPE_LABEL;

const CLAIM_ANNOTATION: &str = "lockkit/claim";
const VALUE_ANNOTATION: &str = "lockkit/watermark";
const IDENTITY_PREFIX: &str = "lockkit-";

/// A Lease, kept as JSON so that a write preserves the fields that lockkit does not know.
///
/// `metadata`, `metadata.annotations` and `spec` are always objects, so assigning to their fields
/// cannot panic.
#[derive(Debug, Clone)]
pub(crate) struct Record(Value);

/// The claim of a lockkit holder.
#[derive(Debug)]
pub(crate) struct StoredClaim {
    pub(crate) token: Token,
    pub(crate) ttl: Duration,
    /// `None` in the write that grants the claim, because its own version is the fencing token.
    pub(crate) fence: Option<u64>,
    pub(crate) label: Option<String>,
}

impl Record {
    pub(super) fn from_metadata(metadata: Value) -> Self {
        let mut json =
            json!({ "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "spec": {} });
        json["metadata"] = metadata;
        Self(json)
    }

    /// Accepts a stored Lease. Without `uid` and `resourceVersion`, a write would be unconditional.
    pub(crate) fn parse(mut json: Value) -> Option<Self> {
        let is_set = |field: &&str| json["metadata"][field].as_str().is_some_and(|s| !s.is_empty());
        ["name", "uid", "resourceVersion"].iter().all(is_set).then_some(())?;
        for (parent, field) in [("", "spec"), ("/metadata", "annotations")] {
            let value = &mut json.pointer_mut(parent)?[field];
            if !value.is_object() {
                *value = json!({});
            }
        }
        Some(Self(json))
    }

    pub(crate) fn json(&self) -> &Value {
        &self.0
    }

    pub(crate) fn name(&self) -> &str {
        self.text("metadata", "name")
    }

    /// Distinguishes a Lease from earlier ones with the same name. Empty until it is stored.
    pub(crate) fn uid(&self) -> &str {
        self.text("metadata", "uid")
    }

    pub(crate) fn version(&self) -> &str {
        self.text("metadata", "resourceVersion")
    }

    /// Empty if the Lease has no holder.
    pub(crate) fn identity(&self) -> &str {
        self.text("spec", "holderIdentity")
    }

    pub(crate) fn renew_time(&self) -> &str {
        self.text("spec", "renewTime")
    }

    pub(super) fn annotation(&self, name: &str) -> Option<&str> {
        self.0["metadata"]["annotations"][name].as_str()
    }

    fn text(&self, section: &str, field: &str) -> &str {
        self.0[section][field].as_str().unwrap_or_default()
    }

    /// Whether lockkit created the Lease, and a deletion would take effect immediately.
    pub(crate) fn is_deletable(&self) -> bool {
        let metadata = &self.0["metadata"];
        metadata["labels"][SCOPE_LABEL].is_string() && metadata["finalizers"][0].is_null()
    }

    /// Whether the API server chooses the holder.
    pub(crate) fn is_coordinated(&self) -> bool {
        ["strategy", "preferredHolder"].iter().any(|field| !self.text("spec", field).is_empty())
    }

    /// Returns the API server's time of the last write, in Unix seconds rounded down.
    pub(crate) fn write_stamp(&self) -> Option<i64> {
        Self::stamp_of(&self.0)
    }

    /// Like [`write_stamp`](Self::write_stamp), also for the response to a dry run.
    pub(crate) fn stamp_of(lease: &Value) -> Option<i64> {
        let entries = lease["metadata"]["managedFields"].as_array()?.iter();
        let times = entries.filter_map(|entry| entry["time"].as_str()?.parse::<Timestamp>().ok());
        times.map(Timestamp::as_second).max()
    }

    /// Returns the holder's claim token, unless the holder is another program.
    pub(crate) fn token(&self) -> Option<Token> {
        self.identity().strip_prefix(IDENTITY_PREFIX)?.parse().ok()
    }

    /// client-go keeps annotations when it takes over, so the annotation must name the holder.
    pub(crate) fn claim(&self) -> Option<StoredClaim> {
        let claim: Value = serde_json::from_str(self.annotation(CLAIM_ANNOTATION)?).ok()?;
        if claim["holder"] != self.identity() {
            return None;
        }

        Some(StoredClaim {
            token: self.token()?,
            ttl: Duration::from_millis(claim["ttlMs"].as_u64()?),
            fence: claim["fence"].as_u64(),
            label: claim["label"].as_str().map(str::to_owned),
        })
    }

    /// Returns how long the last write holds the Lease, unless the holder has not stated that.
    pub(crate) fn duration(&self) -> Option<Duration> {
        let seconds = || self.0["spec"]["leaseDurationSeconds"].as_u64().map(Duration::from_secs);
        self.claim().map(|claim| claim.ttl).or_else(seconds)
    }

    /// Describes the holder, without its expiry. Another program's identity becomes the label.
    pub(crate) fn holder(&self) -> Holder {
        let mut holder = Holder::new(Mode::Exclusive);
        holder.token = self.token();
        match self.claim() {
            Some(claim) => {
                holder.fence = claim.fence.or_else(|| self.version().parse().ok());
                holder.label = claim.label;
            }
            None => holder.label = Some(self.identity().to_owned()),
        }
        let acquired = self.text("spec", "acquireTime").parse().map(Timestamp::as_millisecond);
        if let Some(millis) = acquired.ok().and_then(|millis| u64::try_from(millis).ok()) {
            holder.claimed_at(millis);
        }
        holder
    }

    /// Returns this Lease as `claim` writes it at the time `now`.
    pub(crate) fn with_claim(&self, claim: &StoredClaim, now: Timestamp) -> Self {
        let identity = format!("{IDENTITY_PREFIX}{}", claim.token);
        let now = format!("{now:.6}");
        let millis = u64::try_from(claim.ttl.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
        let mut next = self.edit();
        let spec = &mut next.0["spec"];
        if self.identity() != identity {
            let transitions = spec["leaseTransitions"].as_i64().and_then(|n| i32::try_from(n).ok());
            spec["leaseTransitions"] = transitions.map_or(0, |n| n.saturating_add(1)).into();
            spec["holderIdentity"] = identity.as_str().into();
            spec["acquireTime"] = now.as_str().into();
        }
        spec["renewTime"] = now.into();
        // client-go compares times in whole seconds, so it can miss a renewal for one second.
        let seconds = i32::try_from(millis.div_ceil(1000) + 1).unwrap_or(i32::MAX);
        spec["leaseDurationSeconds"] = seconds.into();
        let StoredClaim { fence, label, .. } = claim;
        let stored = json!({ "fence": fence, "holder": identity, "label": label, "ttlMs": millis });
        next.0["metadata"]["annotations"][CLAIM_ANNOTATION] = stored.to_string().into();
        next
    }

    pub(crate) fn without_holder(&self) -> Self {
        let mut next = self.edit();
        next.0["spec"]["holderIdentity"] = "".into();
        if let Some(annotations) = next.0["metadata"]["annotations"].as_object_mut() {
            annotations.remove(CLAIM_ANNOTATION);
        }
        next
    }

    pub(crate) fn watermark(&self) -> Option<u64> {
        u64::try_from(self.annotation(VALUE_ANNOTATION)?.parse::<i64>().ok()?).ok()
    }

    pub(crate) fn with_watermark(&self, value: u64) -> Self {
        let mut next = self.edit();
        next.0["metadata"]["annotations"][VALUE_ANNOTATION] = value.to_string().into();
        next
    }

    /// Returns a copy for a write. If that omits `managedFields`, the server keeps its own.
    fn edit(&self) -> Self {
        let mut next = self.clone();
        if let Some(metadata) = next.0["metadata"].as_object_mut() {
            metadata.remove("managedFields");
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: &str = "000102030405060708090a0b0c0d0e0f";

    fn held() -> Record {
        let stored = json!({ "metadata": { "name": "a", "uid": "u", "resourceVersion": "7" } });
        let token = TOKEN.parse().unwrap();
        let ttl = Duration::from_micros(1_500_001);
        let claim = StoredClaim { token, ttl, fence: None, label: Some("l".into()) };
        Record::parse(stored).unwrap().with_claim(&claim, Timestamp::UNIX_EPOCH)
    }

    #[test]
    fn golden() {
        let time = "1970-01-01T00:00:00.000000Z";
        let spec = json!({
            "holderIdentity": format!("lockkit-{TOKEN}"),
            "leaseDurationSeconds": 3,
            "leaseTransitions": 0,
            "acquireTime": time,
            "renewTime": time,
        });
        let claim =
            format!(r#"{{"fence":null,"holder":"lockkit-{TOKEN}","label":"l","ttlMs":1501}}"#);
        assert_eq!(held().0["spec"], spec);
        assert_eq!(held().annotation("lockkit/claim"), Some(claim.as_str()));
        assert_eq!(held().holder().fence, Some(7));
        assert_eq!(held().with_watermark(5).annotation("lockkit/watermark"), Some("5"));
    }

    #[test]
    fn the_annotation_of_a_former_holder_is_ignored() {
        let mut record = held();
        record.0["spec"]["holderIdentity"] = "go".into();
        assert_eq!(record.duration(), Some(Duration::from_secs(3)));
        assert_eq!(record.holder().fence, None);
    }

    #[test]
    fn other_json_is_not_a_lease() {
        let unversioned = json!({ "metadata": { "name": "a", "uid": "u" } });
        for json in [json!(null), json!([1]), json!({ "metadata": 1 }), unversioned] {
            assert!(Record::parse(json).is_none());
        }
    }
}
