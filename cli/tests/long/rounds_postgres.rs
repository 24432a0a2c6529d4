//! Many runs of the program contend for a few leases in rows of one PostgreSQL database. They are killed and frozen, and so is
//! the server; its sessions are ended, it is started again, its standby takes over, and the way to it is cut.

#![cfg(feature = "postgres")]

rounds!("rows");
