-- Notes that this clock has seen these versions of rows that another clock dated. The first sighting of a
-- version stands: a second look does not move its end.
--
-- ?1 JSON array of [name, token, seq, end: this clock, read after the version was, plus the row's ttl]  ?2 clock id
INSERT INTO leasehold_sightings AS s (name, clock_id, token, seq, expires_us)
SELECT value ->> 0, ?2, value ->> 1, value ->> 2, value ->> 3 FROM json_each(?1) WHERE true
ON CONFLICT (name, clock_id) DO UPDATE
   SET token = excluded.token, seq = excluded.seq, expires_us = excluded.expires_us
 -- An end further off than this one was noted by a clock of the same id that has since begun anew.
 WHERE s.token <> excluded.token OR s.seq <> excluded.seq OR s.expires_us > excluded.expires_us
