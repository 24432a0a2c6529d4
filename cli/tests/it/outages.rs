//! Connecting to a store that is late, and waiting through refused connections.
