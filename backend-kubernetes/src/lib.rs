//! Leases as Kubernetes `Lease` objects.
