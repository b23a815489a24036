//! The Kubernetes Lease backend of lockkit.
