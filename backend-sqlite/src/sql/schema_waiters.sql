-- The waiters of each name, in the order of their ids. Entries are dated by the wall clock, which all containers of a
-- machine share.
CREATE TABLE IF NOT EXISTS leasehold_waiters (
    id         INTEGER PRIMARY KEY,
    name       TEXT    NOT NULL,
    owner      TEXT    NOT NULL,
    expires_ms INTEGER NOT NULL,
    UNIQUE (name, owner)
);

-- A grant removes its owner's entry in the same step.
CREATE TRIGGER IF NOT EXISTS leasehold_waiters_updated AFTER UPDATE OF owner ON leasehold_leases WHEN NEW.owner IS NOT NULL
BEGIN
    DELETE FROM leasehold_waiters WHERE name = NEW.name AND owner = NEW.owner;
END;

CREATE TRIGGER IF NOT EXISTS leasehold_waiters_inserted AFTER INSERT ON leasehold_leases
BEGIN
    DELETE FROM leasehold_waiters WHERE name = NEW.name AND owner = NEW.owner;
END;

-- Each new waiter removes the entries of dead ones.
CREATE TRIGGER IF NOT EXISTS leasehold_waiters_joined AFTER INSERT ON leasehold_waiters
BEGIN
    DELETE FROM leasehold_waiters WHERE abs(expires_ms - NEW.expires_ms) > 60000;
END;
