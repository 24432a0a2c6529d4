-- The target of a migration that 0.1.6 finished, with a detached lease. Only the boot ID is replaced.
BEGIN TRANSACTION;
CREATE TABLE leasehold_meta (
    key   TEXT NOT NULL PRIMARY KEY,
    value INTEGER NOT NULL
) WITHOUT ROWID;
INSERT INTO leasehold_meta VALUES('floor',9007199254740992);
INSERT INTO leasehold_meta VALUES('schema',2);
CREATE TABLE leasehold_leases (
    name        TEXT    NOT NULL PRIMARY KEY CHECK (typeof(name) = 'text'),
    format      INTEGER NOT NULL,                                             -- layout of this row
    owner       TEXT             CHECK (owner IS NULL OR length(owner) = 32), -- NULL: nobody holds it
    token       INTEGER NOT NULL CHECK (typeof(token) = 'integer' AND token > 0),
    seq         INTEGER NOT NULL CHECK (typeof(seq) = 'integer'),             -- moves with every write
    expires_us  INTEGER NOT NULL CHECK (typeof(expires_us) = 'integer'),      -- on clock_id's boot clock; 0: free
    ttl_us      INTEGER NOT NULL CHECK (typeof(ttl_us) = 'integer'),
    clock_id    TEXT    NOT NULL,                                             -- whose boot clock
    acquired_ms INTEGER NOT NULL,                                             -- wall clock, for people
    info        TEXT    NOT NULL                                              -- what the holder says of itself
, revoked_owner    TEXT, revoked_by       TEXT, revoked_reason   TEXT, revoked_until_ms INTEGER, readers TEXT) WITHOUT ROWID;
INSERT INTO leasehold_leases VALUES('deploy',1,'5c51c87984d2e4e7090ba1e1a54d55a0',1799518599928000,1,260136477482,259198696584,'an-earlier-boot+0.0',1799518599928,'{"label":"web-1","meta":{"host":"vm","leasehold.detached":"259198696","leasehold:original":"1c19b0bc","leasehold:token":"1799518598633000","pid":"28277","reason":"freeze"}}',NULL,NULL,NULL,NULL,NULL);
INSERT INTO leasehold_leases VALUES('leasehold:migration:target',1,NULL,1799518599170000,4,0,0,'an-earlier-boot+0.0',1799518599170,'',NULL,NULL,NULL,NULL,NULL);
INSERT INTO leasehold_leases VALUES('leasehold:migration:trial:be5d6fedf5d6f2767147f8dcc79b61b0',1,NULL,1799518599597000,2,0,0,'an-earlier-boot+0.0',1799518599596,'',NULL,NULL,NULL,NULL,NULL);
INSERT INTO leasehold_leases VALUES('leasehold:migration:trial:feacb92d382e9a3d45f6fd9e1c169e5b',1,NULL,1799518599109000,2,0,0,'an-earlier-boot+0.0',1799518599108,'',NULL,NULL,NULL,NULL,NULL);
CREATE TABLE leasehold_sightings (
    name       TEXT    NOT NULL,
    clock_id   TEXT    NOT NULL,
    token      INTEGER NOT NULL,
    seq        INTEGER NOT NULL,
    expires_us INTEGER NOT NULL,
    PRIMARY KEY (name, clock_id)
) WITHOUT ROWID;
CREATE TABLE leasehold_waiters (
    id         INTEGER PRIMARY KEY,
    name       TEXT    NOT NULL,
    owner      TEXT    NOT NULL,
    expires_ms INTEGER NOT NULL, is_shared INTEGER NOT NULL DEFAULT 0, waiter_note TEXT,
    UNIQUE (name, owner)
);
CREATE TABLE leasehold_fence (
    name    TEXT    NOT NULL PRIMARY KEY,
    highest INTEGER NOT NULL CHECK (typeof(highest) = 'integer' AND highest > 0)
) WITHOUT ROWID;
INSERT INTO leasehold_fence VALUES('leasehold:migration',18635510353);
INSERT INTO leasehold_fence VALUES('leasehold:migration:trial:rights',1);
CREATE TABLE leasehold_fence_values (
    name  TEXT    NOT NULL,
    key   TEXT    NOT NULL,
    value BLOB    NOT NULL,
    token INTEGER NOT NULL,
    PRIMARY KEY (name, key)
);
INSERT INTO leasehold_fence_values VALUES('leasehold:migration','in',X'7b22666f726d6174223a312c227374616765223a22746172676574222c2265706f6368223a322c226964223a223465636632353161666163666361613361623664336464616266636333643433222c22746172676574223a226363373963303134663864663963386562316365386664346164633362653563222c227072657061726564223a747275657d',18635510353);
CREATE TRIGGER leasehold_leases_deleted AFTER DELETE ON leasehold_leases
BEGIN
    UPDATE leasehold_meta SET value = OLD.token
     WHERE key = 'floor' AND typeof(OLD.token) = 'integer' AND OLD.token > value;
    DELETE FROM leasehold_sightings WHERE name = OLD.name;
END;
CREATE TRIGGER leasehold_waiters_updated AFTER UPDATE OF owner ON leasehold_leases WHEN NEW.owner IS NOT NULL
BEGIN
    DELETE FROM leasehold_waiters WHERE name = NEW.name AND owner = NEW.owner;
END;
CREATE TRIGGER leasehold_waiters_inserted AFTER INSERT ON leasehold_leases
BEGIN
    DELETE FROM leasehold_waiters WHERE name = NEW.name AND owner = NEW.owner;
END;
CREATE TRIGGER leasehold_waiters_joined AFTER INSERT ON leasehold_waiters
BEGIN
    DELETE FROM leasehold_waiters WHERE abs(expires_ms - NEW.expires_ms) > 60000;
END;
CREATE INDEX leasehold_queue ON leasehold_waiters (name);
CREATE VIEW leasehold_fence_version AS SELECT 1 AS version;
COMMIT;
