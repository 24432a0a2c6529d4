-- The waiters of a name by id, so that the first ones are found without reading the rest.
-- Its name must not begin with `leasehold_waiters`: clients recognise a complete queue by the number of such names.
CREATE INDEX IF NOT EXISTS leasehold_queue ON leasehold_waiters (name);
