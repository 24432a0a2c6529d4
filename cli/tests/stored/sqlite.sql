-- A dump of a file that 0.1.6 wrote. Only the boot ID is replaced.
BEGIN TRANSACTION;
CREATE TABLE leasehold_meta (
    key   TEXT NOT NULL PRIMARY KEY,
    value INTEGER NOT NULL
) WITHOUT ROWID;
INSERT INTO leasehold_meta VALUES('floor',4503599627370496);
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
INSERT INTO leasehold_leases VALUES('batch',1,NULL,6303118186095496,2,0,0,'an-earlier-boot+0.0',1799518558723,'',NULL,NULL,NULL,NULL,NULL);
INSERT INTO leasehold_leases VALUES('calendar',1,NULL,6303118184815496,3,0,0,'an-earlier-boot+0.0',1799518557428,'',NULL,NULL,NULL,NULL,NULL);
INSERT INTO leasehold_leases VALUES('deploy',1,'0999f7ad0fbced7c2fe8bdf32e0d843e',6303118186974496,1,260097453274,259200000000,'an-earlier-boot+0.0',1799518559601,'{"label":"web-1","meta":{"host":"vm","leasehold.detached":"259200000","pid":"27276","reason":"freeze"}}',NULL,NULL,NULL,NULL,NULL);
INSERT INTO leasehold_leases VALUES('encode#permit-0',1,'8be92acd089a6e9b7baf6d34e7efdf2e',6303118193176496,1,1503659140,600000000,'an-earlier-boot+0.0',1799518565806,'{"label":"web-1","meta":{"host":"vm","leasehold.listens":"false","leasehold.stops":"true","leasehold.ttl":"600000","pid":"27395"}}',NULL,NULL,NULL,NULL,NULL);
INSERT INTO leasehold_leases VALUES('encode#permit-2',1,'a2952d351553b00f997f7b1a20d68ff8',6303118193181496,1,1503660110,600000000,'an-earlier-boot+0.0',1799518565807,'{"label":"web-1","meta":{"leasehold.with":"12a24183"}}',NULL,NULL,NULL,NULL,NULL);
INSERT INTO leasehold_leases VALUES('free',1,NULL,6303118182597496,2,0,0,'an-earlier-boot+0.0',1799518555218,'',NULL,NULL,NULL,NULL,NULL);
INSERT INTO leasehold_leases VALUES('index',1,'69f7ee763d83d002677950886f911b0c',6303118187115496,2,1499656414,600000001,'an-earlier-boot+0.0',1799518559745,'{"label":"readers"}',NULL,NULL,NULL,NULL,'{"group":"69f7ee763d83d002677950886f911b0c","readers":[{"owner":"881c346763ff340f184f25b6126b5e20","acquired_ms":1799518559745,"info":"{\"label\":\"reader-1\",\"meta\":{\"host\":\"vm\",\"leasehold.listens\":\"false\",\"leasehold.stops\":\"true\",\"leasehold.ttl\":\"600000\",\"pid\":\"27292\"}}","ttl_us":600000001,"expires_us":{"an-earlier-boot+0.0":1497598141}},{"owner":"a1ed6ac5e120a72535742d3e392f48dc","acquired_ms":1799518561804,"info":"{\"label\":\"reader-2\",\"meta\":{\"host\":\"vm\",\"leasehold.listens\":\"false\",\"leasehold.stops\":\"true\",\"leasehold.ttl\":\"600000\",\"pid\":\"27340\"}}","ttl_us":600000001,"expires_us":{"an-earlier-boot+0.0":1499656414}}],"revoked":[]}');
INSERT INTO leasehold_leases VALUES('keyed',1,NULL,6303118185447496,3,0,0,'an-earlier-boot+0.0',1799518558068,'',NULL,NULL,NULL,NULL,NULL);
INSERT INTO leasehold_leases VALUES('leasehold:limit/encode',1,NULL,6303118193140496,2,0,0,'an-earlier-boot+0.0',1799518565769,'',NULL,NULL,NULL,NULL,NULL);
INSERT INTO leasehold_leases VALUES('leasehold:limit/paused',1,NULL,6303118183696496,2,0,0,'an-earlier-boot+0.0',1799518556325,'',NULL,NULL,NULL,NULL,NULL);
INSERT INTO leasehold_leases VALUES('leasehold:limit/throttled',1,NULL,6303118183335496,2,0,0,'an-earlier-boot+0.0',1799518555963,'',NULL,NULL,NULL,NULL,NULL);
INSERT INTO leasehold_leases VALUES('periodic',1,NULL,6303118184108496,3,0,0,'an-earlier-boot+0.0',1799518556733,'',NULL,NULL,NULL,NULL,NULL);
INSERT INTO leasehold_leases VALUES('recorded',1,NULL,6303118186518496,2,0,0,'an-earlier-boot+0.0',1799518559145,'',NULL,NULL,NULL,NULL,NULL);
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
INSERT INTO leasehold_waiters VALUES(1,'index','8836707253ffb83ede53369417ee6f9b',1799518577884,0,'1799518563842	27366	vm	writer');
CREATE TABLE leasehold_fence (
    name    TEXT    NOT NULL PRIMARY KEY,
    highest INTEGER NOT NULL CHECK (typeof(highest) = 'integer' AND highest > 0)
) WITHOUT ROWID;
INSERT INTO leasehold_fence VALUES('batch',6303118186095496);
INSERT INTO leasehold_fence VALUES('leasehold:limit/encode',6303118193140496);
INSERT INTO leasehold_fence VALUES('leasehold:limit/paused',6303118183696496);
INSERT INTO leasehold_fence VALUES('leasehold:limit/throttled',6303118183335496);
INSERT INTO leasehold_fence VALUES('leasehold:once-for/keyed',6303118185447496);
INSERT INTO leasehold_fence VALUES('leasehold:once-keys/keyed',6303118185447496);
INSERT INTO leasehold_fence VALUES('leasehold:once/calendar',6303118184815496);
INSERT INTO leasehold_fence VALUES('leasehold:once/periodic',6303118184108496);
INSERT INTO leasehold_fence VALUES('mark',6303118182597496);
CREATE TABLE leasehold_fence_values (
    name  TEXT    NOT NULL,
    key   TEXT    NOT NULL,
    value BLOB    NOT NULL,
    token INTEGER NOT NULL,
    PRIMARY KEY (name, key)
);
INSERT INTO leasehold_fence_values VALUES('leasehold:limit/throttled','set',X'7b226c696d6974223a322c2269735f6368616e67696e67223a66616c73652c2269735f736574223a747275652c2269735f706175736564223a66616c73657d',6303118183335496);
INSERT INTO leasehold_fence_values VALUES('leasehold:limit/throttled','limit',X'7b226c696d6974223a322c2269735f6368616e67696e67223a66616c73652c2269735f736574223a747275652c2269735f706175736564223a66616c73657d',6303118183335496);
INSERT INTO leasehold_fence_values VALUES('leasehold:limit/paused','set',X'7b226c696d6974223a312c2269735f6368616e67696e67223a66616c73652c2269735f736574223a747275652c2269735f706175736564223a747275657d',6303118183696496);
INSERT INTO leasehold_fence_values VALUES('leasehold:limit/paused','limit',X'7b226c696d6974223a312c2269735f6368616e67696e67223a66616c73652c2269735f736574223a747275652c2269735f706175736564223a747275657d',6303118183696496);
INSERT INTO leasehold_fence_values VALUES('leasehold:once/periodic','done',X'7b22666f726d6174223a312c227265717565737465645f756e69785f6d73223a313739393531383535363538342c2272756e73223a5b7b22706572223a7b226d73223a333135333630303030303030307d2c226c6162656c223a22313937302d30312d30315430303a30303a30305a222c227265717565737465645f756e69785f6d73223a313739393531383535363538342c22756e69785f6d73223a7b227374617274223a302c22656e64223a333135333630303030303030307d7d5d7d',6303118184108496);
INSERT INTO leasehold_fence_values VALUES('leasehold:once/calendar','done',X'7b22666f726d6174223a312c227265717565737465645f756e69785f6d73223a313739393531383535373332322c2272756e73223a5b7b22706572223a7b2263616c656e646172223a226d6f6e7468227d2c226c6162656c223a22323032372d3031222c227265717565737465645f756e69785f6d73223a313739393531383535373332322c22756e69785f6d73223a7b227374617274223a313739383736313630303030302c22656e64223a313830313434303030303030307d2c227a6f6e65223a7b226e616d65223a22555443222c226f66667365745f73223a302c226368616e676573223a5b5d7d7d5d7d',6303118184815496);
INSERT INTO leasehold_fence_values VALUES('leasehold:once-keys/keyed','done',X'7b22666f726d6174223a312c227061676573223a302c2273656564223a363330333131383138353434373439362c226c6174657374223a5b7b226b223a2276312e34222c2274223a313739393531383535373837327d5d7d',6303118185447496);
INSERT INTO leasehold_fence_values VALUES('leasehold:once-for/keyed','done',X'7b22666f726d6174223a312c227265717565737465645f756e69785f6d73223a313739393531383535373837322c2272756e73223a5b7b22706572223a226b6579222c226c6162656c223a2276312e34222c227265717565737465645f756e69785f6d73223a313739393531383535373837327d5d7d',6303118185447496);
INSERT INTO leasehold_fence_values VALUES('batch','steps',X'6c65617365686f6c6420737465707320310a66663134633266623266666464613262343264353164306439613665616161660a746f646179',6303118186095496);
INSERT INTO leasehold_fence_values VALUES('batch','step/first',X'6666313463326662326666646461326234326435316430643961366561616166373433646665363864396664663135346166653564646434373935333163663639383333396465633065343131356632356164373439393438653566303263320a6f75747075740a',6303118186095496);
INSERT INTO leasehold_fence_values VALUES('leasehold:limit/encode','limit',X'7b226c696d6974223a332c2269735f6368616e67696e67223a66616c73652c2269735f736574223a66616c73652c2269735f706175736564223a66616c73657d',6303118193140496);
CREATE TABLE leasehold_history
    (id INTEGER PRIMARY KEY, name TEXT NOT NULL, record TEXT NOT NULL);
INSERT INTO leasehold_history VALUES(1,'recorded','{"unix_ms":1799518559164,"lease":"recorded","event":"granted","token":"6303118186518496","owner":"415142e4","by":"web-1","backend":"sqlite"}');
INSERT INTO leasehold_history VALUES(2,'recorded','{"unix_ms":1799518559300,"lease":"recorded","event":"ended","owner":"415142e4","how":"released"}');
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
