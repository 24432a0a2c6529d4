-- Records as the code of earlier releases encoded them, for the tables of sqlite.sql. All stores have the same values.
INSERT INTO leasehold_fence_values VALUES
    -- 0.1.1: a step's record has its command in the clear.
    ('clear', 'steps', CAST('leasehold steps 1
00112233445566778899aabbccddeeff
today' AS BLOB), 7),
    ('clear', 'step/first', CAST('00112233445566778899aabbccddeeff["sh","-c","echo ran >first; echo output"]
output
' AS BLOB), 7),
    -- 0.1.2: a limit, and a run of any period.
    ('leasehold:limit/plain', 'limit', CAST('{"limit":2,"is_changing":false}' AS BLOB), 7),
    ('leasehold:once/any', 'done', CAST('{"requested_unix_ms":1790000000654}' AS BLOB), 7),
    -- 0.1.3: a limit that an operator has lowered, and keys without an index.
    ('leasehold:limit/lowered', 'limit', CAST('{"limit":2,"is_changing":false,"is_set":true,"lowered_from":3}' AS BLOB), 7),
    ('leasehold:once-for/listed', 'done', CAST('{"format":1,"requested_unix_ms":1790000000654,"runs":[{"per":"key","label":"v1.4","requested_unix_ms":1790000000654}]}' AS BLOB), 7),
    -- 0.1.5: a log that its periodic job has finished, but not deleted.
    ('finished', 'steps', CAST('leasehold steps 1
00112233445566778899aabbccddeeff
today' AS BLOB), 7),
    ('finished', 'step/first', CAST('00112233445566778899aabbccddeeff["sh","-c","echo ran >first; echo output"]
output
' AS BLOB), 7),
    ('finished', 'leasehold/finished', CAST('2026-09-21' AS BLOB), 7);
INSERT INTO leasehold_fence SELECT DISTINCT name, token FROM leasehold_fence_values WHERE token = 7;

-- 0.1.1: history.
INSERT INTO leasehold_history (name, record) VALUES
    ('audited', '{"unix_ms":1790000000654,"lease":"audited","event":"granted","token":"7","owner":"415142e4","by":"web-1","backend":"sqlite"}'),
    ('audited', '{"unix_ms":1790000001654,"lease":"audited","event":"ended","owner":"415142e4","how":"released"}'),
    ('audited', '{"unix_ms":1790000002654,"lease":"audited","event":"refused","token":"7","highest":"8","site":"sqlite"}');
