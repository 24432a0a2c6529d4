-- Waits for an uncommitted grant of permits, which locks rows that the release of its attempt does not know.
--
-- $1 the queue's name
SELECT FROM {gate}
