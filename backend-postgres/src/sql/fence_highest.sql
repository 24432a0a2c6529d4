-- Why a token was not accepted: the highest one that was presented under a name, $1, and the version of the tables.
SELECT (SELECT f.highest FROM leasehold.fence AS f WHERE f.name = $1) AS highest,
       (SELECT m.value FROM leasehold.meta AS m WHERE m.key = 'schema' AND m.value > 1) AS newer_version
