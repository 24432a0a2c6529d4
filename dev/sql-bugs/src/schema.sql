-- Microseconds since 1970 by the server's clock. The arguments exist for the clock bugs: a time that replaces the
-- server's, and the resolution.
CREATE FUNCTION now_us(client_us bigint DEFAULT NULL, tick_us bigint DEFAULT 1) RETURNS bigint LANGUAGE sql
RETURN coalesce(client_us, (extract(epoch FROM clock_timestamp()) * 1000000)::bigint) / tick_us * tick_us;

-- The version changes when the floor is raised or rows are deleted.
CREATE TABLE namespaces (
    id      text PRIMARY KEY,
    floor   bigint NOT NULL DEFAULT 0,
    version bigint NOT NULL DEFAULT 0
);

-- A row outlives its grant, so that it keeps the token. The token is 0 if the name was never granted.
CREATE TABLE leases (
    namespace   text,
    key         text COLLATE "C",
    name        text COLLATE "C" NOT NULL,
    version     bigint NOT NULL,
    owner       text,
    token       bigint NOT NULL,
    expires_us  bigint NOT NULL,
    acquired_ms bigint NOT NULL,
    info        text NOT NULL,
    -- When the writer read the row that it replaced.
    read_us     bigint NOT NULL,
    -- The last forced release.
    revoked_owner  text,
    revoked_by     text,
    revoked_reason text,
    PRIMARY KEY (namespace, key)
);

-- A purge starts a new generation. That also hides a value that was committed after the purge took its snapshot.
CREATE TABLE marks (
    namespace  text,
    name       text COLLATE "C",
    mark       bigint NOT NULL,
    generation bigint NOT NULL DEFAULT 0,
    PRIMARY KEY (namespace, name)
);

CREATE TABLE fenced_values (
    namespace  text,
    name       text COLLATE "C",
    key        bytea,
    value      bytea NOT NULL,
    token      bigint NOT NULL,
    generation bigint NOT NULL,
    PRIMARY KEY (namespace, name, key)
);
