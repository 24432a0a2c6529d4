//! Integration tests of the default tier.

#[cfg(feature = "sqlite")]
#[path = "../support/example.rs"]
mod example;

mod descriptors;
mod facade;
mod figures;
mod leader;
mod library_page;
mod locks;
mod migration;
mod orders;
mod panics;
mod pasted;
mod quorum;
mod spellings;
