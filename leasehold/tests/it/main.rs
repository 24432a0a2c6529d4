//! Integration tests of the default tier.

mod facade;
mod figures;
mod leader;
mod pasted;
mod quorum;
