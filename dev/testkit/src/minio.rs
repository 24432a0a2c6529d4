//! A MinIO server.
